"""Pool-held seats: seats held for a client until a deadline, independent of any server.

These seats are either checked out for *offline* use or part of a *booking*, a reservation from
which the steps of a batch job check out seats. They leave the allocation of the server that granted
them and are counted in `FeatureSeats.pool_held`, so neither a server failure nor another checkout
can affect them. The rules in `core.rules.pool_held_seats` and `core.rules.bookings` move them.

The ID of a job step's checkout is prefixed with the job and the booking's log index, as in
`4711@812.7f3a`. The log index keeps IDs unique even if the job is rerun. No other checkout ID
contains an `@`.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.licenses.named_users import PlaceRequest
from licraft.core.prices import Product, requested_feature
from licraft.core.state_version import added_in_version

RECOUNTS_HELD_SINCE = 4
"""The state version from which a quota recount includes booked and offline seats."""
ACTIVITY_SINCE = 5
"""The state version from which a booking records when it was last used or confirmed."""
REASON_SINCE = 6
"""The state version from which offline seats record why their period was shortened."""
CLOCK_MARGIN_S = 900
"""How far small corrections may have moved the pool clock ahead of true time."""
WRITE_OFF_TIME_SINCE = 7
MAX_POOL_HELD = 100_000

CheckoutsToBook = tuple[tuple[str, str, int], ...]
"""Checkouts whose seats go into a booking, each as (ID, feature, seats)."""


class HoldPurpose(StrEnum):
    """Why the pool holds seats: for offline use, for a booking or for a site
    (`core.site_records.sites`).
    """

    OFFLINE = "offline"
    BOOKING = "booking"
    SITE = "site"


class HoldEndReason(StrEnum):
    """Why the pool stopped holding seats for an offline checkout or a booking."""

    RETURNED = "returned"
    EXPIRED = "expired"
    WRITTEN_OFF = "written off"
    """An administrator freed the seats, although the holder can use them until they expire."""


@dataclass(slots=True)
class JobStepSeats:
    """Seats that one job step has checked out of its job's booking, and the server it uses."""

    server: str
    count: int
    client: ClientIdentity
    product: Product | None = field(default=None, metadata=added_in_version(4))
    has_booked_terms: bool = field(default=False, metadata=added_in_version(5))
    """Whether the license terms of its claim go back to the booking when it ends."""
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(9))


@dataclass(frozen=True, slots=True)
class HoldLimits:
    """The limits on offline seats that only a server knows, from the policy and the vendor keys."""

    most: int | None = None
    """How many seats the holder's user group may have offline."""
    counts_product: bool = False
    """Whether `most` counts seats of the product instead of units."""
    policy: tuple[tuple[str, int], ...] = ()
    """The policy's limits, by quota key."""
    signed: tuple[str, ...] | None = None
    """If the seats have a proof: its signer's codes (see `hold_periods.short_signature`)."""
    place: PlaceRequest | None = None
    """The named place that is taken together with the seats."""
    no_write_off: bool = False
    """Whether the license code in the ticket forbids writing the seats off."""
    vendor: str = ""
    """The fingerprint of the key that signed the codes in `signed`."""
    shortened: str = field(default="", metadata=added_in_version(REASON_SINCE))
    """Why the server proposes an earlier end than the client has requested, if it does."""

    def explain_end(self, proposed_s: int, until_s: int) -> str:
        """Return why seats that end at `until_s` got less time than requested, or ""."""
        return (
            self.shortened if until_s >= proposed_s else "the license has no free seat after that"
        )


