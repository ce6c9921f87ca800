"""Commands that start, extend and end offline checkouts."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.log.commands.base import Command
from licraft.core.prices import Product
from licraft.core.seats.pool_held_seats import HoldEndReason, HoldLimits
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class StartOfflineCheckout(Command):
    """Move a checkout and its seats from `server` to the pool, for offline use.

    `until_s` is the end of the offline period on the pool clock, and `about` identifies the client
    machine. If `most` is set, the user group `group` may have at most that many seats of the
    feature offline at a time.
    """

    STORED_AS: ClassVar[str] = "KeepSeats"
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
class ExtendOfflineCheckout(Command):
    """Extend an offline checkout until a later time.

    `about` identifies the client machine, for offline checkouts that were stored without one.
    """

    STORED_AS: ClassVar[str] = "ExtendKept"
    SINCE: ClassVar[int] = 2

    id: str
    until_s: int
    about: str = field(default="", metadata=added_in_version(3))
    limits: HoldLimits | None = field(default=None, metadata=added_in_version(5))


@dataclass(frozen=True, slots=True)
class EndOfflineCheckout(Command):
    """End an offline checkout and free its seats."""

    STORED_AS: ClassVar[str] = "EndKept"
    SINCE: ClassVar[int] = 2

    id: str
    feature: str
    why: HoldEndReason
