"""The Raft log commands of parent pools and of sites. The rules of `commands` apply."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands import Command
from licraft.core.pool.ldap_groups import LdapGroup
from licraft.core.pool.policy import PolicyFile
from licraft.core.prices import ProductUse
from licraft.core.site_records.sites import (
    ClassSeats,
    DaySupply,
    SeatClass,
    SeatDemand,
    SiteLimits,
    Succession,
)
from licraft.core.site_records.uplink import FeatureLease, NewCatalog, ParentConnection
from licraft.core.state_version import added_in_version

# At both


@dataclass(frozen=True, slots=True)
class NoteDemand(Command):
    """Replace the list of the requests that are waiting for seats at `server`."""

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    demand: tuple[SeatDemand, ...]


# At the parent


@dataclass(frozen=True, slots=True)
class AddSite(Command):
    """Add a site, or give a new credential to one whose credential was revoked."""

    SINCE: ClassVar[int] = 4

    site: str
    credential: str
    limits: dict[str, SiteLimits]


@dataclass(frozen=True, slots=True)
class SetSiteLimits(Command):
    """Replace a site's limits for the features in `limits`, or its defaults for the empty name."""

    SINCE: ClassVar[int] = 4

    site: str
    limits: dict[str, SiteLimits]


@dataclass(frozen=True, slots=True)
class RevokeSite(Command):
    """Revoke a site's credential. Its seats stay leased until their lease ends."""

    SINCE: ClassVar[int] = 4

    site: str


@dataclass(frozen=True, slots=True)
class WriteOffSite(Command):
    """Free a site's seats before their lease ends, or only those of its `earlier` instances."""

    SINCE: ClassVar[int] = 4

    site: str
    earlier: bool = False


@dataclass(frozen=True, slots=True)
class RemoveSite(Command):
    """Forget a site. It is refused if the site may hold seats."""

    SINCE: ClassVar[int] = 4

    site: str


@dataclass(frozen=True, slots=True)
class AddSiteSeats(Command):
    """Move the seats of the checkout `id` from `server` to a site, for its next request."""

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    site: str
    instance: str
    id: str
    seat_class: SeatClass
    count: int


@dataclass(frozen=True, slots=True)
class RenewedSeats:
    """The seats of one class that a site may still hold (`kept`) and may grant (`offered`)."""

    seat_class: SeatClass
    kept: int
    offered: int
    length_s: int
    in_use: int
    succession: Succession | None = field(default=None, metadata=added_in_version(5))
    planned_for: str = field(default="", metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class LeaseCheck:
    """What is sold of a feature whose leased seats change their class, now or `later`."""

    feature: str
    current: tuple[ClassSeats, ...] = ()
    later: tuple[DaySupply, ...] = ()


@dataclass(frozen=True, slots=True)
class RenewSite(Command):
    """Replace the leases of a site's instance with `seats`, in answer to its request `serial`.

    `base` is the site's `serial` when the answer was computed. The command only renews and frees
    seats, unless the site has not reported since the parent was restored.
    """

    SINCE: ClassVar[int] = 4

    site: str
    credential: str
    instance: str
    serial: int
    base: int
    seats: tuple[RenewedSeats, ...]
    renew_s: int
    checks: tuple[LeaseCheck, ...] = field(default=(), metadata=added_in_version(5))
    is_closed: bool = field(default=False, metadata=added_in_version(5))
    products: tuple[ProductUse, ...] = field(default=(), metadata=added_in_version(6))


@dataclass(frozen=True, slots=True)
class EndSiteLease(Command):
    """Free the leased seats `id`, unless they were renewed after the log entry `index`.

    An empty `id` stands for the seats that have been withheld since a restore.
    """

    SINCE: ClassVar[int] = 4

    site: str
    id: str
    index: int


@dataclass(frozen=True, slots=True)
class FreeNewSiteSeats(Command):
    """Free the seats that were added for a site, which has not come to get them."""

    SINCE: ClassVar[int] = 4

    site: str


@dataclass(frozen=True, slots=True)
class NoteSiteCandidate(Command):
    """Record that the pool `instance` has asked to be a site which has another pool."""

    SINCE: ClassVar[int] = 5

    site: str
    instance: str


@dataclass(frozen=True, slots=True)
class AdmitSitePool(Command):
    """Make the pool `instance` the site, from its request `serial` on.

    Unless it `replaces` the current pool, it must still be a candidate, or the site must be vacant.
    """

    SINCE: ClassVar[int] = 5

    site: str
    credential: str
    instance: str
    serial: int
    replaces: bool


# At the site


@dataclass(frozen=True, slots=True)
class JoinParent(Command):
    """Make this pool a site, or change how it reaches its parent."""

    SINCE: ClassVar[int] = 4

    connection: ParentConnection
    replaces: bool = field(default=False, metadata=added_in_version(5))
    wall_s: int = field(default=0, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class LeaveParent(Command):
    """Stop granting seats, so that the site can return them all."""

    SINCE: ClassVar[int] = 5


@dataclass(frozen=True, slots=True)
class FinishLeaving(Command):
    """Stop contacting the parent, which has all seats and usage of a site that is leaving."""

    SINCE: ClassVar[int] = 5


@dataclass(frozen=True, slots=True)
class ShrinkLease(Command):
    """Lower the seats that the site may grant, by feature and class, so that it can return them."""

    SINCE: ClassVar[int] = 4

    seats: dict[str, dict[str, int]]


@dataclass(frozen=True, slots=True)
class SetTurns(Command):
    """Replace `Uplink.turns`."""

    SINCE: ClassVar[int] = 5

    turns: dict[str, tuple[str, ...]]


@dataclass(frozen=True, slots=True)
class BeginExchange(Command):
    """Take the next serial number for a request. `error` says why the last one failed."""

    SINCE: ClassVar[int] = 4

    serial: int
    error: str
    error_code: str = ""


@dataclass(frozen=True, slots=True)
class AdoptPolicy(Command):
    """Install the policy in the parent's answer to the request `serial`, whatever its number."""

    SINCE: ClassVar[int] = 4

    serial: int
    policy: PolicyFile
    has_quotas: bool
    groups: dict[str, LdapGroup]


@dataclass(frozen=True, slots=True)
class AcceptLease(Command):
    """Put the parent's answer to the request `serial` into effect (see
    `core.site_records.uplink.Uplink`).
    """

    SINCE: ClassVar[int] = 4

    serial: int
    leases: dict[str, FeatureLease]
    length_s: int
    delegation: str
    scarce: tuple[str, ...]
    catalog: NewCatalog | None
    taken: tuple[tuple[str, int], ...] = ()
    grace_s: float | None = field(default=None, metadata=added_in_version(5))
