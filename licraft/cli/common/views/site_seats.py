"""Seat counts at a site or a parent, for tools that subtract the seats in use from a total.

A scheduler that saw only a site's leased seats would never start the job that makes it lease more.
"""

from licraft.schema.features import FeatureView


def count_total_seats(seats: FeatureView) -> int:
    """Return the licensed seats that are not retired, or at a site the most that it could lease."""
    return max(0, max(seats.entitled, seats.leasable or 0) - seats.retired)


def count_seats_in_other_pools(seats: FeatureView) -> int:
    """Return the part of the total that this pool's sites have, or that its parent cannot give."""
    counts = seats.seat_counts
    if not counts.is_counted:
        return 0
    if seats.leasable and seats.status != "valid":  # The lease has ended.
        return max(0, seats.leasable - counts.blocked_here)
    if seats.leasable:
        return max(0, seats.leasable - seats.entitled - (seats.obtainable or 0))
    return counts.at_sites + (seats.withheld or 0)
