"""The response to a dry-run checkout, which reports whether seats would be granted."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

from licraft.schema.checkouts import AuthorizationView, FeatureCount
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.unreached_sites import UnreachedSite


class Quote(Struct):
    """One way to get the seats of a product: with `count` units of `feature`, or from its own."""

    feature: str
    """The feature that pays; the product itself for its own seats."""
    count: int
    """The units that the checkout would take."""
    price: int
    """The price before leveling."""
    granted: bool
    """Whether a checkout would be granted at this price."""
    unused: int
    """The most units that a single checkout could get now, if no policy rule or cap applied."""
    leveled: bool = False
    """Whether the checkout would pay only the difference to its group's charge."""
    reason: str = ""
    """The error code of the denial."""
    detail: str = ""
    """A human-readable explanation."""
    uncounted: bool | UnsetType = UNSET
    """True if the license sets no limit on these seats or units."""


class Check(Struct):
    """Response of `GET /v1/features/F/check`: whether seats would be granted now.

    For a product with price codes, `alternatives` quotes each way to get the seats, in the order
    in which they are tried. The other fields describe the first that would be granted, or else
    the one that the denial is about. If that one costs units, `paid` says how many, and `in_use`,
    `in_service` and `holders` refer to the units. `unused` always counts seats of the product.

    `holders`, `place`, `ahead` and `usual` are filled in only for a shortage of seats. After
    another kind of denial, `waiting` is 0. So are the counts of seats, except at a policy limit.
    """

    feature: str
    """The requested feature, or the alternative that the result is about."""
    count: int
    """The requested number of seats."""
    granted: bool
    """Whether a checkout would be granted."""
    unused: int
    """The most seats that a single checkout could get now."""
    waiting: int
    """The number of requests that are waiting for seats; 0 if the checkout needs no new seats."""
    reason: str = ""
    """The error code of the denial."""
    detail: str = ""
    """A human-readable explanation."""
    help: str = ""
    """A suggested remedy."""
    holders: list[AuthorizationView] = []
    """Up to 100 current checkouts whose seats would help, longest held first."""
    in_use: int = 0
    """The seats that are checked out, not counting those offline or at sites. In some denials,
    such as for a version or a product's cap, it equals `taken`.
    """
    in_service: int = 0
    """The seats in service, including those that are taken. In a denial, this and `taken` may
    count only the seats that the request could use.
    """
    place: int = 0
    """The queue position that a new request would get, if it had to wait; 1 is served next. It is
    0 for a request that is larger than all the seats that it could use.
    """
    usual: float | None = None
    """The recent typical wait for free seats, in seconds; null if there has been none."""
    contact: str = ""
    """Whom users should contact, as entered by an administrator; may be empty."""
    say: str = ""
    """The message of the policy rule that denies the checkout."""
    opens: str = ""
    """Outside the opening hours: when the feature next opens, as 2026-12-24T06:00:00Z."""
    summary: str = ""
    """The human-readable reason for a denial, without the feature's name."""
    cause: str = ""
    """A stable, more specific reason than the code; new causes may be added."""
    reuses: str = ""
    """Either shared or lingering if the checkout would use such a seat, else empty."""
    ahead: int | None = None
    """How many of the requests ahead of `place` compete for seats."""
    paid: FeatureCount | UnsetType = UNSET
    """The units of the alternative that would be granted, or that the denial is about; omitted if
    the product is at its cap.
    """
    alternatives: list[Quote] | UnsetType = UNSET
    """Each way to get a product's seats, in the order in which they are tried."""
    uncounted: bool | UnsetType = UNSET
    """True if neither the license nor the policy limits the seats or units."""
    named_users: NamedUserCounts | UnsetType = UNSET
    """The places for named users; omitted if anyone may use the seats or units."""
    is_assigned: bool | UnsetType = UNSET
    """Whether the user is an active named user already."""
    elsewhere: int | UnsetType = UNSET
    """If granted: the seats or units that the parent or the sites could add, as of the last
    contact.
    """
    parent: str | UnsetType = UNSET
    """Only at a site: the name of its parent pool."""
    leasable: int | UnsetType = UNSET
    """Only at a site: the most seats or units that it could lease."""
    unit: str | UnsetType = UNSET
    """`unit` if the requested feature pays for products, otherwise omitted."""
    taken: int | UnsetType = UNSET
    """The seats that are taken: checked out, offline, booked or leased to sites."""
    sites: int | UnsetType = UNSET
    """Only at a parent: the number of its sites, which `holders` covers with `sites=true`."""
    unreached: list[UnreachedSite] | UnsetType = UNSET
    """If `holders` covers the sites: those that are missing."""
    warning: str | UnsetType = UNSET
    """Why applications have recently rejected this feature's seats, and the remedy."""
    uncertain: int | UnsetType = UNSET
    """Only at a site, if granted: how many of the `unused` seats may have another edition or
    version than requested. The parent reports only how many seats of a feature are free.
    """
