"""The Raft log commands that change the replicated state, one frozen dataclass each.

A server proposes commands in a `LogEntry`. Each command is applied by the rule in `core.rules` that
is decorated with its class, for example `@rule_for(Borrow)`.

The log stores a command as its class name and its fields by position, and the audit log also
records field names. Class names, field names and field order must therefore never change, even
where the rest of the code uses another term. A new field needs a default and
`metadata=added_in_version(VERSION)`, and a new command needs `SINCE` (see `core.state_version`).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.licenses.license import LicenseFile
from licraft.core.licenses.license_terms import SeatsByTerms, TermsLimits
from licraft.core.pool.alerts import AlertDetails, DeliveryReceipt
from licraft.core.pool.ldap_groups import LdapSync
from licraft.core.pool.policy import PolicyFile
from licraft.core.pool.state import LeaseEnd, PoolState
from licraft.core.prices import Product, ProductClaim, ProductDemand, ProductUse
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel
from licraft.core.seats.pool_held_seats import CheckoutsToBook, HoldEndReason, HoldLimits
from licraft.core.seats.wait_queue import QuotaWaiters, WaitCounts
from licraft.core.state_version import added_in_version


class Command:
    """Base class of all changes to the replicated state."""

    __slots__ = ()

    SINCE: ClassVar[int] = 1
    """The state version that introduced the command."""
    BY: ClassVar[str] = ""
    """The field that names the only server allowed to propose the command; empty if any may.

    Only the server that owns or requests seats knows which of them are in use.
    """


class MembershipCommand(Command):
    """Base class of the commands that change which servers belong to the pool.

    Each is proposed in a log entry of its own, and only one may be in progress at a time.
    """

    __slots__ = ()


# The pool and its servers


@dataclass(frozen=True, slots=True)
class Member:
    """A pool member: its server name, its API URL and the address of its peer port."""

    name: str
    api: str
    peer: str


@dataclass(frozen=True, slots=True)
class FormPool(Command):
    """Bootstrap the pool with its servers, its timing settings and its secret.

    The servers are listed in priority order. `pool_key` is the public key derived from the secret,
    in base64url. `version` is the pool's first state version, in which this command is encoded.
    """

    pool: str
    members: tuple[Member, ...]
    lease_s: float
    ttl_s: float
    drift: float
    secret: str = field(repr=False)
    pool_key: str = ""
    version: int = field(default=1, metadata=added_in_version(6))


@dataclass(frozen=True, slots=True)
class AddServer(MembershipCommand):
    """Add a server as a learner: it receives the log but does not vote until `PromoteServer`."""

    member: Member


@dataclass(frozen=True, slots=True)
class MoveServer(Command):
    """Update a server's API and peer addresses. Only that server may propose this."""

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "member.name"

    member: Member


@dataclass(frozen=True, slots=True)
class SetPublicUrl(Command):
    """Record the one URL that a server gives to clients for the whole pool; empty if none."""

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    url: str


@dataclass(frozen=True, slots=True)
class BindServer(MembershipCommand):
    """Record which data directory is the joining server, if it is not its name's first generation.

    Only that directory receives the log. It can be replaced until `PromoteServer`.
    """

    SINCE: ClassVar[int] = 4

    server: str
    generation: int
    directory_id: str


@dataclass(frozen=True, slots=True)
class PromoteServer(MembershipCommand):
    """Promote a learner that has caught up with the log to a voting member."""

    server: str


@dataclass(frozen=True, slots=True)
class RemoveServer(MembershipCommand):
    """Start removing a server: it stops voting, and its lease is no longer renewed.

    Its clients may still be using its seats. The seats therefore stay allocated to the server until
    the pool has marked it down and reclaimed them, as after a server failure.
    """

    server: str


@dataclass(frozen=True, slots=True)
class DropServer(MembershipCommand):
    """Delete a server that is being removed, once no client can be using its seats."""

    server: str


@dataclass(frozen=True, slots=True)
class Drain(Command):
    """Drain a server of seats and clients or, if `on` is false, put it back into service.

    A server stays drained across restarts until draining is turned off.
    """

    server: str
    on: bool


@dataclass(frozen=True, slots=True)
class SetWitness(Command):
    """Make a server a witness, which only votes, or, if `on` is false, let it grant seats again."""

    SINCE: ClassVar[int] = 4

    server: str
    on: bool


@dataclass(frozen=True, slots=True)
class PreferLeader(Command):
    """Make `server` the preferred leader until it goes down, is drained or leaves the pool."""

    server: str


