"""Servers join and leave the pool.

A server joins by `AddServer`, after which it receives the log, and `PromoteServer`, from which on
it counts in majorities. It leaves by `RemoveServer`, after which its lease runs out, then goes
down and is reclaimed like any lost server, and by `DropServer`.

Each of these four changes the set of voters by one server at most. That lets the engine take them
one at a time without two majorities that do not meet (Ongaro's thesis, 4.1).

The name of a server that has left is not used again. A server that was cut off before would take
the vote of the new one for that of the old one, and there could be two leaders.
"""

from __future__ import annotations

from licraft.core.commands import (
    AddServer,
    Drain,
    DropServer,
    FormPool,
    Member,
    MoveServer,
    PreferLeader,
    PromoteServer,
    RemoveServer,
)
from licraft.core.events import Event, MembersChanged
from licraft.core.outcomes import DONE, NO_EFFECT, Code, Outcome, refused
from licraft.core.rules import borrows
from licraft.core.rules.registry import applies
from licraft.core.state import PoolState, ServerState, ServerStatus

MAX_SERVERS = 9
MAX_PAST_NAMES = 1000


@applies(FormPool)
def form_pool(state: PoolState, command: FormPool, events: list[Event]) -> Outcome:
    """Make the pool. Several servers may propose it: the first counts."""
    if state.formed or not command.members:
        return NO_EFFECT
    state.pool = command.pool
    state.secret = command.secret
    state.pool_key = command.pool_key
    state.lease_s = command.lease_s
    state.ttl_s = command.ttl_s
    state.drift = command.drift
    state.servers = {m.name: ServerState(m.name, m.api, m.peer) for m in command.members}
    _count_change(state)
    events.append(command)
    return DONE


@applies(AddServer)
def add_server(state: PoolState, command: AddServer, events: list[Event]) -> Outcome:
    """Add a server, last in priority, unless its name or an address of it is taken."""
    new = command.member
    known = state.servers.get(new.name)
    if known is not None:
        same = (known.api, known.peer) == (new.api, new.peer) and not known.removing
        return NO_EFFECT if same else refused(Code.INVALID_REQUEST)
    if not state.formed or not new.name:
        return NO_EFFECT
    if new.name in state.past_names:
        return refused(Code.INVALID_REQUEST)
    if _is_taken(state, new):
        return refused(Code.INVALID_REQUEST)
    if len(state.servers) >= MAX_SERVERS or len(state.past_names) >= MAX_PAST_NAMES:
        return refused(Code.LIMIT_REACHED)
    server = ServerState(new.name, new.api, new.peer, status=ServerStatus.JOINING)
    state.servers[new.name] = server
    return _changed(state, server, events)


@applies(MoveServer)
def move_server(state: PoolState, command: MoveServer, events: list[Event]) -> Outcome:
    """Take over the new addresses of a server, unless another one has one of them."""
    new = command.member
    server = state.servers.get(new.name)
    if server is None:
        return refused(Code.NOT_FOUND)
    if (server.api, server.peer) == (new.api, new.peer):
        return NO_EFFECT
    if _is_taken(state, new):
        return refused(Code.INVALID_REQUEST)
    server.api, server.peer = new.api, new.peer
    return _changed(state, server, events)


@applies(PromoteServer)
def promote_server(state: PoolState, command: PromoteServer, events: list[Event]) -> Outcome:
    """Count a joining server in majorities."""
    server = state.servers.get(command.server)
    if server is None:
        return refused(Code.NOT_FOUND)
    if server.status is not ServerStatus.JOINING or server.removing:
        return NO_EFFECT
    server.status = ServerStatus.NEW
    return _changed(state, server, events)


@applies(RemoveServer)
def remove_server(state: PoolState, command: RemoveServer, events: list[Event]) -> Outcome:
    """Begin to remove a server, unless it is the last one that counts in majorities."""
    server = state.servers.get(command.server)
    if server is None:
        return refused(Code.NOT_FOUND)
    if server.removing:
        return NO_EFFECT
    if server.votes and state.voters == [server.name]:
        return refused(Code.LIMIT_REACHED)
    server.removing = True
    stop_preferring(state, server)
    borrows.drop_borrows(state, server.name, events)
    return _changed(state, server, events)


@applies(DropServer)
def drop_server(state: PoolState, command: DropServer, events: list[Event]) -> Outcome:
    """Finish the removal of a server; the seats in its name go to the free pool."""
    server = state.servers.get(command.server)
    if server is None:
        return refused(Code.NOT_FOUND)
    if not server.may_be_dropped:
        return NO_EFFECT
    state.past_names += (server.name,)
    del state.servers[server.name]
    _count_change(state)
    borrows.empty(state, server.name, events)
    for seats in state.table.features.values():
        seats.limits.pop(server.name, None)
        if seats.target is not None:
            seats.target.pop(server.name, None)
    events.append(MembersChanged(server.name, ""))
    return DONE


@applies(Drain)
def drain(state: PoolState, command: Drain, events: list[Event]) -> Outcome:
    """Begin or end to drain a server. It gives away its seats by itself, as they come free."""
    server = state.servers.get(command.server)
    if server is None:
        return refused(Code.NOT_FOUND)
    if server.removing:
        return refused(Code.INVALID_REQUEST)
    if server.drained is command.on:
        return NO_EFFECT
    server.drained = command.on
    if server.acts:
        server.status = ServerStatus.DRAINING if command.on else ServerStatus.UP
    stop_preferring(state, server)
    state.membership += 1
    if server.drained:
        borrows.drop_borrows(state, server.name, events)
        if server.available:
            borrows.empty(state, server.name, events)
    events.append(MembersChanged(server.name, server.state_name))
    return DONE


@applies(PreferLeader)
def prefer_leader(state: PoolState, command: PreferLeader, events: list[Event]) -> Outcome:
    """Put a server first in priority, if it may lead."""
    server = state.servers.get(command.server)
    if server is None or not server.may_grant:
        return NO_EFFECT
    state.preferred_leader = command.server
    events.append(command)
    return DONE


def stop_preferring(state: PoolState, server: ServerState) -> None:
    """Forget an administrator's wish that a server lead, which it may not do any more."""
    if state.preferred_leader == server.name:
        state.preferred_leader = ""


def _is_taken(state: PoolState, new: Member) -> bool:
    """Whether another server has an address of this one."""
    others = [server for server in state.servers.values() if server.name != new.name]
    return any(other.api == new.api or other.peer == new.peer for other in others)


def _changed(state: PoolState, server: ServerState, events: list[Event]) -> Outcome:
    _count_change(state)
    events.append(MembersChanged(server.name, server.state_name))
    return DONE


def _count_change(state: PoolState) -> None:
    state.members_index = state.index
    state.membership += 1
