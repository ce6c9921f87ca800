"""Hedged connections: send a request to exactly one server, the first that accepts a connection.

Connecting to a dead host hangs instead of failing. So after `HEDGE_S`, the client also connects to
the next server. It sends the request only on the first connection that is ready, because two
servers that received the same checkout request would both grant seats.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import Any, TypeVar

from msgspec import Struct

from licraft.client.clock import Clock
from licraft.client.network.answers import RetryableFailure, classify_response, is_repeatable
from licraft.client.network.servers import MAX_REPEATS, ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.tasks import (
    LAG_S,
    end,
    wait_for_any_task,
)
from licraft.errors import LicraftError

T = TypeVar("T")

HEDGE_S = 0.3
"""How long to wait for a connection before also connecting to the next server."""
LOOK_S = 0.35
"""The interval between checks that the host processing a request is still alive."""
HANG_S = 0.35
"""How long a server may take to respond before the client suspects that it is hung."""
SLOW_READ_S = 1.5
"""How long a listing may take before it is requested again at what may be the same server."""

Send = Callable[[str, SingleServerLatch], Coroutine[Any, Any, ReceivedResponse | NoResponse]]


class HedgedResult(Struct, frozen=True):
    """The result of sending a request to whichever server accepted a connection first.

    `outcome` is that server's response or failure, or None if no server accepted a connection.
    `passed_over` lists the servers that were skipped. `slower` lists the skipped servers that did
    not fail, but were only slower to connect, perhaps because they are far away.
    """

    outcome: ReceivedResponse | NoResponse | None
    passed_over: tuple[RetryableFailure, ...]
    slower: tuple[str, ...] = ()


class ServerWalk(Iterator[str]):
    """The URLs to which one request is sent in turn: each once, and then those to be repeated.

    Unlike other iterators, it can yield again after it was exhausted.
    """

    def __init__(
        self, urls: Iterator[str], server_selector: ServerSelector, transport: Transport
    ) -> None:
        self._urls = urls
        self._server_selector = server_selector
        self._transport = transport
        self._front: list[str] = []
        self._to_repeat: dict[str, None] = {}
        self._repeats: Counter[str] = Counter()

    def repeat(self, url: str) -> bool:
        """Yield `url` again, last, if it may be a load balancer. Return whether it will be."""
        if self._server_selector.is_direct(url) or self._repeats[url] >= MAX_REPEATS:
            return False
        self._to_repeat[url] = None
        return True

    def put_back(self, urls: Iterable[str]) -> None:
        """Yield `urls` next, because the request was not sent to them after all."""
        self._front[:0] = urls

    def has_next(self) -> bool:
        """Return whether there is a URL to try now."""
        url = next(self, None)
        if url is not None:
            self.put_back([url])
        return url is not None

    def __next__(self) -> str:
        url = self._front.pop(0) if self._front else next(self._urls, None)
        while url is None and self._to_repeat:
            candidate = next(iter(self._to_repeat))
            del self._to_repeat[candidate]
            # A server list may have arrived meanwhile.
            if not self._server_selector.is_direct(candidate):
                url = candidate
                self._repeats[url] += 1
                self._transport.drop_idle_connections(url)
        if url is None:
            raise StopIteration
        return url


class HedgedSender:
    """Sends requests to a pool's servers with failover, and tracks which servers respond.

    It hedges connections: if one server is slow to accept, it also connects to the next.
    """

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        clock: Clock,
        hedge_s: float = HEDGE_S,
    ) -> None:
        self._hedge_s = hedge_s
        self._transport = transport
        self._server_selector = server_selector
        self._clock = clock

    async def send_to_first_reachable(
        self, urls: Iterator[str], gate: SingleServerLatch, send: Send
    ) -> HedgedResult:
        """Send a request to the first server in `urls` that accepts a connection.

        `urls` is an iterator, and the servers that were not tried remain in it.

        Several connections may be opened at once, but only one may carry the request. `send` must
        therefore claim `gate` before it transmits anything, and only the first claim succeeds. If
        this call is canceled, `gate.owner` is the server that may have received the request.
        """
        passed: list[NoResponse] = []
        racing: dict[str, asyncio.Task[ReceivedResponse | NoResponse]] = {}
        more = True
        try:
            while gate.owner is None:
                url = next(urls, None) if more else None
                more = url is not None
                if url is not None and url not in racing:
                    racing[url] = asyncio.create_task(send(url, gate))
                if not racing:
                    return HedgedResult(None, self._record_unreachable(passed))
                news: list[asyncio.Future[Any]] = [gate.entered, *racing.values()]
                await wait_for_any_task(news, self._hedge_s if more else None)
                for url, task in list(racing.items()):
                    if url != gate.owner and task.done():
                        passed.append(_assert_no_response(task.result()))
                        del racing[url]
            outcome = await self._wait_while_host_alive(racing[gate.owner], gate.owner)
            detail = f"no connection within {self._hedge_s:.2g} s"
            slower = tuple(url for url in racing if url != gate.owner)
            passed += [NoResponse(url, 0.0, detail, may_have_arrived=False) for url in slower]
            return HedgedResult(outcome, self._record_unreachable(passed), slower)
        finally:
            await end(racing.values())

    async def send_with_failover(
        self,
        urls: Iterator[str],
        send: Send,
        handle_outcome: Callable[[ReceivedResponse | NoResponse], T | None],
        refusals: list[RetryableFailure],
        pause_s: float | None,
        backoff: float = 2.0,
        silence_s: float = 0.0,
    ) -> T | None:
        """Try the servers in turn until `handle_outcome` returns a result other than None.

        If `pause_s` is given, the next server is tried in parallel after that delay; use this only
        for requests that are safe to execute on two servers. Failures of unreachable servers are
        appended to `refusals`.

        A possible load balancer is tried again after a failure and, with `pause_s`, after a
        silence of at least `silence_s`. Each further silence must be `backoff` times as long.
        """
        walk = self.start_walk(urls)
        running: dict[asyncio.Task[T | None], SingleServerLatch] = {}

        async def ask_next(gate: SingleServerLatch) -> T | None:
            reached = await self.send_to_first_reachable(walk, gate, send)
            refusals.extend(r for r in reached.passed_over if r.url not in reached.slower)
            walk.put_back(reached.slower)
            if reached.outcome is None:
                return None
            result = handle_outcome(reached.outcome)
            if result is None and is_repeatable(reached.outcome):
                walk.repeat(reached.outcome.url)
            return result

        silence_s = max(silence_s, pause_s or 0.0)
        try:
            while True:
                if walk.has_next():
                    gate = SingleServerLatch()
                    running[asyncio.create_task(ask_next(gate))] = gate
                if not running:
                    return None
                if not await wait_for_any_task(list(running), pause_s):
                    latest = {gate.owner: gate for gate in running.values() if gate.owner}
                    for url, gate in latest.items():
                        # The request was sent a moment after the pause began.
                        if gate.seconds_since_sent() > silence_s - LAG_S and walk.repeat(url):
                            silence_s *= backoff
                for task in [task for task in running if task.done()]:
                    del running[task]
                    if (result := task.result()) is not None:
                        return result
        finally:
            _discard_errors(running)
            await end(running)

    def start_walk(self, urls: Iterator[str]) -> ServerWalk:
        """Return an iterator over `urls` that can repeat possible load balancers."""
        return ServerWalk(urls, self._server_selector, self._transport)

    async def _wait_while_host_alive(
        self, request_task: asyncio.Task[ReceivedResponse | NoResponse], url: str
    ) -> ReceivedResponse | NoResponse:
        """Wait for a response, but give up as soon as the server's host appears dead.

        In that case, return `NoResponse`.
        """
        while True:
            if await wait_for_any_task([request_task], LOOK_S):
                return request_task.result()
            if self._transport.is_host_unresponsive(url):
                return NoResponse(url, 0.0, "the host does not respond", may_have_arrived=True)

    def _record_unreachable(self, passed: list[NoResponse]) -> tuple[RetryableFailure, ...]:
        for outcome in passed:
            self._server_selector.record_failure(outcome.url, self._clock())
        return tuple(RetryableFailure(outcome.url, outcome.detail) for outcome in passed)

    def process_response(
        self, outcome: ReceivedResponse | NoResponse, body_type: type[T]
    ) -> T | LicraftError | RetryableFailure:
        """Decode a response, and record whether the server that sent it is healthy.

        If an error response includes the pool's server list, store that list too.
        """
        response = classify_response(outcome, body_type)
        if isinstance(response, RetryableFailure):
            self._server_selector.update_server_list(response.servers, response.url)
            self._server_selector.record_failure(outcome.url, self._clock())
            if response.is_repeatable and not self._server_selector.is_direct(outcome.url):
                self._transport.drop_idle_connections(outcome.url)
        else:
            self._server_selector.record_success(outcome.url)
        return response


def _discard_errors(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Keep asyncio from logging the denials of finished requests that nobody waits for anymore."""
    for task in tasks:
        if task.done() and not task.cancelled():
            task.exception()


def _assert_no_response(outcome: ReceivedResponse | NoResponse) -> NoResponse:
    """Assert that `outcome` is a `NoResponse`, to narrow its type for the type checker.

    It is used for servers that were never sent the request, and so cannot have responded.
    """
    assert isinstance(outcome, NoResponse), f"{outcome.url} responded without receiving a request"
    return outcome
