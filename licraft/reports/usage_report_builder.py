"""Computation of a usage report from a pool's events and their summaries.

There is one computation: events that have no stored summary are summarized first. The rows of each
summary go to `UsageTables`. Its other events go to `CheckoutReplay`, which adds the checkouts that
span several summaries, moved between servers, were repriced, or have no recorded start or end.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import islice, pairwise

from licraft.reports.analysis.aggregation import CalendarAggregator
from licraft.reports.analysis.denied_demand import DeniedDemandEstimator
from licraft.reports.analysis.feature_timeline import FeatureTimeline, median_duration_ms
from licraft.reports.analysis.group_usage import GroupAggregator, GroupingKey, NameUnifier
from licraft.reports.analysis.named_usage import add_named_usage
from licraft.reports.analysis.product_usage import summarize_products
from licraft.reports.analysis.usage_tables import Checkouts, UsageTables
from licraft.reports.history.checkout_replay import (
    RESTART_TOLERANCE,
    CheckoutReplay,
    ReplayedCheckout,
)
from licraft.reports.history.license_history import LicenseChangeLog, LicensedSeatHistory
from licraft.reports.history.repricing import UnitStep
from licraft.reports.log.log_events import END_KINDS, CurrentCheckouts, UsageEvent, unix_ms
from licraft.reports.log.log_replay import (
    BATCH_EVENTS,
    NO_CHECKOUTS,
    SpanningCheckouts,
    decode_other_events,
)
from licraft.reports.log.log_summary import LogSummary
from licraft.reports.log.summarizer import summarize_events, wait_ms
from licraft.reports.model.checkout_rows import CheckoutStatus
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.site_usage import merge_site_notes
from licraft.reports.model.usage_model import UsageReport, UsageRow
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.usage_report import ProductUsage, SiteUsageLog

_MAX_FEATURES_IN_NOTE = 5
_ACTIVITY_KINDS = frozenset(("granted", "summed", *END_KINDS))

MAX_OPEN_CHECKOUTS = 500_000
"""Above this many open checkouts, those whose end was lost are closed to free memory."""

_UNNOTICED_CRASH_MS = 10_000
"""How long before a server's failure is logged its last events may have been lost."""


