"""Commands that book seats for batch jobs, and lend them to job steps."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.log.commands.base import Command
from licraft.core.log.commands.quotas import ClaimQuota
from licraft.core.prices import Product
from licraft.core.seats.pool_held_seats import CheckoutsToBook, HoldEndReason
from licraft.core.state_version import added_in_version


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
class StartBooking(Command):
    """Start a booking, which reserves seats for a batch job, with all its seats at once.

    `server` has acquired the seats as ordinary checkouts, and this command moves them to the pool.
    Each checkout is (ID, feature, seats). `planned` is true if the booking was scheduled with
    `PlanBooking`.
    """

    STORED_AS: ClassVar[str] = "KeepBooking"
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
    claim: ClaimQuota | None = field(default=None, metadata=added_in_version(5))
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(9))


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
