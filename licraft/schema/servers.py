"""Requests and responses that list, probe, add and remove servers and choose the leader."""

from __future__ import annotations

import builtins
from typing import Annotated

from msgspec import Meta, Struct

from licraft.schema.fields import Name


class LogLine(Struct, frozen=True):
    """One line of a server's log."""

    time: str
    """When the line was logged, by the server's clock."""
    level: str
    """One of debug, info, warning, error or critical."""
    text: str
    """The message, with keys, tokens and URL paths removed."""


class ServerLog(Struct):
    """`GET /v1/servers/NAME/log`: a server's most recent log lines, oldest first."""

    lines: list[LogLine]
    """The most recent lines since the server started, oldest first."""


class ServerEntry(Struct, frozen=True):
    """One server of the pool."""

    name: str
    """The server's name."""
    url: str
    """The URL at which clients reach the server."""
    role: str
    """Whether the server is the leader or a follower."""
    state: str
    """One of up, down, draining or new."""


class ServerList(Struct, frozen=True):
    """The pool's servers for clients, without witnesses and servers that are still joining."""

    version: int
    """The version of the list; of two lists, clients use the one with the higher version."""
    list: builtins.list[ServerEntry]
    """The servers, in the order in which clients try them."""


class ServerView(Struct, omit_defaults=True):
    """One server in `GET /v1/pool`."""

    name: str
    """The server's name."""
    role: str
    """Whether the server is the leader or a follower."""
    state: str
    """The server's state, as one word."""
    url: str
    """The URL at which clients reach the server."""
    incarnation: int
    """How many times the server has come up."""
    lease_remaining: float | None
    """Seconds left on the responding server's lease; null for other servers."""
    in_use: int
    """The seats checked out from the server, summed over all features."""
    allocated: int
    """The seats allocated to the server, summed over all features; of an uncounted feature, those
    in use.
    """
    peer: str = ""
    """The address at which other servers reach the server, as host:port."""
    heard: bool = True
    """False if the responding server has no connection to this server."""
    healthy: bool = True
    """Whether the server is up or draining, its disk is fast enough, and it is not flapping."""
    generation: int = 1
    """How many servers of the pool have had this name, including this one."""
    witness: bool = False
    """Whether the server only votes; it is then not in `priority`."""
    uncounted: bool = False
    """Whether the pool has an uncounted feature and the server is not drained."""
    version: str = ""
    """The licraft version that the server last ran; omitted if it is not known."""
    seats_return_in: float | None = None
    """For a down server, about how many seconds remain until the others can borrow its remaining
    seats; 0 once they can. Omitted for other servers.
    """


class ClockAnswer(Struct):
    """`POST /v1/clock`: the new pool clock, such as `2026-11-21T12:00:00Z`, and the log index."""

    clock: str
    """The pool clock, which decides when licenses start and expire, as 2026-12-31T23:59:59Z."""
    index: int
    """The Raft log index of the change."""
    set_back: int | None = None  # seconds; None from an earlier release
    """How many seconds the pool clock was set back; null if unknown."""
    ahead: int = 0
    """How many seconds the pool clock is still ahead of this server's, if far ahead."""


class LeaderRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/leader`: the server that should become the leader."""

    server: Name
    """The server that should become the leader."""


ServerName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$(?!\n)")]


class PriorityRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/priority`: the servers to put first in the leader priority list."""

    servers: Annotated[list[ServerName], Meta(min_length=1, max_length=64)]
    """Server names, highest priority first. The other servers follow in their current order."""


class PriorityAnswer(Struct):
    """The leader priority list after a change."""

    leader_priority: list[str]
    """The whole list, highest priority first, without witnesses."""
    index: int
    """The Raft log index of the change."""


class ServerRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/servers`: a server to add to the pool."""

    name: ServerName
    """The server's name."""
    api: Annotated[str, Meta(max_length=300, pattern=r"^https?://[^\s/@]+$(?!\n)")]
    """The URL at which clients reach the server, such as https://host:port."""
    peer: Annotated[str, Meta(max_length=300, pattern=r"^[^\s/@]+:[0-9]{1,5}$(?!\n)")]
    """The address at which other servers reach the server, as host:port."""


class ServerAnswer(Struct, omit_defaults=True):
    """The state of a server after a change, and the log index of that change."""

    name: str
    """The server's name."""
    state: str
    """One of joining, removing, removed, draining, up, or the unchanged previous state."""
    index: int
    """The Raft log index of the change."""
    generation: int = 1
    """How many servers of the pool have had this name, including this one."""


class LeaderAnswer(Struct):
    """The current leader, its Raft term, and the log index of the leadership transfer request."""

    leader: str
    """The name of the current leader."""
    term: int
    """The Raft term in which the leader was elected."""
    index: int
    """The Raft log index of the change."""


class Readiness(Struct):
    """Response of `GET /readyz`: whether the server holds a lease and can grant seats.

    Monitors must read `ready`, because the HTTP status is meant for load balancers. The status is
    200 if the server is ready, and normally 503 if it is not. However, a drained server responds
    with 200 while all undrained servers have failed, because it still renews checkouts.
    """

    ready: bool
    """Whether the server may grant seats."""
    state: str
    """The responding server's state, as one word."""
    detail: str
    """A human-readable explanation."""
