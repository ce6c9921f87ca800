"""Computation of a usage report from a pool's events and their summaries.

There is one computation: events that have no stored summary are summarized first. The rows of each
summary go to `UsageTables`. Its other events are replayed here, which adds the checkouts that span
several summaries, moved between servers, were repriced, or have no recorded start or end.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import chain, islice, pairwise
from operator import itemgetter

from licraft.reports.aggregation import CalendarAggregator
from licraft.reports.denied_demand import DeniedDemandEstimator
from licraft.reports.feature_timeline import FeatureTimeline, median_duration_ms
from licraft.reports.group_usage import GroupAggregator, GroupingKey, NameUnifier
from licraft.reports.license_history import LicenseChangeLog, LicensedSeatHistory
from licraft.reports.log_events import END_KINDS, CurrentCheckouts, UsageEvent, unix_ms
from licraft.reports.log_replay import (
    BATCH_EVENTS,
    NO_CHECKOUTS,
    SpanningCheckouts,
    decode_other_events,
)
from licraft.reports.log_summary import LogSummary
from licraft.reports.periods import ReportPeriod
from licraft.reports.product_usage import summarize_products
from licraft.reports.repricing import RepricingLog
from licraft.reports.site_usage import find_outdated_features, merge_site_notes
from licraft.reports.summarizer import summarize_events, wait_ms
from licraft.reports.usage_model import UsageReport, UsageRow
from licraft.reports.usage_tables import Checkouts, UsageTables
from licraft.schema.usage_report import ProductUsage, SiteUsageLog

_MAX_FEATURES_IN_NOTE = 5
_LISTING_LAG = timedelta(seconds=5)
"""How out of date a server's list of its current checkouts may be."""

MAX_OPEN_CHECKOUTS = 500_000
"""Above this many open checkouts, those whose end was lost are closed to free memory."""


