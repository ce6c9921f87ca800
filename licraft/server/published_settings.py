"""Publishes those of a server's settings that the whole pool must know."""

from licraft.core.log.commands import SetPublicUrl, SetWitness
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext

_URL_RETRY_S = 1.0
_WITNESS_RETRY_S = 0.5


class PublicUrlPublisher:
    """Keeps this server's `ServerState.public_url` equal to its setting.

    Each server sends clients its own setting. A client ignores a server list unless its version is
    higher than the one that it has, and that version comes from the replicated state. Committing
    each change therefore gives running clients the new URL for failover. It also lets every server
    see whether the others disagree.
    """

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._timer = IntervalTimer(_URL_RETRY_S)

    def tick(self) -> None:
        """Propose the setting if the pool has recorded a different one."""
        context = self._context
        url = context.reloadable.public_url
        own = context.state.servers.get(context.name)
        if own is not None and own.public_url != url and self._timer.start_if_due(context.now()):
            context.proposer.submit(SetPublicUrl(context.name, url))


class WitnessPublisher:
    """Keeps this server's `ServerState.witness` equal to its setting.

    A witness votes, but holds no seats and does not stay the leader. It is a permanently drained
    server, so `draining` moves its seats, clients and leadership. Recording the role lets the pool
    distinguish it from a drain: a witness is omitted from the clients' server list, and raises no
    alert.
    """

    def __init__(self, context: ServerContext, lease: ServerLease) -> None:
        self._context = context
        self._lease = lease
        self._timer = IntervalTimer(_WITNESS_RETRY_S)

    def tick(self) -> None:
        """Propose the role if the pool has recorded a different one."""
        context = self._context
        me = self._lease.member
        wanted = self._lease.is_witness
        if me is None or me.removing or me.witness == wanted:
            return
        if self._timer.start_if_due(context.now()):
            context.proposer.try_commit_once(SetWitness(me.name, wanted))