# Server liveness and leases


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


# Borrowing


@dataclass(frozen=True, slots=True)
class Borrow(Command):
    """Request more seats for a server, from the free pool or from peers.

    `need` is the number of seats that waiting clients need. `want` is the number that would bring
    the server's utilization back under its borrowing threshold.

    `since` is the first waiting client's place in the pool-wide waiting order, where lower values
    are served first, or 0 if no client is waiting. If `hold` is true, the request stays open for
    the waiting clients even when no server has more to lend.
    """

    BY: ClassVar[str] = "server"

    id: str
    feature: str
    server: str
    want: int
    need: int
    reason: BorrowReason
    since: int
    hold: bool
    ignores_limits: bool = field(default=False, metadata=added_in_version(6))
    """Whether the seats are for former holders after an outage, wherever they had them."""


@dataclass(frozen=True, slots=True)
class Release(Command):
    """Transfer unused seats from `server` to a borrowing server or to the free pool.

    `server` has already stopped granting these `count` seats. For a loan, `to` is the borrowing
    server and `borrow` is the ID of its request. Both are empty if the seats go to the free pool. A
    count of 0 declines a request to lend (`Solicit`). `leader` is true if `server` is the leader.

    `due` is true if the seats are released because `server` or the pool has too many. Another
    server may have released seats first, so only the excess that remains when the command is
    applied is released.

    Clients may be waiting at `server` too. `need` is the number of seats that they still need, and
    `since` is the first one's place in the pool-wide waiting order.
    """

    BY: ClassVar[str] = "server"

    feature: str
    server: str
    count: int
    to: str
    borrow: str
    level: LendLevel
    leader: bool
    due: bool = False
    need: int = 0
    since: int = 0


@dataclass(frozen=True, slots=True)
class Solicit(Command):
    """The leader's request that the server `giver` lend seats to a peer that needs them."""

    feature: str
    borrower: str
    borrow: str
    giver: str
    level: LendLevel


@dataclass(frozen=True, slots=True)
class EndBorrow(Command):
    """End a server's request to borrow seats before it has been completely filled.

    Either the leader found no more seats (`exhausted`), or the borrowing server canceled the
    request.
    """

    feature: str
    server: str
    borrow: str
    exhausted: bool


# Checkouts that move to another server


@dataclass(frozen=True, slots=True)
class Claim(Command):
    """Ask the server `issuer` to hand over a checkout whose client has switched to `server`.

    Despite its name, this command is unrelated to quota claims. The class cannot be renamed,
    because the Raft log stores its name.
    """

    id: str
    feature: str
    count: int
    issuer: str
    server: str
    server_incarnation: int


