"""Commands that track which servers are up, and move checkouts between them."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.log.commands.base import Command
from licraft.core.pool.state import LeaseEnd
from licraft.core.prices import Product, ProductUse
from licraft.core.seats.wait_queue import WaitCounts
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class ServerUp(Command):
    """Mark a server as up, after it has started or recovered from an outage.

    `incarnation` numbers the new period of service (`ServerState.next_incarnation`). `nonce`
    distinguishes the proposing process from an earlier process of the same server, whose `ServerUp`
    may still be in the log. `knows` is the newest state format version that the server can read.
    """

    server: str
    incarnation: int
    threshold: float
    nonce: str
    knows: int = 1
    real_s: int = field(default=0, metadata=added_in_version(4))


@dataclass(frozen=True, slots=True)
class RenewLease(Command):
    """Renew a server's lease, and report its seats in use, its waiting requests and its time.

    `wall_s` is the time that the server reports for advancing the pool clock (`PoolState.clock_s`).
    `real_s` is its unadjusted wall clock, which may be wrong. Both are in seconds since 1970.
    """

    server: str
    incarnation: int
    serial: int
    in_use: dict[str, int]
    wall_s: int
    real_s: int = field(default=0, metadata=added_in_version(4))
    slow_disk: bool = field(default=False, metadata=added_in_version(4))
    waiting: dict[str, WaitCounts] = field(default_factory=dict, metadata=added_in_version(4))
    products: tuple[ProductUse, ...] = field(default=(), metadata=added_in_version(4))
    lingering: dict[str, int] = field(default_factory=dict, metadata=added_in_version(5))
    unconfirmed: dict[str, int] = field(default_factory=dict, metadata=added_in_version(6))
    lease_end: LeaseEnd | None = field(default=None, metadata=added_in_version(6))
    resuming: tuple[str, ...] = field(default=(), metadata=added_in_version(6))
    first_use: bool = field(default=False, metadata=added_in_version(6))
    """Whether an application has used this server's seats while `PoolState.is_new` is set."""


@dataclass(frozen=True, slots=True)
class ServerDown(Command):
    """Mark a server as down because its lease has expired.

    `lease_serial` is the number of the server's last lease renewal.
    """

    server: str
    incarnation: int
    lease_serial: int


@dataclass(frozen=True, slots=True)
class Reclaim(Command):
    """Let other servers take the seats of a server that went down at log index `down_index`."""

    server: str
    down_index: int


@dataclass(frozen=True, slots=True)
class RequestHandover(Command):
    """Ask the server `issuer` to hand over a checkout whose client has switched to `server`."""

    STORED_AS: ClassVar[str] = "Claim"

    id: str
    feature: str
    count: int
    issuer: str
    server: str
    server_incarnation: int


@dataclass(frozen=True, slots=True)
class HandOver(Command):
    """Move a checkout and its seats from the server `issuer` to `server`.

    `server` requested the move with a `RequestHandover` command, because the client switched to it.

    `client` is (id, user, host, pid, app). A count of 0 without a product means that `issuer` does
    not have the checkout; `revoked` is then true if an administrator revoked it. `since_s` is the
    original grant time.
    """

    BY: ClassVar[str] = "issuer"

    id: str
    feature: str
    count: int
    client: ClientIdentity
    issuer: str
    server: str
    server_incarnation: int
    revoked: bool = False
    since_s: float = field(default=0.0, metadata=added_in_version(3))
    product: Product | None = field(default=None, metadata=added_in_version(4))
    sharers: tuple[str, ...] = field(default=(), metadata=added_in_version(5))
    """If the checkout is shared and `issuer` knows all of its clients: their tokens."""
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(9))


@dataclass(frozen=True, slots=True)
class Adopt(Command):
    """Move a checkout and its seats from the failed server `issuer` to `server`.

    `issuer` went down at log index `down_index`. The client has been informed of that failure, and
    has confirmed that its checkout had not expired by then.
    """

    BY: ClassVar[str] = "server"

    id: str
    feature: str
    count: int
    client: ClientIdentity
    issuer: str
    down_index: int
    server: str
    product: Product | None = field(default=None, metadata=added_in_version(4))
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(9))


@dataclass(frozen=True, slots=True)
class FenceCheckout(Command):
    """Record that `server` is revoking a checkout, which must not be adopted or restored.

    `client` is the public ID of its holder. `lifts` says instead that the server has granted this
    client a new checkout with the same ID. An earlier holder that is another client stays fenced.
    """

    SINCE: ClassVar[int] = 8
    BY: ClassVar[str] = "server"

    id: str
    server: str
    client: str
    lifts: bool = False


@dataclass(frozen=True, slots=True)
class ForgetMoves(Command):
    """Discard the records of checkouts that moved between servers up to log index `index`.

    A record is needed only while a client may still present a checkout token that was issued before
    the move.
    """

    index: int
