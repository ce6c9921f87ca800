"""Replicated state of alerts and their notifications.

Replication keeps a new leader from repeating or dropping a notification.
"""

from dataclasses import dataclass, field

from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class AlertDetails:
    """An alert's machine-readable fields, such as its code, subject and severity.

    `key` identifies the alert, and `params` is a JSON object.
    """

    key: str
    code: str
    subject: str
    topic: str
    severity: str
    params: str
    fix: str


@dataclass(frozen=True, slots=True)
class DeliveryReceipt:
    """One notification channel's progress in delivering a notification.

    `key` identifies the alert, and `index` is the log index at which it was raised. `over` is true
    if the notification reports that the alert is resolved.
    """

    key: str
    index: int
    over: bool
    channel: str
    retry_to: tuple[str, ...] = ()
    """The email recipients that have not received it yet. If empty, the channel is finished."""


@dataclass(slots=True)
class TrackedAlert:
    """The replicated record of an alert and of the notifications sent about it.

    It exists from when the alert is raised until every notification channel has reported the alert
    as resolved.
    """

    text: str
    index: int
    """The log index at which it was raised. This distinguishes recurrences of the same alert."""
    since_s: int
    """When it was raised, on the pool clock."""
    is_notified: bool = False
    """Whether every channel has finished sending the notification that it was raised."""
    is_resolved: bool = False
    """Whether it is resolved."""
    details: AlertDetails | None = field(default=None, metadata=added_in_version(4))
    """None if it was raised before state version 4, when an alert consisted only of its text."""
    changed_s: int = field(default=0, metadata=added_in_version(4))
    """When it was raised or resolved, on the leader's wall clock, or 0 if unknown."""
    progress: dict[str, tuple[str, ...]] = field(default_factory=dict, metadata=added_in_version(4))
    """`DeliveryReceipt.retry_to` by channel, for the pending notification."""

    @property
    def needs_notification(self) -> bool:
        """Whether a channel, such as email, still has to send a notification for this alert."""
        return self.is_resolved or not self.is_notified
