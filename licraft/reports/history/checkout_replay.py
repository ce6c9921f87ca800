"""The replay of a usage log into checkouts, for usage reports, checkout listings and statements.

Most checkouts consist of a grant and a checkin on one server, and are recorded immediately. The
events of other checkouts come from several servers, in any order. They are buffered, then replayed
in time order once no more are expected. Memory therefore holds only the open checkouts and one day
of buffered events.
"""

from abc import ABC, abstractmethod
from bisect import bisect_right, insort
from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import chain

from licraft.core.seats.pool_held_seats import CLOCK_MARGIN_S
from licraft.reports.history.license_history import LicenseChangeLog
from licraft.reports.history.repricing import RepricingLog
from licraft.reports.log.log_events import (
    LOOP_WINDOW_MS,
    CurrentCheckouts,
    LoggedClient,
    UsageEvent,
    unix_ms,
)
from licraft.reports.log.log_replay import SpanningCheckouts
from licraft.reports.log.log_summary import LogSummary
from licraft.reports.model.checkout_rows import CheckoutStatus
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.site_usage import find_outdated_features
from licraft.schema.events import LINGERING, ORDERLY
from licraft.schema.usage_report import SiteUsageLog
from licraft.util.user_host_matching import matches_user

_ENDS: dict[str, CheckoutStatus] = {
    "returned": "returned",
    "expired": "expired",
    "overdue": "expired",
    "revoked": "revoked",
}
_OFFLINE_ENDS: dict[str, CheckoutStatus] = {**_ENDS, "written off": "written_off"}
_CHANGES = ("granted", "moved", "adopted", "offline")
_NOBODY = LoggedClient()
_EARLIEST = datetime.min.replace(tzinfo=UTC)
_LATEST = datetime.max.replace(tzinfo=UTC)
_LATE_EVENTS = timedelta(days=1)
"""How late a server that was partitioned from the pool may deliver its events."""
_LATE_GAPS = timedelta(hours=1)
"""How long after the end of the report period a gap in the log still affects the report.

A gap is logged later than the events that were lost.
"""
_LISTING_LAG = timedelta(seconds=5)
"""The age below which a checkout may be missing from the pool's current checkout list."""
RESTART_TOLERANCE = timedelta(seconds=1)
"""A server that restarts renews all its checkouts, within this time of logging that it is up."""


@dataclass(slots=True)
class ReplayedCheckout:
    """The state of a checkout while its events are being replayed."""

    source_event: UsageEvent
    """The event that gives the checkout's feature, seats and holder."""
    start: datetime | None
    servers: list[str]
    last_seen: datetime
    offline: bool = False
    offline_since: datetime | None = None
    silent_s: float = 0.0
    """If it has expired: the time from its last heartbeat to its end, or 0 if that is unknown."""
    latest_end: datetime | None = None
    """If its end is not in the log: the time from which somebody else may have had its seats."""


