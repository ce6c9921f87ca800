"""Responses that describe each feature's seats, and requests that redistribute them."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.core.seat_counts import SEAT, UNIT, SeatCounts
from licraft.schema.checkouts import WaitingFor
from licraft.schema.fields import MAX_COUNT
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.servers import ServerName


class OpenBorrow(Struct):
    """A server's pending request to borrow seats from the free pool or from other servers."""

    id: str
    """The id of the borrow."""
    server: str
    """The server that borrows the seats."""
    reason: str
    """The purpose, which determines the order of the sources. For a request: the free pool, down
    servers, the leader, the others. For a failover, the leader comes first.
    """
    want: int
    """The seats that the borrow still needs."""
    need: int
    """How many of those seats are needed by waiting requests."""
    source: str | None
    """The source being asked: leader or others; null while the borrow waits for checkins."""
    asked: list[str]
    """The other servers that the leader has asked for seats, in order."""
    got: dict[str, int] = {}
    """The seats obtained so far, by source: leader, free, down or others."""


class BorrowedView(Struct, frozen=True):
    """The number of seats that a server has borrowed since it started, by source."""

    leader: int = 0
    """Seats from the leader."""
    free: int = 0
    """Seats from the free pool."""
    down: int = 0
    """Seats from servers that are down."""
    others: int = 0
    """Seats from the other servers."""


class BorrowingView(Struct):
    """The limits and status of seat borrowing between servers for one feature.

    The limits apply to each server that has none of its own. `open` lists the pending requests to
    borrow seats, in the order in which they are served. `sources` counts the seats that the
    responding server has borrowed.
    """

    enabled: bool
    """Whether servers borrow and lend seats."""
    pending: int
    """The number of borrows that still need seats."""
    open: list[OpenBorrow] = []
    """The borrows that still need seats, in the order in which they are served."""
    sources: BorrowedView = BorrowedView()
    """The seats that the responding server has borrowed, by source."""
    threshold: float | None = None
    """The fraction of a server's allocation that may be in use before it borrows; null if the
    license file or the server's configuration decides.
    """
    floor: int | None = None
    """The minimum allocation that a server keeps when it lends seats."""
    cap: int | None = None
    """The maximum allocation that a server can reach by borrowing."""


class AllocationView(Struct):
    """One server's allocation of a feature, and its borrowing limits."""

    allocated: int
    """The seats that the server may grant without borrowing."""
    in_use: int
    """The seats that are checked out from this server."""
    target: int | None
    """The seats that the server should have; null without a distribution, or if uncounted."""
    threshold: float
    """The fraction of a server's allocation that may be in use before it borrows."""
    to_give: int = 0
    """Seats above the target, which move when they are checked in."""
    retiring: int = 0
    """Seats that will be taken out of service when they are checked in."""
    borrowing: bool = True
    """Whether this server borrows and lends seats."""
    floor: int | None = None
    """The minimum allocation that a server keeps when it lends seats."""
    cap: int | None = None
    """The maximum allocation that a server can reach by borrowing."""


class VersionView(Struct):
    """The seats of a feature that are licensed for product versions up to `version`."""

    version: str | None
    """The newest version that these seats cover; null for any."""
    seats: int
    """The seats of the codes for this version, including overdraft seats."""
    free: int
    """The unused seats that cover this version, including reserved ones, but not those that are
    held for the clients of down servers.
    """
    uncounted: bool | UnsetType = UNSET
    """True if an uncounted code covers this version, otherwise omitted."""


class OptionSeatsView(Struct):
    """The seats of a feature whose license codes have the same `options`, each as `NAME=VALUE`."""

    options: list[str]
    """The options of the license codes, each as NAME=VALUE."""
    seats: int
    """The seats of the license codes that have these options."""
    in_use: int
    """The seats that are taken: checked out, offline, booked or leased to sites."""
    uncounted: bool | UnsetType = UNSET
    """True if a code with these options is uncounted."""
    held_for_displaced: int | UnsetType = UNSET
    """The unused seats that cannot be granted, because other holders run their options."""


