"""A delivery queue for each notification channel.

Separate queues keep a slow or dead channel from delaying the others.

A queue holds only the latest state of each alert. Its size is therefore bounded by the number of
raised alerts, and a channel that recovers never announces an alert that has since been resolved.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Executor, Future
from dataclasses import dataclass, field, replace
from hashlib import sha256
from threading import Thread
from typing import Any

from licraft.alerts import alerts
from licraft.schema.pool import MAIL_ADDRESS, Concern
from licraft.server.context import ServerContext
from licraft.system.notifications import (
    DeliveryError,
    MailChannel,
    NotificationChannel,
    NotificationMessage,
    NotificationState,
    NotifiedAlert,
    PagerDutyChannel,
    deliver,
)

log = logging.getLogger(__name__)

FIRST_RETRY_S = 10.0
MAX_RETRY_S = 300.0
GIVE_UP_S = 86_400.0
"""How long resolutions and advice are retried. An open alert is retried until it is resolved."""
STALLED_S = 50.0
"""A channel that takes longer than this is considered failing. The web UI waits 60 s for a test."""
ABANDON_S = 900.0
"""When to abandon a delivery. A receiver that trickles bytes can evade a channel's own shorter
timeout.
"""
_PAUSE_S = 5.0


@dataclass(frozen=True, slots=True)
class Notification:
    """The latest state of one alert, to be delivered through every channel."""

    state: NotificationState
    alert: NotifiedAlert
    progress: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The delivery progress that any server has committed so far. See `TrackedAlert.progress`."""
    on_hold: bool = False
    """Whether the notification must not be sent now, for example because another server is the
    leader.
    """
    is_about_delivery: bool = False
    """Whether the alert is about notifications. To avoid a loop, failing to send it raises no new
    alert.
    """


def to_outgoing_alert(pool: str, alert: Concern, id: str, since: str, time: str) -> NotifiedAlert:
    """Convert an alert to the form in which notification channels send it."""
    c = alert
    key = f"{pool}.{c.code}.{sha256(alerts.alert_identity_key(c).encode()).hexdigest()[:16]}"
    return NotifiedAlert(id, key, c.text, since, time, c.code, c.about, c.severity, c.params, c.fix)


@dataclass(slots=True)
class _QueuedNotification:
    notification: Notification
    queued_s: float
    retry_to: tuple[str, ...] | None = None
    """The recipients that remain. Empty once delivery has finished; None means all recipients."""
    failures: int = 0
    due_s: float = float("-inf")

    @property
    def is_finished(self) -> bool:
        return self.retry_to == ()


class _DaemonThreadExecutor(Executor):
    """An executor that runs each call in its own daemon thread.

    A notification channel that hangs then blocks neither disk writes nor shutdown.
    """

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        Thread(target=lambda: future.set_result(function(*args, **kwargs)), daemon=True).start()
        return future