class CheckoutReplay(ABC):
    """Finds the checkouts in one pool's log that were held at any time during a period.

    A subclass lists or totals them in `_record_checkout`.
    """

    def __init__(
        self,
        period: ReportPeriod,
        feature: str = "",
        user: str = "",
        current_checkouts: CurrentCheckouts | None = None,
    ) -> None:
        """Set up a replay, optionally restricted to one `feature` or `user`.

        `feature` may be a product or a counted feature.
        `current_checkouts` gives the checkouts that the pool currently has. Without it, only the
        log is used.
        """
        self._period = period
        self._begin = period.begin.astimezone(UTC)
        self._end = period.end.astimezone(UTC)
        self._feature = feature
        self._user = user
        self._current_checkouts = current_checkouts
        listed = current_checkouts.checkouts.items() if current_checkouts else ()
        self._live = {id: event for id, event in listed if not feature or event.concerns(feature)}
        self._live_ends: dict[str, datetime] = {}
        """The latest logged end of each checkout that the pool had just listed as current."""
        self._grants: dict[str, UsageEvent] = {}
        """The checkouts whose only event so far is their grant."""
        self._histories: dict[str, list[UsageEvent]] = {}
        self._ended: deque[UsageEvent] = deque()
        """The events in `_histories` that end a checkout, in log order."""
        self._open: list[ReplayedCheckout] = []
        self._repricings = RepricingLog()
        self.licensed = LicenseChangeLog()
        self._places = LicenseChangeLog()
        self._reclaims = defaultdict[str, list[datetime]](list)
        self._interruptions = defaultdict[str, list[datetime]](list)
        """The times at which each server went down or came up, and so may have lost its ledger."""
        self._failures = defaultdict[str, list[datetime]](list)
        """The `_interruptions` other than orderly restarts, which lose no events."""
        self._down_since: dict[str, datetime] = {}
        self._lapses = defaultdict[str, list[datetime]](list)
        """The times by which all checkouts of each server had expired, because of an outage."""
        self._gaps: list[datetime] = []
        self._missing = 0
        self._unreadable: list[str] = []
        self._possibly_held: list[datetime] = []
        """The last-seen times of checkouts that may have lasted into the report period.

        The log does not record when these checkouts ended.
        """
        self._has_checkouts = self._has_names = self._is_nameless = False
        self._needs_earlier_events = False
        self._site_log: SiteUsageLog | None = None

    @property
    def _site(self) -> str:
        return self._site_log.site if self._site_log else ""

    def process_events(self, events: Iterable[UsageEvent]) -> datetime | None:
        """Process events in log order, and return the time of the last one."""
        feature = self._feature
        grants = self._grants
        histories = self._histories
        event = None
        for event in events:
            if (
                feature
                and event.feature not in ("", feature)
                and (event.product is None or event.product.feature != feature)
            ):
                continue
            if event.product is not None and event.changes_running_checkout:
                self._repricings.record_event(event)
            id = event.checkout
            kind = event.kind
            if kind == "granted" and id not in grants and id not in histories:
                grants[id] = event
            elif kind in _ENDS:
                grant = grants.get(id)
                if grant is not None and self._is_checkout_end_final(grant, event):
                    del grants[id]
                    self._close_checkout(
                        _checkout_from_grant(grant), event.time, _ENDS[kind], event.reason
                    )
                else:
                    self._buffer_event(event)
            elif kind in _CHANGES:
                self._buffer_event(event)
            elif kind == "summed":
                self._add_aggregated_checkouts(event)
            else:
                self._record_pool_event(event)
        return event.time if event else None

    def list_tracked_ids(self) -> Iterable[str]:
        """Return the IDs of the checkouts that are not final in the log, or held in the pool."""
        return chain(self._grants, self._histories, self._live, self._repricings.ids)

    def can_use_summary(self, summary: LogSummary) -> bool:
        """Return whether the report can do without the events of a summary's plain checkouts.

        A summary has too few details for `_record_checkout`, so it must be outside the period.
        """
        begin_ms = self._period.begin_ms - LOOP_WINDOW_MS
        end_ms = self._period.begin_ms + self._period.length_ms + LOOP_WINDOW_MS
        is_outside = summary.first_ms > end_ms or summary.last_ms < begin_ms
        return is_outside and summary.first_ms > self._find_last_reclaim_ms()

    def _find_last_reclaim_ms(self) -> int:
        """Return the time before which a checkout that seems plain may have been lost."""
        return max((unix_ms(times[-1]) for times in self._reclaims.values()), default=-1)

    def process_summary(
        self, summary: LogSummary, events: list[UsageEvent], spanning_checkouts: SpanningCheckouts
    ) -> None:
        """Process the other `events` of a summary. Its plain checkouts are outside the period."""
        self.process_events(events)

    def _finish_replay(self, now: datetime) -> None:
        """Record the remaining checkouts. Call this after processing all events up to `now`."""
        now = now.astimezone(UTC)
        unlogged = {id: event for id, event in self._live.items() if id not in self._grants}
        for grant in self._grants.values():
            self._add_unended_checkout(_checkout_from_grant(grant), now)
        for id, history in self._histories.items():
            if (checkout := self._replay_checkout_events(history)) is not None:
                self._add_unended_checkout(checkout, now)
                unlogged.pop(id, None)
        self._is_nameless = self._has_checkouts and not self._has_names
        for id, event in unlogged.items():
            if self._live_ends.get(id, _EARLIEST) < event.time:
                self._add_unlogged_checkout(event, now)
        seats = ((each.source_event.feature, each.source_event.count) for each in self._open)
        outdated = find_outdated_features(self._site_log, seats) if self._site_log else {}
        for checkout in self._open:
            latest = checkout.latest_end or outdated.get(checkout.source_event.feature)
            checkout.latest_end = self._limit_to_lapse(checkout, latest)
            if self._began_before_period_end(checkout) and self._matches_user_filter(
                checkout.source_event
            ):
                self._record_checkout(checkout, None, "open", now)

    def _close_lost_grants(self, now: datetime) -> None:
        """Free the memory of the checkouts that have ended without an event."""
        for id, grant in list(self._grants.items()):
            checkout = _checkout_from_grant(grant)
            if id not in self._live and not self._is_unlisted_checkout_still_held(checkout):
                del self._grants[id]
                self._add_unended_checkout(checkout, now)

    # -- collecting events --------------------------------------------------------------------

    def _is_checkout_end_final(self, grant: UsageEvent, end: UsageEvent) -> bool:
        """Return whether a checkout can be reported now, from just its grant and end events.

        That is the case if no event that arrives later from another server can change the result.
        """
        reclaims = self._reclaims.get(grant.server)
        return (
            end.server == grant.server
            and end.kind != "expired"
            and not end.ttl
            and not (reclaims and reclaims[-1] > grant.time)
        )

    def _buffer_event(self, event: UsageEvent) -> None:
        id = event.checkout
        if id not in self._histories:
            grant = self._grants.pop(id, None)
            self._histories[id] = [grant] if grant is not None else []
        self._histories[id].append(event)
        if _get_checkout_end_status(event) is None:
            return
        self._ended.append(event)
        while event.time - self._ended[0].time > _LATE_EVENTS:
            end = self._ended.popleft()
            history = self._histories.get(end.checkout, ())
            if history and history[-1] is end:
                checkout = self._replay_checkout_events(self._histories.pop(end.checkout))
                if checkout is not None:  # That end was a late event from a previous server.
                    self._histories[end.checkout] = _filter_events_since_checkout_start(
                        checkout, history
                    )

    def _record_pool_event(self, event: UsageEvent) -> None:
        if event.kind in ("reclaimed", "server"):
            times = self._reclaims if event.kind == "reclaimed" else self._interruptions
            insort(times[event.other], event.time)
            if event.kind == "server":
                self._record_failure(event)
            if event.overdue_s:
                insort(self._lapses[event.other], event.time - timedelta(seconds=event.overdue_s))
            # When a server loses checkouts, the log has only their grants and no ends.
            self._needs_earlier_events |= event.time >= self._begin
        elif event.kind == "license":
            at_ms = unix_ms(event.time) - self._period.begin_ms
            self.licensed.record_change(at_ms, event.licensed)
            if event.text.startswith("license file "):
                self.licensed.installations.add(at_ms)
            if event.places:
                self._places.record_change(at_ms, event.places)
        elif event.kind == "missed":
            insort(self._gaps, event.time)
            self._needs_earlier_events |= event.time >= self._begin
            if not event.count:
                self._unreadable.append(event.text)
            elif self._begin <= event.time < self._end + _LATE_GAPS:
                self._missing += event.count

    def _record_failure(self, event: UsageEvent) -> None:
        down = self._down_since.pop(event.other, None)
        if event.reason != ORDERLY:
            insort(self._failures[event.other], event.time)
        elif down is not None:
            self._failures[event.other].remove(down)
        if event.text.endswith(" is down"):
            self._down_since[event.other] = event.time

    @abstractmethod
    def _add_aggregated_checkouts(self, event: UsageEvent) -> None:
        """Record the brief checkouts of a `summed` event."""

    # -- replaying the events of one checkout ID -----------------------------------------------

    def _replay_checkout_events(self, history: list[UsageEvent]) -> ReplayedCheckout | None:
        """Replay the events of one checkout ID, which may have been reused several times.

        Records each checkout that ended, and returns the one that is still open, if any.
        """
        current: ReplayedCheckout | None = None
        last_end: datetime | None = None
        is_overdue = False
        for event in sorted(history, key=_find_effective_time):
            if is_overdue and event.kind != "granted":
                continue  # Its holder had given it up, whatever another server did with it later.
            is_overdue = event.kind == "overdue"
            if current and (lost := self._find_reclaim_time(current)) and lost < event.time:
                self._close_checkout(current, lost, "lost")
                current = None
                last_end = lost
            status = _get_checkout_end_status(event)
            if status is None:
                current = self._apply_event_to_checkout(
                    current, event, resumed=last_end is not None
                )
                continue
            if current is None:
                current = _reconstruct_checkout_from_end_event(event)
                if last_end is not None and (current.start or _EARLIEST) < last_end:
                    current = None  # A server reports the end of a checkout that it had lost.
                    continue
                self._request_earlier_events_for_grant(current, event.time)
            elif event.kind == "expired" and _has_left_server(current, event.server):
                # That server was partitioned and did not know that the checkout had moved.
                continue
            elif event.kind != "offline" and event.server not in current.servers:
                current.servers.append(event.server)
            current.silent_s = event.silent - event.overdue_s
            end = event.time
            if event.overdue_s and not current.offline:  # An outage has delayed the event.
                end -= min(end - current.last_seen, timedelta(seconds=event.overdue_s))
                status = "expired"
            if self._site_log and current.offline and status == "expired":
                # The parent may free the seats before the site's margin for wrong clocks is over.
                end -= min(end - (current.start or _EARLIEST), timedelta(seconds=CLOCK_MARGIN_S))
            self._close_checkout(current, end, status, event.reason)
            current = None
            last_end = event.time
        return current

    def _apply_event_to_checkout(
        self, current: ReplayedCheckout | None, event: UsageEvent, *, resumed: bool
    ) -> ReplayedCheckout:
        """Update a checkout from one event, and return the checkout that is now open.

        The event is a grant, a move to another server, or the start of offline use.
        """
        if event.kind == "granted":
            if current is None:
                return _checkout_from_grant(event)
            if current.start is None and current.servers[:1] == [event.server]:
                # The move sorted before the grant, because the new server's clock is behind.
                current.source_event = event
                current.start = event.time
                return current
            self._close_with_unknown_end(current, event.time)
            return _checkout_from_grant(event)
        if current is None:
            servers = [event.other] if event.other and not resumed else []
            current = ReplayedCheckout(event, event.time if resumed else None, servers, event.time)
            self._request_earlier_events_for_grant(current, _LATEST)
        current.last_seen = event.time
        if event.kind == "offline":
            current.offline = True
            current.offline_since = event.time
        elif current.servers[-1:] != [event.server]:
            current.servers.append(event.server)
        return current

    def _request_earlier_events_for_grant(self, checkout: ReplayedCheckout, end: datetime) -> None:
        if end > self._begin and self._matches_user_filter(checkout.source_event):
            self._needs_earlier_events = True

    def _find_reclaim_time(self, checkout: ReplayedCheckout) -> datetime | None:
        """Return when the pool took back the seats of the failed server that had this checkout.

        Return None if that never happened.
        """
        if checkout.offline or not checkout.servers:
            return None
        return _first_time_after(self._reclaims.get(checkout.servers[-1], []), checkout.last_seen)

    def _limit_to_lapse(self, checkout: ReplayedCheckout, end: datetime | None) -> datetime | None:
        """Return `end`, or the earlier time by which an outage had made the checkout expire."""
        is_lingering = checkout.source_event.checkout.startswith(LINGERING)
        if checkout.offline or is_lingering or not checkout.servers:
            return end
        lapse = _first_time_after(self._lapses.get(checkout.servers[-1], []), checkout.last_seen)
        return min(filter(None, (end, lapse)), default=None)

    # -- checkouts without an end in the log ---------------------------------------------------

    def _add_unended_checkout(self, checkout: ReplayedCheckout, now: datetime) -> None:
        """Record a checkout whose end is not in the usage log."""
        live = self._live.get(checkout.source_event.checkout)
        if live is None and (lost := self._find_reclaim_time(checkout)):
            self._close_checkout(checkout, lost, "lost")
        elif live is not None or self._is_unlisted_checkout_still_held(checkout):
            if live is not None and live.server and checkout.servers[-1:] != [live.server]:
                checkout.servers.append(live.server)
            if live is None and checkout.last_seen < (
                self._find_listing_time(checkout) or _EARLIEST
            ):
                checkout.latest_end = checkout.last_seen  # Its end may be on the way to the log.
            self._add_open_checkout(checkout)
        else:
            listed = self._find_listing_time(checkout) or _LATEST
            checkout.latest_end = listed - _LISTING_LAG
            self._close_with_unknown_end(checkout, now)

    def _find_listing_time(self, checkout: ReplayedCheckout) -> datetime | None:
        """Return the time of the list that has this checkout if it is held, or None if unknown."""
        if self._current_checkouts is None:
            return None
        if checkout.offline:
            return max(filter(None, self._current_checkouts.as_of.values()), default=None)
        # A server that has left the pool holds nothing.
        return self._current_checkouts.as_of.get(checkout.servers[-1], _LATEST)

    def _is_unlisted_checkout_still_held(self, checkout: ReplayedCheckout) -> bool:
        """Guess whether a checkout with no logged end is still held.

        This is for checkouts that are also missing from the pool's list of current checkouts. There
        are two cases:

        * The checkout's server contributed to the list. The checkout is still held only if it is
          too recent to be on the list.
        * The server did not respond. The checkout is assumed to be held, unless the usage log
          has a later gap that could hide its end.
        """
        if (as_of := self._find_listing_time(checkout)) is not None:
            return checkout.last_seen > as_of - _LISTING_LAG
        return _first_time_after(self._gaps, checkout.last_seen) is None

    def _close_with_unknown_end(self, checkout: ReplayedCheckout, until: datetime) -> None:
        """Record a checkout that ended at an unknown time before `until`.

        The end event was lost in a server outage or in a gap in the usage log. The checkout is
        known to have lasted until the first such interruption.

        If that interruption was before the report period, nothing is recorded. A listing at most
        mentions the checkout in a note. This keeps an old checkout from appearing in every later
        report.
        """
        self._note_checkout_and_names_seen(checkout.source_event)
        occasions = [self._gaps]
        if not checkout.offline:
            occasions.append(self._failures.get(checkout.servers[-1], []))
        firsts = [_first_time_after(times, checkout.last_seen) or until for times in occasions]
        if not self._began_before_period_end(checkout) or not self._matches_user_filter(
            checkout.source_event
        ):
            return
        if min(until, *firsts) >= self._begin:
            firsts += (  # The server that wrote this log may have lost the end even earlier.
                _first_time_after(times, checkout.last_seen) or until
                for times in self._failures.values()
            )
            checkout.latest_end = min(until, checkout.latest_end or until, *firsts)
            self._record_checkout(checkout, None, "unknown", None)
        elif until > self._begin and (
            self._current_checkouts is None
            or any(_first_time_after(times, self._begin) for times in occasions)
        ):
            self._possibly_held.append(checkout.last_seen)

    def _add_unlogged_checkout(self, usage_event: UsageEvent, now: datetime) -> None:
        """Add a checkout that the pool currently has but whose grant is not among the events."""
        event = UsageEvent(
            "",
            usage_event.time,
            "",
            "",
            usage_event.feature,
            usage_event.count,
            usage_event.checkout,
        )
        event.client = None if self._is_nameless else usage_event.client
        event.product = usage_event.product
        checkout = ReplayedCheckout(
            event,
            usage_event.time,
            [usage_event.server] if usage_event.server else [],
            usage_event.time,
        )
        if not usage_event.server:
            checkout.offline = True
            checkout.offline_since = usage_event.time
        if unix_ms(usage_event.time) <= 0:  # The pool does not know when it was granted.
            checkout.start = checkout.offline_since = None
        elif any(times[-1] > usage_event.time for times in self._interruptions.values() if times):
            # A crash may have lost the grant. The pool lists it in whole seconds, and another
            # checkout may have had the seats earlier in that second.
            checkout.start = min(
                usage_event.time.replace(microsecond=999_000), max(now, usage_event.time)
            )
        if usage_event.time < now - _LISTING_LAG:
            self._request_earlier_events_for_grant(checkout, _LATEST)
        self._add_open_checkout(checkout)

    def _add_open_checkout(self, checkout: ReplayedCheckout) -> None:
        self._note_checkout_and_names_seen(checkout.source_event)
        self._open.append(checkout)

    # -- results ------------------------------------------------------------------------------

    def _close_checkout(
        self, checkout: ReplayedCheckout, end: datetime, status: CheckoutStatus, reason: str = ""
    ) -> None:
        """Record a checkout that has ended, if it was held during the period."""
        event = checkout.source_event
        start = checkout.start
        if status == "lost":
            end = self._limit_to_lapse(checkout, end) or end
        if not self._has_names:
            self._note_checkout_and_names_seen(event)
        if event.checkout in self._live:
            self._live_ends[event.checkout] = end
        if (
            (end > self._begin or (start is not None and start >= self._begin))
            and self._began_before_period_end(checkout)
            and self._matches_user_filter(event)
        ):
            self._record_checkout(checkout, end, status, end, reason if status == "revoked" else "")
        elif event.product is not None:
            self._repricings.take_steps(event, 0, unix_ms(end))  # This frees their memory.

    def _note_checkout_and_names_seen(self, event: UsageEvent) -> None:
        who = event.client or _NOBODY
        self._has_checkouts = True
        self._has_names |= bool(who.user or who.host)

    def _began_before_period_end(self, checkout: ReplayedCheckout) -> bool:
        """Return whether a checkout began before the end of the period, as far as the log shows."""
        if checkout.start is not None:
            return checkout.start < self._end
        # Its grant is older than the log, unless it was lost in a gap after the period.
        gap = _first_time_after(self._gaps, self._end)
        return gap is None or gap > checkout.source_event.time

    def _matches_user_filter(self, event: UsageEvent) -> bool:
        return not self._user or matches_user(self._user, (event.client or _NOBODY).user)

    @abstractmethod
    def _record_checkout(
        self,
        checkout: ReplayedCheckout,
        end: datetime | None,
        status: CheckoutStatus,
        held_until: datetime | None,
        reason: str = "",
    ) -> None:
        """Record a checkout that was held during the period."""


