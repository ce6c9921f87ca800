"""Rules for servers that join and leave the pool.

A server joins in two steps: after `AddServer` it receives the log, and after `PromoteServer` it
votes. It leaves in two steps: after `RemoveServer` its lease expires, and it is marked down and
reclaimed like any failed server; `DropServer` then deletes it.

Each of these four commands changes the set of voters by at most one server. The engine can
therefore apply them one at a time without ever allowing two disjoint majorities (Ongaro's thesis,
section 4.1).

A server that is added under the name of a removed server is the next *generation* of that name, and
a different Raft node. Otherwise a server that was partitioned before the removal would mistake the
new server's vote for the old one's, which could produce two leaders. `BindServer` ties such a
generation to one data directory before it can vote.
"""

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import (
    AddServer,
    BindServer,
    Drain,
    DropServer,
    FormPool,
    Member,
    MoveServer,
    PreferLeader,
    PromoteServer,
    RemoveServer,
    SetLeaderPriority,
    SetPublicUrl,
    SetWitness,
)
from licraft.core.log.events import Event, MembersChanged
from licraft.core.pool.state import NEW_POOL_GRACE_S, PoolState, ServerState, ServerStatus
from licraft.core.rules import seat_borrowing, upgrades
from licraft.core.rules.registry import rule_for

MAX_SERVERS = 9
MAX_PAST_NAMES = 1000
_INHERITS_SETTINGS_SINCE = 6
"""The state version from which a server inherits the settings of a removed one with its name."""


@rule_for(FormPool)
def form_pool(state: PoolState, command: FormPool, events: list[Event]) -> CommandOutcome:
    """Bootstrap the pool. If several servers propose this, only the first proposal takes effect."""
    if state.is_formed or not command.members:
        return NO_EFFECT
    state.pool = command.pool
    state.secret = command.secret
    state.pool_key = command.pool_key
    state.lease_s = command.lease_s
    state.ttl_s = command.ttl_s
    state.drift = command.drift
    state.servers = {m.name: ServerState(m.name, m.api, m.peer) for m in command.members}
    if command.version >= upgrades.SINCE:
        upgrades.advance_version(state, command.version, events)
        state.grace_s = NEW_POOL_GRACE_S
        state.is_new = True
    _record_membership_change(state)
    events.append(command)
    return DONE


@rule_for(AddServer)
def add_server(state: PoolState, command: AddServer, events: list[Event]) -> CommandOutcome:
    """Add a server, unless its name or one of its addresses is taken."""
    new = command.member
    known = state.servers.get(new.name)
    if known is not None:
        same = (known.api, known.peer) == (new.api, new.peer) and not known.removing
        return NO_EFFECT if same else refused_outcome(DenialCode.INVALID_REQUEST)
    if not state.is_formed or not new.name:
        return NO_EFFECT
    if new.name in state.past_names and state.version < BindServer.SINCE:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if _is_address_taken(state, new):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if len(state.servers) >= MAX_SERVERS or len(state.past_names) >= MAX_PAST_NAMES:
        return refused_outcome(DenialCode.LIMIT_REACHED)
    server = ServerState(new.name, new.api, new.peer, status=ServerStatus.JOINING)
    if removed := state.last_removed_generation(new.name):
        # To the seat protocol, this is a reclaimed server that returns with an empty ledger. Its
        # incarnations and moves must continue above the old ones, which the log index exceeds.
        server.generation = removed + 1
        server.base_incarnation = server.moved_index = state.index
    state.servers[new.name] = server
    return _emit_members_changed(state, server, events)


@rule_for(BindServer)
def bind_server(state: PoolState, command: BindServer, events: list[Event]) -> CommandOutcome:
    """Tie a later generation of a server name to a data directory, unless it has been promoted."""
    server = state.servers.get(command.server)
    if (
        server is None
        or server.status is not ServerStatus.JOINING
        or not 1 < server.generation == command.generation
        or command.directory_id in ("", server.directory_id)
    ):
        return NO_EFFECT
    server.directory_id = command.directory_id
    _record_membership_change(state)
    return DONE


@rule_for(MoveServer)
def update_server_addresses(
    state: PoolState, command: MoveServer, events: list[Event]
) -> CommandOutcome:
    """Update a server's addresses, unless another server already uses one of them."""
    new = command.member
    server = state.servers.get(new.name)
    if server is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if (server.api, server.peer) == (new.api, new.peer):
        return NO_EFFECT
    if _is_address_taken(state, new):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    server.api = new.api
    server.peer = new.peer
    return _emit_members_changed(state, server, events)


@rule_for(SetPublicUrl)
def set_public_url(state: PoolState, command: SetPublicUrl, events: list[Event]) -> CommandOutcome:
    """Record a server's public URL, and give the clients' server list a new version."""
    server = state.servers.get(command.server)
    if server is None or server.public_url == command.url:
        return NO_EFFECT
    server.public_url = command.url
    state.membership += 1
    events.append(command)
    return DONE


@rule_for(PromoteServer)
def promote_server(state: PoolState, command: PromoteServer, events: list[Event]) -> CommandOutcome:
    """Make a newly added server a voting member of the Raft cluster."""
    server = state.servers.get(command.server)
    if server is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if server.status is not ServerStatus.JOINING or server.removing:
        return NO_EFFECT
    if server.generation > 1 and not server.directory_id:
        return NO_EFFECT  # This was proposed for an earlier generation.
    server.status = ServerStatus.NEW
    return _emit_members_changed(state, server, events)


