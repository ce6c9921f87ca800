"""Computation of one feature's seats in use, and seats in demand, over time.

Seats are in demand ("wanted") from the moment they are requested. A request adds to the demand
while it waits for seats, and for the median checkout duration if it is denied for lack of them (see
`licraft.schema.demand`), in both cases only as far as its policy limit allows. The demand
at the moment of a request, including the request itself, is the pool size that would have granted
that request immediately. A checkout that costs no units is a request, but not a part of the demand.

This is a sweep-line algorithm. Each checkout becomes two deltas, one that adds its seats and one
that removes them, and the running sum of the deltas in time order is the number of seats in use or
in demand. A year has millions of deltas, so they are processed as NumPy arrays.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, pairwise

import numpy as np
from numpy.typing import NDArray

from licraft.reports.analysis.denied_demand import DeniedDemand, DeniedDemandEstimator
from licraft.reports.analysis.instant_checkouts import cancel_false_overlaps
from licraft.reports.analysis.limited_demand import cut_demand_to_limits
from licraft.reports.analysis.usage_tables import Checkouts, Denials, Loops, UsageTables
from licraft.reports.log.columns import Integers
from licraft.reports.log.log_events import name_denial_reason

HOUR_MS = 3_600_000
DEFAULT_DURATION_S = 3600
"""The duration assumed for a denied request if the feature has never been checked out."""

# A delta is packed into one integer: the time in the high bits, then whether it is a request, and
# then the change in seats plus `_ZERO`. Sorting the integers therefore orders them by time. At one
# instant, checkins come first and requests last, so that a request sees every other change.
_TIME_SHIFT = 22
_REQUEST = 1 << 21
_ZERO = 1 << 20
_CHANGE_MASK = _REQUEST - 1


@dataclass(slots=True)
class DemandHistogram:
    """A histogram of how many seats the pool needed to grant each request immediately.

    It covers one month or a whole report period.
    """

    requests: Counter[int] = field(default_factory=Counter)
    """Maps a number of seats to how many requests needed exactly that pool size."""
    carried: int = 0
    """The demand carried over at the start of the month, which is treated as one request."""

    def seats_for_percentiles(self, percents: Iterable[int]) -> list[int]:
        """Return, for each percentage, the seats needed to grant that share of requests at once."""
        requests = self.requests.copy()
        if self.carried:
            requests[self.carried] += 1
        seats = sorted(seats for seats, times in requests.items() if times)
        served = list(accumulate(map(requests.__getitem__, seats)))
        if not seats:
            return [0 for _ in percents]
        return [seats[bisect_left(served, -(-served[-1] * part // 100))] for part in percents]


class FeatureTimeline:
    """The usage of one feature during a period. Times are milliseconds since the period began."""

    def __init__(
        self,
        usage_tables: UsageTables,
        feature: str,
        checkouts: Iterable[Checkouts],
        month_starts: Sequence[int],
        estimator: DeniedDemandEstimator,
        product: str = "",
    ) -> None:
        """Compute a feature's usage and demand. Each of `month_starts` is a whole hour.

        If `product` is given, `checkouts` must be only that product's.
        """
        hours = -(-usage_tables.length_ms // HOUR_MS)
        self.seat_ms_by_hour = np.zeros(hours, np.int64)
        self.peak_by_hour = np.zeros(hours, np.int64)
        self.peak_demand_by_hour = np.zeros(hours, np.int64)
        self.grants_by_hour = np.zeros(hours, np.int64)
        self.months = [DemandHistogram() for _ in month_starts]
        self.waited = 0
        """The number of requests that were granted after waiting."""
        self.lingering_ms = 0
        """The total seat time spent lingering after a checkin."""
        self.denied_demand: DeniedDemand | None = None

        denials = usage_tables.read_denials(feature, product)
        loops = usage_tables.read_loops(feature, product)
        self.denials_by_hour = sum_by_index(denials.asked // HOUR_MS, denials.times, hours)
        by_reason = sum_by_index(denials.reason, denials.times, len(usage_tables.reasons))
        names = list(map(name_denial_reason, usage_tables.reasons))
        totals = Counter[str]()
        for reason in dict.fromkeys(denials.reason.tolist()):
            totals[names[reason]] += int(by_reason[reason])
        self.denials_by_reason = dict(totals)

        # The deltas that change both usage and demand, and those that change only one of them.
        common: list[Integers] = []
        usage: list[Integers] = []
        demand: list[Integers] = []
        durations: list[Integers] = []
        clients: list[Integers] = []  # The client of each duration, if the feature has products.
        has_instants = False
        for batch in checkouts:
            has_instants |= bool(batch.is_instant.any())
            self._add_checkouts(batch, common, usage, demand)
            durations.append(_list_durations_s(batch))
            if feature in usage_tables.products:
                clients.append(batch.client[batch.is_request])
            self.waited += int(usage_tables.find_blocked(batch).sum())
        self.granted_request_count = sum(map(len, durations)) + int(loops.times.sum())
        if (denials.reason == usage_tables.reasons.get("no_seats", -1)).any():
            usual_ms = np.full(len(denials.asked), _find_median_ms(durations, loops.times))
            if feature in usage_tables.products:
                _fill_in_product_medians(usual_ms, usage_tables, denials, durations, clients, loops)
            denied = self.denied_demand = estimator.estimate(feature, denials, usual_ms.clip(1))
            demand += (
                _pack(denied.start, denied.seats, denied.seats > 0),
                _pack(denied.end, -denied.seats),
            )
        del durations, clients
        if demand and len(usage_tables.limit_index.seats) > 1:
            own = usage_tables.read_limited_checkouts(feature, product)
            demand.append(
                _pack(*cut_demand_to_limits(usage_tables.limit_index, own, self.denied_demand))
            )
        if has_instants:
            usage += self._cancel_false_overlaps(usage_tables.read_checkouts(feature, product))

        month_hours = list(pairwise([*(start // HOUR_MS for start in month_starts), hours]))
        deltas = _sort_deltas(common)
        self._sweep_usage(_merge_deltas(deltas, usage), month_hours)
        self.peak_hour = int(self.peak_by_hour.argmax())
        self.peak = int(self.peak_by_hour[self.peak_hour])
        self._sweep_demand(_merge_deltas(deltas, demand), month_hours, loops)
        self._add_loops_to_hours(loops)
        self.seat_ms = int(self.seat_ms_by_hour.sum())

    @property
    def demand(self) -> DemandHistogram:
        """A histogram of the seats needed to grant each request at once, over the whole period."""
        whole = DemandHistogram()
        for month in self.months:
            whole.requests.update(month.requests)
        return whole

    def _add_checkouts(
        self, new: Checkouts, common: list[Integers], usage: list[Integers], demand: list[Integers]
    ) -> None:
        """Append the deltas of checkouts. A request that waited was in demand before its grant."""
        is_counted = new.is_request & (new.seats > 0)
        if len(free := np.flatnonzero(new.is_request ^ is_counted)):
            np.add.at(self.grants_by_hour, new.start[free] // HOUR_MS, 1)
        starts = _pack(new.start, new.seats, is_counted)
        if len(waited := np.flatnonzero((new.asked < new.start) & new.is_request)):
            self.waited += len(waited)
            usage.append(starts[waited])
            demand.append(_pack(new.asked[waited], new.seats[waited], is_counted[waited]))
            starts = np.delete(starts, waited)
        common += starts, _pack(new.end, -new.seats)
        lingering = np.flatnonzero(new.is_lingering)
        self.lingering_ms += int(new.seats[lingering] @ (new.end[lingering] - new.start[lingering]))

    def _cancel_false_overlaps(self, checkouts: Iterable[Checkouts]) -> list[Integers]:
        """Return the deltas that correct the peaks for instant checkouts, but not the seat time."""
        holds = cancel_false_overlaps([batch.to_holds(batch.client) for batch in checkouts])
        np.subtract.at(self.seat_ms_by_hour, holds.start // HOUR_MS, holds.seats)
        return [_pack(holds.start, holds.seats), _pack(holds.end, -holds.seats)]

    def _sweep_usage(self, deltas: Integers, month_hours: Iterable[tuple[int, int]]) -> None:
        level = 0
        for first, after in month_hours if len(deltas) else ():
            month = _Sweep(deltas, first, after, level)
            self.peak_by_hour[first:after] = month.find_hourly_peaks()
            self.seat_ms_by_hour[first:after] += month.sum_hourly_seat_ms()
            self.grants_by_hour[first:after] += month.count_hourly_requests()
            level = month.final_level

    def _sweep_demand(
        self, deltas: Integers, month_hours: Iterable[tuple[int, int]], loops: Loops
    ) -> None:
        if not len(deltas) and not len(loops.at):
            return
        level = 0
        for histogram, (first, after) in zip(self.months, month_hours, strict=True):
            month = _Sweep(deltas, first, after, level)
            self.peak_demand_by_hour[first:after] = month.find_hourly_peaks()
            histogram.carried = month.find_carried_level()
            seats, requests = np.unique(month.list_request_levels(), return_counts=True)
            histogram.requests.update(dict(zip(seats.tolist(), requests.tolist(), strict=True)))
            is_demand = (loops.at >= month.begin) & (loops.at < month.end) & (loops.seats > 0)
            if len(rows := np.flatnonzero(is_demand)):
                levels = month.find_levels_at(loops.at[rows]) - loops.below[rows]
                seats, which = np.unique(np.maximum(levels, loops.seats[rows]), return_inverse=True)
                requests = sum_by_index(which, loops.times[rows], len(seats))
                histogram.requests.update(dict(zip(seats.tolist(), requests.tolist(), strict=True)))
            level = month.final_level

    def _add_loops_to_hours(self, loops: Loops) -> None:
        hours = loops.at // HOUR_MS
        np.add.at(self.seat_ms_by_hour, hours, loops.seats * loops.held)
        np.add.at(self.grants_by_hour, hours, loops.times)
        # An hour that has no other usage gets the seats of its first loop as its peak.
        hours, first = np.unique(hours, return_index=True)
        peaks = self.peak_by_hour[hours]
        self.peak_by_hour[hours] = np.where(peaks > 0, peaks, loops.seats[first])


class _Sweep:
    """The running sum of the deltas in a range of hours."""

    def __init__(self, deltas: Integers, first_hour: int, after_hour: int, level: int) -> None:
        """Sum the sorted `deltas` in the range, starting with `level` seats."""
        self.begin = first_hour * HOUR_MS
        self.end = after_hour * HOUR_MS
        self._hour_starts = np.arange(self.begin, self.end + 1, HOUR_MS, dtype=np.int64)
        edges = np.searchsorted(deltas, self._hour_starts << _TIME_SHIFT)
        self._deltas = deltas[edges[0] : edges[-1]]
        self._edges = edges - edges[0]
        """The number of deltas before each hour, and after the last hour."""
        self._changes = (self._deltas & _CHANGE_MASK) - _ZERO
        self._levels: Integers = np.cumsum(np.concatenate(([level], self._changes, [0])))
        """The seats before the first delta and after each delta. `reduceat` needs one item more."""
        self.final_level = int(self._levels[-1])

    def find_hourly_peaks(self) -> Integers:
        """Return the highest level in each hour."""
        begun = np.searchsorted(self._deltas, (self._hour_starts[:-1] + 1) << _TIME_SHIFT)
        ranges = np.column_stack((begun, self._edges[1:] + 1)).ravel()
        return np.maximum.reduceat(self._levels, ranges)[::2]

    def sum_hourly_seat_ms(self) -> Integers:
        """Return the seat time in each hour."""
        # The seat time up to time t is level * t, minus each change multiplied by its time.
        moments = np.zeros(len(self._deltas) + 1, np.int64)
        np.cumsum(self._changes * (self._deltas >> _TIME_SHIFT), out=moments[1:])
        totals: Integers = self._levels[self._edges] * self._hour_starts - moments[self._edges]
        return totals[1:] - totals[:-1]

    def count_hourly_requests(self) -> Integers:
        """Return the number of requests in each hour."""
        totals: Integers = np.searchsorted(self._find_requests(), self._edges)
        return totals[1:] - totals[:-1]

    def list_request_levels(self) -> Integers:
        """Return the level immediately after each request."""
        # What a limit cuts from several requests at one instant is subtracted before the first.
        requests = self._find_requests()
        levels: Integers = np.maximum(self._levels[1:][requests], self._changes[requests])
        return levels

    def find_levels_at(self, times: Integers) -> Integers:
        """Return the level after all deltas up to and including each of `times`."""
        return self._levels[np.searchsorted(self._deltas, (times + 1) << _TIME_SHIFT)]

    def find_carried_level(self) -> int:
        """Return the level at the start, without the seats that are checked in at that instant."""
        no_change = self.begin << _TIME_SHIFT | _ZERO
        return int(self._levels[np.searchsorted(self._deltas, no_change)])

    def _find_requests(self) -> Integers:
        return np.flatnonzero(self._deltas & _REQUEST > 0)


def median_duration_ms(usage_tables: UsageTables, feature: str) -> int:
    """Return a feature's median checkout duration, rounded down to whole seconds."""
    durations = list(map(_list_durations_s, usage_tables.read_checkouts(feature)))
    return _find_median_ms(durations, usage_tables.read_loops(feature).times)