class UsageReportBuilder(CheckoutReplay):
    """A builder that replays usage log events and produces the usage report for a period."""

    def __init__(
        self,
        period: ReportPeriod,
        feature: str = "",
        group_by: GroupingKey | None = None,
        current_checkouts: CurrentCheckouts | None = None,
        unify_names: NameUnifier | None = None,
        product: str = "",
    ) -> None:
        """Set up a report for one `feature`, for one `product`, or for all features.

        The report for a product has the features that pay for it, and its own seats if it has any.

        `group_by` returns the name under which a client's usage is totaled, such as its user name.
        `unify_names` maps different spellings of a name to one. `current_checkouts` gives the
        checkouts that the pool currently has; without it, only the log is used.
        """
        super().__init__(period, feature, current_checkouts=current_checkouts)
        self._begin_ms = period.begin_ms
        self._product = product
        self._group_by = group_by
        self._unify_names = unify_names
        self._unended: list[tuple[ReplayedCheckout, list[UnitStep]]] = []
        """The checkouts whose end has to be estimated from the duration of all others."""
        self._still_open: list[tuple[ReplayedCheckout, list[UnitStep]]] = []
        self._offline_ms: Counter[str] = Counter()
        """The total seat time that each feature spent checked out for offline use."""
        self._last_activity: UsageEvent | None = None
        """The most recent event that granted or ended a checkout."""
        self._activity_before: dict[datetime, datetime] = {}
        """The pool's last activity before each time at which a server went down or came up."""
        self.usage_tables = UsageTables(period)
        self.gaps: list[str] = []
        """The report notes that describe gaps in the log."""
        self._sites: list[UsageReportBuilder] = []
        self._add_held_products()

    def add_site(
        self, log: SiteUsageLog, current_checkouts: CurrentCheckouts | None
    ) -> UsageReportBuilder:
        """Return the builder for a site's log, given its `current_checkouts` if they are known."""
        site = UsageReportBuilder(self._period, self._feature, current_checkouts=current_checkouts)
        site._site_log = log
        site.usage_tables = self.usage_tables
        site._add_held_products()
        self._sites.append(site)
        return site

    def _add_held_products(self) -> None:
        for event in self._live.values():
            if event.product is not None:
                self.usage_tables.products[event.feature].add(event.product.feature)

    @property
    def is_feature_a_product(self) -> bool:
        """Whether the selected `feature` has turned out to be a product.

        The report must then be started again with `product`, because it needs the events of the
        counted features, which have been skipped.
        """
        products = self.usage_tables.products.values()
        return bool(self._feature) and any(self._feature in names for names in products)

    def process_events(self, lines: Iterable[UsageEvent]) -> datetime | None:
        """Process events in approximate time order, and return the time of the last one."""
        lines = iter(lines)
        last = None
        while batch := list(islice(lines, BATCH_EVENTS)):
            last = batch[-1].time
            cuts = []
            if self._may_exceed_open_limit(len(batch)):
                cuts = [number for number, event in enumerate(batch, 1) if event.kind == "missed"]
            for first, after in pairwise(sorted({0, *cuts, len(batch)})):
                events = batch[first:after]
                summary = summarize_events(events, self._find_irregular_ids(events))
                self.process_summary(summary, decode_other_events(summary), NO_CHECKOUTS)
        return last

    def can_use_summary(self, summary: LogSummary) -> bool:
        """Return whether the report can do without the events of a summary's plain checkouts."""
        return summary.first_ms > self._find_last_reclaim_ms() and not (
            summary.has_gaps and self._may_exceed_open_limit(summary.event_count)
        )

    def process_summary(
        self, summary: LogSummary, events: list[UsageEvent], spanning_checkouts: SpanningCheckouts
    ) -> None:
        """Process a summary, its other `events`, and the checkouts that end in the next one."""
        self.usage_tables.add_summary(summary, spanning_checkouts, self._site)
        super().process_events(self._observe_events(events))

    def build_report(
        self,
        by: str = "",
        seats: Mapping[str, int | None] | None = None,
        damaged: int = 0,
        licensed: Mapping[str, int] | None = None,
        *,
        has_license: bool = True,
        named_users: Mapping[str, NamedUserCounts] | None = None,
    ) -> UsageReport:
        """Return the report. Call this after all events have been processed.

        `seats` and `licensed` give each feature's seats in service and licensed seats, where known.
        `damaged` is the number of log lines that could not be decoded. Without `has_license`, the
        usage is only a part of what the license is for, so the report does not compare the two.
        `named_users` has today's places of all features that have any, if they are known.
        """
        if not has_license:
            seats = dict.fromkeys(seats or ())
            licensed = None
            self.licensed = LicenseChangeLog()
            named_users = None
            self._places = LicenseChangeLog()
        missing = self._finish_logs(damaged)
        notes = self.gaps.copy()
        seats = seats or {}
        licensed = licensed or {}
        calendar = CalendarAggregator(self._period)
        estimator = DeniedDemandEstimator(self.usage_tables)
        used = [name for name in self.usage_tables.features if self._is_selected(name)]
        names = sorted({*used, *(name for name in seats if self._feature in ("", name))})
        if product := self._product:
            names = [n for n in names if product in (n, *self.usage_tables.products.get(n, ()))]
        features = []
        group_rows: list[UsageRow] = []
        groups = None
        if self._group_by is not None:
            groups = GroupAggregator(self.usage_tables, names, self._group_by, self._unify_names)
        for name in names:
            checkouts: Iterable[Checkouts] = self.usage_tables.read_checkouts(name)
            only = "" if name == product else product
            if groups is not None:
                checkouts = list(checkouts)
                rows = groups.summarize_feature(name, checkouts)
                group_rows += (row for row in rows if row.product == only) if only else rows
            timeline = FeatureTimeline(
                self.usage_tables, name, checkouts, calendar.month_starts_ms, estimator
            )
            history = self.licensed.history_for(name, licensed.get(name))
            products = []
            if name in self.usage_tables.products:
                busiest = calendar.find_busiest_time(timeline)
                products = summarize_products(self.usage_tables, name, timeline, busiest)
            features.append(
                calendar.summarize_feature(
                    name,
                    timeline,
                    seats.get(name),
                    history,
                    self._offline_ms[name],
                    products,
                    in_units=name in self.usage_tables.products,
                )
            )
            add_named_usage(features[-1], self.usage_tables, self._places, named_users)
            if only:
                own = [row for row in products if row.product == only]
                features[-1].products = own or [ProductUsage(only, 0, 0, 0.0, 0, 0, 0, 0, 0, "")]
                notes.append(f"{only} is paid with {name}, whose totals include all its products")
            if only and by in ("hour", "month"):
                group_rows += self._summarize_product_by_time(
                    name, by, calendar, estimator, history
                )
            elif by == "hour":
                group_rows += calendar.summarize_by_hour(name, timeline)
            elif by == "month":
                group_rows += features[-1].months
        if above := [
            timeline.feature
            for timeline in features
            if timeline.peak > (timeline.seats or timeline.peak)
        ]:
            which = ", ".join(above[:_MAX_FEATURES_IN_NOTE]) + (
                " and others" if above[_MAX_FEATURES_IN_NOTE:] else ""
            )
            whose = "their" if above[1:] else "its"
            text = f"{whose} peak is from a time with a larger license, or with an overdraft"
            notes.append(f"{which}: SEATS shows today's count; {text}")
        return UsageReport(
            self._period.begin.isoformat(timespec="seconds"),
            self._period.end.isoformat(timespec="seconds"),
            by,
            missing,
            notes,
            features,
            group_rows,
        )

    def _finish_logs(self, damaged: int) -> int:
        """Add the open checkouts and the gaps of all logs. Return the number of missing events."""
        logs = self, *self._sites
        for log in logs:
            log._finish_replay(self._end)
        for log in logs:
            log._add_estimated_checkouts()
        for log in logs:
            for checkout, steps in log._still_open:
                log._add_checkout(checkout, steps, unix_ms(checkout.latest_end or self._end))
        for site in self._sites:
            self._offline_ms += site._offline_ms
        self.gaps += self._unreadable
        self.gaps += merge_site_notes({site._site: site._unreadable for site in self._sites})
        if missing := sum(log._missing for log in logs) + damaged:
            events = "up to 1 event is" if missing == 1 else f"up to {missing:,} events are"
            self.gaps.insert(0, f"{events} missing in the log: more may have been in use")
        return missing

    def _summarize_product_by_time(
        self,
        feature: str,
        by: str,
        calendar: CalendarAggregator,
        estimator: DeniedDemandEstimator,
        history: LicensedSeatHistory,
    ) -> Sequence[UsageRow]:
        """Return the selected product's part of a feature's usage, by hour or by month."""
        tables = self.usage_tables
        product = self._product
        own = tables.read_checkouts(feature, product)
        timeline = FeatureTimeline(
            tables, feature, own, calendar.month_starts_ms, estimator, product
        )
        rows: Sequence[UsageRow] = (
            calendar.summarize_by_hour(feature, timeline)
            if by == "hour"
            else calendar.summarize_by_month(feature, timeline, history)
        )
        for row in rows:
            row.product = product
        return rows

    # -- event handlers -----------------------------------------------------------------------

    def _may_exceed_open_limit(self, event_count: int) -> bool:
        """Return whether a gap among the next events may close the checkouts with a lost end.

        That needs the exact state at the gap, so no summary may extend past it.
        """
        return len(self._grants) + event_count > MAX_OPEN_CHECKOUTS

    def _is_selected(self, feature: str) -> bool:
        return not self._feature or feature in ("", self._feature)

    def _find_irregular_ids(self, events: Sequence[UsageEvent]) -> set[str]:
        """Return the IDs of the checkouts that may not be plain, because of earlier events."""
        ids = {event.checkout for event in events}.intersection(self.list_tracked_ids())
        if self._reclaims:
            reclaimed = max(times[-1] for times in self._reclaims.values())
            ids.update(event.checkout for event in events if event.time <= reclaimed)
        return ids

    def _observe_events(self, events: Iterable[UsageEvent]) -> Iterator[UsageEvent]:
        for event in events:
            if self._is_selected(event.feature):
                if event.kind in _ACTIVITY_KINDS:
                    self._last_activity = event
                yield event

    def _record_pool_event(self, event: UsageEvent) -> None:
        super()._record_pool_event(event)
        if event.kind == "server" and event.ttl:
            self._activity_before[event.time] = event.time - timedelta(seconds=event.silent)
        elif event.kind == "server" and self._last_activity is not None:
            self._activity_before[event.time] = self._last_activity.time
        elif event.kind == "missed" and len(self._grants) > MAX_OPEN_CHECKOUTS:
            self._close_lost_grants(self._end)
            self._add_estimated_checkouts()

    def _add_aggregated_checkouts(self, event: UsageEvent) -> None:
        """Do nothing, because their totals are in the summary's rows."""

    def _record_checkout(
        self,
        checkout: ReplayedCheckout,
        end: datetime | None,
        status: CheckoutStatus,
        held_until: datetime | None,
        reason: str = "",
    ) -> None:
        event = checkout.source_event
        start_ms = unix_ms(checkout.start or self._estimate_start(event))
        steps = self._repricings.take_steps(
            event, start_ms, unix_ms(end or checkout.latest_end or self._end)
        )
        if end is None:
            (self._still_open if status == "open" else self._unended).append((checkout, steps))
        elif self._site_log and status in ("expired", "lost") and not checkout.offline:
            # By the time that a site frees the seats, its lease may have ended.
            self._add_checkout(checkout, steps, unix_ms(self._find_last_use(checkout, end, status)))
        else:
            self._add_checkout(checkout, steps, unix_ms(end), is_exact=True)

    def _estimate_start(self, first: UsageEvent) -> datetime:
        """Return from when to count a checkout whose `first` event is not its grant."""
        # If the events reach back to before the feature was licensed, the grant was lost.
        is_new = self.licensed.history_for(first.feature, None)[-1][1] == 0
        is_lost = is_new or (self._gaps and self._gaps[0] <= first.time)
        return first.time if is_lost else min(first.time, self._begin)

    def _find_last_use(
        self, checkout: ReplayedCheckout, end: datetime, status: CheckoutStatus
    ) -> datetime:
        """Return a checkout's last heartbeat, or the last activity before its server failed."""
        last = end - timedelta(seconds=checkout.silent_s)
        seen = checkout.last_seen
        times = self._interruptions.get(checkout.servers[-1], [])
        times = times[bisect_right(times, seen) : bisect_right(times, last + RESTART_TOLERANCE)]
        if times and (status == "lost" or times[-1] > last - RESTART_TOLERANCE):
            return max(seen, self._activity_before.get(times[-1], seen))
        return last

    def _add_estimated_checkouts(self) -> None:
        """Add the checkouts whose end was not logged.

        Each is assumed to have lasted the median duration, or until the last activity before a
        server failed if that is longer, but never until others may have had its seats.
        """
        features = {checkout.source_event.feature for checkout, _ in self._unended}
        usual = {feature: median_duration_ms(self.usage_tables, feature) for feature in features}
        for checkout, steps in self._unended:
            seen = checkout.last_seen
            latest = checkout.latest_end or seen
            usual_end_ms = steps[0].since_ms + usual[checkout.source_event.feature]
            end_ms = max(usual_end_ms, unix_ms(self._activity_before.get(latest, seen)))
            margin_ms = _UNNOTICED_CRASH_MS if latest in self._activity_before else 0
            end_ms = min(end_ms, unix_ms(latest) - margin_ms)
            end_ms = min(end_ms, unix_ms(self._limit_to_lapse(checkout, latest) or latest))
            self._add_checkout(checkout, steps, max(unix_ms(seen), end_ms))
        self._unended.clear()

    def _add_checkout(
        self,
        checkout: ReplayedCheckout,
        steps: list[UnitStep],
        end_ms: int,
        *,
        is_exact: bool = False,
    ) -> None:
        """Add a checkout to the tables. Only one with an exact end can be an instant checkout."""
        event = checkout.source_event
        start = steps[0].since_ms - self._begin_ms
        end = max(end_ms - self._begin_ms, start if is_exact else start + 1)
        waited_ms = wait_ms(event) if event.kind == "granted" else 0
        if event.product is None:
            self.usage_tables.add_checkout(event, start, end, waited_ms, self._site)
        else:
            relative = [(step.since_ms - self._begin_ms, step.units) for step in steps]
            self.usage_tables.add_priced_checkout(event, relative, end, waited_ms, self._site)
        if checkout.offline:
            if checkout.offline_since is not None:
                start = unix_ms(checkout.offline_since) - self._begin_ms
            offline_ms = min(end, self.usage_tables.length_ms) - max(start, 0)
            self._offline_ms[event.feature] += steps[-1].units * max(0, offline_ms)
