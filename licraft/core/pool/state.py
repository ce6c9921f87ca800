"""The replicated state of a pool: its servers, its allocation table and its license file.

Only `core.apply` changes this state. Snapshots store fields by position, so the rules for changing
commands (see `core.log.commands`) apply here too.
"""

import hashlib
from dataclasses import dataclass, field
from datetime import date
from enum import StrEnum

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import NO_LICENSE, LicenseFile
from licraft.core.licenses.named_users import NamedUserList
from licraft.core.licenses.past_licenses import PastLicenses
from licraft.core.pool.administrators import Administrator
from licraft.core.pool.alerts import TrackedAlert
from licraft.core.pool.audit import AuditTail
from licraft.core.pool.flap_damping import is_flapping
from licraft.core.pool.ldap_groups import LdapLogin, LdapState
from licraft.core.pool.policy import NO_POLICY, PastPolicy, PolicyFile
from licraft.core.pool.revisions import Revisions
from licraft.core.prices import ProductUse
from licraft.core.seats.allocation_table import AllocationTable
from licraft.core.seats.pool_held_seats import (
    Booking,
    PoolHeldSeats,
    booked_seats_id,
    job_of_checkout,
)
from licraft.core.seats.quota import QuotaState
from licraft.core.seats.wait_queue import QuotaWaiters, WaitCounts, WaitQueueState
from licraft.core.site_records.site_membership import SiteGap, SiteMembership
from licraft.core.site_records.sites import SeatDemand, Site
from licraft.core.site_records.uplink import Uplink
from licraft.core.state_version import added_in_version

_UNIX_EPOCH_DAY = date(1970, 1, 1).toordinal()

JOB_GRACE_SINCE = 6
"""The state version that added the grace of jobs, with the backup interval and leader priority."""
NEW_POOL_GRACE_S = 3600.0
OLD_POOL_GRACE_S = 10.0
"""The default grace of jobs in a pool from before state version 6."""
GRACE_UPGRADE_SINCE = 9
"""The state version that gives such a pool the default of a new one."""


class ServerStatus(StrEnum):
    """A server's lifecycle status in the pool."""

    JOINING = "joining"
    """It has not caught up with the log yet, and does not vote."""
    NEW = "new"
    """It votes, but has never come up."""
    UP = "up"
    DOWN = "down"
    DRAINING = "draining"
    """It is up, but grants no new seats and is handing its seats and clients to its peers."""


@dataclass(frozen=True, slots=True)
class LeaseEnd:
    """When a server's lease ends on its monotonic clock, which is valid until a reboot."""

    boot: str
    until_s: int
    index: int
    """The log index that the server had applied when it asked for that lease."""


