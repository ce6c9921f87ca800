"""The demand that policy limits rule out, however many seats there are.

While the pool is full, a user's requests may all wait or be denied for lack of seats, although more
seats would have served only as many as the user's limit allows.
"""

import math
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from licraft.reports.analysis.denied_demand import DeniedDemand
from licraft.reports.analysis.usage_tables import Checkouts, LimitIndex
from licraft.reports.log.columns import Integers


class DemandChanges(NamedTuple):
    """Changes of the seats in demand, as parallel arrays."""

    time: Integers
    seats: Integers


class _Spans(NamedTuple):
    """Seats that clients held or wanted, as parallel arrays."""

    client: Integers
    start: Integers
    end: Integers
    seats: Integers
    is_held: Integers


def cut_demand_to_limits(
    limits: LimitIndex, checkouts: Iterable[Checkouts], denied: DeniedDemand | None
) -> DemandChanges:
    """Return the changes that remove the waiting and denied demand above the limits.

    Seats in use always remain demand, even above a limit that has been lowered since their grant.
    """
    batches = [np.empty((5, 0), np.int64)]
    first_holder = len(limits.of_client)
    limits = _add_holders_as_clients(limits)

    def add(client: Integers, start: Integers, end: Integers, seats: Integers, held: int) -> None:
        rows = np.flatnonzero((limits.of_client[client, 0] > 0) & (start < end))
        columns = client[rows], start[rows], end[rows], seats[rows], np.full(len(rows), held)
        batches.append(np.stack(columns))

    for batch in checkouts:
        add(batch.client, batch.start, batch.end, batch.seats, held=1)
        add(batch.client, batch.asked, batch.start * batch.is_request, batch.seats, held=0)
        rows, holder = _match_holders(limits, batch)
        add(first_holder + holder, batch.start[rows], batch.end[rows], batch.seats[rows], held=1)
    if denied is not None:
        add(denied.client, denied.start, denied.end, denied.seats, held=0)
    spans = _drop_uncontested(_Spans(*np.concatenate(batches, axis=1)))
    limit, (time, changes) = _cut_to_each_limit(limits, spans)
    # The slower simulation is for a request above two limits, which must be removed only once, and
    # for a product's limit, where the units to remove depend on which requests are above it.
    exceeded = limits.of_client * np.isin(limits.of_client, limit)
    is_simulated = (np.count_nonzero(exceeded, axis=1) > 1) | limits.product_seats.any(axis=1)
    simulated = np.setdiff1d(exceeded[is_simulated], [0])
    joint = limits._replace(of_client=exceeded * np.isin(exceeded, simulated))
    is_joint = joint.of_client.any(axis=1)[spans.client]
    more = _JointLimits(joint).cut(_drop_uncontested(_Spans(*(each[is_joint] for each in spans))))
    is_alone = ~np.isin(limit, simulated)
    return DemandChanges(
        np.append(time[is_alone], more.time), np.append(changes[is_alone], more.seats)
    )


def _add_holders_as_clients(limits: LimitIndex) -> LimitIndex:
    """Append a client for each row of `holders`, which has only that row's limit."""
    rows = np.zeros((2, len(limits.holders), limits.of_client.shape[1]), np.int64)
    rows[:, :, 0] = limits.holders.T[1:]
    of_client, product_seats = np.concatenate(((limits.of_client, limits.product_seats), rows), 1)
    return limits._replace(of_client=of_client, product_seats=product_seats)


def _match_holders(limits: LimitIndex, checkouts: Checkouts) -> tuple[Integers, Integers]:
    """Return pairs of a checkout and a row of `holders`, for each limit that its grant omits."""
    ids, limit, _ = limits.holders.T
    first = np.searchsorted(ids, checkouts.id)
    counts = np.searchsorted(ids, checkouts.id, "right") - first
    rows = np.repeat(np.arange(len(counts)), counts)
    holder = first[rows] + np.arange(len(rows)) - np.searchsorted(rows, rows)
    is_omitted = (limits.of_client[checkouts.client[rows]] != limit[holder, None]).all(axis=1)
    return rows[is_omitted], holder[is_omitted]


def _drop_uncontested(spans: _Spans) -> _Spans:
    """Leave out the seats that were held while nobody wanted any."""
    starts, ends = (np.sort(times[spans.is_held == 0]) for times in (spans.start, spans.end))
    rows = np.searchsorted(starts, spans.end) > np.searchsorted(ends, spans.start, "right")
    return _Spans(*(column[rows] for column in spans))


