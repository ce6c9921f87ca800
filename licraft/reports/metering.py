"""Computation of the figures and gaps of a usage statement.

A usage report helps to plan capacity, so it counts a seat until it is free again, and guesses where
the log is incomplete. A statement is the basis of an invoice. It counts only the time for which the
log has evidence, and declares the rest as gaps.
"""

from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from itertools import groupby, pairwise
from operator import attrgetter
from typing import NamedTuple

import numpy as np
from msgspec import UNSET

from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.core.product_version import is_plain_version
from licraft.reports.analysis.feature_timeline import HOUR_MS, sum_by_index
from licraft.reports.analysis.instant_checkouts import GroupHolds, cancel_false_overlaps, join_holds
from licraft.reports.history.checkout_replay import (
    RESTART_TOLERANCE,
    CheckoutReplay,
    ReplayedCheckout,
)
from licraft.reports.history.license_history import LicensedSeatHistory, find_highest_count
from licraft.reports.history.outages import Outage, OutageLog
from licraft.reports.log.columns import Integers
from licraft.reports.log.log_events import CurrentCheckouts, UsageEvent, unix_ms
from licraft.reports.log.log_replay import SpanningCheckouts
from licraft.reports.log.log_summary import LogSummary
from licraft.reports.model.checkout_rows import CheckoutStatus
from licraft.reports.model.periods import ReportPeriod
from licraft.schema.usage_report import SiteUsageLog
from licraft.schema.usage_statement import (
    OTHER_VERSIONS,
    LicensedPeriod,
    MonthlyUsage,
    StatementFeature,
    StatementGap,
    StatementProduct,
    StatementVersion,
)
from licraft.util.clock import format_timestamp

_MAX_GAPS_PER_KIND = 10
"""More gaps of one kind are declared as one that spans them all."""
_MAX_VERSIONS = 50
_HOUR_DECIMALS = 4
_RESTORE_TOLERANCE = timedelta(seconds=0.1)


class _Levels(NamedTuple):
    """The seats in use from each of `times` on, and for how many milliseconds."""

    times: Integers
    seats: Integers
    lengths: Integers