@rule_for(RemoveServer)
def remove_server(state: PoolState, command: RemoveServer, events: list[Event]) -> CommandOutcome:
    """Start removing a server, unless it is the last voter that can hold seats."""
    server = state.servers.get(command.server)
    if server is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if server.removing:
        return NO_EFFECT
    if server.is_voter and not state.has_seat_server_besides(server.name):
        return refused_outcome(DenialCode.LIMIT_REACHED)
    server.removing = True
    clear_preferred_leader(state, server)
    seat_borrowing.close_server_borrows(state, server.name, events)
    return _emit_members_changed(state, server, events)


@rule_for(DropServer)
def finish_server_removal(
    state: PoolState, command: DropServer, events: list[Event]
) -> CommandOutcome:
    """Finish removing a server, and move its allocations to the free pool."""
    server = state.servers.get(command.server)
    if server is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if not server.can_finish_removal:
        return NO_EFFECT
    state.past_names += (server.name,)
    del state.servers[server.name]
    _record_membership_change(state)
    seat_borrowing.free_server_seats(state, server.name, events)
    for seats in state.table.features.values() if state.version < _INHERITS_SETTINGS_SINCE else ():
        seats.limits.pop(server.name, None)
        if seats.target is not None:
            seats.target.pop(server.name, None)
    events.append(MembersChanged(server.name, ""))
    version = upgrades.find_common_version(state)
    if version > state.version and version >= upgrades.SINCE:
        upgrades.advance_version(state, version, events)
        seat_borrowing.follow_server_absences(state, events)
    return DONE


@rule_for(Drain)
def set_draining(state: PoolState, command: Drain, events: list[Event]) -> CommandOutcome:
    """Start or stop draining a server. A draining server releases its seats as they become free."""
    server = state.servers.get(command.server)
    if server is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if server.removing or (server.witness and not command.on):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if server.drained is command.on:
        return NO_EFFECT
    return _set_drained(state, server, command.on, events)


@rule_for(SetWitness)
def set_witness(state: PoolState, command: SetWitness, events: list[Event]) -> CommandOutcome:
    """Change whether a server is a witness. At least one voter must remain that is not."""
    server = state.servers.get(command.server)
    if server is None or server.removing or server.witness is command.on:
        return NO_EFFECT
    if command.on and not state.has_seat_server_besides(server.name):
        return refused_outcome(DenialCode.LIMIT_REACHED)
    server.witness = command.on
    state.members_index = state.index  # The order of the voters for elections has changed.
    return _set_drained(state, server, command.on, events)


def _set_drained(
    state: PoolState, server: ServerState, drained: bool, events: list[Event]
) -> CommandOutcome:
    server.drained = drained
    if server.is_active:
        server.status = ServerStatus.DRAINING if drained else ServerStatus.UP
    clear_preferred_leader(state, server)
    state.membership += 1
    if server.drained:
        seat_borrowing.close_server_borrows(state, server.name, events)
    seat_borrowing.follow_server_absences(state, events)
    if server.drained and server.has_reclaimable_seats:
        seat_borrowing.free_server_seats(state, server.name, events)
    events.append(MembersChanged(server.name, server.state_name))
    return DONE


@rule_for(PreferLeader)
def prefer_leader(state: PoolState, command: PreferLeader, events: list[Event]) -> CommandOutcome:
    """Make a server the preferred leader, if it is eligible to lead."""
    server = state.servers.get(command.server)
    if server is None or not server.may_grant:
        return NO_EFFECT
    state.preferred_leader = command.server
    events.append(command)
    return DONE


@rule_for(SetLeaderPriority)
def set_leader_priority(
    state: PoolState, command: SetLeaderPriority, events: list[Event]
) -> CommandOutcome:
    """Reorder the leader priority list. `state.servers` keeps its order, so no seat moves."""
    named = command.servers
    if any(name not in state.servers for name in named):
        return refused_outcome(DenialCode.NOT_FOUND)
    if not named or len(set(named)) < len(named) or any(state.servers[n].witness for n in named):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    others = (server.name for server in state.servers_by_priority if server.name not in named)
    state.preferred_leader = ""
    replace_priority(state, (*named, *others), events)
    return DONE


def replace_priority(state: PoolState, priority: tuple[str, ...], events: list[Event]) -> None:
    """Store a leader priority list, and announce its order to the Raft engine and to clients."""
    state.priority = priority
    _record_membership_change(state)
    events.append(SetLeaderPriority(priority))


def clear_preferred_leader(state: PoolState, server: ServerState) -> None:
    """Clear the preferred leader if it is `server`, which is no longer eligible to lead."""
    if state.preferred_leader == server.name:
        state.preferred_leader = ""


def _is_address_taken(state: PoolState, new: Member) -> bool:
    """Return whether another server already uses the API or peer address of `new`.

    Servers may share the API URL of a load balancer: one that several of them already have, or
    that is the public URL.
    """
    others = [server for server in state.servers.values() if server.name != new.name]
    same_url = [other for other in others if other.api == new.api]
    is_shared = state.version >= SetPublicUrl.SINCE and (
        len(same_url) > 1 or any(other.public_url == new.api for other in others)
    )
    return (bool(same_url) and not is_shared) or any(other.peer == new.peer for other in others)


def _emit_members_changed(
    state: PoolState, server: ServerState, events: list[Event]
) -> CommandOutcome:
    _record_membership_change(state)
    events.append(MembersChanged(server.name, server.state_name))
    return DONE


def _record_membership_change(state: PoolState) -> None:
    state.members_index = state.index
    state.membership += 1