def _cut_to_each_limit(limits: LimitIndex, spans: _Spans) -> tuple[Integers, DemandChanges]:
    """Return the changes that each limit would make by itself, and the limit of each change."""
    steps = []  # The limit, the time, and the held and wanted seats.
    for column, product_seats in zip(limits.of_client.T, limits.product_seats.T, strict=True):
        limit = column[spans.client]
        rows = np.flatnonzero(limit)
        held = spans.is_held[rows]
        own = product_seats[spans.client[rows]]
        seats = np.where(own, own, spans.seats[rows])
        for times, change in (spans.start, seats), (spans.end, -seats):
            steps.append(np.stack((limit[rows], times[rows], change * held, change * (1 - held))))
    table = np.concatenate(steps, axis=1)
    steps.clear()
    table = table[:, np.isin(table[0], table[0, table[3] > 0])]
    limit, time, held, wanted = table[:, np.lexsort((table[1], table[0]))]
    # Each limit's changes add up to 0, so one running sum serves all limits.
    room = np.maximum(0, limits.seats[limit] - np.cumsum(held))
    excess = np.maximum(0, np.cumsum(wanted) - room)
    is_last = (np.diff(time, append=-1) != 0) | (np.diff(limit, append=-1) != 0)
    changes = -np.diff(excess[is_last], prepend=0)
    rows = np.flatnonzero(is_last)[changes != 0]
    return limit[rows], DemandChanges(time[rows], changes[changes != 0])


class _Kind(NamedTuple):
    """Equal items of one client's demand: single seats, or whole requests for a product."""

    seats: int
    """The demand of one item."""
    costs: dict[int, int]
    """How much of each limit one item takes."""


class _JointLimits:
    """Simulates a pool with enough seats, in which a request gets what all its limits allow."""

    def __init__(self, limits: LimitIndex) -> None:
        self._limits = limits
        self._kinds: list[_Kind] = []
        self._room: list[int] = limits.seats.tolist()
        self._least_cost = defaultdict[int, float](lambda: math.inf)
        """For each limit, what the smallest item that it has blocked would take."""
        self._wanted = defaultdict[int, int](int)
        self._served = defaultdict[int, int](int)
        """The part of each kind's `_wanted` items that is within its limits."""
        self._users = defaultdict[int, dict[int, None]](dict)
        """For each limit, the kinds that have been served under it, in order."""
        self._blocked = defaultdict[int, dict[int, None]](dict)
        """For each limit, the kinds that wait until it has room."""
        self._excess = 0

    def cut(self, spans: _Spans) -> DemandChanges:
        """Return the changes that remove what the limits do not allow."""
        is_product = self._limits.product_seats.any(axis=1)[spans.client]
        items = np.where(is_product, 1, spans.seats)
        pairs = spans.client << 32 | np.where(is_product, spans.seats, 1)
        pairs, kinds = np.unique(pairs, return_inverse=True)
        self._kinds = [self._describe_kind(*divmod(pair, 1 << 32)) for pair in pairs.tolist()]
        times = np.append(spans.end, spans.start)
        columns = np.tile(kinds, 2), np.append(-items, items), np.tile(spans.is_held, 2)
        steps = np.stack(columns)[:, np.argsort(times, stable=True)]
        excess = []
        for kind, change, is_held in zip(*steps.tolist(), strict=True):
            self._apply(kind, change, is_held)
            excess.append(self._excess)
        times.sort()
        is_last = np.diff(times, append=-1) != 0
        changes = -np.diff(np.array(excess, np.int64)[is_last], prepend=0)
        return DemandChanges(times[is_last][changes != 0], changes[changes != 0])

    def _describe_kind(self, client: int, seats: int) -> _Kind:
        rows = self._limits.of_client[client].tolist(), self._limits.product_seats[client].tolist()
        costs = {limit: own or seats for limit, own in zip(*rows, strict=True) if limit}
        return _Kind(seats, {limit: cost for limit, cost in costs.items() if cost})

    def _apply(self, kind: int, items: int, is_held: int) -> None:
        affected = [kind]
        if is_held:
            for limit, cost in self._kinds[kind].costs.items():
                self._room[limit] -= items * cost
                while self._room[limit] < 0 and self._users[limit]:
                    affected.append(self._users[limit].popitem()[0])
                    self._serve(affected[-1], -self._served[affected[-1]])
        else:
            self._wanted[kind] += items
            self._excess += items * self._kinds[kind].seats
            self._serve(kind, min(0, self._wanted[kind] - self._served[kind]))
        for each in affected:
            self._fill(each)
        for limit in (limit for each in affected for limit in self._kinds[each].costs):
            blocked = self._blocked.pop(limit, {})
            while blocked and self._room[limit] >= self._least_cost[limit]:
                self._fill(blocked.popitem()[0])
            blocked |= self._blocked[limit]  # They are too large for the room that is left.
            self._blocked[limit] = blocked

    def _fill(self, kind: int) -> None:
        """Serve as much of what is still wanted of a kind as its limits allow."""
        costs = self._kinds[kind].costs
        if costs and (missing := self._wanted[kind] - self._served[kind]):
            fitting, limit = min((self._room[each] // cost, each) for each, cost in costs.items())
            if fitting < missing:
                self._blocked[limit][kind] = None
                self._least_cost[limit] = min(costs[limit], self._least_cost[limit])
            self._serve(kind, max(0, min(missing, fitting)))

    def _serve(self, kind: int, items: int) -> None:
        self._served[kind] += items
        self._excess -= items * self._kinds[kind].seats
        for limit, cost in self._kinds[kind].costs.items():
            self._room[limit] -= items * cost
            if items > 0:
                self._users[limit][kind] = None
