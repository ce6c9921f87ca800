"""Users release their own seats, for example those that they left on another machine."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from licraft.wire import ClientInfo, Name


class ReleaseRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/releases`: a user releases a checkout of their own."""

    checkout: Annotated[str, Meta(min_length=1, max_length=256)]
    user: Name


class OwnSeat(Struct, frozen=True):
    """One of a user's checkouts.

    `refusal` says why the user may not release it, and is empty if they may. While it is
    `releasing`, its seats stay in use until its program is notified or its ttl has passed.
    """

    checkout: str
    feature: str
    count: int
    client: ClientInfo
    refusal: str
    releasing: bool


class OwnSeatList(Struct):
    """`GET /v1/releases`: a user's checkouts and offline seats, and which ones they may release."""

    seats: list[OwnSeat]