@dataclass(slots=True)
class PoolHeldSeats:
    """Seats of one feature that the pool holds for an offline checkout or a booking.

    `client` is (id, user, host, pid, app).
    """

    purpose: HoldPurpose
    feature: str
    count: int
    client: ClientIdentity
    until_s: int
    """When the holder must stop using the seats, on the pool clock."""
    free_s: int
    """When the seats become free. This allows extra time in case the holder's clock is slow."""
    held_for: str = ""
    """The client machine of an offline checkout, the job of a booking, or a site's name."""
    group: str = ""
    """The user group whose offline seats count toward the same policy limit."""
    lent: dict[str, JobStepSeats] = field(default_factory=dict)
    """The seats that job steps have checked out of a booking, by checkout ID."""
    written_off: int = 0
    """Seats that an administrator wrote off, and that may still be in use beyond the license."""
    since_s: int = 0
    """When the pool started holding the seats, on the pool clock."""
    vendor: str = field(default="", metadata=added_in_version(4))
    """The fingerprint of the vendor key whose license code first proved the offline seats."""
    product: Product | None = field(default=None, metadata=added_in_version(4))
    no_write_off: bool = field(default=False, metadata=added_in_version(5))
    """Whether the license code in any of its tickets forbids writing it off."""
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(5))
    shortened: str = field(default="", metadata=added_in_version(REASON_SINCE))
    """Why offline seats end earlier than their holder last requested, if they do."""
    written_off_at_s: int = field(default=0, metadata=added_in_version(WRITE_OFF_TIME_SINCE))
    """The wall-clock time of the write-off, from which a lost usage event is made again."""

    @property
    def requested_feature(self) -> str:
        """The feature that the client asked for: the product, if the seats are its units."""
        return requested_feature(self.feature, self.product)

    @property
    def requested_count(self) -> int:
        """The number of seats of `requested_feature`."""
        return self.count if self.product is None else self.product.seats

    @property
    def used_by_steps(self) -> int:
        """The number of seats of `requested_feature` that job steps have checked out."""
        is_product = self.product is not None
        return sum(
            s.product.seats if s.product and is_product else s.count for s in self.lent.values()
        )

    def can_lend(self, count: int, product: Product | None) -> bool:
        """Return whether a step without a claim, as before state version 5, can have its seats."""
        if product is None or self.product is None:
            return product is self.product and 1 <= count <= self.idle_count
        has_seats = 1 <= product.seats <= self.product.seats - self.used_by_steps
        return has_seats and 0 <= count <= self.idle_count

    @property
    def idle_count(self) -> int:
        """The number of these held seats that no step of a batch job has checked out."""
        return self.count - sum(lent.count for lent in self.lent.values())


@dataclass(slots=True)
class Booking:
    """Seats of one or more features that are reserved for a batch job.

    The pool acquires all the seats at once, and holds none of them before that. `from_s` is 0 if
    the booking was requested to start immediately.
    """

    features: dict[str, int]
    client: ClientIdentity
    from_s: int
    duration_s: int
    until_s: int
    """When the pool frees the seats, on the pool clock."""
    index: int = 0
    """The log index at which the pool took the seats, or 0 while the booking is only planned."""
    planned_index: int = field(default=0, metadata=added_in_version(4))
    """The log index at which it was planned or last enlarged, which sets its queue position."""
    active_s: int = field(default=0, metadata=added_in_version(ACTIVITY_SINCE))
    """When it last got its seats, was changed or confirmed, or a step ended; 0 if unrecorded."""
    origin: ClientOrigin | None = field(default=None, metadata=added_in_version(5))

    @property
    def last_active_s(self) -> int:
        """The time of the last recorded activity, or else the time at which the booking began."""
        return self.active_s or self.until_s - self.duration_s

    @property
    def is_held(self) -> bool:
        """Whether the pool already holds the booked seats."""
        return self.index > 0


def count_idle_held_seats(
    pool_held: Mapping[str, PoolHeldSeats], purpose: HoldPurpose | None = None
) -> Counter[str]:
    """Count each feature's offline seats and the booked seats that no job step is using.

    The count can be restricted to one purpose: offline use or bookings.
    """
    found: Counter[str] = Counter()
    for each in pool_held.values():
        if purpose in (None, each.purpose):
            found[each.feature] += each.idle_count
    return found


def booked_seats_id(job: str, feature: str) -> str:
    """Return the ID of the entry that holds the seats of `feature` booked for `job`."""
    return f"{job}@{feature}"


def job_step_checkout_id(job: str, booking: Booking, id: str) -> str:
    """Build the ID of a checkout that one step of a batch job makes from the job's booking.

    The ID combines the job name, the booking's log index and the ID that the client chose.
    """
    return f"{job}@{booking.index}.{id}"


def is_step_checkout(id: str) -> bool:
    """Return whether `id` belongs to a job step's checkout, whose seats come from a booking."""
    return "@" in id


def job_of_checkout(id: str) -> str:
    """Return the job name in a job step's checkout ID, or "" for any other checkout."""
    return id.partition("@")[0] if "@" in id else ""
