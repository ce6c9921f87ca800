"""The replicated state of a pool: its servers, its seats and its license file.

Only `core.apply` changes it. Snapshots hold its fields by position, as the log does those of
commands: see `core.commands`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date
from enum import StrEnum

from licraft.core.administrators import Administrator
from licraft.core.audit import AuditTail
from licraft.core.damping import is_flapping
from licraft.core.kept import Booking, Kept
from licraft.core.license import NO_LICENSE, LicenseFile
from licraft.core.notices import Notice
from licraft.core.outcomes import Outcome
from licraft.core.policy import NO_POLICY, PolicyFile
from licraft.core.rights import Rights
from licraft.core.table import AllocationTable
from licraft.core.versions import since
from licraft.core.waiting import QuotaTurns, WaitCounts, Waiting

_UNIX_EPOCH_DAY = date(1970, 1, 1).toordinal()


class ServerStatus(StrEnum):
    """How far a server is on its way from joining the pool to being lost."""

    JOINING = "joining"
    """It does not have the log yet, and counts in no majority."""
    NEW = "new"
    """It counts, and has never come up."""
    UP = "up"
    DOWN = "down"
    DRAINING = "draining"
    """It is up, grants nothing new, and gives its seats and clients away."""


@dataclass(slots=True)
class ServerState:
    """The replicated state of one server of the pool."""

    name: str
    api: str
    peer: str
    incarnation: int = 0
    """How often it has come up in this pool."""
    status: ServerStatus = ServerStatus.NEW
    threshold: float = 0.8
    """Its own borrowing threshold, where neither the license nor an administrator sets one."""
    lease_serial: int = 0
    """The last renewal of its lease since it came up."""
    in_use: dict[str, int] = field(default_factory=dict)
    """Its seats in use by feature, as it last reported."""
    wall_s: int = 0
    """Its wall clock, as it last reported."""
    down_index: int = 0
    """The log index at which it went down; 0 while it is not down."""
    reclaimed: bool = False
    """Whether others may borrow the seats that it had when it went down."""
    requests: int = 0
    """The serial of its last numbered entry."""
    results: tuple[Outcome, ...] = ()
    """The outcomes of that entry."""
    removing: bool = False
    knows: int = 1
    """The newest version of commands and state that it could read when it came up."""
    gone: dict[str, tuple[str, int]] = field(default_factory=dict)
    """The checkouts that moved away, with the server and the log index of each move.

    They are kept as long as a client may rely on a token from before the move.
    """
    moved_index: int = 0
    """The log index at which a checkout last came here, or was handed over from here."""
    drained: bool = False
    """Whether an administrator wants it empty, also while it is down."""
    license_conflict: str = ""
    """The SHA-256 of a license file it has under the pool's number, with other content."""
    real_s: int = field(default=0, metadata=since(4))
    """Its wall clock as last reported, even if the pool clock distrusts it; 0 if unknown."""
    slow_disk: bool = field(default=False, metadata=since(4))
    """Whether its disk is slow, as it last reported."""
    penalty: int = field(default=0, metadata=since(4))
    """How much it has flapped recently: see `core.damping`."""
    quota_turns: dict[str, QuotaTurns] = field(default_factory=dict, metadata=since(4))
    """Its waiting requests, by the quota that they need."""
    offers: dict[str, int] = field(default_factory=dict, metadata=since(4))
    """The groups for which it has a shared or lingering seat, with the log index of each offer."""
    waiting: dict[str, WaitCounts] = field(default_factory=dict, metadata=since(4))
    """Its waiting requests by feature, as it last reported."""

    @property
    def votes(self) -> bool:
        """Whether it counts in the pool's majorities."""
        return self.status is not ServerStatus.JOINING and not self.removing

    @property
    def state_name(self) -> str:
        """Its state in one word: `removing` or its status."""
        return "removing" if self.removing else self.status.value

    @property
    def acts(self) -> bool:
        """Whether its commands count."""
        return self.status in (ServerStatus.UP, ServerStatus.DRAINING)

    @property
    def healthy(self) -> bool:
        """Whether the pool can rely on it: it acts, its disk keeps up, and it does not flap."""
        return self.acts and not self.slow_disk and not is_flapping(self.penalty)

    @property
    def may_grant(self) -> bool:
        """Whether it may get seats to grant, and may lead: it is up and stays."""
        return self.status is ServerStatus.UP and not self.removing

    @property
    def available(self) -> bool:
        """Whether others may borrow its seats: it never came up, or was reclaimed."""
        return self.status is ServerStatus.NEW or self.reclaimed

    @property
    def may_be_dropped(self) -> bool:
        """Whether it is being removed, and no client relies on its seats."""
        return self.removing and (self.available or self.status is ServerStatus.JOINING)


