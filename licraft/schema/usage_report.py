"""Response bodies of `GET /v1/usage/report`, `/v1/usage/summaries` and `/v1/usage/sites`."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

OWN_USAGE = "-"
"""Stands for the parent's own checkouts where a site can be selected."""


class ProductUsage(Struct):
    """The part of a counted feature's usage that is due to one product, in units."""

    product: str
    """The product; empty for checkouts of the counted feature itself."""
    peak: int
    """The most units that the product used at one time."""
    at_peak: int
    """The product's units at the moment of the feature's peak."""
    unit_hours: float
    """Units multiplied by hours of use."""
    requests: int
    """The number of granted requests."""
    waited: int
    """The number of granted requests that waited for a second or longer."""
    denied: int
    """The number of denied requests."""
    capped: int
    """The requests that waited or were denied because of the product's cap."""
    unmet: int
    """The units of the requests that waited for any reason but the cap, or were denied for lack of
    units, without retries, in the time on which the feature's `enough` is based.
    """
    advice: str
    """What to do about the product's cap; empty if it held up no request."""


class NamedUsage(Struct):
    """The places of a feature that is licensed to named users, and the people who got none.

    `places` and `assigned` are today's. `turned_away` is the number of people who were denied a
    place, in `denied` requests. `needed` places would be enough for those who have had no seat
    since, which is `buy` more than there are. Unknown numbers are null.
    """

    places: int | None
    """The named-user places that are licensed today."""
    assigned: int | None
    """The places that are taken today."""
    turned_away: int
    """The number of people who were denied a place."""
    denied: int
    """The number of requests that were denied a place."""
    needed: int | None
    """The assigned places, plus the people who have had no seat since a denial."""
    buy: int | None
    """How many more places are needed than licensed."""


class FeatureNeed(Struct):
    """The demand for one feature, compared with its licensed seats.

    It shows how many seats were licensed, how many were wanted, and how many would be enough.
    """

    feature: str
    """The feature's name."""
    licensed: int | None
    """The seats licensed today; null if uncounted or unknown, or with `is_partial`."""
    peak: int
    """The most seats in use at one time."""
    wanted: int
    """Peak demand: the most seats in use, queued for or denied for lack of seats at one time."""
    enough: int
    """Seats needed for 99% of requests. If the period is over 31 days, this is for the busiest
    month with at least 100 requests, if there is one.
    """
    requests: int
    """The number of granted requests."""
    denied: int
    """The number of denied requests."""
    buy: int | None
    """Additional seats needed to reach `enough`; null without `licensed` or enough data."""
    idle: int | None
    """Today's seats in service beyond `peak`; null without `licensed`, or if the report covers less
    than a week of today's license size.
    """
    advice: str
    """A short summary of the figures."""
    licensed_steps: list[int | None]
    """The seats licensed for most of each step; null if uncounted or unknown."""
    wanted_steps: list[int]
    """The peak demand in each step."""
    enough_steps: list[int]
    """Seats needed for 99% of requests by month; empty for daily steps."""
    growth: int = 0
    """The yearly growth of demand, in seats; 0 unless the growth is steady."""
    products: list[ProductUsage] | UnsetType = UNSET
    """The usage by product, with a row for any direct checkouts; omitted if none."""
    needed_for: list[str] | UnsetType = UNSET
    """The products that need more units, the neediest first; else omitted."""
    uncounted: bool | UnsetType = UNSET
    """True if the feature is uncounted today; `licensed` is then null."""
    named_users: NamedUsage | UnsetType = UNSET
    """The use of named-user places; omitted unless the feature has places or denied one."""
    in_units: bool | UnsetType = UNSET
    """True if the figures are units, which pay for products."""


class DeniedAsker(Struct):
    """The denied requests of one user on one machine, for one feature, product and reason."""

    feature: str
    """The requested feature; for a product, the feature that pays for it."""
    user: str
    """The user whose requests were denied."""
    host: str
    """The host from which the requests came."""
    reason: str
    """The error code of the denial, or cap_reached at a product's cap."""
    times: int
    """The number of denials that this entry represents."""
    first: str
    """The time of the first denial, in the report's time zone."""
    last: str
    """The time of the last denial."""
    text: str
    """The message of the last denial."""
    help: str
    """A suggested remedy."""
    product: str | UnsetType = UNSET
    """The product that was requested, if `feature` pays for it."""
    site: str | UnsetType = UNSET
    """The site that denied the requests; omitted for the pool's own denials."""


