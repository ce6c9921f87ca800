"""Every collection that a peer or a client can grow shrinks again once the pool is idle.

This is checked once, after a run has settled.
"""

from collections.abc import Iterator

from licraft.server.license_server import LicenseServer
from licraft.testing.pool import InProcessPool

MOST_ENTRIES = 1_000
"""The journal is compacted 150 entries after its snapshot, and more may arrive meanwhile."""

MOST_WAITING = 64


def oversized_collections(pool: InProcessPool) -> Iterator[str]:
    """Yield a description of each collection that exceeds its bound."""
    for name in pool.running:
        for what, count, most in _sizes(pool, name, pool.server(name)):
            if count > most:
                yield f"{name} keeps {count} {what}, at most {most}"


def _sizes(pool: InProcessPool, name: str, server: LicenseServer) -> Iterator[tuple[str, int, int]]:
    queues = server.grants.queues.values()
    yield "authorizations", len(server.grants.ledger), 0
    yield "waiting requests", sum(len(queue.waiters) for queue in queues), 0
    yield "commands to be proposed", len(server.proposer._queue) + len(server.proposer._entry), 0
    yield "pending borrows", sum(len(p.pending) for p in server.state.table.features.values()), 0
    yield "claims", len(server.seats.mover._pending_handovers), 0
    yield "adoptions under way", len(server.seats.mover._adoptions), 0
    yield "borrows that were asked for", len(server.leader._solicited_at), MOST_WAITING
    process = pool.engine(name).process
    yield "log entries", len(process.journal), MOST_ENTRIES
    commits = process.node._SyncObj__commandsWaitingCommit
    yield "log indices that proposers wait for", len(commits), MOST_WAITING
    replies = process.node._SyncObj__commandsWaitingReply
    yield "replies that are waited for", len(replies), MOST_WAITING