@dataclass(frozen=True, slots=True)
class HandOver(Command):
    """Move a checkout and its seats from the server `issuer` to `server`.

    `server` requested the move with a `Claim` command, because the client switched to it.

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


@dataclass(frozen=True, slots=True)
class ForgetMoves(Command):
    """Discard the records of checkouts that moved between servers up to log index `index`.

    A record is needed only while a client may still present a checkout token that was issued before
    the move.
    """

    index: int


# The license file


@dataclass(frozen=True, slots=True)
class InstallLicense(Command):
    """Install a license file whose signatures the proposing server has verified.

    If the new file was made by editing the pool's current file, `base` is the current file's
    sequence number. The command then has no effect if a different file has been installed in the
    meantime.
    """

    license: LicenseFile
    base: int | None = None


@dataclass(frozen=True, slots=True)
class LicenseConflict(Command):
    """Report that a server's license file and the pool's differ but have the same number.

    The number is the file's sequence number. An empty `sha256` clears the report.
    """

    server: str
    sequence: int
    sha256: str


@dataclass(frozen=True, slots=True)
class SetClock(Command):
    """Undo a wrong forward jump of the pool clock by setting it back toward `time_s`.

    The clock goes back by no more than the sum of its recent forward jumps.
    """

    SINCE: ClassVar[int] = 2

    time_s: int


# Seat distribution


@dataclass(frozen=True, slots=True)
class SetDistribution(Command):
    """Set the target number of seats for each server. An empty `target` leaves seats in place."""

    feature: str
    target: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class AddAllocations(Command):
    """Return retired seats to service or, if `count` is negative, retire seats.

    `to` is the server that gains or loses the seats. If it is empty, returned seats go to the free
    pool, and retired seats may come from any server.
    """

    feature: str
    count: int
    to: str


@dataclass(frozen=True, slots=True)
class SetBorrowing(Command):
    """Change a feature's borrowing limits at `server`, or pool-wide if `server` is empty.

    Fields of `limits` that are not None are set, and fields named in `defaults` are cleared.
    """

    feature: str
    server: str
    limits: BorrowingLimits
    defaults: tuple[str, ...] = ()


# Audited administrator commands


@dataclass(frozen=True, slots=True)
class RemoveAuthorization(Command):
    """Record in the audit log that a checkout is revoked. `holder` describes its client.

    Nothing else in the replicated state changes. Once this command is committed, the server that
    has the checkout in its ledger is told to end it.
    """

    id: str
    holder: str


@dataclass(frozen=True, slots=True)
class Audited(Command):
    """Apply `command`, and record in the audit log who requested it and from which address."""

    who: str
    where: str
    command: Command


def unwrap_audited(command: Command) -> Command:
    """Return the command inside an `Audited` wrapper, or `command` if it is not wrapped."""
    return command.command if isinstance(command, Audited) else command


@dataclass(frozen=True, slots=True)
class LogEntry:
    """A batch of commands that one server proposes as a single Raft log entry.

    `serial` numbers the server's entries, starting from 1 each time the server comes up, so that a
    retried entry is applied only once. It is 0 if the commands are idempotent.
    """

    server: str
    incarnation: int
    serial: int
    commands: tuple[Command, ...]


@dataclass(frozen=True, slots=True)
class InstallPolicy(Command):
    """Install a policy file: the site's rules for the use of features.

    `counts` is true if the policy has limits or reservations, which require quota counters (see
    `core.seats.quota`).
    """

    SINCE: ClassVar[int] = 2

    policy: PolicyFile
    counts: bool = False
    ldap: LdapSync | None = field(default=None, metadata=added_in_version(4))
    """If the policy has LDAP groups: the first reading of those that the pool does not have."""


@dataclass(frozen=True, slots=True)
class StageLdapChanges(Command):
    """Add part of a batch of changes to LDAP groups, as (group, lines such as `+ann` or `-bob`)."""

    SINCE: ClassVar[int] = 4

    batch: str
    is_first: bool
    changes: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class SyncLdapGroups(Command):
    """Put a reading of all LDAP groups into effect, if they are still at `revision`.

    `accepted` lists, for the audit log, the groups whose removals an administrator has accepted.
    """

    SINCE: ClassVar[int] = 4

    revision: int
    sync: LdapSync
    accepted: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class FailLdapSync(Command):
    """Record why the LDAP groups could not be read, if they are still at `revision`."""

    SINCE: ClassVar[int] = 4

    revision: int
    error: str


@dataclass(frozen=True, slots=True)
class RestorePool(Command):
    """Restore a lost pool from a backup (see `core.pool.backup`) that was taken at time `saved_s`.

    If the backup is too large for one command, `parts` is the number of `RestorePart` commands that
    follow.
    """

    SINCE: ClassVar[int] = 3

    saved: PoolState
    saved_s: int | None = field(default=None, metadata=added_in_version(4))
    parts: int | None = field(default=None, metadata=added_in_version(4))


@dataclass(frozen=True, slots=True)
class RestorePart(Command):
    """Add the next part of a backup to the restore that began at log index `index`.

    `left` is the number of parts that follow this one.
    """

    SINCE: ClassVar[int] = 4

    index: int
    left: int
    part: PoolState


@dataclass(frozen=True, slots=True)
class SignalServer(Command):
    """Record in the audit log that a server was told to reload, restart or stop (`to`).

    The command changes nothing else.
    """

    SINCE: ClassVar[int] = 3

    server: str
    to: str


@dataclass(frozen=True, slots=True)
class AddAdministrator(Command):
    """Add a named administrator whose access token has the hash `sha256`."""

    SINCE: ClassVar[int] = 3

    name: str
    role: str
    sha256: str


@dataclass(frozen=True, slots=True)
class RemoveAdministrator(Command):
    """Remove a named administrator, which revokes their access token."""

    SINCE: ClassVar[int] = 3

    name: str


@dataclass(frozen=True, slots=True)
class ServeFirst(Command):
    """Move a waiting client to the front of the queue for seats.

    `who` describes the client in the audit log.
    """

    SINCE: ClassVar[int] = 2

    id: str
    who: str


@dataclass(frozen=True, slots=True)
class NoteWaiters(Command):
    """Record which requests are waiting at a server because a quota is exhausted.

    A quota is a pool-wide seat limit or reservation. The requests are listed per quota, and an
    empty value means that no request is waiting for that quota.
    """

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    quotas: tuple[tuple[str, QuotaWaiters], ...]


@dataclass(frozen=True, slots=True)
class OfferSeats(Command):
    """Advertise or withdraw seats at a server that other checkouts can reuse.

    A seat is reusable if several checkouts may share it, or if it is reserved for its last holder
    after a checkin (lingering). Each advertisement names a *group*: the clients that may reuse the
    seat.

    Two servers must not both grant a group's first seat. If `seen` is set, the command is therefore
    refused when another server has advertised one of its groups after log index `seen`.
    """

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    offered: tuple[str, ...]
    withdrawn: tuple[str, ...] = ()
    seen: int | None = None


@dataclass(slots=True, unsafe_hash=True)
class TakeRight(Command):
    """Count a checkout against pool-wide seat limits and reservations (a quota claim).

    `ProposedClaim` describes the fields, and `core.counting.admission` decides whether it fits.

    The class cannot be renamed, because the Raft log stores its name. Treat it as immutable: it is
    not frozen only because that would slow down every limited checkout.
    """

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    id: str
    feature: str
    count: int
    policy: int
    keys: tuple[str, ...]
    limits: tuple[tuple[str, int], ...]
    reserved: tuple[tuple[str, int], ...]
    version: str | None = None
    newer: tuple[tuple[str, int], ...] = ()
    instead_of: str = ""
    proofs: int | None = field(default=None, metadata=added_in_version(3))
    terms: TermsLimits | None = field(default=None, metadata=added_in_version(4))
    sequence: int = field(default=0, metadata=added_in_version(4))
    changes_terms: bool = field(default=False, metadata=added_in_version(4))
    """Whether the chosen terms replace those that the checkout already has."""
    product: ProductDemand | None = field(default=None, metadata=added_in_version(4))
    """If it names a group, `count` seats are set aside, and those that it needs go to the pool."""
    also_instead_of: tuple[str, ...] = field(default=(), metadata=added_in_version(5))
    signer: str = field(default="", metadata=added_in_version(5))
    foreign: SeatsByTerms = field(default=(), metadata=added_in_version(5))
    newer_positions: tuple[int, ...] = field(default=(), metadata=added_in_version(5))
    sold: SeatsByTerms = field(default=(), metadata=added_in_version(6))


@dataclass(frozen=True, slots=True)
class NoteRights(Command):
    """Report a batch of a server's existing checkouts, to rebuild the pool's quota counters.

    Each checkout is (ID, feature, seats, quota keys). `begun` is the log index at which the rebuild
    began, and `complete` is true for the server's last batch.

    The class cannot be renamed, because the Raft log stores its name.
    """

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    begun: int
    checkouts: tuple[tuple[str, str, int, tuple[str, ...]], ...]
    complete: bool
    terms: tuple[tuple[str, str, bool], ...] = field(default=(), metadata=added_in_version(4))
    """For some of the checkouts: their ID, their license terms, and whether they have a proof."""
    rekeyed: tuple[str, ...] = field(default=(), metadata=added_in_version(4))
    """The checkouts whose quota keys replace their old ones, as after a change in an LDAP group."""
    products: dict[str, ProductClaim] = field(default_factory=dict, metadata=added_in_version(4))


@dataclass(frozen=True, slots=True)
class EndRights(Command):
    """Stop counting ended checkouts against the pool-wide seat quotas.

    The class cannot be renamed, because the Raft log stores its name.
    """

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    ids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class KeepSeats(Command):
    """Move a checkout and its seats from `server` to the pool, for offline use.

    `until_s` is the end of the offline period on the pool clock, and `about` identifies the client
    machine. If `most` is set, the user group `group` may have at most that many seats of the
    feature offline at a time.
    """

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    id: str
    feature: str
    count: int
    client: ClientIdentity
    until_s: int
    about: str
    group: str = ""
    most: int | None = None
    vendor: str = field(default="", metadata=added_in_version(4))
    """The fingerprint of the vendor key whose license code proves the seats, if any."""
    product: Product | None = field(default=None, metadata=added_in_version(4))
    limits_product: bool = field(default=False, metadata=added_in_version(4))
    """Whether `most` counts seats of the product instead of units."""
    limits: HoldLimits | None = field(default=None, metadata=added_in_version(5))
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class ExtendKept(Command):
    """Extend an offline checkout until a later time.

    `about` identifies the client machine, for offline checkouts that were stored without one.
    """

    SINCE: ClassVar[int] = 2

    id: str
    until_s: int
    about: str = field(default="", metadata=added_in_version(3))
    limits: HoldLimits | None = field(default=None, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class EndKept(Command):
    """End an offline checkout and free its seats."""

    SINCE: ClassVar[int] = 2

    id: str
    feature: str
    why: HoldEndReason


@dataclass(frozen=True, slots=True)
class PlanBooking(Command):
    """Schedule a booking, which reserves seats for a batch job, to start in the future.

    The booking starts at `from_s` on the pool clock and lasts `lasts_s` seconds.
    """

    SINCE: ClassVar[int] = 2

    job: str
    features: tuple[tuple[str, int], ...]
    client: ClientIdentity
    from_s: int
    lasts_s: int
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class KeepBooking(Command):
    """Start a booking, which reserves seats for a batch job, with all its seats at once.

    `server` has acquired the seats as ordinary checkouts, and this command moves them to the pool.
    Each checkout is (ID, feature, seats). `planned` is true if the booking was scheduled with
    `PlanBooking`.
    """

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    job: str
    checkouts: CheckoutsToBook
    client: ClientIdentity
    lasts_s: int
    planned: bool
    products: dict[str, Product] = field(default_factory=dict, metadata=added_in_version(4))
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class ChangeBooking(Command):
    """Change the seats or the end time of a job's booking, atomically.

    `features` has the new seat counts: 0 removes a feature, and unlisted features are unchanged. If
    `until_s` is None, the end time is unchanged. To add seats, `server` first acquires them as
    ordinary `checkouts`, which this command moves to the booking. `index` must match
    `core.seats.pool_held_seats.Booking.index`.
    """

    SINCE: ClassVar[int] = 3
    BY: ClassVar[str] = "server"

    server: str
    job: str
    index: int
    features: tuple[tuple[str, int], ...] = ()
    until_s: int | None = None
    checkouts: CheckoutsToBook = ()
    products: dict[str, Product] = field(default_factory=dict, metadata=added_in_version(4))
    reduced_units: dict[str, int] = field(default_factory=dict, metadata=added_in_version(4))
    """The new price of each product whose seats are reduced."""


@dataclass(frozen=True, slots=True)
class EndBooking(Command):
    """End a job's booking and free its idle seats. Running job steps keep their seats."""

    SINCE: ClassVar[int] = 2

    job: str
    why: HoldEndReason


