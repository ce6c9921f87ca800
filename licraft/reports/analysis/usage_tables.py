"""The checkouts and denials of a report period, collected from log summaries and read by feature.

Times are milliseconds since the period began.
"""

import zlib
from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import count, islice, pairwise
from typing import NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from licraft.reports.analysis.instant_checkouts import GroupHolds
from licraft.reports.analysis.referred_denials import ReferralMatcher
from licraft.reports.log.columns import Integers, TableReader
from licraft.reports.log.log_events import UsageEvent
from licraft.reports.log.log_replay import SpanningCheckouts
from licraft.reports.log.log_summary import LogSummary
from licraft.reports.log.summarizer import (
    GRANT_COLUMNS,
    Requester,
    describe_requester,
    identify_holder,
)
from licraft.reports.model.periods import ReportPeriod
from licraft.schema.events import LINGERING

_BATCH_ROWS = 32_768
"""Checkouts are read in batches of about this many, which bounds the size of temporary arrays."""
_TIME_COLUMNS = ("start", "asked", "at")


class LimitIndex(NamedTuple):
    """The policy limits of a log, which are numbered from 1."""

    seats: Integers
    of_client: Integers
    """A row of each client's limits, filled up with 0."""
    product_seats: Integers
    """The `SharedLimit.product_seats` of each item of `of_client`."""
    holders: Integers
    """Rows of a checkout's `id`, a limit that its grant may omit, and its `product_seats`."""


class ProductIndex(NamedTuple):
    """The sorted `names` of all products, and the index of each client's product.

    The first name is "", which stands for checkouts without a product.
    """

    names: list[str]
    of_client: Integers


_decode_requesters = msgspec.json.Decoder(Requester).decode_lines


class Checkouts(NamedTuple):
    """Checkouts as parallel arrays, with their times clipped to the period.

    Rows without seats that are not requests have no effect, which is cheaper than removing them.
    """

    client: Integers
    asked: Integers
    start: Integers
    end: Integers
    seats: Integers
    duration: Integers
    """The whole duration, including any time outside the period."""
    is_request: NDArray[np.bool_]
    """False for lingering seats, and for the later steps of a checkout that was repriced."""
    is_lingering: NDArray[np.bool_]
    """Whether the seats, if there are any, are in use without having been requested."""
    is_instant: NDArray[np.bool_]
    """Whether it ended in the millisecond of its grant."""
    id: Integers
    """See `identify_holder`."""

    def to_holds(self, group: Integers) -> GroupHolds:
        """Return the seats that were held, given the `group` of each checkout."""
        return GroupHolds(group, self.start, self.end, self.seats, self.is_instant)


class Denials(NamedTuple):
    """Denied requests as parallel arrays, in log order. Each stands for `times` denials."""

    client: Integers
    asked: Integers
    seats: Integers
    times: Integers
    reason: Integers
    """An index of `UsageTables.reasons`."""
    next_grant: Integers
    """The number of grants in `UsageTables.read_grants` that were logged before the denial."""
    number: Integers
    """The position among the denials of all features."""
    is_late: Integers
    """Whether the denial was logged as part of a total, so that `next_grant` may be too high."""


class Loops(NamedTuple):
    """Brief checkouts that the usage log stores as totals, as parallel arrays.

    There were `times` checkouts of `seats` seats each, which lasted `held` milliseconds in total.
    They do not affect peak usage, which is computed from individually logged checkouts.

    The demand for seats when they were granted is stored relative to a nearby peak: it is the
    demand at time `at`, minus `below` seats.
    """

    client: Integers
    at: Integers
    seats: Integers
    times: Integers
    held: Integers
    below: Integers


@dataclass(slots=True)
class _Part:
    """The tables of one summary."""

    tables: dict[str, TableReader]
    first_denial: int
    denial_messages: bytes

    def count_rows(self, table: str, feature: str) -> int:
        rows = self.tables[table].rows.get(feature)
        return rows.stop - rows.start if rows else 0


