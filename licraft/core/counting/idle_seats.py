"""Limits how many unused seats the failure of one server can block.

Peers cannot know which seats a failed server has granted, so its whole allocation is unavailable
for one `ttl`. The free pool is available at once. A server therefore keeps at most half of a
feature's unused seats, rounded down, and returns the others to the free pool.
"""

from licraft.core.pool.state import PoolState
from licraft.core.seats.allocation_table import FeatureSeats

SINCE = 7
"""The state version from which servers return idle seats."""


def tolerates_a_failure(state: PoolState) -> bool:
    """Return whether the pool could still grant seats after the failure of any one server."""
    voters = [server for server in state.servers.values() if server.is_voter]
    keeps_quorum = sum(server.is_active for server in voters) - 1 > len(voters) // 2
    return keeps_quorum and sum(server.may_grant for server in voters) > 1


def list_unused_seats(state: PoolState, seats: FeatureSeats) -> dict[str, int]:
    """Return the seats that each granting server could grant, according to its last report.

    The empty name has those that any server can take: the free pool and reclaimed seats.
    """
    feature = seats.feature
    unused = {"": seats.free}
    for name, server in state.servers.items():
        allocation = seats.allocations.get(name, 0)
        if server.has_reclaimable_seats:
            unused[""] += allocation
        elif server.may_grant:
            taken = server.in_use.get(feature, 0) + server.unconfirmed.get(feature, 0)
            unused[name] = max(0, allocation - taken)
    return unused


def count_idle_seats(unused: dict[str, int], server: str) -> int:
    """Return how many of the `unused` seats `server` has beyond half of them."""
    return max(0, unused.get(server, 0) - sum(unused.values()) // 2)


def count_returnable_seats(seats: FeatureSeats, server: str) -> int:
    """Return how many seats the distribution and the borrowing limits let `server` give up."""
    if not seats.is_borrowing_enabled(server):
        return 0
    above_target = seats.allocations.get(server, 0) - (seats.target or {}).get(server, 0)
    return max(0, min(above_target, seats.lendable_seats(server)))
