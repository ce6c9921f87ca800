"""The server priority list: the order in which clients try the servers."""

from dataclasses import dataclass

from licraft.core.pool.state import PoolState, ServerState, ServerStatus

_ORDER = {
    ServerStatus.UP: 0,
    ServerStatus.DRAINING: 1,
    ServerStatus.NEW: 2,
    ServerStatus.DOWN: 3,
}
_CHANGES = 1 << 20


@dataclass(frozen=True, slots=True)
class PriorityEntry:
    """One server in the priority list."""

    name: str
    api: str
    leads: bool
    status: ServerStatus


def priority_list(state: PoolState, leader: str | None) -> list[PriorityEntry]:
    """Return the servers in the order in which clients should try them.

    The leader comes first, then the other servers that are up, in priority order. Servers that are
    draining or down come last, even if one of them is the leader, because they grant no seats.

    Witnesses and servers that are still joining are omitted. A server that is being removed is
    listed as draining for as long as it is active.
    """
    places = [
        PriorityEntry(
            server.name, server.api, server.name == leader, _server_status_for_clients(server)
        )
        for server in state.servers_by_priority
        if server.status is not ServerStatus.JOINING and not server.witness
    ]
    return sorted(places, key=lambda place: (_ORDER[place.status], not place.leads))


def _server_status_for_clients(server: ServerState) -> ServerStatus:
    return ServerStatus.DRAINING if server.removing and server.is_active else server.status


def priority_list_version(state: PoolState, leader: str | None, raft_term: int) -> int:
    """Return a version number for the ordered list of servers that clients try.

    The number increases whenever the list changes, whichever server computes it.
    """
    return (raft_term * 2 + (leader is not None)) * _CHANGES + state.membership % _CHANGES
