"""A parent pool's record of its sites, and of the seats that it has leased to them.

A *site* is another pool, which has no license file and leases its seats (see
`core.site_records.uplink`). In the parent, they are pool-held seats. `core.rules.sites` changes
these records.
"""

import hashlib
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import date

from licraft.core.licenses.running_terms import SeatsByHolder
from licraft.core.prices import ProductUse
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.state_version import added_in_version

MAX_SITES = 1000
DEFAULT_LEASE_S = 72 * 3600
MIN_LEASE_S = 10
MAX_LEASE_S = 30 * 86_400
SITE_ID_PREFIX = "site/"
"""Starts the IDs of leased seats, and of the checkouts that gather them. Clients cannot use it."""
MAX_LISTED_REQUESTS = 16
"""How many of a site's requests for the same classes have their own place in the parent's queue."""
_MAX_RENEW_S = 60
_RENEWALS_PER_LEASE = 10


def renewal_interval_s(length_s: int) -> int:
    """Return how often a site renews its leases, the shortest of which lasts `length_s`."""
    return min(_MAX_RENEW_S, max(1, length_s // _RENEWALS_PER_LEASE))


@dataclass(frozen=True, slots=True)
class SiteLimits:
    """What an administrator has set for one feature of a site, or for all. None means unset."""

    floor: int | None = None
    cap: int | None = None
    lease_s: int | None = None


@dataclass(frozen=True, slots=True)
class EffectiveLimits:
    """The limits that apply to one feature of a site."""

    floor: int
    """The seats that the site keeps even when nobody uses them."""
    cap: int
    lease_s: int


_NO_LIMITS = EffectiveLimits(0, MAX_SEATS, DEFAULT_LEASE_S)


def resolve_limits(limits: Mapping[str, SiteLimits], feature: str) -> EffectiveLimits:
    """Return a feature's own limits, completed by the site's defaults under the empty name."""
    both = [limits[name] for name in (feature, "") if name in limits]
    if not both:
        return _NO_LIMITS
    floor = next((each.floor for each in both if each.floor is not None), 0)
    cap = next((each.cap for each in both if each.cap is not None), MAX_SEATS)
    lease_s = next((each.lease_s for each in both if each.lease_s is not None), DEFAULT_LEASE_S)
    return EffectiveLimits(min(floor, cap), cap, lease_s)


@dataclass(frozen=True, slots=True)
class SeatClass:
    """The seats of a feature that are interchangeable: same license terms, and same vendor key.

    `terms` is a `SeatTerms.key`. `is_bound` means that the seats can get license proofs.
    """

    id: str
    feature: str
    terms: str
    is_bound: bool
    signer: str = field(default="", compare=False, metadata=added_in_version(5))
    """The fingerprint of the vendor key of bound seats, which `id` also depends on."""


def make_class_id(feature: str, signer: str, terms: str) -> str:
    """Return the ID of a class of seats. `signer` is empty unless they are bound."""
    return hashlib.sha256(f"{feature} {signer} {terms}".encode()).hexdigest()[:12]


@dataclass(frozen=True, slots=True)
class ClassSeats:
    """A number of seats of one class."""

    seat_class: SeatClass
    count: int


@dataclass(frozen=True, slots=True)
class DaySupply:
    """The seats of one feature that are licensed from `day` on. They include the `overdraft`."""

    day: date
    classes: tuple[ClassSeats, ...]
    overdraft: int


@dataclass(frozen=True, slots=True)
class Succession:
    """The classes to which the leased seats of one class move on `day`, in this order."""

    day: date
    seats: tuple[ClassSeats, ...]

    def split(self, count: int) -> Counter[SeatClass]:
        """Return what becomes of `count` seats. There may be successors for only some."""
        found = Counter[SeatClass]()
        for each in self.seats:
            taken = max(0, min(count, each.count))
            found[each.seat_class] += taken
            count -= taken
        return +found


@dataclass(frozen=True, slots=True)
class SiteLease:
    """The seats of one class that one instance of a site may hold, in `PoolState.pool_held`.

    The site can use them for at most `length_s` after the log entry `index` was committed.
    Its last answer `promised` to keep some of them, and `offered` some of those for checkouts.
    `in_use` is what it last reported.
    """

    instance: str
    seat_class: SeatClass
    length_s: int
    index: int
    promised: int = 0
    offered: int = 0
    in_use: int = 0
    succession: Succession | None = field(default=None, metadata=added_in_version(5))
    planned_for: str = field(default="", metadata=added_in_version(5))
    """Identifies the license and the days for which the `promised` seats have been judged."""


@dataclass(frozen=True, slots=True)
class WithdrawnSeats:
    """Seats that a site held when their class was withdrawn. Their holders may still be running.

    By its last report, at most `needed` holders run a term that the site has not leased. That
    applies for as long as `SoldTerms.digest` equals `reported_for`.
    """

    seat_class: SeatClass
    count: int
    needed: int = 0
    reported_for: str = ""


@dataclass(frozen=True, slots=True)
class HolderReport:
    """What the holders of one feature run at a site, and the seats that it can still grant."""

    running: SeatsByHolder
    keeps: tuple[tuple[str, int], ...]
    """By class ID."""
    uncovered: int = 0
    """A site of an earlier release says only how many holders run terms that its seats lack."""


@dataclass(frozen=True, slots=True)
class SiteHolders:
    """Upper bounds on what one instance of a site runs of a feature, if its lease is not one.

    No combination of terms is run by more holders than the lease or one of the bounds has of it.
    """

    instance: str
    feature: str
    earlier: tuple[SeatsByHolder, ...] = ()
    """Earlier leases and reports, oldest first. They apply unless something is `reported`."""
    reported: tuple[SeatsByHolder, ...] | None = None
    """The last report, and the leases since. It says nothing about terms that were not on sale."""
    reported_for: str = ""
    """The `SoldTerms.digest` at that time."""
    is_confirmed: bool = False
    """Whether nothing has changed since the site's last report."""
    uncovered: int = 0
    """If not 0: the most holders that the leased seats do not cover, by that report."""


@dataclass(slots=True)
class Site:
    """One site. Times named `_at_s` come from wall clocks, and are only for display."""

    credential: str
    """The public half of the site's credential, or "" if it has been revoked."""
    limits: dict[str, SiteLimits] = field(default_factory=dict)
    """The limits by feature. The empty name holds the defaults."""
    instance: str = ""
    """The `PoolInstance.id` of the pool that last acted as this site."""
    past_instances: tuple[str, ...] = ()
    """Earlier ones and duplicates, which get no answers. Their leases are kept until they end."""
    serial: int = 0
    """The serial number of the last request of `instance`."""
    leases: dict[str, SiteLease] = field(default_factory=dict)
    """The leases by their ID in `PoolState.pool_held`."""
    has_new_seats: bool = False
    """Whether seats were added since the last answer."""
    contact_at_s: int = 0
    renew_s: int = 0
    """Within how many seconds the site was going to send its next request."""
    shortest_lease_s: int = 0
    """For how long after `contact_at_s` the site could use all its seats. Only for display."""
    restored_limits: dict[str, SiteLimits] | None = None
    """After a restore of the parent, until the site has reported: its limits in the backup."""
    restored_index: int = 0
    restored_free_s: int = 0
    """When, on the pool clock, any lease that the lost parent gave has ended."""
    written_off: int = 0
    """Seats that an administrator wrote off, which the site could use until the next field."""
    written_off_until_at_s: int = 0
    candidates: tuple[str, ...] = field(default=(), metadata=added_in_version(5))
    """Other instances that have asked to be this site since its last renewal."""
    past_serials: dict[str, int] = field(default_factory=dict, metadata=added_in_version(5))
    """The last `serial` of each past instance, so that no replay can bring it back."""
    has_new_credential: bool = field(default=False, metadata=added_in_version(5))
    protected_seats: dict[str, int] | None = field(default=None, metadata=added_in_version(5))
    """After a write-off with `restored_limits`: the most seats that stay withheld, by feature."""
    protected_until_s: dict[str, int] = field(default_factory=dict, metadata=added_in_version(5))
    """Until when, on the pool clock, an earlier license's price forbids a feature's write-off."""
    has_left: bool = field(default=False, metadata=added_in_version(5))
    """Whether its pool has returned all seats after `licraft site leave`, and will not renew."""
    products: tuple[ProductUse, ...] = field(default=(), metadata=added_in_version(6))
    """What it last reported that its units are spent on."""
    withdrawn: dict[str, WithdrawnSeats] = field(default_factory=dict, metadata=added_in_version(7))
    """By class ID, the most recently withdrawn last. From state version 8 on, it is empty."""
    holders: dict[str, SiteHolders] = field(default_factory=dict, metadata=added_in_version(8))
    """By `site_holders_id`, which is also the ID of their claim."""

    @property
    def longest_restored_lease_s(self) -> int:
        """The longest lease that the lost parent can have given since its backup."""
        limits = self.restored_limits or {}
        allowed = (resolve_limits(limits, feature).lease_s for feature in ("", *limits))
        return max([*allowed, *(lease.length_s for lease in self.leases.values())])


def site_lease_id(site: str, instance: str, class_id: str) -> str:
    """Return the ID under which `Site.leases` and `PoolState.pool_held` store leased seats."""
    return f"{SITE_ID_PREFIX}{site}/{instance}/{class_id}"


def site_holders_id(site: str, instance: str, feature: str) -> str:
    """Return the ID of a `SiteHolders` record."""
    return site_lease_id(site, instance, f"holders of {feature}")


@dataclass(frozen=True, slots=True)
class OwnSeats:
    """A job step or takeover has `count` of its `needed` seats already, under these claims."""

    needed: int
    count: int
    claim_ids: tuple[str, ...]
    are_idle: bool = False
    """Whether they are booked or lingering, so that no program runs on them."""


@dataclass(frozen=True, slots=True)
class WaitingRequest:
    """A request in a `SeatDemand`, which had waited for `waited_ms` when it was listed."""

    ticket: str
    count: int
    priority: int
    overtakes: bool
    waited_ms: int
    needs_proof: bool
    own_seats: OwnSeats | None = field(default=None, metadata=added_in_version(6))


@dataclass(frozen=True, slots=True)
class SeatDemand:
    """The requests at one server that are waiting for seats of the same classes.

    At a site, they make the leader ask the parent for more. At a parent, they make the sites
    return their unused seats.
    """

    feature: str
    classes: tuple[str, ...] = ()
    """The IDs of the classes that would do, best first. At a parent: their terms or codes."""
    seats: int = 0
    first: int = 0
    """The seats that the earliest of the requests needs."""
    since_s: int = 0
    """When that request began to wait, on the pool clock."""
    in_use: int = 0
    """The feature's seats in use at the server, which its lease renewals report only later."""
    requests: tuple[WaitingRequest, ...] = field(default=(), metadata=added_in_version(5))
    """At a site: the first of the requests."""
    site: str = field(default="", metadata=added_in_version(5))
    """At a parent: the site that all the requests come from, if there is one."""