class UsageTables:
    """The rows of all summaries that a report has received, and the checkouts that it replayed."""

    def __init__(self, period: ReportPeriod) -> None:
        self.length_ms = period.length_ms
        self.begin_ms = period.begin_ms
        self.features: set[str] = set()
        """The features that have rows, in or outside the period."""
        self.products = defaultdict[str, set[str]](set)
        """The products of each counted feature that have events, in or outside the period."""
        self.reasons = defaultdict[str, int](count().__next__)
        """The number of each denial reason."""
        self._clients = defaultdict[bytes, int](count().__next__)
        self._requesters: list[Requester] = []
        self._parts: list[_Part] = []
        self._in_period: list[_Part] = []
        """The parts that can affect the period. They are consecutive, because the order of grants
        and denials in the log matters even if a clock was wrong.
        """
        self._next_part = 0
        self._has_sites = False
        self._denial_count = 0
        self._replayed = defaultdict[str, "array[int]"](lambda: array("q"))
        self._steps = defaultdict[str, "array[int]"](lambda: array("q"))
        """Like `_replayed`, with a row for each step of a product's checkout. The last two columns
        are the duration of the whole checkout, and whether it is lingering.
        """

    def add_summary(
        self, summary: LogSummary, spanning_checkouts: SpanningCheckouts, site: str = ""
    ) -> None:
        """Add the next summary's rows in log order, with the ends of `spanning_checkouts`."""
        tables = {"grants": summary.grants, "denials": summary.denials, "loops": summary.loops}
        lines = zlib.decompress(summary.clients)
        if site:
            self._has_sites = True
            requesters = [who._replace(site=site) for who in _decode_requesters(lines)]
            lines = msgspec.json.Encoder().encode_lines(requesters)
        clients = lines.splitlines()
        numbers = {
            "client": np.fromiter(map(self._clients.__getitem__, clients), np.int64),
            "reason": np.fromiter(map(self.reasons.__getitem__, summary.reasons), np.int64),
        }
        readers = {name: TableReader(table, numbers) for name, table in tables.items()}
        readers["grants"].fill_in(
            "duration", spanning_checkouts.grant_row, spanning_checkouts.duration
        )
        readers["grants"].fill_in(
            "is_paired", spanning_checkouts.grant_row, np.ones_like(spanning_checkouts.duration)
        )
        self._parts.append(_Part(readers, self._denial_count, summary.denial_messages))
        self._denial_count += sum(summary.denials.rows_by_feature.values())
        self.features.update(*(table.rows_by_feature for table in tables.values()))
        for feature, product in summary.products:
            self.products[feature].add(product)
        if summary.first_ms < self.begin_ms + self.length_ms:
            last_ms = summary.last_ms + int(spanning_checkouts.duration.max(initial=0))
            if self._in_period or last_ms >= self.begin_ms:
                self._in_period += self._parts[self._next_part :]
            self._next_part = len(self._parts)

    def add_checkout(
        self, grant: UsageEvent, start: int, end: int, wait_ms: int = 0, site: str = ""
    ) -> None:
        """Add a checkout that was reconstructed by replaying events."""
        client = self._add_client(grant, site)
        is_request = not grant.checkout.startswith(LINGERING)
        self._replayed[grant.feature].extend(
            (client, start, max(0, end - start), wait_ms, grant.count, True, is_request)
        )
        self._replayed[grant.feature].append(identify_holder(grant))

    def add_priced_checkout(
        self, grant: UsageEvent, steps: Sequence[tuple[int, int]], end: int, wait_ms: int, site: str
    ) -> None:
        """Add a replayed checkout of a product. Each step is a time and the units from then on."""
        client = self._add_client(grant, site)
        is_lingering = grant.checkout.startswith(LINGERING)
        rows = self._steps[grant.feature]
        start = steps[0][0]
        whole = identify_holder(grant), max(0, end - start), is_lingering
        # The request is the step in which the period begins, or else the first.
        first = max((n for n, (since, _) in enumerate(steps) if since <= 0), default=0)
        steps = [(start, steps[first][1]), *(step for step in steps[first + 1 :] if step[0] < end)]
        for (since, units), (until, _) in pairwise([*steps, (end, 0)]):
            is_request = since == start and not is_lingering
            rows.extend((client, since, max(0, until - since), wait_ms, units, True, is_request))
            rows.extend(whole)

    @cached_property
    def product_index(self) -> ProductIndex:
        """The product of each value of a `client` array. Read it once the tables are complete."""
        names = sorted({""}.union(*self.products.values()))
        of_client = np.zeros(len(self._clients), np.int64)
        if self.products:
            numbers = {name: number for number, name in enumerate(names)}
            of_client[:] = [numbers[requester.product] for requester in self.list_requesters()]
        return ProductIndex(names, of_client)

    @cached_property
    def _is_client_capped(self) -> NDArray[np.bool_]:
        return np.fromiter((requester.is_capped for requester in self.list_requesters()), np.bool_)

    def find_capped(self, checkouts: Checkouts) -> NDArray[np.bool_]:
        """Return which checkouts were granted in the period after a wait at their product's cap."""
        is_capped: NDArray[np.bool_] = self._is_client_capped[checkouts.client]
        return is_capped & checkouts.is_request & (checkouts.start > 0)

    @cached_property
    def _was_client_blocked(self) -> NDArray[np.bool_]:
        return np.fromiter((each.was_blocked for each in self.list_requesters()), np.bool_)

    def find_blocked(self, checkouts: Checkouts) -> NDArray[np.bool_]:
        """Return which checkouts were granted in the period after a wait that was not for seats."""
        was_blocked: NDArray[np.bool_] = self._was_client_blocked[checkouts.client]
        return was_blocked & checkouts.is_request & (checkouts.start > 0)

    @cached_property
    def limit_index(self) -> LimitIndex:
        """The limits of each value of a `client` array. Read it once the tables are complete."""
        numbers = defaultdict[tuple[str, str, int], int](count(1).__next__)
        requesters = self.list_requesters()
        width = max((len(each.limits) for each in requesters), default=0)
        of_client = np.zeros((len(requesters), width), np.int64)
        product_seats = np.zeros_like(of_client)
        holders = set[tuple[int, int, int]]()
        for client, each in enumerate(requesters):
            for column, limit in enumerate(each.limits):
                number = of_client[client, column] = numbers[each.site, limit.key, limit.seats]
                product_seats[client, column] = limit.product_seats
                holders.update((one.id, number, one.seats) for one in limit.holders if one.id)
        sizes = np.array([0, *(seats for _, _, seats in numbers)], np.int64)
        listed = np.array(sorted(holders), np.int64).reshape(-1, 3)
        return LimitIndex(sizes, of_client, product_seats, listed)

    def read_limited_checkouts(self, feature: str, product: str = "") -> Iterator[Checkouts]:
        """Like `read_checkouts`, plus the other ways to pay for its products, without their waits.

        A product's limit counts its seats, whichever feature has paid for them.
        """
        yield from self.read_checkouts(feature, product)
        names = {product} if product else {feature, *self.products.get(feature, ())}
        payers = {other for other, products in self.products.items() if names & products}
        for other in sorted((names | payers) - {feature}):
            yield from (each._replace(asked=each.start) for each in self.read_checkouts(other))

    @cached_property
    def _referrals(self) -> ReferralMatcher:
        return ReferralMatcher(self.list_requesters())

    def list_requesters(self) -> Sequence[Requester]:
        """Return the requester that each value of a `client` array stands for."""
        if len(self._requesters) < len(self._clients):
            new = islice(self._clients, len(self._requesters), None)
            self._requesters += _decode_requesters(b"\n".join(new))
        return self._requesters

    def list_clients(self, feature: str) -> Integers:
        """Return the clients that have rows of a feature, in or outside the period."""
        seen = np.zeros(len(self._clients), np.bool_)
        seen[self._read_replayed(feature)[0]] = True
        seen[self._read_steps(feature)[0]] = True
        for table in ("grants", "denials", "loops"):
            seen[self._read(self._parts, table, feature, "client")] = True
        return np.flatnonzero(seen)

    def read_checkouts(self, feature: str, product: str = "") -> Iterator[Checkouts]:
        """Yield the checkouts of a feature, or only those of one `product`, in batches."""
        return (self._select(checkouts, product) for checkouts in self._read_checkouts(feature))

    def _read_checkouts(self, feature: str) -> Iterator[Checkouts]:
        batch: list[_Part] = []
        rows = 0
        for part in self._in_period:
            batch.append(part)
            rows += part.count_rows("grants", feature)
            if rows >= _BATCH_ROWS or (rows and part is self._in_period[-1]):
                yield self._clip(
                    *(self._read(batch, "grants", feature, name) for name in GRANT_COLUMNS)
                )
                batch = []
                rows = 0
        if feature in self._replayed:
            yield self._clip(*self._read_replayed(feature))
        if feature in self._steps:
            *columns, duration, is_lingering = self._read_steps(feature)
            yield self._clip(*columns)._replace(duration=duration, is_lingering=is_lingering > 0)

    def read_grants(self, feature: str) -> tuple[Integers, Integers]:
        """Return the client and the time of each grant in and around the period, in log order."""
        parts = self._in_period
        return (
            self._read(parts, "grants", feature, "client"),
            self._read(parts, "grants", feature, "start"),
        )

    def read_denials(self, feature: str, product: str = "") -> Denials:
        """Return the denials of the requests for a feature that were made in the period."""
        parts = self._in_period
        names = ("client", "asked", "count", "times", "reason", "next_grant", "number", "is_late")
        denials = Denials(*(self._read(parts, "denials", feature, name) for name in names))
        if not len(denials.asked):
            return denials
        rows = [part.count_rows("denials", feature) for part in parts]
        grants = [part.count_rows("grants", feature) for part in parts]
        denials.next_grant[:] += np.repeat(np.cumsum([0, *grants[:-1]]), rows)
        denials.number[:] += np.repeat([part.first_denial for part in parts], rows)
        inside = (denials.asked >= 0) & (denials.asked < self.length_ms)
        if self._has_sites:
            own = denials.client, denials.asked
            answers = map(np.concatenate, zip(self.read_grants(feature), own, strict=True))
            inside &= ~self._referrals.find_referred(*own, *answers)
        return self._select(Denials(*(column[inside] for column in denials)), product)

    def read_denial_messages(self, numbers: Iterable[int]) -> dict[int, tuple[str, str]]:
        """Return the `text` and `help` of the denials with these values of `Denials.number`."""
        found = {}
        left = sorted(numbers)
        for part in reversed(self._parts):
            lines: list[bytes] = []
            while left and left[-1] >= part.first_denial:
                lines = lines or zlib.decompress(part.denial_messages).splitlines()
                number = left.pop()
                line = lines[number - part.first_denial]
                found[number] = msgspec.json.decode(line, type=tuple[str, str])
        return found

    def read_loops(self, feature: str, product: str = "") -> Loops:
        """Return the totals of a feature's brief checkouts in the period, in log order."""
        names = ("client", "at", "count", "times", "held", "below")
        loops = Loops(*(self._read(self._in_period, "loops", feature, name) for name in names))
        inside = (loops.at >= 0) & (loops.at < self.length_ms)
        return self._select(Loops(*(column[inside] for column in loops)), product)

    def _add_client(self, event: UsageEvent, site: str) -> int:
        """Register the feature and the client of a replayed checkout, and return the client."""
        self.features.add(event.feature)
        if event.product is not None:
            self.products[event.feature].add(event.product.feature)
        line = msgspec.json.encode(describe_requester(event))
        if site:
            line = msgspec.json.encode(_decode_requesters(line)[0]._replace(site=site))
        return self._clients[line]

    def _select[RowsT: (Checkouts, Denials, Loops)](self, rows: RowsT, product: str) -> RowsT:
        if not product:
            return rows
        names, of_client = self.product_index
        is_selected = of_client[rows.client] == names.index(product)
        return type(rows)._make(column[is_selected] for column in rows)

    def _read(self, parts: Iterable[_Part], table: str, feature: str, name: str) -> Integers:
        """Return a feature's values in one column of a table, from all of `parts`."""
        readers = [part.tables[table] for part in parts]
        some = [each.read(name)[each.rows[feature]] for each in readers if feature in each.rows]
        values = np.concatenate(some, dtype=np.int64) if some else np.empty(0, np.int64)
        if name in _TIME_COLUMNS:
            values -= self.begin_ms
        return values

    def _read_replayed(self, feature: str) -> Integers:
        cells = np.array(self._replayed.get(feature, ()), np.int64)
        return cells.reshape(-1, len(GRANT_COLUMNS)).T

    def _read_steps(self, feature: str) -> Integers:
        cells = np.array(self._steps.get(feature, ()), np.int64)
        return cells.reshape(-1, len(GRANT_COLUMNS) + 2).T

    def _clip(self, *columns: Integers) -> Checkouts:
        """Clip checkouts to the period, and take the seats from those outside it.

        Seats that were already held when the period began are treated as a request at its start.
        """
        client, start, duration, wait, seats, is_paired, is_request, id = columns
        is_request &= is_paired
        is_instant = duration == 0
        duration = np.maximum(duration, is_request)  # A request holds its seats for at least 1 ms.
        end = (start + duration).clip(0, self.length_ms)
        asked = (start - wait * is_request).clip(0, self.length_ms)
        start = start.clip(0, self.length_ms)
        is_inside = start < end
        is_requested = is_inside & (is_request > 0)
        seats = seats * is_inside
        return Checkouts(
            client,
            asked,
            start,
            end,
            seats,
            duration,
            is_requested,
            ~is_requested,
            is_instant & is_requested,
            id,
        )
