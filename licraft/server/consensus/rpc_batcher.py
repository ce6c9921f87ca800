"""Batching of the RPCs that client requests trigger.

A peer connection allows only a limited number of pending RPCs, and lease renewals need one of them.
A burst of client requests must not use them up, so at most one batch per peer is in flight.
"""

import asyncio
from collections import deque
from collections.abc import Coroutine, Iterable
from typing import Any

from licraft.server.consensus.rpc import Rpc
from licraft.server.context import ServerContext

_MAX_BATCH = 500
_MAX_TIMEOUT_S = 0.5


class RpcBatcher[ItemT, ResultT]:
    """Sends items to peers with an RPC that takes a list and returns one result for each item."""

    def __init__(self, context: ServerContext, rpc: Rpc[list[ItemT], list[ResultT | None]]) -> None:
        self._context = context
        self._rpc = rpc
        self._queued: dict[str, deque[tuple[ItemT, asyncio.Future[ResultT | None]]]] = {}

    @property
    def _timeout_s(self) -> float:
        return min(_MAX_TIMEOUT_S, self._context.state.lease_s / 3)

    async def run_in_time(self, coroutines: Iterable[Coroutine[Any, Any, None]]) -> None:
        """Do the work for a received batch, but return in time for its sender.

        One slow item must not fail the whole batch. Its work continues, but its result is None.
        """
        if tasks := [self._context.tasks.start_detached(each) for each in coroutines]:
            await asyncio.wait(tasks, timeout=self._timeout_s / 2)

    def can_reach(self, server: str) -> bool:
        """Return whether `server` is connected, and has entered service at least once."""
        member = self._context.state.servers.get(server)
        return bool(member and member.starts) and server in self._context.raft_status().connected

    def submit(self, server: str, item: ItemT) -> asyncio.Future[ResultT | None]:
        """Queue an item. The future's result is None if the server does not respond in time."""
        result: asyncio.Future[ResultT | None] = asyncio.get_running_loop().create_future()
        if server not in self._queued:
            self._queued[server] = deque()
            self._context.tasks.start_detached(self._send_queued(server))
        self._queued[server].append((item, result))
        return result

    async def _send_queued(self, server: str) -> None:
        queued = self._queued[server]
        context = self._context
        try:
            while queued:
                items = [queued[index][0] for index in range(min(len(queued), _MAX_BATCH))]
                results = await context.peers.try_call(server, self._rpc, items, self._timeout_s)
                if results is None or len(results) != len(items):
                    return  # The items behind this batch do not wait for a second timeout.
                for result in results:
                    _resolve(queued.popleft()[1], result)
        finally:
            del self._queued[server]
            for _, future in queued:
                _resolve(future, None)


def _resolve[ResultT](future: asyncio.Future[ResultT | None], result: ResultT | None) -> None:
    if not future.done():  # The client may have disconnected.
        future.set_result(result)