@dataclass(slots=True)
class ServerState:
    """The replicated state of one server in the pool."""

    name: str
    api: str
    peer: str
    incarnation: int = 0
    """The number of the server's latest period of service, or 0 if it has never come up."""
    status: ServerStatus = ServerStatus.NEW
    threshold: float = 0.8
    """The server's own borrowing threshold, used unless the license or an administrator sets
    one.
    """
    lease_serial: int = 0
    """The serial number of the last lease renewal in this incarnation."""
    in_use: dict[str, int] = field(default_factory=dict)
    """The seats in use by feature, as last reported."""
    wall_s: int = 0
    """The server's wall clock, as last reported."""
    down_index: int = 0
    """The log index at which the server went down, or 0 if it is not down."""
    reclaimed: bool = False
    """Whether peers may borrow the seats that the server had when it went down."""
    requests: int = 0
    """The highest entry serial number applied for this server, used to detect retries."""
    results: tuple[CommandOutcome, ...] = ()
    """The outcomes of that entry, which are returned again if it is retried."""
    removing: bool = False
    max_state_version: int = 1
    """The newest state version that the server could read when it came up."""
    moved_checkouts: dict[str, tuple[str, int]] = field(default_factory=dict)
    """The checkouts that moved to another server, with the destination and log index of each.

    An entry is retained for as long as a client may use a token from before the move. Revoked
    checkouts are retained for as long, under keys that are not IDs (see `FenceCheckout`).
    """
    moved_index: int = 0
    """The log index at which a checkout last moved to this server or was handed over from it."""
    drained: bool = False
    """Whether an administrator has drained the server. This persists while it is down."""
    license_conflict: str = ""
    """The SHA-256 of a different license file that it has with the pool's sequence number."""
    raw_wall_s: int = field(default=0, metadata=added_in_version(4))
    """The raw wall clock as last reported, even if the pool clock distrusts it; 0 if unknown."""
    slow_disk: bool = field(default=False, metadata=added_in_version(4))
    """Whether the server's disk is slow, as last reported."""
    penalty: int = field(default=0, metadata=added_in_version(4))
    """The flap damping penalty (see `core.pool.flap_damping`)."""
    quota_turns: dict[str, QuotaWaiters] = field(default_factory=dict, metadata=added_in_version(4))
    """The server's waiting requests, by the quota that they are waiting for."""
    offers: dict[str, int] = field(default_factory=dict, metadata=added_in_version(4))
    """The groups for which it has a shared or lingering seat, with the log index of each offer."""
    waiting: dict[str, WaitCounts] = field(default_factory=dict, metadata=added_in_version(4))
    """The server's waiting requests by feature, as last reported."""
    products: tuple[ProductUse, ...] = field(default=(), metadata=added_in_version(4))
    """What the seats in `in_use` pay for, as last reported."""
    generation: int = field(default=1, metadata=added_in_version(4))
    """How many members of the pool have had this name, including this one."""
    directory_id: str = field(default="", metadata=added_in_version(4))
    """After the first generation: the ID of the only data directory that is this member."""
    base_incarnation: int = field(default=0, metadata=added_in_version(4))
    """A number that no incarnation of an earlier generation exceeds."""
    witness: bool = field(default=False, metadata=added_in_version(4))
    """Whether the server only votes. A witness is always `drained`."""
    public_url: str = field(default="", metadata=added_in_version(4))
    """The one URL that the server gives to clients for the whole pool; empty if none."""
    demand: tuple[SeatDemand, ...] = field(default=(), metadata=added_in_version(4))
    """In a site or a parent pool: the seats that requests at this server are waiting for."""
    lingering: dict[str, int] = field(default_factory=dict, metadata=added_in_version(5))
    """The lingering seats among `in_use`, as last reported."""
    unconfirmed: dict[str, int] = field(default_factory=dict, metadata=added_in_version(6))
    """The seats that it keeps for the checkouts in a lost ledger, as last reported."""
    lease_end: LeaseEnd | None = field(default=None, metadata=added_in_version(6))
    """The end of its last lease, from which its next process counts the age of its checkouts."""
    received: dict[str, int] = field(default_factory=dict, metadata=added_in_version(6))
    """The total seats of all checkouts that have moved here from other servers, by feature."""
    resuming: tuple[str, ...] = field(default=(), metadata=added_in_version(6))
    """The features for which former holders are waiting there, as last reported."""

    @property
    def next_incarnation(self) -> int:
        """The number that the server's next period of service will have."""
        return max(self.incarnation, self.base_incarnation) + 1

    @property
    def starts(self) -> int:
        """How many times this generation of the server has come up."""
        return max(0, self.incarnation - self.base_incarnation)

    @property
    def is_voter(self) -> bool:
        """Whether the server counts toward the quorum."""
        return self.status is not ServerStatus.JOINING and not self.removing

    @property
    def state_name(self) -> str:
        """The server's state for display: `removing` or its status. A working witness is `up`."""
        if self.removing:
            return "removing"
        return "up" if self.witness and self.is_active else self.status.value

    @property
    def is_active(self) -> bool:
        """Whether the server is up or draining. Only then are the commands it proposes applied."""
        return self.status in (ServerStatus.UP, ServerStatus.DRAINING)

    @property
    def is_healthy(self) -> bool:
        """Whether the server is up or draining, has no slow disk, and is not restarting often."""
        return self.is_active and not self.slow_disk and not is_flapping(self.penalty)

    @property
    def may_grant(self) -> bool:
        """Whether the server may grant seats: it is up and is not being removed.

        Only such a server may receive seats or be the leader.
        """
        return self.status is ServerStatus.UP and not self.removing

    @property
    def has_reclaimable_seats(self) -> bool:
        """Whether peers may take the server's seats, because no client can be using them.

        That is the case if the server never came up, or if the pool reclaimed its seats after a
        failure.
        """
        return self.status is ServerStatus.NEW or self.reclaimed

    @property
    def can_finish_removal(self) -> bool:
        """Whether the server is being removed and no client relies on its seats."""
        return self.removing and (self.has_reclaimable_seats or self.status is ServerStatus.JOINING)


@dataclass(frozen=True, slots=True)
class PoolInstance:
    """One forming of a pool. A pool that is restored from a backup is a new instance."""

    id: str
    backup_s: int = 0
    """The time of the backup that it was restored from, or 0."""
    restored_s: int = 0
    """The time of that restore, or 0."""


