"""What a site and its parent say to each other, and what they sign.

These are the `body` of a `SiteMessage` and of a `SiteReply`. They are a released format, because
a site and its parent are upgraded at different times. Seats are listed by `SeatClass.id`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import date
from typing import Annotated

from msgspec import Meta, Raw, Struct, structs

from licraft.core.licenses.license_ends import LicenseEnds
from licraft.core.licenses.running_terms import Holder
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.site_records.sites import MAX_LEASE_S, SiteLimits
from licraft.core.site_records.uplink import FeatureLease
from licraft.policies.rule import DEFAULT_PRIORITY, MAX_PRIORITY
from licraft.schema.fields import Name, Waited
from licraft.server.usage.log_transfer import CopyProgress, LogBatch

_MAX_FEATURES = 10_000
MAX_PRODUCTS = 1000
_MAX_CLASSES = 5000
MAX_HOLDER_KINDS = 1000
MAX_WISHES = 16
MAX_QUEUED = 128
WATCH_S = 25.0
"""How long a poll stays open. Many proxies end a request after 30 s."""

_Id = Annotated[str, Meta(pattern=r"^[0-9a-f]{12}$(?!\n)")]
_Digest = Annotated[str, Meta(max_length=64)]
_Number = Annotated[int, Meta(ge=0, lt=2**53)]
_Seats = Annotated[int, Meta(ge=0, le=MAX_SEATS)]
_SeatsByClass = Annotated[dict[_Id, _Seats], Meta(max_length=_MAX_CLASSES)]
_HolderSeats = tuple[Annotated[Holder, Meta(min_length=1, max_length=_MAX_CLASSES)], _Number]

Contested = dict[str, list[tuple[str, ...]]]
"""The features that other pools wait for. Each lists the terms or codes that some requests need."""


class SiteRequest(Struct, kw_only=True):
    """What every request has: the `PoolInstance.id` of both pools.

    A request that names the parent's instance cannot date from before a restore of the parent.
    """

    instance: _Id = ""
    parent_instance: _Digest = ""
    takes_calls: bool = False
    """Whether the site's release carries out the `calls` in an answer."""


class WrongInstance(Struct, tag=True):
    """The answer to a request that did not name the parent's instance. Nothing was done."""

    parent_instance: str


class SiteCall(Struct):
    """Asks a site to carry out one of the `operations`, given as JSON text, and post the result."""

    id: str
    operation: str
    max_bytes: int


class ResultRequest(SiteRequest):
    """The result of the call with the ID `call`. If it `is_error`, it is a `Problem`."""

    call: _Digest
    is_error: bool
    result: Raw


class ResultAnswer(Struct, tag=True):
    """Acknowledges a result, even one that came too late."""


class Wish(Struct, frozen=True):
    """A request for `count` more seats, of any of these `classes`."""

    classes: Annotated[tuple[_Id, ...], Meta(max_length=_MAX_CLASSES)]
    count: _Seats


class Trade(Struct, frozen=True):
    """Held seats that a site `gives` up if it gets those in `wish` (see `planning.trades`)."""

    gives: _SeatsByClass
    wish: Wish
    can_suspend: bool = False
    """Whether no program runs on the seats, so that the site can do without them for a moment."""
    is_suspended: bool = False
    """Whether, in addition, the site cannot grant them unless a response offers them again."""


class QueuedRequest(Struct, frozen=True, omit_defaults=True):
    """A request that waits at a site for `count` more seats, of any of these `classes`."""

    ticket: Annotated[str, Meta(max_length=256)]
    classes: Annotated[tuple[_Id, ...], Meta(max_length=_MAX_CLASSES)]
    count: _Seats
    waited_s: Waited = 0.0
    priority: Annotated[int, Meta(ge=1, le=MAX_PRIORITY)] = DEFAULT_PRIORITY
    overtakes: bool = False
    needs_proof: bool = False

    def without_age(self) -> QueuedRequest:
        """Return a value that stays the same while the request waits."""
        return structs.replace(self, waited_s=0.0)


class FeatureReport(Struct, omit_defaults=True):
    """A site's seats of one feature, and those that it would like to have.

    `holds` is the most that it may be using, for up to `left_s` more seconds even without an
    answer. `keeps` is the part that it wants to go on granting. `first` is what its earliest
    waiting request lacks, which has waited for `waited_s`. Fewer seats are of no use to the site.
    If the lease `may_have_ended`, a parent that has since been lost may have freed these seats.

    A contested feature has a `queue` instead of `first`. No holder needs the terms of the `spare`
    seats, so the parent takes those back first. The seats that `trades` request are also in `more`
    or `queue`. At most `uncovered` seats are in use for terms that are on sale, but that no single
    leased class has. `running` has what the holders run, if the feature has several classes or has
    had them. It is None while the site is recounting its checkouts.
    """

    holds: _SeatsByClass = {}
    keeps: _SeatsByClass = {}
    more: Annotated[list[Wish], Meta(max_length=MAX_WISHES)] = []
    first: Wish | None = None
    waited_s: Waited = 0.0
    in_use: _Seats = 0
    left_s: Annotated[int, Meta(ge=0, le=MAX_LEASE_S)] = 0
    may_have_ended: bool = False
    queue: Annotated[list[QueuedRequest], Meta(max_length=MAX_QUEUED)] = []
    spare: _SeatsByClass = {}
    trades: Annotated[list[Trade], Meta(max_length=MAX_WISHES)] = []
    uncovered: _Seats = 0
    running: Annotated[list[_HolderSeats], Meta(max_length=MAX_HOLDER_KINDS)] | None = []

    def count_grantable(self) -> Counter[str]:
        """Return the seats that the site can grant if it misses the answer."""
        suspended = (Counter(each.gives) for each in self.trades if each.is_suspended)
        return Counter(self.keeps) - sum(suspended, Counter[str]())

    def count_seats_during_trades(self, cap: int) -> int:
        """Return the most seats that the parent may keep, though it offers no more than `cap`."""
        return cap + min(cap, sum(sum(each.gives.values()) for each in self.trades))


