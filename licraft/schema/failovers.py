"""Responses that list the pool's failovers, and the recent transfers of seats between servers."""

from __future__ import annotations

from msgspec import Struct


class ExpiredHolder(Struct, frozen=True):
    """The holder of a checkout that expired in a failover."""

    user: str
    """The user's name; empty if it is unknown or hidden."""
    host: str
    """The host's name; empty if it is unknown or hidden."""
    feature: str
    """The feature or product that was checked out."""


class FailoverRecord(Struct, frozen=True):
    """What happened when a server failed or was stopped, and what became of its checkouts.

    `moved`, `ended`, `kept`, `expired` and `pending` add up to `checkouts`. If no server saw all of
    the failed server's events, only `moved` is known, and the other numbers are null.
    """

    id: str
    """The id of the failover, which is the same on every server."""
    server: str
    """The server that failed."""
    failed_at: str
    """When the server failed or began to stop, to within about a third of a lease."""
    planned: bool = False
    """Whether the server was stopped or restarted in an orderly way."""
    was_leader: bool = False
    """Whether the server was the leader."""
    leader: str = ""
    """The server that took over as the leader; empty if none did."""
    leader_since: str = ""
    """When that server became the leader; may be empty."""
    returned_at: str = ""
    """When the failed server came back; empty while it is away."""
    checkouts: int | None = None
    """The checkouts that the server had, not counting lingering seats; null if unknown."""
    moved: int = 0
    """The checkouts that other servers took over, without interrupting their holders."""
    ended: int | None = None
    """The checkouts that their holders checked in while the server was away."""
    kept: int | None = None
    """The checkouts that the server resumed when it came back."""
    expired: int | None = None
    """The checkouts whose holders reached no server in time."""
    pending: int | None = None
    """The checkouts whose seats are still held for their holders on the failed server."""
    expired_holders: tuple[ExpiredHolder, ...] = ()
    """The holders of up to ten of the expired checkouts."""
    final: bool = False
    """Whether the numbers can no longer change."""
    text: str = ""
    """The record as a sentence, with times in UTC."""


class FailoverList(Struct):
    """`GET /v1/failovers`: the pool's last 200 failovers."""

    failovers: list[FailoverRecord]
    """The failovers, newest first."""


class TransferView(Struct, frozen=True):
    """Seats that moved between two servers, or between a server and the free pool."""

    time: str
    """When the seats moved. For several moves in quick succession, the time of the last."""
    feature: str
    """The feature whose seats moved."""
    count: int
    """The number of seats."""
    source: str
    """The server that had the seats; empty for the free pool."""
    target: str
    """The server that got the seats; empty for the free pool."""
    reason: str
    """One of request, threshold, failover, adoption, handover, distribution, idle, excess or
    out_of_service; later releases may add reasons.
    """
    why: str
    """The reason as a phrase, such as `requests at beta needed more seats`."""
    text: str
    """The transfer as a sentence."""


class TransferList(Struct):
    """`GET /v1/transfers`: the last 100 transfers of seats that the server has seen."""

    transfers: list[TransferView]
    """The transfers, newest first."""