@dataclass(slots=True)
class PoolState:
    """The complete replicated state: everything that the servers of a pool agree on."""

    pool: str = ""
    secret: str = field(default="", repr=False)
    """The key that signs checkout tokens. Only servers have it."""
    lease_s: float = 0.0
    ttl_s: float = 0.0
    drift: float = 0.0
    """The maximum relative difference between the rates of two clocks."""
    servers: dict[str, ServerState] = field(default_factory=dict)
    """The servers by name, in the order in which they joined. Seats are divided in this order."""
    table: AllocationTable = field(default_factory=AllocationTable)
    license: LicenseFile = NO_LICENSE
    clock_s: int = 0
    """The pool clock before `set_back_s` is subtracted, in seconds since 1970. Never decreases."""
    preferred_leader: str = ""
    """The leader that an administrator chose, or "" for the first server in priority order."""
    members_index: int = 0
    """The log index of the last change to the members, or to their order in elections."""
    past_names: tuple[str, ...] = ()
    """The names of removed servers. A name appears once for each of its removed generations."""
    membership: int = 0
    """How many times a server has joined, left, come up, gone down, or started or stopped
    draining, or the clients' server list has changed in another way.
    """
    index: int = 0
    """The log index of the last entry that was applied."""
    version: int = 1
    """The state version that the pool writes, which all its servers can read."""
    audit: AuditTail = field(default_factory=AuditTail)
    pool_key: str = ""
    """The public key derived from `secret`, in base64url."""
    set_back_s: int = field(default=0, metadata=added_in_version(2))
    """The total number of seconds by which administrators have set the pool clock back."""
    jumps: tuple[tuple[int, int], ...] = field(default=(), metadata=added_in_version(2))
    """Recent forward jumps of `clock_s`, each as (size in seconds, clock value after the jump)."""
    policy: PolicyFile = field(default=NO_POLICY, metadata=added_in_version(2))
    quotas: QuotaState = field(default_factory=QuotaState, metadata=added_in_version(2))
    pool_held: dict[str, PoolHeldSeats] = field(default_factory=dict, metadata=added_in_version(2))
    """The pool-held seats (see `core.seats.pool_held_seats`), by the ID of the original checkout.
    """
    bookings: dict[str, Booking] = field(default_factory=dict, metadata=added_in_version(2))
    """Bookings by job. Their seats are in `pool_held`, under
    `core.seats.pool_held_seats.booked_seats_id`.
    """
    waiting: WaitQueueState = field(default_factory=WaitQueueState, metadata=added_in_version(2))
    restored: tuple[int, int] = field(default=(0, 0), metadata=added_in_version(3))
    """If the pool was restored from a backup: the time of the backup and the time of the
    restore.
    """
    tracked_alerts: dict[str, TrackedAlert] = field(
        default_factory=dict, metadata=added_in_version(3)
    )
    """The alerts that notifications are sent for, by a key that is stable while the alert lasts."""
    shown_as: str = field(default="", metadata=added_in_version(3))
    """The pool's display name, if it differs from `pool`."""
    ttl_index: int = field(default=0, metadata=added_in_version(3))
    """The log index at which an administrator last set `ttl_s`."""
    former_ttl_s: float = field(default=0.0, metadata=added_in_version(3))
    """A previous, longer `ttl_s`, for as long as clients may still rely on it."""
    contacts: dict[str, str] = field(default_factory=dict, metadata=added_in_version(3))
    """Whom users should contact, by feature. The empty name holds the default."""
    public: bool = field(default=False, metadata=added_in_version(3))
    """Whether anyone may view seat usage without a token."""
    public_names: bool = field(default=False, metadata=added_in_version(3))
    """Whether the public view also shows user and host names."""
    administrators: dict[str, Administrator] = field(
        default_factory=dict, metadata=added_in_version(3)
    )
    """Administrators by name. They are not backed up, so a restore cannot revive a revoked
    token.
    """
    muted: tuple[str, ...] = field(default=(), metadata=added_in_version(3))
    """The alert and advice topics for which no notifications are sent."""
    mail_to: tuple[str, ...] = field(default=(), metadata=added_in_version(3))
    """Email recipients of notifications, in addition to those in the leader's configuration."""
    old_ca_expires: str = field(default="", metadata=added_in_version(4))
    """The expiration date (ISO 8601) of a replaced `ca.crt` that clients may still use."""
    restore_index: int = field(default=0, metadata=added_in_version(4))
    """The log index at which the latest restore began."""
    restore_parts: int = field(default=0, metadata=added_in_version(4))
    """How many parts of that restore are missing. No license is accepted until all are in."""
    ancestors: tuple[PoolInstance, ...] = field(default=(), metadata=added_in_version(4))
    """The instances that the pool descends from by restores, oldest first.

    In a backup, the last one is the pool that was backed up.
    """
    has_own_holder_keys: bool = field(default=False, metadata=added_in_version(6))
    """Whether the keys of offline checkouts depend on the instance, and not only on the pool key.

    They do unless the pool could issue keys under an earlier version.
    """
    ldap: LdapState = field(default_factory=LdapState, metadata=added_in_version(4))
    named_users: dict[str, NamedUserList] = field(
        default_factory=dict, metadata=added_in_version(4)
    )
    """The lists of named users, by feature."""
    named_users_due_s: int = field(default=0, metadata=added_in_version(4))
    """When the place of a removed user may next become free, or 0 if there is none."""
    sites: dict[str, Site] = field(default_factory=dict, metadata=added_in_version(4))
    """The pools that lease seats from this one, by site name."""
    uplink: Uplink | None = field(default=None, metadata=added_in_version(4))
    """Set if this pool is a site."""
    site_membership: SiteMembership = field(
        default_factory=SiteMembership, metadata=added_in_version(5)
    )
    site_gaps: tuple[SiteGap, ...] = field(default=(), metadata=added_in_version(5))
    """The gaps that usage statements declare for replaced, written-off and removed sites."""
    ldap_login: LdapLogin = field(default=LdapLogin(), metadata=added_in_version(5))
    editions: Editions = field(default_factory=Editions, metadata=added_in_version(6))
    past_licenses: PastLicenses = field(default_factory=PastLicenses, metadata=added_in_version(6))
    grace_s: float = field(default=OLD_POOL_GRACE_S, metadata=added_in_version(6))
    """How long `licraft exec` keeps a command suspended without seats, by default."""
    is_new: bool = field(default=False, metadata=added_in_version(6))
    """Whether no application has used a seat yet. A restored or upgraded pool is not new."""
    priority: tuple[str, ...] = field(default=(), metadata=added_in_version(6))
    """The leader priority list as an administrator last set it (see `servers_by_priority`).

    A removed server stays in it, so that a replacement with the same name takes its place.
    """
    last_backup_s: int = field(default=0, metadata=added_in_version(6))
    """When a complete backup was last written, on the servers' wall clocks, or 0 if unknown."""
    backup_interval_s: float | None = field(default=None, metadata=added_in_version(6))
    """How often a backup is expected. It is 0 if that was turned off, and None if never set."""
    backups_expected_since_s: int = field(default=0, metadata=added_in_version(6))
    """When the current interval began: at the last backup, or when backups were scheduled."""
    revisions: Revisions = field(default_factory=Revisions, metadata=added_in_version(9))
    past_policies: dict[int, PastPolicy] = field(default_factory=dict, metadata=added_in_version(9))
    """The replaced policies by number, oldest first."""
    client_names: bool = field(default=True, metadata=added_in_version(9))
    """Whether the client token may see who holds or waits for seats."""

    @property
    def clients_see_names(self) -> bool:
        """Whether `client_names` is on, both here and at the parent pool of a site."""
        return self.client_names and not (self.uplink and self.uplink.hides_names)

    @property
    def guests_see_names(self) -> bool:
        """Whether names are public. Guests never see more than the client token does."""
        return self.public_names and self.clients_see_names

    @property
    def instances(self) -> tuple[PoolInstance, ...]:
        """The pool's ancestors, followed by the pool itself.

        Every release draws a new `secret` when it forms a pool, so an ID that is derived from it is
        unique, and survives upgrades. A backup has no secret.
        """
        if not self.secret:
            return self.ancestors
        id = hashlib.sha256(f"licraft pool instance {self.secret}".encode()).hexdigest()[:12]
        return (*self.ancestors, PoolInstance(id, *self.restored))

    @property
    def is_restore_pending(self) -> bool:
        """Whether a restore from a backup has begun but the license is not installed yet."""
        return any(self.restored) and not self.license.sequence

    @property
    def longest_ttl_s(self) -> float:
        """The longest checkout TTL that any client may still rely on.

        After the TTL is shortened, this is the old value for a while. Servers use it whenever they
        wait for clients' checkouts to expire.
        """
        return max(self.ttl_s, self.former_ttl_s)

    @property
    def upgraded_grace_s(self) -> float:
        """The `grace_s` that this pool has from `GRACE_UPGRADE_SINCE` on.

        Only the audit records distinguish a chosen value from the old default.
        """
        is_old_default = (
            self.version < GRACE_UPGRADE_SINCE
            and self.grace_s == OLD_POOL_GRACE_S
            and not any(" grace_s=" in record.what for record in self.audit.recent)
        )
        return NEW_POOL_GRACE_S if is_old_default else self.grace_s

    @property
    def job_grace_s(self) -> float:
        """The grace that jobs receive.

        After a power failure, a job may have to wait a whole TTL for its own seat, which must not
        use up its grace. A setting below the default is meant to end jobs early, and is kept.
        """
        if self.grace_s < NEW_POOL_GRACE_S:
            return self.grace_s
        return max(self.grace_s, 2 * self.longest_ttl_s)

    @property
    def is_formed(self) -> bool:
        """Whether `FormPool` has been applied, so that the pool has members and timing settings."""
        return bool(self.servers)

    @property
    def time_s(self) -> int:
        """The current time on the pool clock, in seconds since 1970."""
        return self.clock_s - self.set_back_s

    @property
    def median_wall_clock_s(self) -> int:
        """The median of the servers' wall clocks, in seconds since 1970.

        Timestamps use this time, because the pool clock can lag behind for hours after an outage.
        Decisions never depend on it.
        """
        times = sorted(
            s.raw_wall_s for s in self.servers.values() if s.is_active and s.raw_wall_s > 0
        )
        return times[(len(times) - 1) // 2] if times else self.time_s

    @property
    def pool_day(self) -> date:
        """The current UTC date on the pool clock."""
        return date.fromordinal(_UNIX_EPOCH_DAY + self.time_s // 86_400)

    @property
    def servers_by_priority(self) -> list[ServerState]:
        """The servers in the order of `priority`, and then the others in the order of joining."""
        names = dict.fromkeys((*self.priority, *self.servers))
        return [self.servers[name] for name in names if name in self.servers]

    @property
    def configured_priority(self) -> list[str]:
        """The leader priority list as administrators see it: without witnesses."""
        return [server.name for server in self.servers_by_priority if not server.witness]

    @property
    def leader_priority(self) -> list[str]:
        """The server names in order of preference for leadership, with `preferred_leader` first."""
        names = (server.name for server in self.servers_by_priority)
        return sorted(names, key=lambda name: name != self.preferred_leader)

    @property
    def voters(self) -> list[str]:
        """The names of the servers that count toward the quorum."""
        return [server.name for server in self.servers.values() if server.is_voter]

    @property
    def undrained_voters(self) -> list[str]:
        """The names of the voters that are not drained, which receive newly licensed seats."""
        return [s.name for s in self.servers.values() if s.is_voter and not s.drained]

    @property
    def license_conflicts(self) -> dict[str, str]:
        """The SHA-256 of each license file that conflicts with the pool's file, by server."""
        servers = self.servers.values()
        return {s.name: s.license_conflict for s in servers if s.license_conflict}

    def has_seat_server_besides(self, name: str) -> bool:
        """Return whether any voter other than `name` is not a witness."""
        return any(s.is_voter and not s.witness for s in self.servers.values() if s.name != name)

    def last_removed_generation(self, name: str) -> int:
        """Return the last generation of a server name that has left the pool, or 0 if none has."""
        return self.past_names.count(name)

    def contact_for(self, feature: str) -> str:
        """Return whom users should contact about `feature`, or "" if no contact is set."""
        return self.contacts.get(feature) or self.contacts.get("", "")

    def find_lending_entry(self, step: str) -> str:
        """Return the ID of the booked seats that a job step has checked out from, or ""."""
        job = job_of_checkout(step)
        for feature in self.bookings[job].features if job in self.bookings else ():
            booked = self.pool_held.get(id := booked_seats_id(job, feature))
            if booked is not None and step in booked.lent:
                return id
        return ""

    def list_granting_servers(self, besides: str = "") -> list[str]:
        """Return the names of the servers that may grant seats."""
        return [name for name, each in self.servers.items() if each.may_grant and name != besides]

    def reclaimable_servers(self) -> list[str]:
        """Return the names of the servers whose seats peers may take, in the order of joining."""
        return [server.name for server in self.servers.values() if server.has_reclaimable_seats]
