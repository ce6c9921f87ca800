"""Rules for servers that come up, renew their lease, go down and lose their seats.

A server must never lose its seats while it may still grant them. However, a command such as "mark
this server down" can be outdated by the time it is committed. Each command therefore records what
its proposer knew about the affected server: how many times the server had come up, its last lease
renewal, or the log index at which it went down. The command has no effect if the server has come up
or renewed its lease since then.
"""

from licraft.core.command_outcomes import DONE, NO_EFFECT, STALE, CommandOutcome
from licraft.core.counting import admission
from licraft.core.log.commands import Reclaim, RenewLease, ServerDown, ServerUp
from licraft.core.log.events import AllocationsChanged, Event, ServerCameUp
from licraft.core.pool import flap_damping
from licraft.core.pool.state import PoolState, ServerStatus
from licraft.core.rules import (
    bookings,
    checkout_moves,
    membership,
    pool_clock,
    quota,
    seat_borrowing,
    upgrades,
)
from licraft.core.rules.registry import rule_for

_LINGERING_SINCE = 5
"""The state version from which a lease renewal reports lingering seats."""
_OUTAGE_REPORTS_SINCE = 6
"""The state version from which it reports what recovery from an outage needs, and first use."""


@rule_for(ServerUp)
def mark_server_up(state: PoolState, command: ServerUp, events: list[Event]) -> CommandOutcome:
    """Mark a server as up, after it has started or recovered from an outage.

    Any commands that the server proposed earlier and that are still uncommitted will be ignored.
    """
    server = state.servers.get(command.server)
    if server is None or not server.is_voter or command.incarnation != server.next_incarnation:
        return NO_EFFECT
    if command.knows < state.version:
        return STALE  # It cannot read the pool's state version.
    lease_end = server.lease_end
    if lease_end is not None and lease_end.index < server.moved_index:
        lease_end = None  # Another server may have renewed a checkout, and then moved it here.
    events.append(
        ServerCameUp(
            server.name,
            command.incarnation,
            command.nonce,
            server.incarnation,
            server.reclaimed,
            checkout_moves.checkouts_adopted_from(server),
            lease_end,
        )
    )
    server.incarnation = command.incarnation
    server.status = ServerStatus.DRAINING if server.drained else ServerStatus.UP
    server.threshold = command.threshold
    server.max_state_version = command.knows
    server.slow_disk = False
    server.lease_serial = server.requests = server.down_index = 0
    server.results = ()
    server.in_use = {}
    server.waiting = {}
    server.quota_turns = {}
    server.offers = {}
    server.demand = ()
    server.products = ()
    server.lingering = {}
    server.reclaimed = False
    server.unconfirmed = {}
    server.lease_end = None
    server.resuming = ()
    for other in state.servers.values():  # Their last reports may be from before an outage.
        other.raw_wall_s = command.real_s if other is server else 0
    state.membership += 1
    seat_borrowing.close_server_borrows(state, server.name, events)
    upgrades.advance_version(state, upgrades.find_version_after_start(state, command.knows), events)
    if state.version >= flap_damping.SINCE:
        server.penalty = flap_damping.penalty_after_start(server.penalty)
    seat_borrowing.follow_server_absences(state, events)
    if server.starts == 1:
        seat_borrowing.share_seats_with_new_server(state, server.name, events)
    return DONE


@rule_for(RenewLease)
def renew_lease(state: PoolState, command: RenewLease, events: list[Event]) -> CommandOutcome:
    """Renew a server's lease, and advance the pool clock.

    Only an active server that is not being removed can renew its lease.
    """
    server = state.servers.get(command.server)
    if server is None or not server.is_active or server.incarnation != command.incarnation:
        return STALE
    if server.removing:
        return STALE  # Let its lease expire, so that it stops granting seats.
    if command.serial <= server.lease_serial:
        return NO_EFFECT
    server.lease_serial = command.serial
    server.in_use = dict(command.in_use)
    server.products = command.products
    server.waiting = dict(command.waiting)
    server.lingering = dict(command.lingering) if state.version >= _LINGERING_SINCE else {}
    if state.version >= _OUTAGE_REPORTS_SINCE:
        server.unconfirmed = dict(command.unconfirmed)
        server.lease_end = command.lease_end
        server.resuming = command.resuming
        state.is_new = state.is_new and not command.first_use
    server.wall_s = command.wall_s
    server.raw_wall_s = command.real_s
    server.slow_disk = command.slow_disk
    server.penalty = flap_damping.penalty_after_renewal(server.penalty)
    events.append(command)
    pool_clock.advance_pool_clock(state, events)
    return DONE


@rule_for(ServerDown)
def mark_server_down(state: PoolState, command: ServerDown, events: list[Event]) -> CommandOutcome:
    """Mark a server as down, unless it has renewed its lease since the leader started waiting."""
    server = state.servers.get(command.server)
    if (
        server is None
        or not server.is_active
        or server.incarnation != command.incarnation
        or server.lease_serial != command.lease_serial
    ):
        return NO_EFFECT
    server.status = ServerStatus.DOWN
    server.down_index = state.index
    server.resuming = ()
    server.waiting = {}
    server.quota_turns = {}
    server.offers = {}
    server.demand = ()
    membership.clear_preferred_leader(state, server)
    state.membership += 1
    events.append(command)
    seat_borrowing.close_server_borrows(state, server.name, events)
    seat_borrowing.follow_server_absences(state, events)
    return DONE


@rule_for(Reclaim)
def reclaim_server_seats(state: PoolState, command: Reclaim, events: list[Event]) -> CommandOutcome:
    """Make a failed server's seats available to its peers.

    This has no effect unless the server has stayed down since the log index `down_index`.
    """
    server = state.servers.get(command.server)
    if server is None or server.reclaimed or server.down_index != command.down_index:
        return NO_EFFECT
    if server.status is not ServerStatus.DOWN:
        return NO_EFFECT
    server.reclaimed = True
    server.unconfirmed = {}
    server.in_use = {}
    server.products = ()
    server.lingering = {}
    if state.version >= admission.SINCE:  # Bookings get their steps' license terms back first.
        bookings.reclaim_job_step_seats(state, server.name)
    quota.release_server_quota_claims(state, server.name, events)
    if state.version < admission.SINCE:
        bookings.reclaim_job_step_seats(state, server.name)
    events.append(command)
    for seats in state.table.features.values():
        if seats.retire_excess_seats(state.reclaimable_servers()):
            events.append(AllocationsChanged(seats.feature))
        seat_borrowing.distribute_available_seats(state, seats, events)
    if server.drained:
        seat_borrowing.free_server_seats(state, server.name, events)
    return DONE