class UsageReportBuilder:
    """A builder that replays usage log events and produces the usage report for a period."""

    def __init__(
        self,
        period: ReportPeriod,
        feature: str = "",
        group_by: GroupingKey | None = None,
        held: CurrentCheckouts | None = None,
        unify_names: NameUnifier | None = None,
        product: str = "",
    ) -> None:
        """Set up a report for one `feature`, for one `product`, or for all features.

        The report for a product has the features that pay for it, and its own seats if it has any.

        `group_by` returns the name under which a client's usage is totaled, such as its user name.
        `unify_names` maps different spellings of a name to one. `held` gives the checkouts that the
        pool currently has; without it, only the log is used.
        """
        self._period = period
        self._begin_ms = period.begin_ms
        self._feature = feature
        self._product = product
        self._group_by = group_by
        self._unify_names = unify_names
        self._held = held
        self._held_checkouts = held.checkouts if held else {}
        self._ended: set[str] = set()
        self._open: dict[str, UsageEvent] = {}
        """The grants whose end has not been seen yet. Offline checkouts have no server."""
        self._departures: dict[tuple[str, str], datetime] = {}
        """When a checkout left a server, which may be partitioned and still expire it later."""
        self._expiries: dict[tuple[str, str], datetime] = {}
        """When a server expired a checkout, in case its log has that before the checkout's move."""
        self._repricings = RepricingLog()
        self._offline: dict[str, int] = {}
        """The time at which each offline checkout went offline."""
        self._offline_ms: Counter[str] = Counter()
        """The total seat time that each feature spent checked out for offline use."""
        self._missed: dict[str, int] = {}
        """The time of the latest log gap for each server."""
        self._last_activity: UsageEvent | None = None
        """The most recent event that granted or ended a checkout."""
        self._interruptions: dict[str, list[tuple[int, int]]] = {}
        """The times at which each server went down or came up.

        Each is paired with the time of the pool's last activity before it.
        """
        self.tables = UsageTables(period)
        self.licensed = LicenseChangeLog()
        self._missing = 0
        self.gaps: list[str] = []
        """The report notes that describe gaps in the log."""
        self._site = ""
        self._sites: list[UsageReportBuilder] = []
        self._site_log: SiteUsageLog | None = None
        self._add_held_products()

    def add_site(self, log: SiteUsageLog, held: CurrentCheckouts | None) -> UsageReportBuilder:
        """Return the builder for a site's log, whose open checkouts are `held`, if known."""
        site = UsageReportBuilder(self._period, self._feature, held=held)
        site._site, site._site_log, site.tables = log.site, log, self.tables
        site._add_held_products()
        self._sites.append(site)
        return site

    def _add_held_products(self) -> None:
        for line in self._held_checkouts.values():
            if line.product is not None:
                self.tables.products[line.feature].add(line.product.feature)

    @property
    def is_feature_a_product(self) -> bool:
        """Whether the selected `feature` has turned out to be a product.

        The report must then be started again with `product`, because it needs the events of the
        counted features, which have been skipped.
        """
        products = self.tables.products.values()
        return bool(self._feature) and any(self._feature in names for names in products)

    def process_events(self, lines: Iterable[UsageEvent]) -> datetime | None:
        """Process events in approximate time order, and return the time of the last one."""
        lines, last = iter(lines), None
        while batch := list(islice(lines, BATCH_EVENTS)):
            last = batch[-1].time
            cuts = []
            if self._may_exceed_open_limit(len(batch)):
                cuts = [number for number, line in enumerate(batch, 1) if line.kind == "missed"]
            for first, after in pairwise(sorted({0, *cuts, len(batch)})):
                events = batch[first:after]
                ids = {line.checkout for line in events}
                known = (self._open.keys() & ids) | (self._held_checkouts.keys() & ids)
                summary = summarize_events(events, known | (self._repricings.ids & ids))
                self.process_summary(summary, decode_other_events(summary), NO_CHECKOUTS)
        return last

    def list_tracked_ids(self) -> Iterable[str]:
        """Return the IDs of the checkouts that are open in the log or held in the pool."""
        return chain(self._open, self._held_checkouts, self._repricings.ids)

    def can_use_summary(self, summary: LogSummary) -> bool:
        """Return whether the report can do without the events of a summary's plain checkouts."""
        return not (summary.has_gaps and self._may_exceed_open_limit(summary.event_count))

    def process_summary(
        self, summary: LogSummary, events: list[UsageEvent], spanning: SpanningCheckouts
    ) -> None:
        """Process a summary, its other `events`, and the checkouts that end in the next one."""
        self.tables.add_summary(summary, spanning, self._site)
        for line in events:
            if not self._is_selected(line.feature):
                continue
            if line.kind == "granted":
                if line.checkout in self._open:
                    self._process_duplicate_grant(self._open[line.checkout], line)
                self._open[line.checkout] = line
            elif line.kind in END_KINDS:
                self._process_end(line)
            elif line.kind != "summed":  # Its totals are in the summary's rows.
                self._dispatch_event_by_kind(line, self._ms_since_period_start(line.time))
                continue
            self._last_activity = line

    def build_report(
        self,
        by: str = "",
        seats: Mapping[str, int | None] | None = None,
        damaged: int = 0,
        licensed: Mapping[str, int] | None = None,
        *,
        has_license: bool = True,
    ) -> UsageReport:
        """Return the report. Call this after all events have been processed.

        `seats` and `licensed` give each feature's seats in service and licensed seats, where known.
        `damaged` is the number of log lines that could not be decoded. Without `has_license`, the
        usage is only a part of what the license is for, so the report does not compare the two.
        """
        if not has_license:
            seats, licensed, self.licensed = dict.fromkeys(seats or ()), None, LicenseChangeLog()
        missing = self._finish_logs(damaged)
        notes = self.gaps.copy()
        seats, licensed = seats or {}, licensed or {}
        calendar = CalendarAggregator(self._period)
        estimator = DeniedDemandEstimator(self.tables)
        used = [name for name in self.tables.features if self._is_selected(name)]
        names = sorted({*used, *(name for name in seats if self._feature in ("", name))})
        if product := self._product:
            names = [n for n in names if product in (n, *self.tables.products.get(n, ()))]
        features = []
        shares: list[UsageRow] = []
        groups = None
        if self._group_by is not None:
            groups = GroupAggregator(self.tables, names, self._group_by, self._unify_names)
        for name in names:
            checkouts: Iterable[Checkouts] = self.tables.read_checkouts(name)
            only = "" if name == product else product
            if groups is not None:
                checkouts = list(checkouts)
                rows = groups.summarize_feature(name, checkouts)
                shares += (row for row in rows if row.product == only) if only else rows
            use = FeatureTimeline(self.tables, name, checkouts, calendar.month_starts_ms, estimator)
            history = self.licensed.history_for(name, licensed.get(name))
            products = []
            if name in self.tables.products:
                busiest = calendar.find_busiest_time(use)
                products = summarize_products(self.tables, name, use, busiest)
            features.append(
                calendar.summarize_feature(
                    name, use, seats.get(name), history, self._offline_ms[name], products
                )
            )
            if only:
                own = [row for row in products if row.product == only]
                features[-1].products = own or [ProductUsage(only, 0, 0, 0.0, 0, 0, 0, 0, 0, "")]
                notes.append(f"{only} is paid with {name}, whose totals include all its products")
            if only and by in ("hour", "month"):
                shares += self._summarize_product_by_time(name, by, calendar, estimator, history)
            elif by == "hour":
                shares += calendar.summarize_by_hour(name, use)
            elif by == "month":
                shares += features[-1].months
        if above := [use.feature for use in features if use.peak > (use.seats or use.peak)]:
            which = ", ".join(above[:_MAX_FEATURES_IN_NOTE]) + (
                " and others" if above[_MAX_FEATURES_IN_NOTE:] else ""
            )
            text = "their peak is from a time with a larger license, or with an overdraft"
            notes.append(f"{which}: SEATS shows today's count; {text}")
        return UsageReport(
            self._period.begin.isoformat(timespec="seconds"),
            self._period.end.isoformat(timespec="seconds"),
            by,
            missing,
            notes,
            features,
            shares,
        )

    def _finish_logs(self, damaged: int) -> int:
        """Add the open checkouts and the gaps of all logs. Return the number of missing events."""
        logs = self, *self._sites
        for log in logs:
            log._close_checkouts_with_lost_end()
        for log in logs:
            log._close_remaining_checkouts()
        for site in self._sites:
            self._offline_ms += site._offline_ms
        self.gaps += merge_site_notes({site._site: site.gaps for site in self._sites})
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
        tables, product = self.tables, self._product
        own = tables.read_checkouts(feature, product)
        use = FeatureTimeline(tables, feature, own, calendar.month_starts_ms, estimator, product)
        rows: Sequence[UsageRow] = (
            calendar.summarize_by_hour(feature, use)
            if by == "hour"
            else calendar.summarize_by_month(feature, use, history)
        )
        for row in rows:
            row.product = product
        return rows

    # -- event handlers -----------------------------------------------------------------------

    def _may_exceed_open_limit(self, event_count: int) -> bool:
        """Return whether a gap among the next events may close the checkouts with a lost end.

        That needs the exact state at the gap, so no summary may extend past it.
        """
        return len(self._open) + event_count > MAX_OPEN_CHECKOUTS

    def _is_selected(self, feature: str) -> bool:
        return not self._feature or feature in ("", self._feature)

    def _process_end(self, line: UsageEvent) -> None:
        if line.kind == "expired":
            if self._has_left_server(line):
                return
            self._expiries[line.checkout, line.server] = line.time
        if line.checkout in self._held_checkouts:
            self._ended.add(line.checkout)
        end = self._ms_since_period_start(line.time)
        grant = self._open.pop(line.checkout, None)
        if grant is not None:
            self._close_checkout(grant, end)
        else:
            self._add_checkout(line, end - int(line.seconds * 1000), end, 0)

    def _has_left_server(self, end: UsageEvent) -> bool:
        """Return whether an end event is for a checkout that its server no longer had."""
        left = self._departures.pop((end.checkout, end.server), None)
        known = self._open.get(end.checkout)
        if left is None or (known is not None and known.server == end.server):
            return False
        return (end.time - left).total_seconds() <= end.seconds

    def _process_duplicate_grant(self, known: UsageEvent, line: UsageEvent) -> None:
        """Process a grant for a checkout ID that is already open."""
        if known.kind == "granted":  # The end of the earlier checkout was not logged.
            self._close_checkout(known, self._ms_since_period_start(line.time))
        else:  # The move to another server was logged before the grant.
            line.server = known.server

    def _dispatch_event_by_kind(self, line: UsageEvent, now: int) -> None:
        if line.product is not None and line.changes_running_checkout:
            self._repricings.record_event(line)
        if line.kind in ("moved", "adopted"):
            self._process_checkout_move(line)
        elif line.kind == "server" and self._last_activity is not None:
            interruption = now, self._ms_since_period_start(self._last_activity.time)
            self._interruptions.setdefault(line.other, []).append(interruption)
        elif line.kind == "license":
            self.licensed.record_change(now, line.licensed)
        elif line.kind == "offline":
            self._process_offline_event(line, now)
        elif line.kind == "reclaimed":
            lost = [id for id, grant in self._open.items() if grant.server == line.other]
            for id in lost:
                self._departures[id, line.other] = line.time
                self._close_checkout(self._open.pop(id), now)
        elif line.kind == "missed":
            self._missed[line.other or line.server] = now
            if 0 <= now < self._period.length_ms:
                self._missing += line.count
            if not line.count:
                self.gaps.append(line.text)
            if len(self._open) > MAX_OPEN_CHECKOUTS:
                self._close_checkouts_with_lost_end()

    def _process_checkout_move(self, line: UsageEvent) -> None:
        known = self._open.get(line.checkout)
        expired = self._expiries.pop((line.checkout, line.other), None)
        self._departures[line.checkout, line.other] = line.time
        if known is not None:
            known.server = line.server
        elif expired is not None:  # The time until then has been counted.
            line.time = max(line.time, expired)
            self._open[line.checkout] = line
        else:
            self._open[line.checkout] = line
            if not self._missed:  # It was granted before the log begins.
                line.time = min(line.time, self._period.begin)

    def _process_offline_event(self, line: UsageEvent, now: int) -> None:
        """Process an event that starts or ends an offline checkout.

        Only an event that ends one has a `reason`.
        """
        if not line.reason:
            self._open.setdefault(line.checkout, line).server = ""
            self._offline[line.checkout] = now
            return
        self._ended.add(line.checkout)
        grant = self._open.pop(line.checkout, None)
        if grant is None:  # They were offline before the log begins.
            grant, line.time = line, min(line.time, self._period.begin)
            self._offline[line.checkout] = 0
        self._close_checkout(grant, now)

    def _close_checkout(self, grant: UsageEvent, end: int) -> None:
        """Add a checkout that has ended to the statistics."""
        start = self._ms_since_period_start(grant.time)
        seats = self._add_checkout(grant, start, end, wait_ms(grant))
        if (since := self._offline.pop(grant.checkout, None)) is not None:
            offline_ms = min(end, self.tables.length_ms) - max(since, 0)
            self._offline_ms[grant.feature] += seats * max(0, offline_ms)

    def _add_checkout(self, line: UsageEvent, start: int, end: int, waited_ms: int) -> int:
        """Add a checkout to the tables, and return the seats that it held last."""
        if line.product is None:
            self.tables.add_checkout(line, start, end, waited_ms, self._site)
            return line.count
        steps = self._repricings.take_steps(line, self._begin_ms + start)
        relative = [(step.since_ms - self._begin_ms, step.units) for step in steps]
        self.tables.add_priced_checkout(line, relative, end, waited_ms, self._site)
        return steps[-1].units

    def _close_checkouts_with_lost_end(self) -> None:
        """Close checkouts whose end was not logged.

        Each is assumed to have lasted the median duration, or as long as the log shows if that is
        longer.
        """
        over = [id for id, grant in self._open.items() if not self._is_still_held(id, grant)]
        features = {self._open[id].feature for id in over}
        usual = {feature: median_duration_ms(self.tables, feature) for feature in features}
        for id in over:
            grant = self._open.pop(id)
            usual_end = self._ms_since_period_start(grant.time) + usual[grant.feature]
            self._close_checkout(grant, max(usual_end, self._find_last_known_held_ms(grant)))

    def _find_last_known_held_ms(self, grant: UsageEvent) -> int:
        """Return the latest time at which a checkout with no logged end was certainly held.

        A checkout normally ends without an event only when its server fails. The result is
        therefore the server's last activity before its first outage after the grant.

        If the usage log has a gap after the grant, the end event may have been lost in that gap.
        The result is then the grant time.
        """
        start = self._ms_since_period_start(grant.time)
        if self._missed.get(grant.server, -math.inf) >= start:
            return start
        interruptions = self._interruptions.get(grant.server, ())
        first = bisect_right(interruptions, start, key=itemgetter(0))
        return interruptions[first][1] if first < len(interruptions) else start

    def _close_remaining_checkouts(self) -> None:
        """Add the checkouts that are still held. They count until the end of the period."""
        for id, grant in self._held_checkouts.items():
            if id not in self._ended and self._feature in ("", grant.feature):
                self._open.setdefault(id, grant)
                if not grant.server:
                    self._offline.setdefault(id, self._ms_since_period_start(grant.time))
        open_seats = ((grant.feature, grant.count) for grant in self._open.values())
        ends = find_outdated_features(self._site_log, open_seats) if self._site_log else {}
        for grant in self._open.values():
            end = ends.get(grant.feature)
            end_ms = self._period.length_ms if end is None else self._ms_since_period_start(end)
            self._close_checkout(grant, end_ms)
        self._open.clear()

    def _is_still_held(self, id: str, grant: UsageEvent) -> bool:
        """Return whether a checkout is still held, according to the log and the pool's list."""
        held = self._held
        if not grant.server:
            return True
        if held is None:
            return self._ms_since_period_start(grant.time) > self._missed.get(
                grant.server, -math.inf
            )
        if id in held.checkouts or grant.server not in held.as_of:
            return id in held.checkouts
        listed_at = held.as_of[grant.server]
        return listed_at is None or grant.time > listed_at - _LISTING_LAG

    def _ms_since_period_start(self, time: datetime) -> int:
        return unix_ms(time) - self._begin_ms
