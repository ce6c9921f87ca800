"""The simulated network between clients and servers, which loses, delays and duplicates messages.

It carries the requests of simulated clients as objects, and those of the real client as bytes.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Any

from licraft.api.access import AccessControl
from licraft.api.endpoint import Endpoint
from licraft.api.http.response import Response
from licraft.api.routes import ROUTES
from licraft.schema.checkouts import HeartbeatAnswer
from licraft.server.license_server import LicenseServer
from licraft.testing.pool import InProcessPool

ServerCall = Callable[[LicenseServer], "Any | Awaitable[Any]"]
Endpoints = Mapping[tuple[str, str], Endpoint]

CARRIED = ("/v1/authorizations", "/v1/checkouts", "/v1/heartbeats", "/v1/checkins", "/healthz")
CONNECT_S = 1.0
GRANTED = 201


@dataclass(slots=True)
class FaultRates:
    """The probability of each kind of message fault."""

    request_lost: float = 0.0
    answer_lost: float = 0.0
    late: float = 0.0
    repeated: float = 0.0
    late_s: float = 10.0


class NoAnswer(Exception):
    """The request timed out. `arrived` is False if it cannot have reached a server."""

    arrived = True


class Refused(NoAnswer):
    """The connection could not be established."""

    arrived = False


class Passed(Refused):
    """The request was not sent, because another server already has it."""


class Reset(NoAnswer):
    """The connection broke before the response arrived."""


class Network:
    """Carries the clients' calls to the servers."""

    def __init__(self, pool: InProcessPool, rng: random.Random):
        self.pool = pool
        self.trouble = FaultRates()
        self.unreachable: set[str] = set()
        self.offline: set[str] = set()
        # If nonzero, each grant is delayed this long, and its client then goes offline.
        self.last_word_s = 0.0
        # The fraction of the responses that end a checkout which are lost. A real client then
        # stays offline for up to `ttl`. These choices have their own source, so seeds keep theirs.
        self.lost_ends = 0.0
        self.ends_random = random.Random(0)
        self.ends_lost = 0
        self.in_flight: dict[asyncio.Task[None], object] = {}
        self._random = rng
        self._checkouts: dict[str, ServerCall] = {}
        self._endpoints: dict[str, tuple[LicenseServer, Endpoints]] = {}

    async def call(
        self, server: str, call: str, request: Any, timeout_s: float, **more: Any
    ) -> Any:
        """Call a server's handler, given by its attribute path. Raise NoAnswer on timeout."""
        rng, trouble = self._random, self.trouble
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        delay_s = rng.uniform(0.0005, 0.005)
        if rng.random() < trouble.late:
            delay_s = rng.uniform(0.0, trouble.late_s)
        ask = partial(_call, call, request, **more)
        if call == "checkout":
            self._checkouts[request.id] = ask
        if rng.random() >= trouble.request_lost:
            self._send(server, ask, delay_s, answer)
        if rng.random() < trouble.repeated:
            self._send(server, ask, rng.uniform(0.0, trouble.late_s), None)
        result = await _within(answer, timeout_s)
        body = result[1] if isinstance(result, tuple) else result
        results = body.results if isinstance(body, HeartbeatAnswer) else ()
        if any(each.status == "lost" for each in results) and self._loses_end():
            raise NoAnswer
        return body

    def _loses_end(self) -> bool:
        is_lost = self.ends_random.random() < self.lost_ends
        self.ends_lost += is_lost
        return is_lost

    def has_pending_requests(self) -> bool:
        """Whether a request is under way, or at a server that still runs."""
        servers = [None, *(self.pool.server(name) for name in self.pool.names)]
        return any(server in servers for server in self.in_flight.values())

    def repeat(self, id: str, server: str):
        """Deliver a duplicate of a checkout request, possibly to a different server."""
        if id in self._checkouts:
            self._send(server, self._checkouts[id], 0.0, None)

    async def exchange(
        self,
        client: str,
        server: str,
        method: str,
        path: str,
        body: bytes,
        timeout_s: float,
        enter: Enter,
    ) -> Response:
        """Send an HTTP request. Raise NoAnswer or a subclass if there is no response.

        Once connected, the request is sent only if `enter()` is true. A lost message either resets
        the connection or causes a timeout.
        """
        rng, trouble = self._random, self.trouble
        await asyncio.sleep(rng.uniform(0.0005, 0.005))
        if server in self.unreachable or client in self.offline:
            await asyncio.sleep(CONNECT_S)
            raise Refused
        if server not in self.pool.log.engines:
            raise Refused
        if not enter():
            raise Passed
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        delay_s = rng.uniform(0.0, trouble.late_s) if rng.random() < trouble.late else 0.0
        if rng.random() >= trouble.request_lost:
            ask = partial(self._answer, server, method, path, body)
            self._send(server, ask, delay_s, answer, answers_late=True)
        elif rng.random() < 0.5:
            raise Reset
        reply: Response = await _within(answer, timeout_s)
        if client in self.offline:
            raise NoAnswer
        if b'"status":"lost"' in reply.body and self._loses_end():
            self.offline.add(client)
            offline_s = self.ends_random.uniform(0.0, self.pool.ttl_s)
            asyncio.get_running_loop().call_later(offline_s, self.offline.discard, client)
            raise NoAnswer
        if self.last_word_s and reply.status == GRANTED:
            await asyncio.sleep(self.last_word_s)
            self.offline.add(client)
        return reply

    def _answer(
        self, name: str, method: str, path: str, body: bytes, server: LicenseServer
    ) -> Response | Awaitable[Response]:
        """Pass a request to a server's HTTP endpoint."""
        known = self._endpoints.get(name)
        if known is None or known[0] is not server:
            known = self._endpoints[name] = server, _endpoints(server)
        return known[1][method, path].handle(body)

    def _send(
        self,
        server: str,
        ask: ServerCall,
        delay_s: float,
        to: asyncio.Future[Any] | None,
        *,
        answers_late: bool = False,
    ):
        task = asyncio.get_running_loop().create_task(
            self._deliver(server, ask, delay_s, to, answers_late)
        )
        self.in_flight[task] = None
        task.add_done_callback(self._delivered)

    def _delivered(self, task: asyncio.Task[None]):
        del self.in_flight[task]
        if not task.cancelled() and (fault := task.exception()) is not None:
            task.get_loop().call_exception_handler({"message": "a call", "exception": fault})

    async def _deliver(
        self,
        name: str,
        ask: ServerCall,
        delay_s: float,
        to: asyncio.Future[Any] | None,
        answers_late: bool,
    ):
        """Deliver a request to the process that is running on arrival, and return its response."""
        if delay_s:
            await asyncio.sleep(delay_s)
        pool = self.pool
        engine = pool.log.engines.get(name)
        if engine is None or name in self.unreachable:
            return
        server = pool.server(name)
        task = asyncio.current_task()
        assert task is not None
        self.in_flight[task] = server
        await engine.awake()
        if pool.log.engines.get(name) is not engine:
            return
        result = ask(server)
        if isinstance(result, Awaitable):
            result = await result
        if pool.log.engines.get(name) is not engine:
            return
        server.flush_ledger()
        # A process that is paused at this point sends its response when it resumes.
        await engine.awake()
        gone = pool.log.engines.get(name) is not engine or name in self.unreachable
        lost = self._random.random() < self.trouble.answer_lost
        if to is None or gone or lost:
            return
        late = answers_late and self._random.random() < self.trouble.late
        most_s = self.trouble.late_s if late else 0.005
        await asyncio.sleep(self._random.uniform(0.0005, most_s))
        if not to.done():
            to.set_result(result)


Enter = Callable[[], bool]


def _call(call: str, request: Any, server: LicenseServer, **more: Any) -> Any:
    return attrgetter(call)(server)(*request if isinstance(request, tuple) else (request,), **more)


async def _within(answer: asyncio.Future[Any], timeout_s: float) -> Any:
    try:
        async with asyncio.timeout(timeout_s):
            return await answer
    except TimeoutError:
        raise NoAnswer from None


def _endpoints(server: LicenseServer) -> Endpoints:
    """Return the endpoints that the real client uses, bound to a server."""
    return {
        (call.method, call.path): Endpoint(call, server, AccessControl(None))
        for call in ROUTES
        if call.path in CARRIED
    }