class DeniedDays(Struct):
    """The requests for seats that were denied between the dates `first` and `last`."""

    first: str
    """The first day."""
    last: str
    """The last day."""
    total: int
    """The number of denied requests."""
    askers: list[DeniedAsker]
    """The 1,000 requesters with the most denials."""
    csv: str
    """The `askers` as CSV."""


class SiteUsage(Struct):
    """The usage of one feature at one site, or at the parent itself if `site` is empty."""

    feature: str
    """The feature's name."""
    site: str
    """The site; empty for checkouts at the parent itself."""
    peak: int
    """The most seats in use there at one time."""
    seat_hours: float
    """Seats multiplied by hours of use."""
    requests: int
    """The number of granted requests."""
    denied: int
    """The number of denied requests."""
    product: str | UnsetType = UNSET
    """The product, if the row has only the units that were paid for it."""


class UsageShare(Struct):
    """The usage of one feature by one group, project or version."""

    feature: str
    """The feature's name."""
    name: str
    """The group, project or version; empty for the requests that had none."""
    peak: int
    """The most seats in use at one time."""
    seat_hours: float
    """Seats multiplied by hours of use."""
    requests: int
    """The number of granted requests."""
    denied: int
    """The number of denied requests."""
    product: str | UnsetType = UNSET
    """The product, if the row has only the units that were paid for it."""


class UseSheet(Struct):
    """A one-page usage report: how many seats to buy, unused seats, and denied requests."""

    server: str
    """The server that computed the report."""
    time: str
    """When the report was computed, in UTC."""
    zone: str
    """The time zone of the report's days."""
    first: str
    """The first day of the requested period."""
    last: str
    """The last day of the requested period."""
    notes: list[str]
    """Gaps in the usage log and other caveats, one sentence each."""
    steps: list[str] = []
    """The days covered by the log, or the months if over 70 days; may be empty."""
    features: list[FeatureNeed] = []
    """The demand for each feature."""
    csv: str = ""
    """The features as CSV, with all columns of a usage report."""
    denials: DeniedDays | None = None
    """Denials of a 7d span or given dates, else of yesterday; null if unknown."""
    products_csv: str | UnsetType = UNSET
    """The products of all features as CSV; omitted if there are none."""
    sites: list[SiteUsage] | UnsetType = UNSET
    """The usage by site; omitted if there are none, or one is selected."""
    sites_csv: str | UnsetType = UNSET
    """The `sites` as CSV."""
    is_partial: bool | UnsetType = UNSET
    """True for one site's or the parent's own usage, which is not compared with the license."""
    shares: list[UsageShare] | UnsetType = UNSET
    """The breakdown that `by` has requested, up to 10,000 rows with the most use."""
    shares_csv: str | UnsetType = UNSET
    """The `shares` as CSV."""


class Counting(Struct):
    """The response while a usage report or statement is still being computed.

    Repeat the request to get the result.
    """

    done: float
    """The fraction of the usage log that has been read, from 0 to 1."""
    behind: int
    """The number of reports queued ahead of this one."""


class UsageLogFile(Struct):
    """A file of a server's usage log, with the summary that `licraft report` reads instead."""

    file: str
    """The name with which `/v1/usage?file=` returns the file's events."""
    summary: bytes
    """An internal format, in Base64; empty if the events must be read."""


class SiteUsageLog(Struct):
    """What a parent's server has of a site's usage log: the events from `begin` to `until`."""

    site: str
    """The name of the site."""
    begin: str | None = None
    """The time of the first event; null if there are none."""
    until: str | None = None
    """The time up to which the log has been uploaded; null if it has not."""
    is_pruned: bool = False
    """Whether older events have been deleted."""
    is_removed: bool = False
    """Whether the site has been removed from the pool."""
    is_late: bool = False
    """Whether the site is out of contact, or over 15 minutes behind."""
    leased: dict[str, int] | None = None
    """The site's seats by feature, 1,000,000,000 if uncounted; null if it is out of contact."""
    checkouts: bytes = b""
    """The open checkouts in an internal format, in Base64; may be empty."""
