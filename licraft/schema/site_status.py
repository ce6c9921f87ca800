"""Responses that describe a parent pool's sites, and a site's connection to its parent."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

from licraft.schema.sites import SiteLimitsBody


class SiteClassView(Struct):
    """A site's seats that have the same license terms and vendor key."""

    leased: int
    """The number of seats."""
    version: str | None
    """The newest version that they cover; null for any."""
    options: dict[str, str]
    """The options of their license code."""
    expires: str | None
    """The last day of their license code; null if it does not expire."""
    vendor: str
    """The fingerprint of the vendor's key."""


class SiteFeatureView(Struct):
    """A site's seats of one feature, and the limits that apply to them."""

    feature: str
    """The feature's name."""
    leased: int
    """The seats that are leased to the site; 0 for an uncounted feature."""
    in_use: int
    """The seats that are in use or booked at the site; at the parent, as of the last contact."""
    until: str | None
    """When the lease ends unless it is renewed; null without seats, or if unknown."""
    ends_in: int | None
    """The seconds left before `until`."""
    floor: int
    """The seats that the site keeps even if they are unused."""
    cap: int | None
    """The most seats that the site may lease; null if there is no limit."""
    lease: int
    """The lease time in seconds; the vendor's terms may shorten it."""
    earlier: int = 0
    """The seats that are still leased to a pool that was this site before."""
    earlier_until: str | None = None
    """When the lease of the `earlier` seats ends."""
    uncounted: bool = False
    """At a site: whether it may grant any number of seats."""
    classes: list[SiteClassView] = []
    """The leased seats by license terms, if those differ; empty in a list of sites."""


class SiteRestriction(Struct):
    """Something that cannot be used at sites: a feature, or what the policy's `rule` covers."""

    feature: str
    """The feature or product, or the features of a policy rule."""
    reason: str
    """Why it cannot be used at a site."""
    rule: str = ""
    """The policy rule; empty if the restriction comes from the license."""
    line: int | None = None
    """The line of the policy at which the rule begins; null if there is no rule."""


class SiteView(Struct):
    """`GET /v1/sites/NAME`: one site, as its parent sees it."""

    name: str
    """The site's name."""
    state: str
    """One of not_joined, connected, no_contact (two renewals are overdue), lease_ended, unreported
    (since the parent was restored), revoked or left.
    """
    last_contact: str | None
    """When the lease was last renewed; null if it never was."""
    features: list[SiteFeatureView]
    """The features of which the site has seats, or for which it has its own limits."""
    defaults: SiteLimitsBody
    """The limits that are set for all features."""
    limits: dict[str, SiteLimitsBody] = {}
    """The limits that are set for single features, by feature."""
    withheld_until: str | None = None
    """After a restore: the latest time at which withheld seats come back."""
    written_off: int = 0
    """Seats that were written off, and that the site may still be using."""
    written_off_until: str | None = None
    """When the lease of the `written_off` seats ends."""
    exceptions: list[str] | UnsetType = UNSET
    """With `?exceptions=true`: each way in which the site differs from this pool."""


class SiteList(Struct):
    """`GET /v1/sites`: the pool's sites, sorted by name."""

    sites: list[SiteView]
    """The sites, sorted by name."""
    restrictions: list[SiteRestriction] = []
    """What cannot be used at sites, and why; at most 100 policy rules are listed."""
    withheld: dict[str, int] = {}
    """By feature, the seats that are out of service after a restore, as sites may hold them."""
    index: int = 0
    """The Raft log index of this state."""


class ParentView(Struct):
    """`GET /v1/parent`: a site's connection to its parent, and its leased seats."""

    site: str
    """The site's name."""
    parent: str
    """The name of the parent pool."""
    state: str
    """One of joining, connected, no_contact, lease_ended, clock_unknown, revoked, superseded,
    leaving or left.
    """
    last_contact: str | None
    """When the lease was last renewed; null if it never was."""
    error: str
    """Why the last attempt to reach the parent failed; empty if it succeeded."""
    urls: list[str]
    """The URLs at which the site reaches the parent's servers."""
    proxy: str
    """The URL of the HTTP proxy, without a user name or password; may be empty."""
    features: list[SiteFeatureView]
    """The features that are leased or uncounted, or have limits of their own."""
    defaults: SiteLimitsBody
    """The limits that are set for all features."""
    limits: dict[str, SiteLimitsBody] = {}
    """The limits that are set for single features, by feature."""
    restrictions: list[SiteRestriction] = []
    """What cannot be used at sites, and why; at most 100 policy rules are listed."""
    index: int = 0
    """The Raft log index of this state."""
    verified: bool = False
    """Whether the parent has granted or renewed a lease since the connection was last set."""
