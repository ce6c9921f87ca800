"""Commands with which a site leases seats from its parent pool."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands.base import Command
from licraft.core.pool.ldap_groups import LdapGroup
from licraft.core.pool.policy import PolicyFile
from licraft.core.site_records.sites import (
    SeatDemand,
)
from licraft.core.site_records.uplink import FeatureLease, NewCatalog, ParentConnection
from licraft.core.state_version import added_in_version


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
    hides_names: bool = field(default=False, metadata=added_in_version(9))


@dataclass(frozen=True, slots=True)
class PublishDemand(Command):
    """Replace the list of the requests that are waiting for seats at `server`."""

    STORED_AS: ClassVar[str] = "NoteDemand"
    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    demand: tuple[SeatDemand, ...]
