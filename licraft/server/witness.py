"""Publishes this server's `witness` setting in the replicated state.

A witness votes, but holds no seats and does not stay the leader. It is a permanently drained
server, so `draining` moves its seats, clients and leadership. Recording the role lets the pool tell
it from a drain: a witness is left out of the server list for clients, and is not an alert.
"""

from licraft.core.log.commands import SetWitness
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext

_RETRY_S = 0.5


class WitnessPublisher:
    """Keeps this server's `ServerState.witness` equal to its setting."""

    def __init__(self, context: ServerContext, lease: ServerLease) -> None:
        self._context = context
        self._lease = lease
        self._timer = IntervalTimer(_RETRY_S)

    def tick(self) -> None:
        """Propose the role if the pool has recorded a different one."""
        context = self._context
        me = self._lease.member
        wanted = self._lease.is_witness
        if me is None or me.removing or me.witness == wanted:
            return
        if self._timer.start_if_due(context.now()):
            context.proposer.try_commit_once(SetWitness(me.name, wanted))
