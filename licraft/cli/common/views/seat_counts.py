"""How commands show a feature's `SeatCounts`, whatever its license limits."""

from licraft.cli.common.views.pool_summary import NO_LIMIT
from licraft.core.seat_counts import SeatCounts
from licraft.util.plurals import format_count


def format_limit(counts: SeatCounts) -> int | str:
    """Return the seats in service, or else the places for named users, for a table."""
    if counts.total is not None:
        return counts.total
    return "uncounted" if counts.places is None else format_count(counts.places, "place")


def format_available(counts: SeatCounts) -> int | str:
    """Return the available seats, or else the free places for named users, for a table."""
    if counts.available is not None:
        return counts.available
    if counts.places is None:
        return NO_LIMIT
    return format_count(max(0, counts.places - counts.places_assigned), "place")
