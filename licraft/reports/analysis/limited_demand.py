"""The demand that policy limits rule out, however many seats there are.

While the pool is full, a user's requests may all wait or be denied for lack of seats, although more
seats would have served only as many as the user's limit allows.
"""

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

    def add(client: Integers, start: Integers, end: Integers, seats: Integers, held: int) -> None:
        rows = np.flatnonzero((limits.of_client[client, 0] > 0) & (start < end) & (seats > 0))
        columns = client[rows], start[rows], end[rows], seats[rows], np.full(len(rows), held)
        batches.append(np.stack(columns))

    for batch in checkouts:
        add(batch.client, batch.start, batch.end, batch.seats, held=1)
        add(batch.client, batch.asked, batch.start, batch.seats * batch.is_request, held=0)
    if denied is not None:
        add(denied.client, denied.start, denied.end, denied.seats, held=0)
    spans = _drop_uncontested(_Spans(*np.concatenate(batches, axis=1)))
    limit, (time, changes) = _cut_to_each_limit(limits, spans)
    # A request above two limits must be removed only once, which needs the slower simulation.
    exceeded = limits.of_client * np.isin(limits.of_client, limit)
    shared = np.setdiff1d(exceeded[np.count_nonzero(exceeded, axis=1) > 1], [0])
    joint = LimitIndex(limits.seats, exceeded * np.isin(exceeded, shared))
    rows = joint.of_client.any(axis=1)[spans.client]
    more = _JointLimits(joint).cut(_drop_uncontested(_Spans(*(each[rows] for each in spans))))
    is_alone = ~np.isin(limit, shared)
    return DemandChanges(
        np.append(time[is_alone], more.time), np.append(changes[is_alone], more.seats)
    )


def _drop_uncontested(spans: _Spans) -> _Spans:
    """Leave out the seats that were held while nobody wanted any."""
    starts, ends = (np.sort(times[spans.is_held == 0]) for times in (spans.start, spans.end))
    rows = np.searchsorted(starts, spans.end) > np.searchsorted(ends, spans.start, "right")
    return _Spans(*(column[rows] for column in spans))


def _cut_to_each_limit(limits: LimitIndex, spans: _Spans) -> tuple[Integers, DemandChanges]:
    """Return the changes that each limit would make by itself, and the limit of each change."""
    steps = []  # The limit, the time, and the held and wanted seats.
    for column in limits.of_client.T:
        limit = column[spans.client]
        rows = np.flatnonzero(limit)
        held = spans.is_held[rows]
        for times, change in (spans.start, spans.seats[rows]), (spans.end, -spans.seats[rows]):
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


class _JointLimits:
    """Simulates a pool with enough seats, in which a request gets what all its limits allow."""

    def __init__(self, limits: LimitIndex) -> None:
        self._limits = [list(filter(None, row)) for row in limits.of_client.tolist()]
        self._room: list[int] = limits.seats.tolist()
        self._wanted = defaultdict[int, int](int)
        self._served = defaultdict[int, int](int)
        """The part of each client's `_wanted` seats that is within its limits."""
        self._users = defaultdict[int, dict[int, None]](dict)
        """For each limit, the clients that have been served under it, in order."""
        self._blocked = defaultdict[int, dict[int, None]](dict)
        """For each limit, the clients that wait until it has room."""
        self._excess = 0

    def cut(self, spans: _Spans) -> DemandChanges:
        """Return the changes that remove what the limits do not allow."""
        times = np.append(spans.end, spans.start)
        columns = np.tile(spans.client, 2), np.append(-spans.seats, spans.seats)
        steps = np.stack((*columns, np.tile(spans.is_held, 2)))[:, np.argsort(times, stable=True)]
        excess = []
        for client, seats, is_held in zip(*steps.tolist(), strict=True):
            self._apply(client, seats, is_held)
            excess.append(self._excess)
        times.sort()
        is_last = np.diff(times, append=-1) != 0
        changes = -np.diff(np.array(excess, np.int64)[is_last], prepend=0)
        return DemandChanges(times[is_last][changes != 0], changes[changes != 0])

    def _apply(self, client: int, seats: int, is_held: int) -> None:
        affected = [client]
        if is_held:
            for limit in self._limits[client]:
                self._room[limit] -= seats
                while self._room[limit] < 0 and self._users[limit]:
                    affected.append(self._users[limit].popitem()[0])
                    self._serve(affected[-1], -self._served[affected[-1]])
        else:
            self._wanted[client] += seats
            self._excess += seats
            self._serve(client, min(0, self._wanted[client] - self._served[client]))
        for each in affected:
            self._fill(each)
        for limit in (limit for each in affected for limit in self._limits[each]):
            while self._room[limit] > 0 and self._blocked[limit]:
                self._fill(self._blocked[limit].popitem()[0])

    def _fill(self, client: int) -> None:
        """Serve as much of what a client still wants as its limits allow."""
        if missing := self._wanted[client] - self._served[client]:
            tightest = min(self._limits[client], key=self._room.__getitem__)
            if self._room[tightest] < missing:
                self._blocked[tightest][client] = None
            self._serve(client, max(0, min(missing, self._room[tightest])))

    def _serve(self, client: int, seats: int) -> None:
        self._served[client] += seats
        self._excess -= seats
        for limit in self._limits[client]:
            self._room[limit] -= seats
            if seats > 0:
                self._users[limit][client] = None
