"""The alerts that were raised, so that a new leader neither repeats nor forgets a notification."""

from __future__ import annotations

from dataclasses import dataclass, field

from licraft.core.versions import since


@dataclass(frozen=True, slots=True)
class AlertDetails:
    """The structured part of the alert that is stored under `key`; `params` is a JSON object."""

    key: str
    code: str
    subject: str
    topic: str
    severity: str
    params: str
    fix: str


@dataclass(frozen=True, slots=True)
class Receipt:
    """One channel's progress with the notice that has this `key`, `index` and `over`."""

    key: str
    index: int
    over: bool
    channel: str
    retry_to: tuple[str, ...] = ()
    """The mail recipients that still have to get it. Without any, the channel is finished."""


@dataclass(slots=True)
class Notice:
    """An alert from when it is raised until every channel has sent its resolution."""

    text: str
    index: int
    """The log index at which it was raised: an alert that returns is another notice."""
    since_s: int
    """When it was raised, by the pool clock."""
    told: bool = False
    """Whether every channel is finished with the notification that it was raised."""
    over: bool = False
    """Whether it is resolved."""
    details: AlertDetails | None = field(default=None, metadata=since(4))
    """Missing if it was raised before version 4, when an alert was only its text."""
    changed_s: int = field(default=0, metadata=since(4))
    """When it was raised or resolved, by the leader's wall clock; 0 if that is unknown."""
    progress: dict[str, tuple[str, ...]] = field(default_factory=dict, metadata=since(4))
    """`Receipt.retry_to` by channel, for the notification that is due."""

    @property
    def due(self) -> bool:
        """Whether a channel still has to send a notification."""
        return self.over or not self.told