class ProductView(Struct):
    """The price of the product `name` in units of the feature `paid_with`, and its pool-wide use.

    `price` is the units per seat, such as "25", or a table of steps, such as "1:5,4:8,9:12". A
    feature's `products` merge a product's prices: they have the terms of the one that is tried
    first, and the sum of the caps and the use of all.
    """

    name: str
    """The product's name."""
    paid_with: str
    """The feature whose seats (units) pay for the product."""
    price: str
    """The units per seat, such as 25, or steps of SEATS:UNITS, such as 1:5,4:8,9:12; empty if the
    price code was removed while the product is in use.
    """
    cap: int | None = None
    """The most seats of the product that may be in use at once; null for no cap."""
    level: list[str] = []
    """The attributes in which programs must agree to be leveled; may be empty."""
    add_up: bool = False
    """Whether a group's seats of the product are added up before the price is looked up."""
    order: int = 1
    """The position among the product's prices; the lowest is tried first."""
    version: str | None = None
    """The newest licensed version; null for any."""
    expires: str | None = None
    """The last valid day, or null."""
    status: str = "valid"
    """The state of the price code, as one word."""
    in_use: int = 0
    """The seats of the product that are in use, offline or booked, not counting sites."""
    units: int = 0
    """The units that the seats in `in_use` have cost."""
    in_use_at_sites: int = 0
    """The seats of the product that sites last reported in use, offline or booked."""
    units_at_sites: int = 0
    """The units that the seats in `in_use_at_sites` have cost."""


class FeatureView(Struct):
    """`GET /v1/features/F`: the seat counts and status of one feature.

    `deployed` is the number of seats in service. Each is in the free pool (`free`), allocated to a
    server, or held by the pool (`commuters`: offline, booked, leveled or at sites), so
    `free + sum(allocated) + commuters == deployed`.

    If the feature is `uncounted`, its seats add up to a number that no use reaches, so that a
    program which does not know the flag still finds free seats. Do not show those numbers.

    For a product without seats of its own, the numbers are the seats that its units can pay for.
    Its `in_use` includes offline and booked seats, and its waiting and denied requests are also
    counted under the feature that pays.
    """

    feature: str
    """The feature's name."""
    version: str | None
    """The newest licensed version; null for any."""
    entitled: int
    """The licensed seats, or at a site the seats that it has leased."""
    deployed: int
    """The seats in service."""
    free: int
    """The seats in the free pool, which are allocated to no server."""
    in_use: int
    """The seats that are checked out, also for products, but not those offline or at sites."""
    commuters: int
    """Seats held by the pool instead of a server: offline, booked, leveled or at sites."""
    waiting: int
    """The requests that are queued at the responding server."""
    denied: int
    """The requests that this server has denied for lack of seats since it started."""
    starts: str | None
    """The first valid day, or null; with several codes, the latest of their first days."""
    expires: str | None
    """The last day with at least as many licensed seats as today, counting renewals; or null."""
    status: str
    """Either valid, or why no seats are granted: expired, not_started, other_pool, bad_signature,
    superseded, removed or canceled.
    """
    borrowing: BorrowingView
    """How servers borrow seats from each other."""
    servers: dict[str, AllocationView]
    """Each server's allocation, by server name."""
    over: int = 0
    """Seats in service beyond `entitled + overdraft - retired`; decreases at checkins."""
    to_give: int = 0
    """The total by which servers exceed their targets; these seats move when checked in."""
    missing: int = 0
    """Seats that servers still need to reach their targets."""
    index: int = 0
    """The Raft log index of this state."""
    expires_in_days: int | None = None
    """Days until `expires`, by the pool clock; 0 on the last day."""
    warning: str | None = None
    """A current or upcoming problem in one sentence, or null."""
    retired: int = 0
    """Licensed seats that an administrator has taken out of service."""
    booked: int = 0
    """The part of `commuters` that jobs have booked but are not using."""
    reserved: int = 0
    """Seats that the policy reserves and that are not in use."""
    overdraft: int = 0
    """Extra seats that may be used beyond the licensed seats."""
    overdrawn: int = 0
    """The overdraft seats that are in use or booked."""
    versions: list[VersionView] = []
    """The licensed versions, oldest first, if there are several."""
    pool_waiting: int | None = None
    """The waiting requests on all servers; null while the pool is being upgraded."""
    waiting_for: WaitingFor = {}
    """The number of waiting requests that this server knows of, by wait reason."""
    wanted: int = 0
    """The seats that the pool's waiting requests compete for."""
    by_options: list[OptionSeatsView] = []
    """The seats for each set of options, if the license codes differ in those."""
    uncounted: bool | UnsetType = UNSET
    """True if the license sets no limit on seats, otherwise omitted."""
    named_users: NamedUserCounts | UnsetType = UNSET
    """The places for named users; omitted if anyone may use the feature."""
    # These three are omitted unless the pool has sites.
    at_sites: int | UnsetType = UNSET
    """The part of `commuters` that is leased to sites; omitted without sites."""
    in_use_at_sites: int | UnsetType = UNSET
    """The leased seats that sites last reported in use; not in `in_use`."""
    withheld: int | UnsetType = UNSET
    """Seats that are out of service after a restore, because sites may hold them."""
    leasable: int | UnsetType = UNSET
    """The most seats that this site could lease; omitted unless the pool is a site."""
    obtainable: int | UnsetType = UNSET
    """Only at a site: how many more seats its parent last had for it."""
    leveled: int | UnsetType = UNSET
    """The part of both `in_use` and `commuters` that groups of leveled checkouts hold; omitted
    unless the feature has a part in a price code.
    """
    products: list[ProductView] | UnsetType = UNSET
    """The products that are paid with this feature; omitted if there are none."""
    prices: list[ProductView] | UnsetType = UNSET
    """What this feature can be paid with, in order; omitted if it has no price code."""
    counts: SeatCounts | UnsetType = UNSET  # omitted only by earlier releases
    """The numbers to show for the feature."""

    @property
    def seat_counts(self) -> SeatCounts:
        """The `counts`, or as much of them as a server of an earlier release has reported."""
        return self.counts or SeatCounts(
            unit=UNIT if self.products else SEAT,
            total=None if self.uncounted else self.deployed,
            online=self.in_use - (self.leveled or 0),
            leveled=self.leveled or 0,
            offline=self.offline,
            booked=self.booked,
            at_sites=self.at_sites or 0,
            in_use_at_sites=self.in_use_at_sites or 0,
            reserved=self.reserved,
            places=self.named_users.limit if self.named_users else None,
            places_assigned=self.named_users.assigned if self.named_users else 0,
        ).add_up(is_valid=self.status == "valid", is_over=self.over > 0)

    @property
    def offline(self) -> int:
        """The seats that are checked out for offline use."""
        return self.commuters - self.booked - (self.leveled or 0) - (self.at_sites or 0)


