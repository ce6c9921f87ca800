"""Finding out whether the server at which a request waits has failed.

A client cannot tell a hung server from a busy one. The pool can, because a busy server keeps its
lease. A waiting request therefore asks the pool which servers are down, with a heartbeat without
tokens, which servers of every release answer with their list.

The pool cannot see that a client has lost its route to a server, but the client's connections fail.
Through an HTTP proxy they do not, so there a server is also left if only its peers keep answering.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine
from typing import Any

import msgspec

from licraft.client.clock import Clock
from licraft.client.network.answers import RetryableFailure, classify_response
from licraft.client.network.hedging import HedgedSender
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.tasks import end, wait_for_any_task
from licraft.schema.checkouts import HeartbeatAnswer, HeartbeatRequest

PERIOD_S = 3.0
"""How often a waiting request asks the pool, unless it is one of a crowd."""
OUTAGE_PERIOD_S = 15.0
"""The same after an outage, when all clients return at once. Asking needs a second connection."""
MAX_PERIOD_S = 20.0
_MAX_SILENCE_S = 3.0
"""When the next server is asked at the latest. Jobs must pass two hung servers within 30 s."""
_MAX_MISSES = 2
"""How often in a row a peer may answer in place of a server that is reached through a proxy."""
_REQUESTS_PER_S = 50
"""How often the requests in one queue ask in total."""


def find_period_s(queue_length: int) -> float:
    """Return how often a request in a queue of this length asks the pool."""
    return min(max(PERIOD_S, queue_length / _REQUESTS_PER_S), MAX_PERIOD_S)


class ServerWatch:
    """Watches the server behind one URL while a request waits there."""

    def __init__(
        self,
        transport: Transport,
        selector: ServerSelector,
        sender: HedgedSender,
        clock: Clock,
        url: str,
        period_s: float,
    ) -> None:
        self._transport = transport
        self._selector = selector
        self._sender = sender
        self._clock = clock
        self._url = url
        self._period_s = period_s
        self._down = selector.server_list_for(url).down
        self._misses = 0

    async def wait_for_failure(self, request: asyncio.Task[Any]) -> bool:
        """Return True when the request's server may have failed, or False when the request ends."""
        while not await wait_for_any_task([request], self._period_s * random.uniform(0.8, 1.2)):
            asking = asyncio.create_task(self._has_failed())
            try:
                await wait_for_any_task([request, asking], None)
            finally:
                await end([asking])
            if not request.done() and asking.result():
                return True
        return False

    async def _has_failed(self) -> bool:
        """Ask the server, or else its peers. Without a proxy, silence alone proves nothing."""
        url = self._url
        selector = self._selector
        version = selector.server_list_for(url).version
        body = msgspec.json.encode(HeartbeatRequest(tokens=[], servers_version=version))
        is_disconnected = is_heard = False

        def send(
            to: str, gate: SingleServerLatch
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            wait_s = self._period_s
            return self._transport.request(
                "POST", to, "/v1/heartbeats", body, read_timeout_s=wait_s, repeat=True, gate=gate
            )

        def read(outcome: ReceivedResponse | NoResponse) -> bool | None:
            nonlocal is_disconnected, is_heard
            if isinstance(outcome, NoResponse) and outcome.url == url and not outcome.late:
                is_disconnected = True  # The waiting request's connection is probably dead too.
            response = classify_response(outcome, HeartbeatAnswer)
            if isinstance(response, (HeartbeatAnswer, RetryableFailure)):
                selector.update_server_list(response.servers, outcome.url)
            is_answered = isinstance(response, HeartbeatAnswer)
            if is_answered and outcome.url == url:
                is_heard = True
            return True if is_answered and selector.is_same_pool(outcome.url, url) else None

        urls = selector.iter_servers(self._clock, url, trust_home=True)
        silence_s = min(self._period_s / 3, _MAX_SILENCE_S)
        if not await self._sender.send_with_failover(urls, send, read, [], silence_s):
            return is_disconnected
        servers = selector.server_list_for(url)
        if selector.is_direct(url):
            self._misses = 0 if is_heard else self._misses + 1
            if self._transport.has_proxy and self._misses >= _MAX_MISSES:
                return True
            return is_disconnected or any(servers.named[name] == url for name in servers.down)
        # Behind a load balancer, any server that has just failed may have the request.
        before, self._down = self._down, servers.down
        return is_disconnected or bool(servers.down - before)


async def is_server_hung(
    transport: Transport, url: str, task: asyncio.Task[Any], quiet_s: float, timeout_s: float
) -> bool:
    """Return whether a server that was sent a checkout request appears to be hung.

    If the request gets no response within `quiet_s`, a health check is sent too. The server is
    considered hung if it responds to neither within a further `timeout_s`.
    """
    if await wait_for_any_task([task], quiet_s):
        return False
    looking = asyncio.create_task(
        transport.request("GET", url, "/healthz", read_timeout_s=timeout_s, repeat=True)
    )
    try:
        await wait_for_any_task([task, looking], timeout_s)
        lives = looking.done() and isinstance(looking.result(), ReceivedResponse)
        return not lives and not task.done()
    finally:
        await end([looking])
