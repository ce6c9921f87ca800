"""HTTP bodies with which users free their own seats, for example on another machine."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.fields import Name


class ReleaseRequest(Struct, forbid_unknown_fields=True):
    """Request body of `POST /v1/releases`: a user releases one of their own checkouts."""

    checkout: Annotated[str, Meta(min_length=1, max_length=256)]
    """The id of the checkout."""
    user: Name
    """The user who releases the checkout, and must be its holder."""


class OwnSeat(Struct, frozen=True):
    """One of a user's checkouts."""

    checkout: str
    """The id of the checkout."""
    feature: str
    """The feature's name; for a product, the feature that pays for it."""
    count: int
    """The number of seats."""
    client: ClientInfo
    """The holder."""
    refusal: str
    """Why the user may not release the checkout; empty if they may."""
    releasing: bool
    """Whether the checkout was released, but stays in use until the application confirms the loss
    or its TTL expires.
    """
    product: FeatureCount | UnsetType = UNSET
    """The product and the number of its seats that these units pay for."""


class OwnSeatList(Struct):
    """Response of `GET /v1/releases`: a user's checkouts and offline seats.

    It also shows which of them the user may release.
    """

    seats: list[OwnSeat]
    """The user's checkouts and offline seats."""
