"""The link from a site to its parent, which loses, delays, repeats and reorders messages."""

import asyncio
import random
from collections import Counter, deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from licraft.server.license_server import LicenseServer
from licraft.server.sites.uplink.parent_client import ParentError
from licraft.testing import SiteLink
from simulation.holders import SafetyBroken
from simulation.injection.network import FaultRates
from simulation.sites.offices import Office

_MOST_REQUESTS_PER_MINUTE = 240
"""More than this is a request storm. One URL after another fails within a fraction of a second."""
_EVENTS_PER_REQUEST = 20
_LATE_ANSWER_S = 12.0
"""A little more than a site waits for an answer."""


class FloodDetector:
    """Detects `most` events within `period_s` that the clients' requests do not account for."""

    def __init__(self, most: int, period_s: float, tally: Counter[str]):
        self._period_s, self._tally = period_s, tally
        self._recent = deque[tuple[float, int]](maxlen=most)

    def add_event(self) -> bool:
        """Count an event, and return whether it is part of a flood."""
        recent, now_s = self._recent, asyncio.get_running_loop().time()
        recent.append((now_s, self._tally["requests for seats"]))
        first_s, requests = recent[0][0], recent[-1][1] - recent[0][1]
        is_fast = len(recent) == recent.maxlen and now_s < first_s + self._period_s
        return is_fast and len(recent) > _EVENTS_PER_REQUEST * requests


class Wan:
    """Carries one site's requests. `cuts` counts the faults that block each direction."""

    def __init__(self, name: str, parent: Office, rng: random.Random, tally: Counter[str]):
        self.name, self._parent, self._random, self._tally = name, parent, rng, tally
        self.cuts = Counter[str]()
        self.trouble = FaultRates()
        self.requests = 0
        self.on_lease: dict[str, Callable[[], None]] = {}
        """What to do once, just before the server with this name reads its next lease."""
        self._delay_s = rng.choice((0.005, 0.075, 0.3))
        self._flood = FloodDetector(_MOST_REQUESTS_PER_MINUTE, 60.0, tally)
        self._in_flight: dict[asyncio.Task[None], None] = {}

    def attach(self, server: LicenseServer):
        """Let a site's server use this link."""
        server.sites.parent_client.connect = lambda _: _Connection(self, server)

    async def post(self, url: str, path: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Send a request, and return the response. Raise ParentError if there is none."""
        rng, trouble, loop = self._random, self.trouble, asyncio.get_running_loop()
        self._count_request()
        server = urlsplit(url).hostname.removesuffix(".invalid")
        answer: asyncio.Future[tuple[int, bytes]] = loop.create_future()
        if self._happens("requests repeated", trouble.repeated):
            other = rng.choice(self._parent.servers)
            self._send(self._deliver(other, path, body, self._choose_delay_s(), None))
        if not self._happens("requests lost", 1.0 if self.cuts["out"] else trouble.request_lost):
            is_late = self._happens("requests late", trouble.late)
            delay_s = self._choose_delay_s() if is_late else self._delay_s
            self._send(self._deliver(server, path, body, delay_s, answer))
        elif rng.random() < 0.3:
            raise ParentError("no route to host")
        try:
            async with asyncio.timeout(timeout_s):
                response = await answer
        except TimeoutError:
            raise ParentError("no response in time") from None
        if not response[0]:
            raise ParentError("cannot connect")
        return response

    def _count_request(self):
        self.requests += 1
        self._tally["requests to the parent"] += 1
        if self._flood.add_event():
            raise SafetyBroken(f"{self.name} floods its parent with requests")

    def _happens(self, what: str, probability: float) -> bool:
        happens = self._random.random() < probability
        self._tally[what] += happens
        return happens

    def _choose_delay_s(self) -> float:
        return self._random.uniform(0.0, self._random.choice((_LATE_ANSWER_S, self.trouble.late_s)))

    def _send(self, delivery: Coroutine[Any, Any, None]):
        task = asyncio.ensure_future(delivery)
        self._in_flight[task] = None
        task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]):
        del self._in_flight[task]
        if not task.cancelled():
            task.result()  # The event loop records any exception, which ends the run.

    async def _deliver(
        self, server: str, path: str, body: bytes, delay_s: float, answer: asyncio.Future | None
    ):
        await asyncio.sleep(delay_s)
        response = await SiteLink(self._parent.pool).deliver(server, path, body)
        lost = 1.0 if self.cuts["back"] else self.trouble.answer_lost
        if answer is None or self._happens("answers lost", lost):
            return
        is_late = self._happens("answers late", self.trouble.late)
        await asyncio.sleep(self._random.uniform(0.0, _LATE_ANSWER_S) if is_late else self._delay_s)
        if not answer.done():
            answer.set_result(response)


@dataclass
class _Connection:
    """The `ParentTransport` of one process, which does nothing while it is paused or dead."""

    wan: Wan
    server: LicenseServer

    async def post(self, url: str, path: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        await self.server.engine.awake()
        try:
            response = await self.wan.post(url, path, body, timeout_s)
        except ParentError:
            await self.server.engine.awake()
            raise
        if path.endswith("/lease") and self.server.name in self.wan.on_lease:
            self.wan.on_lease.pop(self.server.name)()
        await self.server.engine.awake()
        return response

    async def close(self):
        pass