@dataclass(slots=True)
class PoolState:
    """All that the servers of a pool agree on."""

    pool: str = ""
    secret: str = field(default="", repr=False)
    """The key that signs the tokens of checkouts; only servers have it."""
    lease_s: float = 0.0
    ttl_s: float = 0.0
    drift: float = 0.0
    """The greatest difference between the rates of two clocks."""
    servers: dict[str, ServerState] = field(default_factory=dict)
    """The servers by name, in priority order."""
    table: AllocationTable = field(default_factory=AllocationTable)
    license: LicenseFile = NO_LICENSE
    clock_s: int = 0
    """The pool clock before anything is taken off, in seconds since 1970; it never goes back."""
    preferred_leader: str = ""
    """The server that an administrator wants to lead; empty for the first in priority."""
    members_index: int = 0
    """The log index of the last change of members."""
    past_names: tuple[str, ...] = ()
    """The names of servers that have left; none is used again."""
    membership: int = 0
    """How often a server has joined, left, come up, gone down or begun or ended to drain."""
    index: int = 0
    """The log index of the last entry that was applied."""
    version: int = 1
    """The version of commands and state that the pool writes: all its servers can read it."""
    audit: AuditTail = field(default_factory=AuditTail)
    pool_key: str = ""
    """The public key that belongs to `secret`, in base64url."""
    taken_off_s: int = field(default=0, metadata=since(2))
    """The seconds that administrators have taken off the pool clock."""
    jumps: tuple[tuple[int, int], ...] = field(default=(), metadata=since(2))
    """By how many seconds `clock_s` lately went ahead at once, and to where, for each time."""
    policy: PolicyFile = field(default=NO_POLICY, metadata=since(2))
    rights: Rights = field(default_factory=Rights, metadata=since(2))
    kept: dict[str, Kept] = field(default_factory=dict, metadata=since(2))
    """The seats that no server has, by the id of the checkout that they were."""
    bookings: dict[str, Booking] = field(default_factory=dict, metadata=since(2))
    """By job. Their held seats are in `kept`, by `core.kept.booked_id`."""
    waiting: Waiting = field(default_factory=Waiting, metadata=since(2))
    restored: tuple[int, int] = field(default=(0, 0), metadata=since(3))
    """The time of the saved state from which the pool goes on, and that of its restoration."""
    notices: dict[str, Notice] = field(default_factory=dict, metadata=since(3))
    """The trouble that people are told of, by a key that stays the same while it lasts."""
    shown_as: str = field(default="", metadata=since(3))
    """The name that people see, if it is not `pool`."""
    ttl_index: int = field(default=0, metadata=since(3))
    """The log index at which an administrator last set `ttl_s`."""
    former_ttl_s: float = field(default=0.0, metadata=since(3))
    """A longer `ttl_s` of before, while clients may still rely on it."""
    contacts: dict[str, str] = field(default_factory=dict, metadata=since(3))
    """The contact for people, by feature; by an empty name for all others."""
    public: bool = field(default=False, metadata=since(3))
    """Whether everybody may see the seats without a token."""
    public_names: bool = field(default=False, metadata=since(3))
    """Whether they may see the names of users and machines, too."""
    administrators: dict[str, Administrator] = field(default_factory=dict, metadata=since(3))
    """By name. They are not saved with the pool: a withdrawn token must not come back."""
    muted: tuple[str, ...] = field(default=(), metadata=since(3))
    """The topics of trouble and advice on which no notices are sent."""
    mail_to: tuple[str, ...] = field(default=(), metadata=since(3))
    """The addresses that get notices by mail, beside those in the leader's configuration."""
    old_ca_expires: str = field(default="", metadata=since(4))
    """The day on which a replaced `ca.crt` expires that clients may still use, as 2027-01-18."""
    restore_index: int = field(default=0, metadata=since(4))
    """The log index at which the latest restore began."""
    restore_parts: int = field(default=0, metadata=since(4))
    """How many parts of that restore are missing. No license is accepted until all are in."""

    @property
    def awaits_restore(self) -> bool:
        """Whether a restore has begun and has not installed its license yet."""
        return any(self.restored) and not self.license.sequence

    @property
    def relied_s(self) -> float:
        """The longest `ttl` on which a client may rely: every wait for clients goes by it."""
        return max(self.ttl_s, self.former_ttl_s)

    @property
    def formed(self) -> bool:
        """Whether the pool has members and timings."""
        return bool(self.servers)

    @property
    def time_s(self) -> int:
        """The time by the pool clock, in seconds since 1970."""
        return self.clock_s - self.taken_off_s

    @property
    def real_time_s(self) -> int:
        """The median of the servers' wall clocks. It dates records, and decides nothing.

        After an outage the pool clock lags behind it for hours.
        """
        times = sorted(s.real_s for s in self.servers.values() if s.acts and s.real_s > 0)
        return times[(len(times) - 1) // 2] if times else self.time_s

    @property
    def pool_day(self) -> date:
        """The UTC day of the pool clock."""
        return date.fromordinal(_UNIX_EPOCH_DAY + self.time_s // 86_400)

    @property
    def priority(self) -> list[str]:
        """The servers in the order in which they should lead."""
        first = self.preferred_leader
        return sorted(self.servers, key=lambda name: name != first)

    @property
    def voters(self) -> list[str]:
        """The servers that count in majorities."""
        return [server.name for server in self.servers.values() if server.votes]

    @property
    def staying(self) -> list[str]:
        """The servers that get the seats of new licenses: voters that are not drained."""
        return [s.name for s in self.servers.values() if s.votes and not s.drained]

    @property
    def license_conflicts(self) -> dict[str, str]:
        """The SHA-256 of each license file that contradicts the pool's, by server."""
        servers = self.servers.values()
        return {s.name: s.license_conflict for s in servers if s.license_conflict}

    def contact(self, feature: str) -> str:
        """The contact for a feature; empty if nobody is named."""
        return self.contacts.get(feature) or self.contacts.get("", "")

    def available(self) -> list[str]:
        """The servers whose seats others may borrow, in priority order."""
        return [server.name for server in self.servers.values() if server.available]
