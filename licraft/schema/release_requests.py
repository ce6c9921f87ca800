"""HTTP bodies for release requests, with which a user asks a holder to check in its seats."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.unreached_sites import UnreachedSite


class AskRequest(Struct, forbid_unknown_fields=True):
    """Request body of `POST /v1/asks`: ask the holder of a checkout to release its seats."""

    checkout: Annotated[str, Meta(min_length=1, max_length=256)]
    """The id of the checkout."""
    by: Annotated[str, Meta(min_length=1, max_length=64)]
    """The user who asks for the seats."""
    note: Annotated[str, Meta(max_length=200)] = ""
    """The requester's message to the holder."""


class Ask(Struct, frozen=True):
    """A request from the user `by` that the holder of a checkout, `client`, release its seats."""

    id: str
    """The id of the release request."""
    time: str
    """When the request was made, in UTC."""
    checkout: str
    """The id of the checkout."""
    feature: str
    """The feature's name; for a product, the feature that pays for it."""
    client: ClientInfo
    """The holder."""
    by: str
    """The user who asks for the seats."""
    note: str
    """The requester's message to the holder."""
    product: FeatureCount | UnsetType = UNSET
    """The product and the number of its seats that these units pay for."""
    site: str | UnsetType = UNSET
    """The site that holds the checkout; omitted in the pool that was asked."""


class AskList(Struct):
    """Response of `GET /v1/asks`: the recent release requests.

    A request is listed for 10 minutes, or for one TTL if that is longer.
    """

    asks: list[Ask]
    """The release requests, newest first."""
    unreached: list[UnreachedSite] | UnsetType = UNSET
    """With `sites=true` at a parent: the sites that are missing."""
