"""What this server knows of a feature's use at every server."""

from licraft.core.counting.seat_counting import list_reported_use
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.server.seats.grants import GrantManager


def list_use(grants: GrantManager, seats: FeatureSeats) -> dict[str, int]:
    """Return the seats in use by server: exactly for this one, and as reported for its peers."""
    use = list_reported_use(grants.state, seats)
    use[grants.server] = grants.ledger.in_use.get(seats.feature, 0)
    return use
