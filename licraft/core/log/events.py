"""Events that tell a server what an applied log entry changed, so that it can react.

A command that already describes its change serves as its own event.
"""

from dataclasses import dataclass

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import (
    Command,
    FenceCheckout,
    FormPool,
    OfferSeats,
    PreferLeader,
    Reclaim,
    RenewLease,
    RequestHandover,
    RequestLoan,
    ServeFirst,
    ServerDown,
    SetLeaderPriority,
    SetPool,
    SetPublicUrl,
)
from licraft.core.pool.state import LeaseEnd
from licraft.core.prices import Product
from licraft.core.seats.pool_held_seats import HoldPurpose


@dataclass(frozen=True, slots=True)
class MembersChanged:
    """A server joined, was promoted, was drained or left. `state` is empty if it has left."""

    server: str
    state: str


@dataclass(frozen=True, slots=True)
class ServerCameUp:
    """A server came up, for the first time or after a restart or outage.

    `incarnation` is the number of times that the server has come up, and `previous` is the value
    before this event. `reclaimed` is true if the pool took back the server's seats while it was
    down, in which case its earlier checkouts have all ended. Otherwise they are still valid, except
    for those that peers have taken over (`adopted`).
    """

    server: str
    incarnation: int
    nonce: str
    previous: int
    reclaimed: bool
    adopted: tuple[str, ...]
    lease_end: LeaseEnd | None = None
    """The end of its last lease, if none of its checkouts can have been renewed later."""


@dataclass(frozen=True, slots=True)
class AllocationsChanged:
    """Seats of `feature` moved, or the number of seats that a server must release changed."""

    feature: str


@dataclass(frozen=True, slots=True)
class BorrowOpened:
    """`server` has asked to borrow seats, and the leader must find peers to lend them."""

    feature: str
    server: str


@dataclass(frozen=True, slots=True)
class SeatsBorrowed:
    """`server` has borrowed `count` seats from `source` (a `BorrowSource` value)."""

    feature: str
    server: str
    borrow: str
    reason: str
    source: str
    count: int
    has_surplus: bool = False
    """Whether that is more than its waiting requests needed."""
    lender: str = ""
    """The server that had the seats, or "" for the free pool."""
    is_needed: bool = False
    """Whether requests were waiting for seats. Otherwise, the server was above its threshold."""


@dataclass(frozen=True, slots=True)
class SeatsRedistributed:
    """Unused seats moved from `source` to `target`, one of which is "", the free pool."""

    feature: str
    source: str
    target: str
    count: int
    reason: str = "distribution"
    """One of the reasons in `licraft.server.events.transfers`."""


@dataclass(frozen=True, slots=True)
class BorrowEnded:
    """A server's request to borrow seats has ended or cannot be filled any further.

    `exhausted` is true if no server has more seats to lend for now.
    """

    feature: str
    server: str
    borrow: str
    exhausted: bool


@dataclass(frozen=True, slots=True)
class CheckoutMoved:
    """A checkout and its seats moved from the server `issuer` to `server`.

    An empty server name stands for the pool itself, which holds offline and booked seats. `adopted`
    is true if the checkout was taken over while `issuer` was down.

    A count of 0 without a product means that `issuer` does not have the checkout. `revoked`
    then says whether an administrator revoked the checkout.
    """

    id: str
    feature: str
    count: int
    client: ClientIdentity
    issuer: str
    server: str
    adopted: bool
    revoked: bool = False
    since_s: float = 0.0
    """The original grant time (wall clock), or 0 if `issuer` did not report it."""
    product: Product | None = None
    sharers: tuple[str, ...] = ()
    """See `HandOver.sharers`."""
    origin: ClientOrigin | None = None
    """For a server that has restarted, and so no longer has the client's token or request."""

    @property
    def has_moved(self) -> bool:
        """Whether there was a checkout to move."""
        return bool(self.count) or self.product is not None


@dataclass(frozen=True, slots=True)
class LicenseChanged:
    """A new license file was installed, or the installed file was reevaluated for a new day."""

    sequence: int
    resized: frozenset[str] | None = None
    """At a site: the features whose number of leased seats has changed, if nothing else has."""


@dataclass(frozen=True, slots=True)
class PolicyChanged:
    """A new policy was installed, or the members of its LDAP groups have changed."""

    number: int


@dataclass(frozen=True, slots=True)
class PoolHeldChanged:
    """The pool started or stopped holding seats for an offline checkout or a booking.

    The seats belong to `client`. If the hold has ended, `end` gives the reason.
    """

    id: str
    purpose: HoldPurpose
    feature: str
    count: int
    client: ClientIdentity
    end: str = ""
    product: Product | None = None


@dataclass(frozen=True, slots=True)
class QuotasChanged:
    """Requests that are blocked by these seat limits or reservations may now succeed.

    Either seats were released, or other requests stopped waiting.
    """

    quotas: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class GroupChanged:
    """A leveled checkout joined or left a group. The `repriced` members' parts have changed."""

    group: str
    repriced: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SiteChanged:
    """A site's record or lease has changed. If `site` is empty, a server's `demand` has."""

    site: str


Event = (
    FormPool
    | MembersChanged
    | PreferLeader
    | SetLeaderPriority
    | SetPublicUrl
    | SetPool
    | ServerCameUp
    | RenewLease
    | ServerDown
    | Reclaim
    | AllocationsChanged
    | BorrowOpened
    | RequestLoan
    | SeatsBorrowed
    | SeatsRedistributed
    | BorrowEnded
    | RequestHandover
    | CheckoutMoved
    | FenceCheckout
    | LicenseChanged
    | PolicyChanged
    | PoolHeldChanged
    | ServeFirst
    | OfferSeats
    | QuotasChanged
    | GroupChanged
    | SiteChanged
)


@dataclass(frozen=True, slots=True)
class AppliedEntry:
    """The result of applying one log entry: an outcome for each command, and the events."""

    index: int
    server: str
    incarnation: int
    serial: int
    outcomes: tuple[CommandOutcome, ...]
    events: tuple[Event, ...]
    commands: tuple[Command, ...]