class FeatureList(Struct):
    """`GET /v1/features`: the status of every feature."""

    features: list[FeatureView]
    """The status of each feature."""


SeatCount = Annotated[int, Meta(ge=0, le=MAX_COUNT)]


class DistributionRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/features/F/distribution`: the target number of seats for each server."""

    distribution: (
        Annotated[str, Meta(max_length=1000)]
        | Annotated[dict[ServerName, SeatCount], Meta(max_length=32)]
        | None
    )
    """The target seats per server, as alpha:10^beta:20 or a map; empty or null removes them."""


class AllocationsRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/features/F/allocations`: put `count` more seats in service, or retire seats."""

    count: Annotated[int, Meta(ge=-MAX_COUNT, le=MAX_COUNT)]
    """The retired seats to put back in service; a negative number retires seats."""
    to: ServerName | None = None
    """The server that gains or loses the seats; by default, the free pool gains them, or the pool
    as a whole loses them.
    """


class BorrowingRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/features/F/borrowing`: change the limits for borrowing seats between servers.

    An omitted field stays unchanged, and null restores the default.
    """

    enabled: bool | UnsetType | None = UNSET
    """Whether servers borrow and lend seats."""
    threshold: Annotated[float, Meta(gt=0, le=1)] | UnsetType | None = UNSET
    """The fraction of a server's allocation that may be in use before it borrows."""
    server: ServerName | None = None
    """The server whose limits change; if omitted, the defaults for all servers change."""
    floor: SeatCount | UnsetType | None = UNSET
    """The minimum allocation that a server keeps when it lends seats."""
    cap: SeatCount | UnsetType | None = UNSET
    """The maximum allocation that a server can reach by borrowing."""


class FeatureChanges(Struct):
    """Response of `GET /v1/feature-changes`: the new, changed and removed features."""

    cursor: str
    """Identifies this response; send it with the next request."""
    whole: bool
    """Whether this is the full feature list, which replaces earlier responses."""
    features: list[FeatureView]
    """The new and changed features."""
    gone: list[str]
    """The features that have been removed from the pool."""
    index: int
    """The Raft log index of this state."""