class ProductReport(Struct, array_like=True):
    """A `ProductUse` at a site. No value may fail a renewal."""

    feature: str
    product: str
    terms: str
    seats: _Number
    units: _Number


class LeaseRequest(SiteRequest):
    """A request to renew the site's lease. The seats of a feature that it omits are returned."""

    serial: _Number
    catalog: _Digest
    features: Annotated[dict[Name, FeatureReport], Meta(max_length=_MAX_FEATURES)]
    delegation: Annotated[str, Meta(max_length=8192)] = ""
    state_version: _Number = 4
    """From 5 on, the site itself applies the dates and the offline limit of each code."""
    replaces: bool = False
    """Whether this pool may displace another that is the same site."""
    was_refused: bool = False
    """Whether the parent has said that another pool is the site, which a restore may forget."""
    is_closed: bool = False
    """Whether the site is leaving, and has no more holders."""
    products: Annotated[list[ProductReport], Meta(max_length=MAX_PRODUCTS)] = []
    """What the units in use at the site are spent on."""
    accepted: _Number = 0
    """The serial number of the last request whose answer has reached the site."""


class CatalogCode(Struct, array_like=True):
    """A license code that stands for a class of seats, of which the parent has `seats`."""

    id: str
    text: str
    seats: int
    threshold: float | None


class SharedCatalog(Struct):
    """The part of the catalog that is the same for all sites. `groups` has LDAP members."""

    codes: list[CatalogCode]
    vendor_keys: list[str]
    refused: dict[str, str]
    policy_number: int
    policy: str
    groups: dict[str, str]
    renewed: dict[str, date | None] = {}
    all_codes: list[CatalogCode] = []
    """Each code, in file order, of the features and products for which `codes` is not enough."""
    ends: LicenseEnds | None = None
    refused_from: dict[str, date] = {}


class CatalogUpdate(Struct):
    """A site's catalog. `shared` is a `SharedCatalog` as JSON text."""

    digest: str
    shared: str
    limits: dict[str, SiteLimits]


class LeaseAnswer(Struct, tag=True):
    """A new lease (see `core.site_records.uplink.Uplink`), which the site should renew within
    `renew_s`.

    Others are waiting for the features in `short`, so the site should keep only what it needs.
    `served` has the tickets of the queued requests whose seats are in `leases`.
    """

    leases: dict[str, FeatureLease]
    length_s: int
    renew_s: int
    delegation: str
    short: list[str]
    scarce: list[str]
    catalog: CatalogUpdate | None
    taken: dict[str, int] = {}
    grace_s: float | None = None
    calls: list[SiteCall] = []
    contested: Contested | None = None
    served: dict[str, list[str]] = {}
    counts_holders: bool = False
    """Whether the parent counts `FeatureReport.running`, so that no holder needs a second seat."""
    hides_names: bool = False


class WatchRequest(SiteRequest):
    """A long poll that ends when the answer to the request `serial` is out of date.

    A site that can take turns says what it knows to be `contested`, and what it is `waiting` for.
    """

    serial: _Number
    number: _Number
    catalog: _Digest
    short: Annotated[list[Name], Meta(max_length=_MAX_FEATURES)]
    contested: Annotated[Contested, Meta(max_length=_MAX_FEATURES)] | None = None
    waiting: Annotated[list[Name], Meta(max_length=_MAX_FEATURES)] = []


class WatchAnswer(Struct, tag=True):
    """The features that are short now, and whether the site should renew its lease at once."""

    short: list[str]
    should_renew: bool
    calls: list[SiteCall] = []
    contested: Contested | None = None


class UploadRequest(SiteRequest):
    """The next `batch` of the site's usage log, after the answer that had this `token`.

    `checkouts` replaces the list of the site's open checkouts, and is empty if that is unknown.
    Without a batch, it only asks how far the upload has come. It then has a rising `number`, and
    the `serial` of the latest `LeaseRequest`.
    """

    serial: _Number = 0
    number: _Number = 0
    token: _Digest = ""
    batch: LogBatch | None = None
    checkouts: bytes | None = None


class UploadAnswer(Struct, tag=True):
    """How much of the site's usage log the parent has, and whether it has a list of checkouts."""

    token: str
    progress: CopyProgress
    has_checkouts: bool


def limit_wishes(wishes: Iterable[Wish], headroom: int) -> Iterator[Wish]:
    """Yield the wishes for as many seats as fit into `headroom`."""
    for wish in wishes:
        if headroom > 0 and wish.classes and wish.count:
            yield Wish(wish.classes, min(wish.count, headroom))
            headroom -= wish.count


def certificate_text(parent_key: str, site: str, key: str) -> bytes:
    """Return what a site's credential signs to let the pool with the key `key` be the site."""
    return f"licraft site certificate {parent_key} {site} {key}".encode()


def request_text(kind: str, parent_key: str, site: str, body: str) -> bytes:
    """Return what a site signs. `kind` is the last part of the route's path."""
    return f"licraft site request {kind} {parent_key} {site} {body}".encode()


def reply_text(request_signature: str, body: str) -> bytes:
    """Return what the parent signs, which ties its answer to one request."""
    return f"licraft site reply {request_signature} {body}".encode()
