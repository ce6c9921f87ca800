"""The ways by which a pool tells people of trouble, and the trouble that it tells."""

from __future__ import annotations

from msgspec import Struct


class ChannelView(Struct):
    """A way to tell people, without its secrets: `kind` is mail, webhook or command."""

    kind: str
    to: str
    fault: str


class NoticeView(Struct):
    """A trouble that lasts, or advice of this week. One that is `over` is still to be told."""

    text: str
    since: str
    over: bool
    advice: bool
    told: bool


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
