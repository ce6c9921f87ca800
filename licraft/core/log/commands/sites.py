"""Commands with which a parent pool leases seats to its sites."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands.base import Command
from licraft.core.prices import ProductUse
from licraft.core.site_records.sites import (
    ClassSeats,
    DaySupply,
    HolderReport,
    SeatClass,
    SiteLimits,
    Succession,
)
from licraft.core.state_version import added_in_version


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
    uncovered: dict[str, int] = field(default_factory=dict, metadata=added_in_version(7))
    """By feature: the seats in use that need a term of the license file `sequence` which the site
    has not leased.
    """
    sequence: int = field(default=0, metadata=added_in_version(7))
    holders: dict[str, HolderReport] = field(default_factory=dict, metadata=added_in_version(8))
    """The reports that are complete for that license, by feature. They replace `uncovered`."""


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
class RecordSiteCandidate(Command):
    """Record that the pool `instance` has asked to be a site which has another pool."""

    STORED_AS: ClassVar[str] = "NoteSiteCandidate"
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
