"""Publishes this server's `public_url` setting in the replicated state.

Each server sends clients its own setting. A client ignores a server list unless its version is
higher than the one that it has, and that version comes from the replicated state. Committing each
change therefore gives running clients the new URL for failover. It also lets every server see
whether the others disagree.
"""

from licraft.core.log.commands import SetPublicUrl
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext

_RETRY_S = 1.0


class PublicUrlPublisher:
    """Keeps this server's `ServerState.public_url` equal to its setting."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._timer = IntervalTimer(_RETRY_S)

    def tick(self) -> None:
        """Propose the setting if the pool has recorded a different one."""
        context = self._context
        url = context.reloadable.public_url
        own = context.state.servers.get(context.name)
        if own is not None and own.public_url != url and self._timer.start_if_due(context.now()):
            context.proposer.submit(SetPublicUrl(context.name, url))