def sum_by_index(indexes: Integers, values: Integers, length: int) -> Integers:
    """Return an array of `length` totals, in which each value is added at its index."""
    totals = np.zeros(length, np.int64)
    np.add.at(totals, indexes, values)
    return totals


def max_by_index(indexes: Integers, values: Integers, length: int) -> Integers:
    """Return an array of `length` items, each with the highest value that has its index, or 0."""
    highest = np.zeros(length, np.int64)
    np.maximum.at(highest, indexes, values)
    return highest


def _list_durations_s(checkouts: Checkouts) -> Integers:
    return checkouts.duration[checkouts.is_request] // 1000


def _fill_in_product_medians(
    usual_ms: Integers,
    usage_tables: UsageTables,
    denials: Denials,
    durations_s: Sequence[Integers],
    clients: Sequence[Integers],
    loops: Loops,
) -> None:
    """Set each denial's `usual_ms` to the median of its product, if that has been checked out."""
    of_client = usage_tables.product_index.of_client
    products = [of_client[some] for some in clients]
    denied = of_client[denials.client]
    looped = of_client[loops.client]
    for product in np.unique(denied).tolist():
        own = [some[of == product] for some, of in zip(durations_s, products, strict=True)]
        brief = loops.times[looped == product]
        if len(brief) or any(map(len, own)):
            usual_ms[denied == product] = _find_median_ms(own, brief)


def _find_median_ms(durations_s: Sequence[Integers], loop_times: Integers) -> int:
    brief = int(loop_times.sum())  # Each took less than a second.
    total = sum(map(len, durations_s)) + brief
    if not total:
        return DEFAULT_DURATION_S * 1000
    rank = (total - 1) // 2 - brief
    if rank < 0:
        return 0
    seconds = np.concatenate(durations_s)
    seconds.partition(rank)
    return int(seconds[rank]) * 1000


def _pack(
    times: Integers, changes: Integers, is_request: NDArray[np.bool_] | bool = False
) -> Integers:
    return times << _TIME_SHIFT | is_request * _REQUEST | changes + _ZERO


def _sort_deltas(batches: list[Integers]) -> Integers:
    """Move the deltas out of `batches` into one sorted array."""
    deltas = np.concatenate(batches) if batches else np.empty(0, np.int64)
    batches.clear()
    deltas.sort()
    return deltas


def _merge_deltas(deltas: Integers, batches: list[Integers]) -> Integers:
    """Return the sorted `deltas` together with the usually few deltas in `batches`."""
    more = _sort_deltas(batches)
    return np.insert(deltas, np.searchsorted(deltas, more), more) if len(more) else deltas
