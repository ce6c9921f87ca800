"""HTTP bodies for the pool-wide queue of requests that are waiting for seats."""

from __future__ import annotations

from enum import StrEnum

from msgspec import UNSET, Struct, UnsetType

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.unreached_sites import UnreachedSite


class WaitReason(StrEnum):
    """The reason why a queued request has to wait."""

    SEATS = "seats"
    """The request needs free seats, which go to earlier requests first."""
    LIMIT = "limit"
    """A policy limit or a product's cap is used up, or earlier requests need the rest of it."""
    RESERVATION = "reservation"
    """The free seats are reserved for others."""
    HOURS = "hours"
    """The request was made outside the feature's opening hours."""
    BOOKING = "booking"
    """The request needs seats from its job's booking."""
    VERSION = "version"
    """The request needs seats that are licensed for its product version."""


NON_COMPETING_REASONS = frozenset({WaitReason.LIMIT, WaitReason.HOURS, WaitReason.BOOKING})
"""The wait reasons of requests that do not compete for seats, because more seats would not help."""


class QueuePosition(int):
    """A waiting request's position in the queue for seats, starting at 1.

    It also gives the reason for the wait and the number of requests ahead.
    """

    reason: str
    ahead: int | None

    def __new__(cls, place: int, reason: str = "", ahead: int | None = None) -> QueuePosition:
        """Create a queue position."""
        self = super().__new__(cls, place)
        self.reason = reason
        self.ahead = ahead
        return self


class QueuedView(Struct, omit_defaults=True):
    """A request that is waiting for `count` seats, at position `place` in the feature's queue."""

    place: int
    """The position in the feature's queue, starting at 1."""
    id: str
    """A hash of the client's id, or else of the request's; it does not change during the wait."""
    feature: str
    """The requested feature; for a product, the feature that pays for it."""
    count: int
    """The requested number of seats; for a product, the units that it needs."""
    client: ClientInfo
    """The waiting client."""
    server: str
    """The server at which the request waits."""
    since: str
    """When the client began to wait, by the server's wall clock."""
    priority: int = 100
    """The priority from the policy, or 0 if the request was moved to the front; lower values are
    served first. Omitted if it is 100.
    """
    reason: str = ""
    """What the request is waiting for: seats, limit, reservation, hours, booking or version."""
    ahead: int | None = None
    """How many of the requests ahead of this one compete for seats."""
    product: FeatureCount | None = None
    """The product and the number of its seats that these units would pay for."""
    site: str = ""
    """The site at which the request waits; omitted in the pool that was asked."""
    version: str = ""
    """The version that the request needs."""
    options: list[str] | None = None
    """The license options that the request needs, each as NAME=VALUE."""


class QueueList(Struct):
    """Response of `GET /v1/queue`: the requests that are waiting for seats."""

    waiting: list[QueuedView]
    """The first 1,000 waiting requests, or up to `limit`."""
    total: int
    """The number of waiting requests."""
    usual: dict[str, float]
    """The median of the recent waits for free seats, in seconds, for each feature that had any."""
    silent: list[str]
    """The servers that did not respond; the requests that wait there are missing."""
    pace: float | None = None
    """With `feature`: the recent number of seconds per seat granted to the queue; null if too few
    were granted or the queue is stalled.
    """
    held: list[float] = []
    """With `feature`: the seconds that its last 50 returned or expired checkouts lasted."""
    deadlocks: list[str] | UnsetType = UNSET
    """The groups that wait for each other's units, one sentence per feature."""
    unreached: list[UnreachedSite] | UnsetType = UNSET
    """With `sites=true` at a parent: the sites that are missing."""
