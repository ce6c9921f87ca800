"""Seat counts at a site or a parent, for tools that subtract the seats in use from a total.

A scheduler that saw only a site's leased seats would never start the job that makes it lease more.
"""

from __future__ import annotations

from licraft.schema.features import FeatureView


def count_total_seats(seats: FeatureView) -> int:
    """Return the licensed seats, or at a site the most that it could lease."""
    return max(seats.entitled, seats.leasable or 0)


def count_seats_in_other_pools(seats: FeatureView) -> int:
    """Return the part of the total that this pool's sites have, or that its parent cannot give."""
    if seats.uncounted:
        return 0
    if seats.leasable and seats.status != "valid":  # The lease has ended.
        return max(0, seats.leasable - seats.in_use - seats.offline - seats.booked)
    if seats.leasable:
        return max(0, seats.leasable - seats.entitled - (seats.obtainable or 0))
    return (seats.at_sites or 0) + (seats.withheld or 0)