class ChannelQueue:
    """Sends notifications through one channel, one at a time, retrying with backoff."""

    def __init__(
        self,
        context: ServerContext,
        name: str,
        channel: NotificationChannel,
        on_progress: Callable[[], None],
    ) -> None:
        self._context = context
        self._name = name
        self.channel = channel
        self._on_progress = on_progress
        self._entries: dict[str, _QueuedNotification] = {}
        self._paused_until_s = float("-inf")
        self.error: DeliveryError | None = None
        """The channel's current delivery error, if it is failing."""
        self.is_working = False
        """Whether the channel is known to work. False, with no `error`, until this server has used
        it.
        """

    def update(self, notifications: Iterable[Notification]) -> None:
        """Replace the queue's contents, and start sending the notifications that are due."""
        now_s = self._context.now()
        entries = {}
        for notification in notifications:
            id = notification.alert.id
            entry = entries[id] = self._entries.get(id) or _QueuedNotification(notification, now_s)
            entry.notification = notification
            shared = notification.progress.get(self._name)
            if shared is not None:
                own = shared if entry.retry_to is None else entry.retry_to
                entry.retry_to = tuple(to for to in own if to in shared)
            if not (entry.is_finished or notification.on_hold) and self._should_skip_notification(
                entry
            ):
                entry.retry_to = ()
        self._entries = entries
        if not self._context.tasks.is_running(self) and self._next_batch():
            self._context.tasks.start(self._send_due_notifications(), self)

    def remaining_recipients(self, id: str) -> tuple[str, ...] | None:
        """Return the recipients that have not yet received a notification.

        Return None if no recipient has received it.
        """
        return self._entries[id].retry_to if id in self._entries else None

    def reset_health(self) -> None:
        """Forget whether the notification channel is working or failing.

        Call this when this server stops sending through the channel, and so would not notice a
        change.
        """
        self.error = None
        self.is_working = False

    async def send_test(self, message: NotificationMessage) -> DeliveryError | None:
        """Send a test message immediately, without retries. Return the delivery error, if any."""
        error = await self._await_delivery(self._start_delivery(message, None), STALLED_S)
        if error is None:
            self.error = None
            self.is_working = True
            self._paused_until_s = float("-inf")
            self._retry_now()
        else:
            self._record_failure(error)
        return error

    def _should_skip_notification(self, entry: _QueuedNotification) -> bool:
        state = entry.notification.state
        alert = entry.notification.alert
        # Do not report a channel's failure through that channel: on arrival it would be untrue.
        if state == "begun":
            return (alert.code, alert.subject) == ("channel_failing", self._name)
        if state == "advice" and isinstance(
            self.channel, PagerDutyChannel
        ):  # Nobody is paged for advice.
            return True
        is_expired = entry.failures > 0 and self._context.now() - entry.queued_s > GIVE_UP_S
        if is_expired:
            log.error("gave up on a notification by %s: %s", self._name, alert.text)
        return is_expired

    def _next_batch(self) -> list[_QueuedNotification]:
        """Select the queued notifications to send together in the next message.

        Those with the fewest failures go first, so one that keeps failing does not block the
        others.
        """
        now_s = self._context.now()
        due = [
            entry
            for entry in self._entries.values()
            if entry.due_s <= now_s and not (entry.is_finished or entry.notification.on_hold)
        ]
        if not due or now_s < self._paused_until_s:
            return []
        first = min(due, key=lambda entry: entry.failures)
        # Each alert is a separate request, which can fail independently.
        if isinstance(self.channel, PagerDutyChannel):
            return [first]
        group = first.notification.state, first.retry_to
        return [entry for entry in due if (entry.notification.state, entry.retry_to) == group]

    async def _send_due_notifications(self) -> None:
        context = self._context
        while batch := self._next_batch():
            first = batch[0]
            pool = context.state.shown_as or context.config.pool
            contents = tuple(entry.notification.alert for entry in batch)
            message = NotificationMessage(
                pool,
                context.name,
                first.notification.state,
                contents,
                context.reloadable.public_url,
            )
            is_probe = not all(entry.notification.is_about_delivery for entry in batch)
            attempt = self._start_delivery(message, first.retry_to)
            error = await self._await_delivery(attempt, STALLED_S)
            if error is not None and not attempt.done():
                self._record_failure(error, is_probe=is_probe)
                error = await self._await_delivery(attempt, ABANDON_S)
            if error is None:
                self._record_success(batch)
            else:
                self._record_failure(error, is_probe=is_probe, is_retry=bool(first.retry_to))
                self._schedule_retry(batch, error)

    def _start_delivery(
        self, message: NotificationMessage, only_to: tuple[str, ...] | None
    ) -> asyncio.Future[DeliveryError | None]:
        channel = self.channel
        loop = asyncio.get_running_loop()
        if isinstance(channel, MailChannel):
            # Validate the addresses, because those of a restored pool come from a backup file.
            more = [to for to in self._context.state.mail_to if re.match(MAIL_ADDRESS, to)]
            everybody = dict.fromkeys((*channel.to, *more))
            channel = replace(
                channel, to=tuple(to for to in only_to or everybody if to in everybody)
            )
            if not channel.to:  # The deferred recipients have been removed.
                nothing: asyncio.Future[DeliveryError | None] = loop.create_future()
                nothing.set_result(None)
                return nothing
        return loop.run_in_executor(_DaemonThreadExecutor(), deliver, channel, message)

    async def _await_delivery(
        self, attempt: asyncio.Future[DeliveryError | None], timeout_s: float
    ) -> DeliveryError | None:
        if not attempt.done():
            await asyncio.wait([attempt], timeout=timeout_s)
        return (
            attempt.result() if attempt.done() else DeliveryError(f"no response in {timeout_s:g} s")
        )

    def _record_success(self, batch: list[_QueuedNotification]) -> None:
        was_for_some = bool(batch[0].retry_to)
        for entry in batch:
            entry.retry_to = ()
        self._on_progress()
        self._retry_now()
        if any(
            entry.failures and not (entry.is_finished or entry.notification.is_about_delivery)
            for entry in self._entries.values()
        ):
            return
        if was_for_some and self.error is not None and (refused := self.error.refused):
            self.error = DeliveryError(refused, is_permanent=True, refused=refused)
            return
        if self.error is not None:
            log.info("notifications by %s work again", self._name)
        self.error = None
        self.is_working = True

    def _record_failure(
        self, error: DeliveryError, *, is_probe: bool = True, is_retry: bool = False
    ) -> None:
        if self.error is None or str(self.error) != str(error):
            outcome = "failed and is not retried" if error.is_permanent else "failed"
            log.error("a notification by %s %s: %s", self._name, outcome, error)
        if is_retry and self.error is not None and self.error.refused:
            return  # A retry for some recipients says nothing about the refused ones.
        if is_probe:
            self.error = error
            self.is_working = False

    def _schedule_retry(self, batch: list[_QueuedNotification], error: DeliveryError) -> None:
        now_s = self._context.now()
        for entry in batch:
            entry.due_s = now_s + min(FIRST_RETRY_S * 2 ** min(entry.failures, 10), MAX_RETRY_S)
            entry.failures += 1
            if error.is_permanent or error.retry_to:
                entry.retry_to = error.retry_to
        if error.is_permanent or error.retry_to:
            self._on_progress()
        else:
            self._paused_until_s = now_s + max(_PAUSE_S, error.retry_after_s)

    def _retry_now(self) -> None:
        for entry in self._entries.values():
            if entry.retry_to is None:  # A deferred recipient keeps its own schedule.
                entry.due_s = float("-inf")