class UsageMeter(CheckoutReplay):
    """Totals the checkouts of a period by feature. It needs the whole usage log."""

    def __init__(
        self,
        period: ReportPeriod,
        current_checkouts: CurrentCheckouts | None,
        last_heartbeats: Mapping[str, datetime],
    ) -> None:
        """`last_heartbeats` has the last heartbeat of each current checkout, by ID."""
        super().__init__(period, current_checkouts=current_checkouts)
        self._last_heartbeats = last_heartbeats
        self._begin_ms = period.begin_ms
        self._length_ms = period.length_ms
        self._outages = OutageLog()
        self._declared: list[StatementGap] = []
        self._unreadable_since: datetime | None = None
        self._deferred: list[tuple[ReplayedCheckout, datetime | None, CheckoutStatus]] = []
        """The checkouts whose end depends on outages, which may be logged after them."""
        self._spans = defaultdict[tuple[str, str], "array[int]"](lambda: array("q"))
        """By feature and product: rows of start, end, units, product seats and `is_instant`."""
        self._brief = defaultdict[tuple[str, str], "array[int]"](lambda: array("q"))
        """The same for `summed` events: time, total duration, units, seats and `place`."""
        self._unit_ms = defaultdict[str, Counter[tuple[str, str]]](Counter)
        """By feature: the units multiplied by milliseconds of each product and version."""

    def create_site_meter(
        self, log: SiteUsageLog, current_checkouts: CurrentCheckouts | None, end: datetime
    ) -> UsageMeter:
        """Return a meter for a site's log, which adds to this one's totals and gaps.

        The site's open checkouts count until `end`. Call the meter's `finish` after the last event.
        """
        site = UsageMeter(
            self._period,
            current_checkouts,
            dict.fromkeys(current_checkouts.checkouts if current_checkouts else (), end),
        )
        site._spans = self._spans
        site._brief = self._brief
        site._unit_ms = self._unit_ms
        site._declared = self._declared
        site._site_log = log
        return site

    def declare_gap(self, kind: str, begin: datetime, end: datetime, count: int = 1) -> None:
        """Declare the part of a gap that is within the period, if there is one."""
        if begin < self._end and end >= self._begin:
            clipped = max(begin, self._begin), min(end, self._end)
            self._declared.append(make_gap(kind, *clipped, count))

    def process_events(self, events: Iterable[UsageEvent]) -> datetime | None:
        """Process events in log order, and return the time of the last one."""
        return super().process_events(self._observe_events(events))

    def process_summary(
        self, summary: LogSummary, events: list[UsageEvent], spanning_checkouts: SpanningCheckouts
    ) -> None:
        """Process the other `events` of a summary. Its plain checkouts are outside the period."""
        self._end_unreadable_part(self._to_time(summary.first_ms - self._begin_ms))
        super().process_summary(summary, events, spanning_checkouts)
        self._outages.advance(self._to_time(summary.last_ms - self._begin_ms))

    def finish(self, now: datetime) -> None:
        """Add the checkouts and gaps that can be determined only at the end of the log."""
        self._finish_replay(now)
        self._end_unreadable_part(now)
        outages = self._outages.list_outages()
        for checkout, end, status in self._deferred:
            own = outages.get(checkout.servers[-1], []) if checkout.servers else []
            last = self._find_last_use(checkout, end, status, own, now)
            self._add_span(checkout, min(last, checkout.latest_end or last))
        every = [each for some in outages.values() for each in some]
        for outage in (each for each in every if (each.end or now) >= self._begin):
            # After an orderly stop, it gets the events that it missed, unless their server stops.
            if not outage.is_orderly or sum(map(outage.overlaps, every)) > 1:
                self.declare_gap("server_down", outage.begin, outage.end or now)
        for time in self._outages.removals:
            self.declare_gap("server_removed", time, time)

    def measure(
        self, now: datetime, licensed: Mapping[str, int], places: Mapping[str, int]
    ) -> MonthlyUsage:
        """Return the figures and gaps, given the `licensed` seats and `places` as of `now`."""
        self.finish(now)
        used = {feature for feature, _ in (*self._spans, *self._brief)}
        features = [
            self._measure_feature(name, licensed.get(name, 0))
            for name in sorted({*used, *licensed, *self.licensed.features})
        ]
        for use in features:
            history = self._places.history_for(use.feature, places.get(use.feature, 0))
            use.named_places = find_highest_count(history, 0, self._length_ms) or UNSET
        return MonthlyUsage(
            [use for use in features if use.peak or any(p.seats != 0 for p in use.licensed)],
            _merge_gaps(self._declared),
        )

    # -- events -------------------------------------------------------------------------------

    def _observe_events(self, events: Iterable[UsageEvent]) -> Iterator[UsageEvent]:
        for event in events:
            if event.kind == "missed" and not event.count:  # The rest of a file cannot be read.
                self._unreadable_since = (
                    self._unreadable_since or self._outages.latest or event.time
                )
            else:
                self._end_unreadable_part(event.time)
            if event.kind == "missed" and event.count:
                # The event is logged after the loss, which began at an unknown time.
                lost = self._outages.latest_by_server.get(event.other or event.server, event.time)
                self.declare_gap("events_dropped", min(lost, event.time), event.time, event.count)
            self._outages.record_event(event)
            yield event

    def _end_unreadable_part(self, time: datetime) -> None:
        if (since := self._unreadable_since) is not None:
            self.declare_gap("log_damaged", since, max(since, time))
            self._unreadable_since = None

    def _add_aggregated_checkouts(self, event: UsageEvent) -> None:
        if self._begin <= event.time < self._end:
            product, seats = (
                (event.product.feature, event.product.count) if event.product else ("", 0)
            )
            at = unix_ms(event.time) - self._begin_ms
            held = round(event.seconds * 1000)
            self._brief[event.feature, product].extend((at, held, event.count, seats, event.place))
            self._unit_ms[event.feature][product, event.version] += event.count * held

    # -- checkouts ----------------------------------------------------------------------------

    def _record_checkout(
        self,
        checkout: ReplayedCheckout,
        end: datetime | None,
        status: CheckoutStatus,
        held_until: datetime | None,
        reason: str = "",
    ) -> None:
        if end is not None and checkout.source_event.kind in ("returned", "revoked", "expired"):
            self._correct_unlogged_start(checkout, end)
        if end is not None and status != "lost" and (checkout.offline or status != "expired"):
            self._add_span(checkout, end, is_exact=True)
        else:
            self._deferred.append((checkout, end, status))

    def _correct_unlogged_start(self, checkout: ReplayedCheckout, end: datetime) -> None:
        """Move the start of a checkout whose grant was lost in a crash to the crash.

        That start is computed from a rounded duration. It must not overlap the seat's previous
        holder, whose end was lost too and is taken to be the time when the outage was noticed.
        """
        server = checkout.source_event.server
        for outage in self._outages.find_outages(server):
            if checkout.start and checkout.start < outage.begin <= end:
                rounded_up = checkout.start + RESTART_TOLERANCE
                if outage.begin < rounded_up or self._outages.is_before_restart(server, rounded_up):
                    checkout.start = outage.begin
                return

    def _find_last_use(
        self,
        checkout: ReplayedCheckout,
        end: datetime | None,
        status: CheckoutStatus,
        outages: list[Outage],
        now: datetime,
    ) -> datetime:
        """Return the last heartbeat of a checkout that was not checked in, or else an estimate."""
        seen = checkout.last_seen
        id = checkout.source_event.checkout
        if status == "open" and (checkout.offline or id in self._last_heartbeats):
            return now if checkout.offline else self._last_heartbeats[id]
        outages = [each for each in outages if each.end is None or each.end > seen]
        if status == "expired" and end is not None:
            last = end - timedelta(seconds=checkout.silent_s)
            # If a restart has lost the last heartbeat, the event has the start of the outage
            # instead. Before 2.0, it has the end.
            limits = [o.begin for o in outages if o.end and abs(o.end - last) < RESTART_TOLERANCE]
            is_estimate = any(abs(o.begin - last) < _RESTORE_TOLERANCE for o in outages)
            if checkout.silent_s and not (limits or is_estimate):
                return last
            limits.append(last)
        else:
            limits = [each.begin for each in outages[:1]]
            if status == "open" and not limits:
                return now
            limits += [time for time in self._gaps if time > seen][:1] + ([end] if end else [])
        estimate = max(seen, min(limits, default=seen))
        self.declare_gap("checkouts_estimated", estimate, estimate)
        return estimate

    def _add_span(
        self, checkout: ReplayedCheckout, end: datetime, *, is_exact: bool = False
    ) -> None:
        event = checkout.source_event
        start = checkout.start
        if start is None:
            start = event.time
            self.declare_gap("checkouts_estimated", start, start)
        start_ms = unix_ms(start)
        is_instant = is_exact and unix_ms(end) <= start_ms
        end_ms = max(unix_ms(end), start_ms + 1)  # Even the briefest checkout adds to the peak.
        product, seats = (event.product.feature, event.product.count) if event.product else ("", 0)
        steps: list[tuple[int, int]] = [(start_ms, event.count)]
        if product:
            steps[:] = self._repricings.take_steps(event, start_ms, end_ms)
        for (since, units), (until, _) in pairwise([*steps, (end_ms, 0)]):
            span = max(0, since - self._begin_ms), min(self._length_ms, until - self._begin_ms)
            if span[0] < span[1]:
                self._spans[event.feature, product].extend((*span, units, seats, is_instant))
                self._unit_ms[event.feature][product, event.version] += units * (span[1] - span[0])

    # -- totals -------------------------------------------------------------------------------

    def _measure_feature(self, feature: str, today: int) -> StatementFeature:
        history = self.licensed.history_for(feature, today, strict=True)
        licensed = self._list_licensed_seats(history)
        corrected = self._list_licensed_seats(self.licensed.correct_history(history))
        changes = np.array(sorted(licensed | corrected), np.int64)
        products = sorted({p for name, p in (*self._spans, *self._brief) if name == feature})
        start, end, units, _, instants = _read_rows(self._spans, feature, products, 5)
        at, held, brief_units, _, below = _read_rows(self._brief, feature, products, 5)
        use = self._sum_levels(start, end, units, instants, changes)
        limits = _find_limits(corrected, use.times)
        excess = use.seats - limits
        is_excused = np.minimum(use.seats, limits) > _find_limits(licensed, use.times)
        bounds = [*map(int, changes), self._length_ms]
        for index in np.unique(np.searchsorted(changes, use.times[is_excused], "right")):
            self.declare_gap(
                "license_corrected", self._to_time(bounds[index - 1]), self._to_time(bounds[index])
            )
        brief_excess = excess[np.searchsorted(use.times, at, "right") - 1] - below
        return StatementFeature(
            feature,
            [
                LicensedPeriod(
                    format_timestamp(self._to_time(since).timestamp()),
                    None if seats == UNCOUNTED_SEATS else seats,
                    seats == UNCOUNTED_SEATS,
                )
                for since, seats in licensed.items()
            ],
            int(max(use.seats.max(), brief_units.max(initial=0))),
            _to_hours(use.seats @ use.lengths + brief_units @ held),
            int(excess.max(initial=0)),
            _to_hours(excess.clip(0) @ use.lengths + brief_excess.clip(0, brief_units) @ held),
            [self._measure_product(feature, product) for product in products if product],
            versions=_total_versions(self._unit_ms[feature]) or UNSET,
        )

    def _measure_product(self, feature: str, product: str) -> StatementProduct:
        start, end, units, seats, instants = _read_rows(self._spans, feature, [product], 5)
        _, held, brief_units, brief_seats, _ = _read_rows(self._brief, feature, [product], 5)
        use = self._sum_levels(start, end, seats, instants, np.zeros(1, np.int64))
        return StatementProduct(
            product,
            int(max(use.seats.max(), brief_seats.max(initial=0))),
            _to_hours(seats @ (end - start) + brief_seats @ held),
            _to_hours(units @ (end - start) + brief_units @ held),
        )

    def _list_licensed_seats(self, history: LicensedSeatHistory) -> dict[int, int | None]:
        """Return the licensed seats by the time from which they applied, starting at time 0."""
        found: dict[int, int | None] = {}
        for since, seats in reversed(history):
            if since < self._length_ms:
                found[int(max(0, since))] = seats
        found = dict(next(same) for _, same in groupby(found.items(), key=lambda item: item[1]))
        for (since, seats), (until, _) in pairwise([*found.items(), (self._length_ms, 0)]):
            if seats is None:
                self.declare_gap("license_unknown", self._to_time(since), self._to_time(until))
        return found

    def _sum_levels(
        self, start: Integers, end: Integers, seats: Integers, instants: Integers, cuts: Integers
    ) -> _Levels:
        """Return the seats in use over time, with a new step at each of `cuts` too."""
        holds = GroupHolds(np.zeros_like(start), start, end, seats, instants > 0)
        _, start, end, seats, _ = join_holds([holds, cancel_false_overlaps([holds])])
        times, which = np.unique(np.concatenate((start, end, cuts)), return_inverse=True)
        changes = np.concatenate((seats, -seats, np.zeros_like(cuts)))
        levels = np.cumsum(sum_by_index(which, changes, len(times)))
        return _Levels(times, levels, np.diff(times, append=self._length_ms))

    def _to_time(self, period_ms: int) -> datetime:
        return self._begin + timedelta(milliseconds=period_ms)


