"""Invariants that the replicated state satisfies after every log entry.

A server that detects a violation stops.
"""

from collections import Counter
from collections.abc import Iterator

from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import count_idle_held_seats


def check_invariants(state: PoolState) -> list[str]:
    """Return one message for each invariant that `state` violates."""
    features = state.table.features.values()
    faults = [fault for seats in features if (fault := seats.find_inconsistency())]
    for seats in features:
        faults += _check_allocations(state, seats)
    faults += _check_pool_held_seats(state)
    faults += _check_level_groups(state)
    for name, server in state.servers.items():
        if server.name != name:
            faults.append(f"{name}: filed under another server's name")
        faults += _check_server_status(server)
        faults += _check_checkout_move_history(state, server)
    if broken := state.audit.find_inconsistency():
        faults.append(broken)
    if state.is_formed and not state.voters:
        faults.append("no server of the pool counts in a majority")
    first = state.preferred_leader
    if first and (first not in state.servers or not state.servers[first].may_grant):
        faults.append(f"{first} is to lead, and may not")
    return faults


def _check_server_status(server: ServerState) -> Iterator[str]:
    """Check that a server's status agrees with its `down_index`, `reclaimed` and `drained`."""
    name = server.name
    status = server.status
    if (status is ServerStatus.DOWN) != (server.down_index > 0):
        yield f"{name}: {status} with down index {server.down_index}"
    if server.witness and not server.drained:
        yield f"{name}: a witness, and not drained"
    if server.reclaimed and status is not ServerStatus.DOWN:
        yield f"{name}: reclaimed while {status}"
    if server.is_active and (status is ServerStatus.DRAINING) is not server.drained:
        yield f"{name}: {status} and {'' if server.drained else 'not '}drained"


def _check_allocations(state: PoolState, seats: FeatureSeats) -> Iterator[str]:
    """Check that only pool members have seats, and only servers that may grant seats borrow."""
    for holder, count in seats.allocations.items():
        server = state.servers.get(holder)
        if server is None:
            yield f"{seats.feature}: held by {holder}, which is no server of the pool"
        elif count and server.drained and server.has_reclaimable_seats:
            yield f"{seats.feature}: {count} left at {holder}, which is drained and available"
        elif count and server.status is ServerStatus.JOINING:
            yield f"{seats.feature}: {count} at {holder}, which has not joined yet"
    for borrower in seats.pending:
        if borrower not in state.servers or not state.servers[borrower].may_grant:
            yield f"{seats.feature}: borrowed by {borrower}, which may not grant"


def _check_pool_held_seats(state: PoolState) -> Iterator[str]:
    """Check each feature's total of offline and booked seats against `state.pool_held`.

    `state.pool_held` lists the individual offline checkouts and booked seats.
    """
    holding = count_idle_held_seats(state.pool_held)
    for feature, seats in state.table.features.items():
        count = holding.pop(feature, 0)
        if count != seats.pool_held - seats.leveled:
            yield f"{feature}: {seats.pool_held - seats.leveled} seats are kept, for {count}"
    for feature, count in holding.items():
        if count:
            yield f"{feature}: {count} seats are kept, and there are none"


def _check_level_groups(state: PoolState) -> Iterator[str]:
    """Check that the pool holds each group's charge, and that its members' claims add up to it."""
    quotas = state.quotas
    charged = Counter[str]()
    for name, group in quotas.groups.items():
        charged[group.feature] += group.units
        if not group.members or tuple(quotas.list_members(name)) != group.members:
            yield f"group {name}: its members {group.members} do not all have a claim"
        elif (claimed := sum(quotas.claims[id].count for id in group.members)) != group.units:
            yield f"group {name}: holds {group.units} units, and its members claim {claimed}"
    leveled = Counter({name: seats.leveled for name, seats in state.table.features.items()})
    if charged != leveled:
        yield f"groups hold {dict(+charged)}, and the table has {dict(+leveled)} for them"


def _check_checkout_move_history(state: PoolState, server: ServerState) -> Iterator[str]:
    """Check the history of checkouts that moved away from `server`.

    Each move of a checkout has a higher log index than its previous move. The path of a checkout
    therefore has no cycle, and ends at the only server that may have it in its ledger.
    """
    name = server.name
    if server.moved_index > state.index:
        yield f"{name}: moved at {server.moved_index}, after log index {state.index}"
    for id, (to, index) in server.moved_checkouts.items():
        new = state.servers.get(to)
        if to == name or not 0 < index <= state.index:
            yield f"{name}: {id} gone to {to} at {index}, by log index {state.index}"
        elif not to:
            continue  # It moved to the pool, for offline use or a booking.
        elif new is None:
            if to not in state.past_names:
                yield f"{name}: {id} gone to {to}, which was never a server of the pool"
        elif new.moved_index < index:
            yield f"{name}: {id} gone to {to} at {index}, where the last came at {new.moved_index}"
        elif id in new.moved_checkouts and new.moved_checkouts[id][1] < index:
            yield f"{name}: {id} gone to {to} at {index}, and on from there before"
