"""The bodies that list a pool's notification channels and the alerts that it has raised."""

from __future__ import annotations

from msgspec import Struct


class ChannelView(Struct):
    """A notification channel without its secrets, and why it is failing, if it is.

    `kind` is mail, slack, teams, mattermost, pagerduty, webhook or command.
    """

    kind: str
    to: str
    fault: str


class NoticeView(Struct):
    """An open alert, this week's advice, or an alert that is `over` and still has to be sent."""

    text: str
    since: str
    over: bool
    advice: bool
    told: bool
    code: str = ""


class NoticeList(Struct):
    """`GET /v1/notices`: the channels of the answering server, and the notices of the pool.

    The `leader` sends notices, by its own channels. `muted` and `mail_to` are the pool's settings.
    """

    server: str
    leader: str | None
    channels: list[ChannelView]
    notices: list[NoticeView]
    muted: list[str] = []
    mail_to: list[str] = []
