"""Requests and responses that list, probe, add and remove servers and choose the leader."""

from __future__ import annotations

import builtins
from typing import Annotated

from msgspec import Meta, Struct

from licraft.schema.fields import Name


class LogLine(Struct, frozen=True):
    """One line of a server's log."""

    time: str
    level: str
    text: str


class ServerLog(Struct):
    """`GET /v1/servers/NAME/log`: a server's most recent log lines, oldest first.

    Only lines since the server started are included.
    """

    lines: list[LogLine]


class ServerEntry(Struct, frozen=True):
    """One server of the pool.

    `role` is leader or follower; `state` is up, down, draining or new.
    """

    name: str
    url: str
    role: str
    state: str


class ServerList(Struct, frozen=True):
    """The pool's servers, in the order in which clients try them."""

    version: int
    list: builtins.list[ServerEntry]


class ServerView(Struct, omit_defaults=True):
    """One server in `GET /v1/pool`. `lease_remaining` is set only for the responding server."""

    name: str
    role: str
    state: str
    url: str
    incarnation: int
    lease_remaining: float | None
    in_use: int
    allocated: int
    peer: str = ""
    heard: bool = True
    healthy: bool = True
    generation: int = 1
    witness: bool = False
    uncounted: bool = False  # it grants an uncounted feature, of which `allocated` has the use


class ClockAnswer(Struct):
    """`POST /v1/clock`: the new pool clock, such as `2026-11-21T12:00:00Z`, and the log index."""

    clock: str
    index: int
    set_back: int | None = None  # seconds; None from an earlier release
    ahead: int = 0  # seconds by which the pool clock is still ahead of the server's clock


class LeaderRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/leader`: the server that should become the leader."""

    server: Name


ServerName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$(?!\n)")]


class ServerRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/servers`: a server to add to the pool.

    `api` is the URL of its HTTP API, and `peer` is the `host:port` that other servers connect to.
    """

    name: ServerName
    api: Annotated[str, Meta(max_length=300, pattern=r"^https?://[^\s/@]+$(?!\n)")]
    peer: Annotated[str, Meta(max_length=300, pattern=r"^[^\s/@]+:[0-9]{1,5}$(?!\n)")]


class ServerAnswer(Struct, omit_defaults=True):
    """The state of a server after a change, and the log index of that change."""

    name: str
    state: str  # joining | removing | removed | draining | up, or the unchanged previous state
    index: int
    generation: int = 1


class LeaderAnswer(Struct):
    """The current leader, its Raft term, and the log index of the leadership transfer request."""

    leader: str
    term: int
    index: int


class Readiness(Struct):
    """Response of `GET /readyz`: whether the server holds a lease and can grant seats.

    The HTTP status is 200 if the server is ready, and 503 otherwise.
    """

    ready: bool
    state: str
    detail: str
