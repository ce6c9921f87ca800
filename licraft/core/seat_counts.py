"""The numbers that every view shows for a feature. `core.counting.seat_counting` derives them.

They are for display only: the use at other servers is as they last reported it.
"""

from __future__ import annotations

from dataclasses import dataclass

SEAT = "seat"
UNIT = "unit"


@dataclass
class SeatCounts:
    """Where a feature's seats are, in the whole pool.

    While the license is valid and covers all seats in service, `total` is the sum of `taken`,
    `reserved`, `available` and the counts of seats that are held for others. A product without
    seats of its own counts all its use as `online`, and its `total` adds what the unused units
    could pay for.
    """

    kind: str = "seats"
    """What the license limits: seats, units, places (only named users) or nothing."""
    unit: str = SEAT
    """What the numbers count, except for the places: seat or unit."""
    total: int | None = 0
    """The seats in service; null if they are uncounted."""
    online: int = 0
    """The seats that are checked out at servers."""
    lingering: int = 0
    """The part of `online` that is kept for its last user after a checkin."""
    leveled: int = 0
    """The units that groups of leveled checkouts hold."""
    offline: int = 0
    """The seats that are checked out for offline use."""
    booked: int = 0
    """The seats that are held for bookings, and that no job step is using."""
    at_sites: int = 0
    """The seats that are leased to sites."""
    in_use_at_sites: int = 0
    """The part of `at_sites` that the sites last reported in use."""
    reserved: int = 0
    """The unused seats that the policy reserves."""
    held_for_down: int = 0
    """Further unused seats that are held for the clients of down or recovering servers."""
    held_for_queue: int = 0
    """Further unused seats that go to waiting requests first."""
    places: int | None = None
    """The places for named users; null if anyone may use the feature."""
    places_assigned: int = 0
    """The places that are taken."""
    # `add_up` sets these and `kind`. They are fields so that clients in any language get them.
    in_use: int = 0
    """The sum of `online`, `leveled`, `offline` and `in_use_at_sites`."""
    taken: int = 0
    """The sum of `online`, `leveled`, `offline`, `booked` and `at_sites`."""
    available: int | None = 0
    """The free seats that are not reserved or held back; null if there is no limit. Named places
    and the policy can still deny a checkout. A site may be able to lease more.
    """
    is_full: bool = False
    """Whether the license is valid, but no seat or no place is available."""
    held_for_displaced: int = 0
    """Further unused seats whose options or version a holder from an earlier license runs."""

    def add_up(
        self,
        *,
        is_valid: bool = True,
        is_over: bool = False,
        down: int = 0,
        wanted: int = 0,
        claimable: int | None = None,
    ) -> SeatCounts:
        """Compute the sums from the parts, and return this object.

        `is_over` means that more seats are in service than are licensed. `down` is the unused
        allocation of down servers, and `wanted` what requests are waiting for. While holders are
        displaced, `claimable` is what the license codes have left.
        """
        self.in_use = self.online + self.leveled + self.offline + self.in_use_at_sites
        self.taken = self.online + self.leveled + self.away
        if self.total is None:
            self.kind = "nothing" if self.places is None else "places"
            self.available = None if is_valid else 0
        else:
            self.kind = f"{self.unit}s"
            left = max(0, self.unused - self.reserved)
            # A reservation names no particular seats, so those of a down server can cover it.
            self.held_for_down = min(left, max(0, down - self.reserved))
            left = left - self.held_for_down if is_valid and not is_over else 0
            self.held_for_displaced = 0 if claimable is None else max(0, left - claimable)
            left -= self.held_for_displaced
            self.held_for_queue = min(left, wanted)
            self.available = left - self.held_for_queue
        has_no_place = self.places is not None and self.places_assigned >= self.places
        self.is_full = is_valid and (self.available == 0 or has_no_place)
        return self

    @property
    def is_counted(self) -> bool:
        """Whether the license limits the seats or units."""
        return self.total is not None

    @property
    def away(self) -> int:
        """The seats that are offline, booked or leased to sites."""
        return self.offline + self.booked + self.at_sites

    @property
    def idle_at_sites(self) -> int:
        """The leased seats that the sites did not report in use."""
        return self.at_sites - self.in_use_at_sites

    @property
    def blocked_here(self) -> int:
        """The seats outside sites that no further request can get, whatever its user."""
        return self.taken - self.at_sites + self.held_for_down + self.held_for_displaced

    @property
    def in_use_or_booked(self) -> int:
        """The seats that users would keep if the license shrank."""
        return self.in_use + self.booked

    @property
    def set_aside(self) -> int:
        """The idle seats that are kept for particular users, jobs or running programs."""
        return self.reserved + self.booked + self.held_for_down + self.held_for_displaced

    @property
    def unused(self) -> int:
        """The counted seats that are not taken, whoever may get them."""
        return max(0, (self.total or 0) - self.taken)

    @property
    def reachable(self) -> int:
        """The unused seats, without those that are held for a down server or a displaced holder."""
        return self.unused - self.held_for_down - self.held_for_displaced

    @property
    def fullness(self) -> float:
        """The fraction of the seats in use or of the places assigned, whichever is larger."""
        seats = self.in_use / self.total if self.total else 0.0
        return max(seats, self.places_assigned / self.places if self.places else 0.0)

    def count_overdrawn(self, licensed: int, overdraft: int) -> int:
        """Return how many of the `overdraft` seats beyond the `licensed` ones are needed."""
        return min(overdraft, max(0, self.in_use_or_booked - licensed))