@dataclass(frozen=True, slots=True)
class LendBooked(Command):
    """Move seats booked for a batch job to `server`, for the checkout `id` of a job step."""

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    id: str
    feature: str
    count: int
    client: ClientIdentity
    product: Product | None = field(default=None, metadata=added_in_version(4))
    claim: TakeRight | None = field(default=None, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class ReturnBooked(Command):
    """Return seats to a batch job's booking after a job step has checked them in.

    `id` is the step's checkout, `server` had it, and `feature` is its name in the booking.
    """

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "server"

    server: str
    id: str
    feature: str


@dataclass(frozen=True, slots=True)
class Redistribute(Command):
    """Move seats between servers so that each gets its target again.

    This is proposed after a stopped or drained server resumes granting seats.
    """

    SINCE: ClassVar[int] = 3


@dataclass(frozen=True, slots=True)
class NoteTrouble(Command):
    """Record changes to alerts, and the progress of the notifications about them.

    * `begun`: the key and text of each alert that was raised or escalated.
    * `details`: the structured data of those alerts.
    * `over`: the keys of the alerts that were resolved.
    * `time_s`: when the alerts were raised, escalated or resolved.
    * `told`: the notifications that all channels have finished, as (alert key, is resolved).
    * `receipts`: the progress of individual channels.

    See `core.pool.alerts`. The class cannot be renamed, because the Raft log stores its name.
    """

    SINCE: ClassVar[int] = 3
    BY: ClassVar[str] = "server"

    server: str
    begun: tuple[tuple[str, str], ...] = ()
    over: tuple[str, ...] = ()
    told: tuple[tuple[str, bool], ...] = ()
    details: tuple[AlertDetails, ...] = field(default=(), metadata=added_in_version(4))
    receipts: tuple[DeliveryReceipt, ...] = field(default=(), metadata=added_in_version(4))
    time_s: int = field(default=0, metadata=added_in_version(4))
