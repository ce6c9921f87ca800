"""A server comes up, holds a lease, is designated as down, and its seats are reclaimed.

Each command names its basis: the start, the last renewal, the log index of the down.
It has no effect if the server has come up or renewed its lease since. So no server loses its seats
while it may grant them.
"""

from __future__ import annotations

from licraft.core import damping
from licraft.core.commands import Reclaim, RenewLease, ServerDown, ServerUp
from licraft.core.events import AllocationsChanged, Event, ServerCameUp
from licraft.core.outcomes import DONE, NO_EFFECT, STALE, Outcome
from licraft.core.rules import bookings, borrows, licenses, membership, moves, pool_clock, rights
from licraft.core.rules.registry import applies
from licraft.core.state import PoolState, ServerStatus


@applies(ServerUp)
def come_up(state: PoolState, command: ServerUp, events: list[Event]) -> Outcome:
    """Let a server act; commands of its earlier starts have no effect from here on."""
    server = state.servers.get(command.server)
    if server is None or not server.votes or command.incarnation != server.incarnation + 1:
        return NO_EFFECT
    if command.knows < state.version:
        return STALE  # It could not read what the pool writes.
    events.append(
        ServerCameUp(
            server.name,
            command.incarnation,
            command.nonce,
            server.incarnation,
            server.reclaimed,
            moves.adopted_from(server),
        )
    )
    server.incarnation = command.incarnation
    server.status = ServerStatus.DRAINING if server.drained else ServerStatus.UP
    server.threshold = command.threshold
    server.knows = command.knows
    before = state.version
    state.version = max(before, min(s.knows for s in state.servers.values()))
    if state.version >= damping.SINCE:
        server.penalty = damping.after_start(server.penalty)
    server.slow_disk = False
    server.lease_serial = server.requests = server.down_index = 0
    server.results = ()
    server.in_use, server.waiting, server.quota_turns, server.offers = {}, {}, {}, {}
    server.reclaimed = False
    for other in state.servers.values():  # Their last reports may be from before an outage.
        other.real_s = command.real_s if other is server else 0
    state.membership += 1
    borrows.drop_borrows(state, server.name, events)
    if state.version != before and state.license.sequence:
        licenses.follow_license(state, events)  # A later release may read the license otherwise.
    return DONE


@applies(RenewLease)
def renew_lease(state: PoolState, command: RenewLease, events: list[Event]) -> Outcome:
    """Renew the lease of a server that acts and stays; advance the pool clock."""
    server = state.servers.get(command.server)
    if server is None or not server.acts or server.incarnation != command.incarnation:
        return STALE
    if server.removing:
        return STALE  # Its lease runs out, and with it what it may do.
    if command.serial <= server.lease_serial:
        return NO_EFFECT
    server.lease_serial = command.serial
    server.in_use = dict(command.in_use)
    server.waiting = dict(command.waiting)
    server.wall_s = command.wall_s
    server.real_s = command.real_s
    server.slow_disk = command.slow_disk
    server.penalty = damping.after_renewal(server.penalty)
    events.append(command)
    pool_clock.advance(state, events)
    return DONE


@applies(ServerDown)
def go_down(state: PoolState, command: ServerDown, events: list[Event]) -> Outcome:
    """Designate a server as down, unless it has renewed its lease since the leader waited."""
    server = state.servers.get(command.server)
    if (
        server is None
        or not server.acts
        or server.incarnation != command.incarnation
        or server.lease_serial != command.lease_serial
    ):
        return NO_EFFECT
    server.status = ServerStatus.DOWN
    server.down_index = state.index
    server.waiting, server.quota_turns, server.offers = {}, {}, {}
    membership.stop_preferring(state, server)
    state.membership += 1
    events.append(command)
    borrows.drop_borrows(state, server.name, events)
    return DONE


@applies(Reclaim)
def reclaim(state: PoolState, command: Reclaim, events: list[Event]) -> Outcome:
    """Let others borrow the seats of a server, if it is still down since that log index."""
    server = state.servers.get(command.server)
    if server is None or server.reclaimed or server.down_index != command.down_index:
        return NO_EFFECT
    if server.status is not ServerStatus.DOWN:
        return NO_EFFECT
    server.reclaimed = True
    server.in_use = {}
    rights.end_rights_at(state, server.name)
    bookings.reclaim_lent(state, server.name)
    events.append(command)
    for seats in state.table.features.values():
        if seats.retire(state.available()):
            events.append(AllocationsChanged(seats.feature))
        borrows.serve(state, seats, events)
    if server.drained:
        borrows.empty(state, server.name, events)
    return DONE