def _total_versions(unit_ms: Counter[tuple[str, str]]) -> list[StatementVersion]:
    """Return a feature's use by product and version, or nothing if no client gave a version."""
    totals = Counter[tuple[str, str]]()
    for (product, version), ms in sorted(unit_ms.items(), key=lambda item: (-item[1], item[0])):
        # Clients can send any text, and a statement must not pass on a name.
        is_listed = not version or (is_plain_version(version) and len(totals) < _MAX_VERSIONS)
        totals[product, version if is_listed else OTHER_VERSIONS] += ms
    rows = [StatementVersion(*key, _to_hours(ms)) for key, ms in totals.items()]
    return rows if any(row.version for row in rows) else []


def _find_limits(licensed: Mapping[int, int | None], times: Integers) -> Integers:
    """Return the licensed seats at each of `times`. Nothing is above an unknown number."""
    limits: Integers = np.array([UNCOUNTED_SEATS if n is None else n for n in licensed.values()])
    return limits[np.searchsorted(list(licensed), times, "right") - 1]


def make_gap(kind: str, begin: datetime, end: datetime, count: int = 1) -> StatementGap:
    """Return a gap with its times in the format of a statement."""
    since, until = (format_timestamp(time.timestamp()) for time in (begin, end))
    return StatementGap(kind, since, until, count)


def _merge_gaps(gaps: Iterable[StatementGap]) -> list[StatementGap]:
    merged = []
    for kind, group in groupby(sorted(gaps, key=attrgetter("kind", "begin")), attrgetter("kind")):
        some = list(group)
        if kind in ("license_unknown", "license_corrected"):  # Each feature declares its own.
            some = list(dict.fromkeys(some))
        if len(some) > _MAX_GAPS_PER_KIND or kind == "checkouts_estimated":
            end = max(gap.end for gap in some)
            count = sum(gap.count for gap in some)
            some = [StatementGap(kind, some[0].begin, end, count)]
        merged += some
    return merged


def _read_rows(
    table: Mapping[tuple[str, str], array[int]], feature: str, products: list[str], width: int
) -> Integers:
    """Return the columns of a feature's rows for some products."""
    cells = [np.array(table.get((feature, product), ()), np.int64) for product in products]
    joined: Integers = np.concatenate([np.empty(0, np.int64), *cells])
    return joined.reshape(-1, width).T


def _to_hours(milliseconds: int | Integers) -> float:
    return round(int(milliseconds) / HOUR_MS, _HOUR_DECIMALS)
