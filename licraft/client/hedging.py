"""Bring a request to exactly one server: the first that can be connected to.

A machine that is gone does not refuse a connection, but leaves it hanging. So after HEDGE_S the
client connects to the next server as well. It sends the request on the first connection that is
ready and on no other: two servers that had the same checkout would both grant seats.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from itertools import chain
from typing import Any, TypeVar, Union

from msgspec import Struct

from licraft.client.answers import Elsewhere, understand
from licraft.client.clock import Clock
from licraft.client.servers import Routes
from licraft.client.tasks import LAG_S as LAG_S
from licraft.client.tasks import MAX_LAGS as MAX_LAGS  # programs import both from here
from licraft.client.tasks import any_within, end, first_of
from licraft.client.transport import Answer, Gate, NoAnswer, Transport
from licraft.errors import LicraftError

T = TypeVar("T")

HEDGE_S = 0.3
"""How long one connection may take before the next server is tried beside it."""
LOOK_S = 0.35
"""How often to check that the machine of the server that has the request still runs."""
HANG_S = 0.35
"""How long a server that has the request may be silent before the client doubts that it works."""

Send = Callable[[str, Gate], Coroutine[Any, Any, Union[Answer, NoAnswer]]]


class Reached(Struct, frozen=True):
    """The outcome at the server that got the request, and the servers that could not be reached.

    `outcome` is None if no server could be connected to. `slower` are those passed over that may
    only be far away: they were not connected when another one was.
    """

    outcome: Answer | NoAnswer | None
    passed_over: tuple[Elsewhere, ...]
    slower: tuple[str, ...] = ()


class Contact:
    """Sends requests to the pool's servers, and remembers which of them answered."""

    def __init__(self, transport: Transport, routes: Routes, clock: Clock) -> None:
        self._transport = transport
        self._routes = routes
        self._clock = clock

    async def reach(self, urls: Iterator[str], gate: Gate, send: Send) -> Reached:
        """Send a request to the first of `urls` that can be connected to.

        It takes from `urls` only the servers that it tries. `send` has to enter the gate before
        it sends a byte. After a cancellation, `gate.owner` is the server that may have the
        request.
        """
        passed: list[NoAnswer] = []
        racing: dict[str, asyncio.Task[Answer | NoAnswer]] = {}
        more = True
        try:
            while gate.owner is None:
                url = next(urls, None) if more else None
                more = url is not None
                if url is not None:
                    racing[url] = asyncio.create_task(send(url, gate))
                if not racing:
                    return Reached(None, self._pass(passed))
                news: list[asyncio.Future[Any]] = [gate.entered, *racing.values()]
                await any_within(news, HEDGE_S if more else None)
                for url, task in list(racing.items()):
                    if url != gate.owner and task.done():
                        passed.append(_not_there(task.result()))
                        del racing[url]
            outcome = await self._heard(racing[gate.owner], gate.owner)
            detail = f"no connection within {HEDGE_S:g} s"
            slower = tuple(url for url in racing if url != gate.owner)
            passed += [NoAnswer(url, 0.0, detail, may_have_arrived=False) for url in slower]
            return Reached(outcome, self._pass(passed), slower)
        finally:
            await end(racing.values())

    async def ask_each(
        self,
        urls: Iterator[str],
        send: Send,
        heard: Callable[[Answer | NoAnswer], T | None],
        refusals: list[Elsewhere],
        pause_s: float | None,
    ) -> T | None:
        """Ask one server after another until `heard` makes something of an outcome.

        With a `pause_s`, the next one is asked after that time beside the silent servers: only
        for requests that do no harm at two servers. `refusals` gets the failures of the servers
        that were not reached.
        """
        asked_all = False

        async def ask_next() -> T | None:
            nonlocal asked_all, urls
            reached = await self.reach(urls, Gate(), send)
            refusals.extend(r for r in reached.passed_over if r.url not in reached.slower)
            urls = chain(reached.slower, urls)
            asked_all = asked_all or reached.outcome is None
            return None if reached.outcome is None else heard(reached.outcome)

        def tries() -> Iterator[Coroutine[Any, Any, T | None]]:
            while not asked_all:
                yield ask_next()

        return await first_of(tries(), pause_s)

    async def _heard(self, asked: asyncio.Task[Answer | NoAnswer], url: str) -> Answer | NoAnswer:
        """Wait for the answer; return `NoAnswer` as soon as the server's machine seems gone."""
        while True:
            if await any_within([asked], LOOK_S):
                return asked.result()
            if self._transport.unheard(url):
                return NoAnswer(url, 0.0, "its machine does not answer", may_have_arrived=True)

    def _pass(self, passed: list[NoAnswer]) -> tuple[Elsewhere, ...]:
        for outcome in passed:
            self._routes.failed(outcome.url, self._clock())
        return tuple(Elsewhere(outcome.url, outcome.detail) for outcome in passed)

    def heed(self, outcome: Answer | NoAnswer, body_type: type[T]) -> T | LicraftError | Elsewhere:
        """Read an answer, and remember whether its server served, and the servers that it names."""
        answer = understand(outcome, body_type)
        if isinstance(answer, Elsewhere):
            self._routes.adopt(answer.servers, answer.url)
            self._routes.failed(outcome.url, self._clock())
        else:
            self._routes.answered(outcome.url)
        return answer


def _not_there(outcome: Answer | NoAnswer) -> NoAnswer:
    """The outcome at a server that was not sent the request."""
    assert isinstance(outcome, NoAnswer), f"{outcome.url} answered what it was not asked"
    return outcome