def _get_checkout_end_status(event: UsageEvent) -> CheckoutStatus | None:
    """Return the status with which an event ends its checkout, or None if it does not end it."""
    if event.kind == "offline":
        return _OFFLINE_ENDS.get(event.reason, "returned") if event.reason else None
    if event.kind == "expired" and event.id.startswith("saved.") and event.server != "saved":
        return "lost"  # It was open in the backup from which the pool was restored.
    return _ENDS.get(event.kind)


def _find_effective_time(event: UsageEvent) -> datetime:
    is_late = event.kind == "overdue"
    return event.time - timedelta(seconds=event.overdue_s) if is_late else event.time


def _checkout_from_grant(grant: UsageEvent) -> ReplayedCheckout:
    return ReplayedCheckout(grant, grant.time, [grant.server], grant.time)


def _reconstruct_checkout_from_end_event(end: UsageEvent) -> ReplayedCheckout:
    """Reconstruct a checkout for which the log has only the end event."""
    if end.kind == "offline":
        return ReplayedCheckout(end, None, [], end.time, offline=True)
    try:
        start = end.time - timedelta(seconds=end.seconds)
    except OverflowError:
        return ReplayedCheckout(end, None, [end.server], end.time)
    return ReplayedCheckout(end, start, [end.server], end.time)


def _has_left_server(checkout: ReplayedCheckout, server: str) -> bool:
    """Return whether a checkout was once on `server` and has since moved or gone offline."""
    return server in checkout.servers and (checkout.offline or server != checkout.servers[-1])


def _filter_events_since_checkout_start(
    checkout: ReplayedCheckout, history: Iterable[UsageEvent]
) -> list[UsageEvent]:
    """Return the events in `history` from the start of `checkout` onward.

    Checkout IDs can be reused, so earlier events belong to an earlier checkout with the same ID.
    """
    return [event for event in history if event.time >= checkout.source_event.time]


def _first_time_after(times: list[datetime], time: datetime) -> datetime | None:
    index = bisect_right(times, time)
    return times[index] if index < len(times) else None
