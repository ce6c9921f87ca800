"""Lets a request see the changes that its client has just made through another server.

Behind a load balancer, a request may reach a follower that has not yet applied the log entry of the
previous request. The follower therefore first catches up with the leader. This is best effort: if
no leader responds promptly, the request proceeds anyway.
"""

from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.consensus.rpc_batcher import RpcBatcher
from licraft.server.context import ServerContext

_TIMEOUT_S = 0.5

APPLIED_INDEX_RPC: Rpc[list[None], list[int | None]] = Rpc(
    b"applied?", msgpack_codec(list[None]), msgpack_codec(list[int | None])
)
"""Returns the index of the last log entry that the server has applied, for each waiting request."""


class ReadBarrier:
    """Makes a follower wait until it has applied as much of the log as the leader has."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._batcher = RpcBatcher(context, APPLIED_INDEX_RPC)
        context.peers.register(APPLIED_INDEX_RPC, self._report_applied_index)

    def _report_applied_index(self, _sender: str, requests: list[None]) -> list[int | None]:
        return [self._context.state.index] * len(requests)

    async def wait(self) -> None:
        """Wait for the entries that the leader has applied by now, for at most a second."""
        context = self._context
        leader = context.engine.status().leader
        if leader and leader != context.name and self._batcher.can_reach(leader):
            index = await self._batcher.submit(leader, None) or 0
            await context.wait_until(lambda: context.state.index >= index, _TIMEOUT_S)
