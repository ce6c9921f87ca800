"""HTTP bodies with which users free their own seats, for example on another machine."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.fields import Name


class ReleaseRequest(Struct, forbid_unknown_fields=True):
    """Request body of `POST /v1/releases`: a user releases one of their own checkouts."""

    checkout: Annotated[str, Meta(min_length=1, max_length=256)]
    user: Name


class OwnSeat(Struct, frozen=True):
    """One of a user's checkouts.

    `refusal` explains why the user may not release the checkout, and is empty if they may. While
    `releasing` is true, the seats stay in use until the application is notified or its TTL expires.
    """

    checkout: str
    feature: str
    count: int
    client: ClientInfo
    refusal: str
    releasing: bool
    product: FeatureCount | UnsetType = UNSET  # what the seats pay for, if they are units


class OwnSeatList(Struct):
    """Response of `GET /v1/releases`: a user's checkouts and offline seats.

    It also shows which of them the user may release.
    """

    seats: list[OwnSeat]
