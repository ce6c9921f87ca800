"""The list of the individual checkouts of a period, for `licraft report checkouts`."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise
from sys import intern

from licraft.reports.history.checkout_replay import CheckoutReplay, ReplayedCheckout
from licraft.reports.log.log_events import (
    LOOP_WINDOW_MS,
    CurrentCheckouts,
    LoggedClient,
    UsageEvent,
    unix_ms,
)
from licraft.reports.model.checkout_rows import (
    CheckoutKind,
    CheckoutReport,
    CheckoutRow,
    CheckoutStatus,
)
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.site_usage import find_known_end, merge_site_notes
from licraft.schema.events import LINGERING
from licraft.schema.usage_report import SiteUsageLog

_NOBODY = LoggedClient()
_EARLIEST = datetime.min.replace(tzinfo=UTC)
_LOOP_WINDOW = timedelta(milliseconds=LOOP_WINDOW_MS)


class CheckoutHistory(CheckoutReplay):
    """A builder of the list of checkouts that were held at any time during a period."""

    def __init__(
        self,
        period: ReportPeriod,
        feature: str = "",
        user: str = "",
        current_checkouts: CurrentCheckouts | None = None,
    ) -> None:
        super().__init__(period, feature, user, current_checkouts)
        self._rows: list[CheckoutRow] = []
        self._loops: dict[tuple[object, ...], CheckoutRow] = {}
        self._server_lists: dict[tuple[str, ...], tuple[str, ...]] = {}
        self._sites: list[tuple[CheckoutHistory, datetime | None]] = []

    def add_site(
        self, log: SiteUsageLog, current_checkouts: CurrentCheckouts | None
    ) -> CheckoutHistory:
        """Return the builder for a site's log, given its `current_checkouts` if they are known."""
        site = CheckoutHistory(self._period, self._feature, self._user, current_checkouts)
        site._site_log = log
        self._sites.append((site, find_known_end(log)))
        return site

    @property
    def needs_earlier_events(self) -> bool:
        """Whether reading events from before the first one could change the result."""
        return self._needs_earlier_events or any(s.needs_earlier_events for s, _ in self._sites)

    @property
    def has_checkouts(self) -> bool:
        """Whether the events so far contain any checkout of the feature."""
        return self._has_checkouts or any(site.has_checkouts for site, _ in self._sites)

    def build_report(self, now: datetime, damaged: int = 0) -> CheckoutReport:
        """Return the report. Call this after processing all events up to `now`.

        `damaged` is the number of log lines that could not be decoded.
        """
        self._finish_replay(now)
        sites = {site._site: site.build_report(end or now) for site, end in self._sites}
        for report in sites.values():
            self._rows += report.checkouts
        self._rows.sort(key=lambda row: row.start or _EARLIEST)
        missing = self._missing + damaged
        notes = self._build_notes(missing, nameless=self._is_nameless)
        return CheckoutReport(
            self._period.begin.isoformat(timespec="seconds"),
            self._period.end.isoformat(timespec="seconds"),
            missing + sum(report.missing for report in sites.values()),
            notes + merge_site_notes({name: report.notes for name, report in sites.items()}),
            self._rows,
        )

    def _add_aggregated_checkouts(self, event: UsageEvent) -> None:
        self._note_checkout_and_names_seen(event)
        second = event.time.replace(microsecond=0)
        start = second - timedelta(seconds=second.timestamp() % _LOOP_WINDOW.seconds)
        end = start + _LOOP_WINDOW
        if start >= self._end or end <= self._begin or not self._matches_user_filter(event):
            return
        who = event.client or _NOBODY
        key: tuple[object, ...]
        key = start, event.feature, event.count, event.server, who.user, who.host, who.app
        if event.product is not None:
            key += event.product.feature, event.product.count
        row = self._loops.get(key)
        if row is None:
            checkout = ReplayedCheckout(event, start, [event.server], end)
            row = self._loops[key] = self._add_row(checkout, end, "returned", None)
            row.kind = "loop"
            row.checkouts = 0
        row.checkouts += event.times
        row.seconds = round((row.seconds or 0.0) + event.seconds, 3)

    def _record_checkout(
        self,
        checkout: ReplayedCheckout,
        end: datetime | None,
        status: CheckoutStatus,
        held_until: datetime | None,
        reason: str = "",
    ) -> None:
        self._add_row(checkout, end, status, held_until).reason = reason

    def _add_row(
        self,
        checkout: ReplayedCheckout,
        end: datetime | None,
        status: CheckoutStatus,
        held_until: datetime | None,
    ) -> CheckoutRow:
        event = checkout.source_event
        start = checkout.start
        who = event.client or _NOBODY
        servers = tuple(checkout.servers)
        seconds = None
        if start is not None and held_until is not None:
            seconds = round(max(0.0, (held_until - start).total_seconds()), 3)
        job, is_step, _ = event.checkout.partition("@")
        kind: CheckoutKind = "online"
        if checkout.offline:
            kind = "offline"
        elif event.checkout.startswith(LINGERING):
            kind = "lingering"
        elif is_step:
            kind = "booked"
        # Intern the names, since millions of rows share a few thousand of them.
        row = CheckoutRow(
            intern(event.feature),
            event.count,
            intern(who.user),
            intern(who.host),
            intern(who.app),
            start,
            end,
            seconds,
            status,
            kind,
            self._server_lists.setdefault(servers, servers),
            event.checkout,
            job if kind == "booked" else "",
            checkout.offline_since,
            site=self._site,
        )
        if event.product is not None:
            row.product = intern(event.product.feature)
            row.product_seats = event.product.count
            self._apply_repricing(row, event, held_until)
        self._rows.append(row)
        return row

    def _apply_repricing(
        self, row: CheckoutRow, event: UsageEvent, held_until: datetime | None
    ) -> None:
        """Set the `seats` and `mean_seats` of a row whose units may have changed."""
        begin_ms = self._period.begin_ms
        end_ms = self._period.begin_ms + self._period.length_ms
        start_ms = 0 if row.start is None else unix_ms(row.start)
        until_ms = end_ms if held_until is None else unix_ms(held_until)
        steps = self._repricings.take_steps(event, start_ms, until_ms)
        row.seats = steps[0].units
        if len(steps) == 1:
            return
        spans = list(pairwise([*(step.since_ms for step in steps), until_ms]))
        held = [(step.units, *span) for step, span in zip(steps, spans, strict=True)]
        row.seats = max(
            (units for units, since, until in held if since < end_ms and until > begin_ms),
            default=steps[-1].units,
        )
        if row.seconds is not None:
            unit_ms = sum(units * (until - since) for units, since, until in held)
            row.mean_seats = round(unit_ms / (until_ms - start_ms), 3)

    def _build_notes(self, missing: int, *, nameless: bool) -> list[str]:
        notes = self._unreadable.copy()
        if missing:
            events = "up to 1 event is" if missing == 1 else f"up to {missing:,} events are"
            notes.insert(0, f"{events} missing in the log: the list may be incomplete")
        if count := len(self._possibly_held):
            first = min(self._possibly_held).astimezone(self._period.zone)
            which = "1 earlier checkout has" if count == 1 else f"{count:,} earlier checkouts have"
            notes.append(
                f"{which} no end in the log and may still have been held; run the report from "
                f"{first:%Y-%m-%d} for details"
            )
        if nameless:
            notes.append(
                "the log has no names: clients sent none, they have expired, or servers have "
                "`usage_names: false`"
            )
        return notes
