"""HTTP bodies that list a pool's notification channels and its alerts."""

from __future__ import annotations

from msgspec import Struct


class ChannelView(Struct):
    """A notification channel without its secrets."""

    kind: str
    """One of mail, slack, teams, mattermost, pagerduty, webhook or command."""
    to: str
    """The email addresses, the URL's host, or the name of the command or the URL's file."""
    fault: str
    """Why the last notification could not be delivered; empty if it was delivered."""


class NoticeView(Struct):
    """An alert or advisory about which the pool notifies administrators.

    It is an unresolved alert, an advisory from the last 7 days, or a resolved alert (`over`) whose
    resolution has not been announced yet.
    """

    text: str
    """The alert in one sentence."""
    since: str
    """When the alert was raised or last became worse, by the pool clock."""
    over: bool
    """Whether the alert is resolved."""
    advice: bool
    """Whether this is advice rather than an alert."""
    told: bool
    """Whether the notification has been sent; always false if `over` is true."""
    code: str = ""
    """The kind of alert."""


class NoticeList(Struct):
    """Response of `GET /v1/notices`: notification channels and the pool's notifications.

    Each server has its own channels, and this response lists those of the responding server.
    Notifications are normally sent by the `leader`, whose channels may differ. `muted` and
    `mail_to` apply to the whole pool.
    """

    server: str
    """The responding server."""
    leader: str | None
    """The leader's name, or null."""
    channels: list[ChannelView]
    """The notification channels of the responding server."""
    notices: list[NoticeView]
    """The notifications about alerts and advice."""
    muted: list[str] = []
    """The alert topics for which no notifications are sent."""
    mail_to: list[str] = []
    """Email addresses to notify, in addition to those in the configuration."""
