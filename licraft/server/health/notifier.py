"""Notifications, sent once when an alert is raised and once when it is resolved.

The leader raises and resolves alerts, and sends them through the channels in its configuration. The
raised alerts (notices) and each channel's delivery progress are replicated, so a new leader
continues where the previous one stopped. Only a message that was in flight may be sent twice, with
the same ID. The `isolation_alerts` module handles the alerts that no leader can send.

Advice, such as a hint about seat shortages, is sent at most once a week for each topic, and is
never reported as resolved.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256

from msgspec.structs import replace

from licraft.alerts import alerts
from licraft.core.command_outcomes import DONE, DenialCode
from licraft.core.log.commands import RecordAlerts
from licraft.core.pool.alerts import DeliveryReceipt, TrackedAlert
from licraft.core.rules.alerts import MAX_TRACKED_ALERTS
from licraft.errors import ProposalError
from licraft.replication.engine import EngineStatus
from licraft.schema.events import EventKind
from licraft.schema.notifications import ChannelView, NoticeList, NoticeView
from licraft.schema.pool import Concern
from licraft.schema.problems import Problem
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream
from licraft.server.health.alert_changes import (
    MAX_CHANGES,
    AlertDebouncer,
    AlertDiff,
    RaisedAlert,
    alert_from_notice,
    diff_alerts,
    select_resolved_alerts_to_evict,
)
from licraft.server.health.delivery_queue import ChannelQueue, Notification, to_outgoing_alert
from licraft.server.health.failover_records import FailoverRecords
from licraft.server.health.isolation_alerts import IsolationAlerter
from licraft.system.notifications import (
    DeliveryError,
    NotificationState,
    channel_kind,
    describe_destination,
    make_test_notification,
    name_channels,
)
from licraft.util.clock import format_timestamp

_COMMIT_TASK = "commit alerts"
_CHECK_S = 5.0
_TEST_INTERVAL_S = 10.0
_CHANNEL_CODES = ("channel_failing", "recipient_refused")

type AlertSource = Callable[[], Sequence[Concern]]


class Notifier:
    """Sends the pool's alerts as notifications while this server is the leader.

    If this server is cut off from the pool, it also sends an alert about that.
    """

    def __init__(
        self,
        context: ServerContext,
        events: EventStream,
        alert_source: AlertSource,
        advice: AlertSource,
        cut_off: Callable[[], Concern | None],
        failovers: FailoverRecords,
    ) -> None:
        self._failovers = failovers
        self._context = context
        self._events = events
        self._alert_source = alert_source
        self._advice = advice if context.config.notify_advice else list
        self._isolation = IsolationAlerter(context, cut_off)
        self._queues = {
            name: ChannelQueue(context, name, channel, self._schedule_alert_check)
            for name, channel in name_channels(context.config.channels).items()
        }
        self._raising = AlertDebouncer(context.config.notify_after_s)
        self._resolving = AlertDebouncer(context.config.notify_after_s)
        self._reported_channels: set[str] = set()
        self._due_s = self._test_due_s = float("-inf")

    def channel_alerts(self) -> list[Concern]:
        """Return an alert for each notification channel that is failing.

        The alert is resolved when the channel delivers a message.
        """
        stored = self._unresolved_channel_alerts().values()
        found: list[Concern] = []
        for name, queue in self._queues.items():
            if (error := queue.error) is None:
                found += (c for c in stored if c.about == name and not queue.is_working)
            elif error.refused or error.retry_to:
                text = "the mail server is rejecting some notification recipients"
                found.append(alerts.make_alert("recipient_refused", text, name))
            else:
                text = f"notifications by {name} are failing"
                found.append(alerts.make_alert("channel_failing", text, name))
        return found

    def list_notifications(self) -> NoticeList:
        """Return this server's notification channels and the pool's raised alerts."""
        return self._list_stored_alerts({name: queue.error for name, queue in self._queues.items()})

    async def send_test(self) -> NoticeList | Problem:
        """Send a test message through every channel. The response includes each channel's error, if
        any.
        """
        context = self._context
        if not self._queues:
            detail = (
                f"{context.name} has no notification channel: add one under `notify` in its "
                "configuration"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        if (left_s := self._test_due_s - context.now()) > 0:
            return Problem(
                409, DenialCode.INVALID_REQUEST, "a test was just sent", retry_after=left_s
            )
        self._test_due_s = context.now() + _TEST_INTERVAL_S
        message = make_test_notification(
            context.config.pool,
            context.name,
            format_timestamp(context.clock.wall()),
            context.reloadable.public_url,
        )
        results = await asyncio.gather(
            *(queue.send_test(message) for queue in self._queues.values())
        )
        errors = dict(zip(self._queues, results, strict=True))
        working = {name for name, error in errors.items() if error is None}
        fixed = [key for key, c in self._unresolved_channel_alerts().items() if c.about in working]
        if fixed and not context.tasks.is_running(_COMMIT_TASK):
            self._start_commit(self._build_alert_change_command([], fixed))
        return self._list_stored_alerts(errors)

    def tick(self, status: EngineStatus) -> None:
        """Detect changed alerts, update the channel queues, and commit their delivery progress."""
        context = self._context
        if context.now() < self._due_s:
            return
        self._due_s = context.now() + _CHECK_S
        self._reset_recovered_channels()
        diff = (
            diff_alerts(context.state, [*self._alert_source(), *self._advice()])
            if status.leads
            else None
        )
        self._update_channel_queues(status, diff)
        raised, resolved = self._select_due_alert_changes(diff or AlertDiff())
        if context.tasks.is_running(_COMMIT_TASK):
            return
        # Commit progress first, because deleting resolved notices makes room for new ones.
        if command := self._build_delivery_progress_command(
            diff, raised
        ) or self._build_alert_change_command(raised, resolved):
            self._start_commit(command)

    def _schedule_alert_check(self) -> None:
        self._due_s = float("-inf")

    def _list_stored_alerts(self, errors: Mapping[str, DeliveryError | None]) -> NoticeList:
        context = self._context
        channels = [
            ChannelView(
                channel_kind(q.channel), describe_destination(q.channel), str(errors[name] or "")
            )
            for name, q in self._queues.items()
        ]
        notices = []
        for tracked in context.state.tracked_alerts.values():
            c = alert_from_notice(tracked)
            since = format_timestamp(tracked.since_s)
            is_advice = alerts.alert_type_of(c).advice
            notices.append(
                NoticeView(
                    c.text,
                    since,
                    tracked.is_resolved,
                    is_advice,
                    not tracked.needs_notification,
                    c.code,
                )
            )
        muted = list(context.state.muted)
        mail_to = list(context.state.mail_to)
        return NoticeList(
            context.name, context.raft_status().leader, channels, notices, muted, mail_to
        )

    def _unresolved_channel_alerts(self) -> dict[str, Concern]:
        stored = {
            key: alert_from_notice(n)
            for key, n in self._context.state.tracked_alerts.items()
            if not n.is_resolved
        }
        return {key: alert for key, alert in stored.items() if alert.code in _CHANNEL_CODES}

    def _reset_recovered_channels(self) -> None:
        """Clear the delivery error of each channel whose failure alert was resolved.

        For example, a test notification from another server may have resolved the alert.
        """
        reported = {alert.about for alert in self._unresolved_channel_alerts().values()}
        for name in (self._reported_channels - reported) & self._queues.keys():
            self._queues[name].reset_health()
        self._reported_channels = reported

    def _update_channel_queues(self, status: EngineStatus, diff: AlertDiff | None) -> None:
        """Pass the current notifications to the delivery queue of each notification channel.

        Only the leader sends them. On a follower the queues are paused, but they still record the
        result of a message that was already being sent.
        """
        if not self._queues:
            return
        tracked_alerts = map(alert_from_notice, self._context.state.tracked_alerts.values())
        if diff is not None and any(alert.code == "server_down" for alert in tracked_alerts):
            self._failovers.start_fetch()  # The leader may be the server that was down.
        own = self._isolation.update(status)
        notifications = [*filter(None, [own]), *self._pending_notifications(diff)]
        for queue in self._queues.values():
            queue.update(notifications)
            if diff is None and (own is None or queue.remaining_recipients(own.alert.id) == ()):
                queue.reset_health()

    def _pending_notifications(self, diff: AlertDiff | None) -> Iterator[Notification]:
        state = self._context.state
        for key, tracked in state.tracked_alerts.items():
            if not tracked.needs_notification:
                continue
            current_alert = alert_from_notice(tracked)
            is_advice = alerts.alert_type_of(current_alert).advice
            if diff is None:
                on_hold = True
            elif tracked.is_resolved:
                on_hold = (
                    is_advice
                    or key in diff.superseded
                    or alerts.alert_identity_key(current_alert) in diff.new
                )
            else:
                current_alert = self._append_delivery_error(diff.current.get(key, current_alert))
                on_hold = key in diff.resolved_keys or current_alert.topic in state.muted
            kind: NotificationState = (
                "advice" if is_advice else "over" if tracked.is_resolved else "begun"
            )
            time = format_timestamp(
                tracked.changed_s
                or (self._context.clock.wall() if tracked.is_resolved else tracked.since_s)
            )
            since = format_timestamp(tracked.since_s) if tracked.is_resolved else time
            alert = to_outgoing_alert(
                state.pool, current_alert, self._notification_id(key, tracked), since, time
            )
            if tracked.is_resolved and current_alert.code == "server_down":
                details = self._describe_failover(current_alert.about, since)
                alert = dataclasses.replace(alert, details=details)
            yield Notification(
                kind, alert, tracked.progress, on_hold, current_alert.topic == "notices"
            )

    def _describe_failover(self, server: str, raised_at: str) -> str:
        """Return the record of the outage for which an alert was raised, or "" if there is none."""
        for record in self._failovers.list_known():
            if record.server == server and record.failed_at <= raised_at:
                return record.text if (record.returned_at or raised_at) >= raised_at else ""
        return ""

    def _append_delivery_error(self, alert: Concern) -> Concern:
        """Add the error details to the notification about a failing notification channel.

        The details name hosts and recipients, so they are left out of the alert itself, which
        clients can read.
        """
        queue = self._queues.get(alert.about) if alert.code in _CHANNEL_CODES else None
        if queue is None or queue.error is None:
            return alert
        return replace(alert, text=f"{alert.text}: {queue.error}")

    def _notification_id(self, key: str, tracked: TrackedAlert) -> str:
        id = f"{self._context.state.pool}.{tracked.index}.{sha256(key.encode()).hexdigest()[:8]}"
        return f"{id}.over" if tracked.is_resolved else id

    def _select_due_alert_changes(self, diff: AlertDiff) -> tuple[list[RaisedAlert], list[str]]:
        now_s = self._context.now()
        by_urgency = sorted(diff.new, key=lambda i: diff.new[i].concern.severity != "critical")
        raised = [
            diff.new[identity] for identity in self._raising.select_due_changes(by_urgency, now_s)
        ]
        return raised, self._resolving.select_due_changes(diff.resolved_keys, now_s)

    def _build_delivery_progress_command(
        self, diff: AlertDiff | None, raised: list[RaisedAlert]
    ) -> RecordAlerts | None:
        """Return the Raft command that records what each notification channel has sent.

        Return None if nothing has changed.
        """
        state = self._context.state
        told: list[tuple[str, bool]] = []
        receipts: list[DeliveryReceipt] = []
        obsolete = set()
        if diff is not None:
            needed = sum(each.key not in state.tracked_alerts for each in raised)
            obsolete = {*diff.superseded, *select_resolved_alerts_to_evict(state, needed)}
        for key, tracked in state.tracked_alerts.items():
            if not tracked.needs_notification:
                continue
            id = self._notification_id(key, tracked)
            progress = {
                name: queue.remaining_recipients(id) for name, queue in self._queues.items()
            }
            # Without a channel, the alert stays pending so that a later leader with one can send
            # it.
            is_sent = all(left == () for left in progress.values()) and (
                progress or tracked.is_resolved
            )
            is_old_advice = (
                tracked.is_resolved and alerts.alert_type_of(alert_from_notice(tracked)).advice
            )
            if diff is not None and (is_sent or is_old_advice or key in obsolete):
                told.append((key, tracked.is_resolved))
            else:
                receipts += (
                    DeliveryReceipt(key, tracked.index, tracked.is_resolved, name, left)
                    for name, left in progress.items()
                    if left is not None and left != tracked.progress.get(name)
                )
        if not (told or receipts):
            return None
        return RecordAlerts(
            self._context.name, told=tuple(told), receipts=tuple(receipts[:MAX_CHANGES])
        )

    def _build_alert_change_command(
        self, raised: list[RaisedAlert], resolved: list[str]
    ) -> RecordAlerts | None:
        """Return the Raft command that raises and resolves the given alerts, if there are any."""
        context = self._context
        tracked_alerts = self._context.state.tracked_alerts
        added = [each for each in raised if each.key not in tracked_alerts][
            : MAX_TRACKED_ALERTS - len(tracked_alerts)
        ]
        raised = [each for each in raised if each.key in tracked_alerts] + added
        if not (raised or resolved):
            return None
        begun = tuple((each.key, each.text) for each in raised)
        details = tuple(each.details for each in raised)
        now_s = int(context.clock.wall())
        return RecordAlerts(context.name, begun, tuple(resolved), details=details, time_s=now_s)

    def _start_commit(self, command: RecordAlerts | None) -> None:
        if command is not None:
            self._context.tasks.start(self._commit_and_emit_events(command), _COMMIT_TASK)

    async def _commit_and_emit_events(self, command: RecordAlerts) -> None:
        state = self._context.state
        resolved = [
            alert_from_notice(state.tracked_alerts[key])
            for key in command.over
            if key in state.tracked_alerts
        ]
        # The next check, on this or another server, finds the same changes again.
        with suppress(ProposalError):
            outcome = await self._context.proposer.submit(command)
            if outcome != DONE:
                return
            self._schedule_alert_check()
            tracked_alerts = self._context.state.tracked_alerts
            raised = [tracked_alerts[key] for key, _ in command.begun if key in tracked_alerts]
            for alert in map(alert_from_notice, raised):
                if not alerts.alert_type_of(alert).admin_only:
                    self._events.emit(EventKind.TROUBLE, alert.text)
            for alert in resolved:
                if not (
                    alerts.alert_type_of(alert).admin_only or alerts.alert_type_of(alert).advice
                ):
                    self._events.emit(EventKind.TROUBLE, f"resolved: {alert.text}", reason="over")
