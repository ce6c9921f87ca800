"""Rules that keep borrowing limits from stranding seats while a server is out of service.

An *absence* lasts while any server is stopping, down or drained. Switching borrowing off then
protects only a server's own share. When all servers are back, each gets its share again.
"""

from licraft.core.pool.state import PoolState
from licraft.core.seat_distribution import split_seats_evenly
from licraft.core.seats.allocation_table import FeatureSeats

SINCE = 6
"""The state version that introduced these rules."""


def are_all_in_service(state: PoolState) -> bool:
    """Return whether every voter other than a witness may grant seats."""
    return all(s.may_grant or s.witness for s in state.servers.values() if s.is_voter)


def awaits_replacement(state: PoolState, seats: FeatureSeats) -> bool:
    """Return whether the distribution has seats for a server that was removed or only votes."""
    servers = state.undrained_voters
    return any(count and name not in servers for name, count in (seats.target or {}).items())


def begin_absence(state: PoolState, seats: FeatureSeats) -> None:
    """Remember each server's share, if the feature's limits would keep it from coming back."""
    if state.version < SINCE or seats.has_absent_server or not seats.has_lending_limits:
        return
    seats.has_absent_server = True
    if not seats.changing:  # Otherwise, seats are still returning from the last absence.
        seats.shares = dict(seats.allocations)


def end_absence(state: PoolState, seats: FeatureSeats) -> None:
    """Apply the feature's limits again, and have servers release what exceeds their shares."""
    seats.has_absent_server = False
    servers = state.undrained_voters
    if not (servers and seats.has_lending_limits):
        return
    shares = {name: seats.shares.get(name, 0) for name in servers}
    # Seats may have been added or returned meanwhile. In the free pool, they would be stranded.
    extra = max(0, seats.deployed - seats.pool_held - sum(shares.values()))
    for name, count in split_seats_evenly(extra, servers).items():
        shares[name] += count
    seats.shares = shares
    seats.start_rebalancing()


def move_held_seats(
    state: PoolState, seats: FeatureSeats, source: str, destination: str, count: int
) -> None:
    """Move seats for their holder. If they could not be borrowed back, they return when unused."""
    must_return = (
        state.version >= SINCE
        and not seats.has_absent_server
        and not all(map(seats.is_borrowing_enabled, (source, destination)))
    )
    if must_return:
        begin_absence(state, seats)
    seats.move(source, destination, count)
    if must_return:
        end_absence(state, seats)
        seats.changing = bool(seats.above_target)


def count_reclaimable_seats(state: PoolState, seats: FeatureSeats, server: str) -> int:
    """Return how many seats peers may take from a server on which no client relies."""
    if state.version < SINCE:
        return seats.lendable_seats(server)
    return seats.allocations.get(server, 0)
