"""A load balancer in front of an `InProcessPool`, for real clients in virtual time."""

import asyncio
import json
import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from unittest.mock import patch

from licraft.api.access import AccessControl
from licraft.api.endpoint import Endpoint
from licraft.api.http.request import Request
from licraft.api.http.response import Response
from licraft.api.router import Router
from licraft.api.routes import ROUTES
from licraft.api.web_ui import WebUi
from licraft.client import AsyncClient
from licraft.client.network.transport import NoResponse, ReceivedResponse
from licraft.testing import InProcessPool

URL = "https://licenses.invalid/pool"
"""Clients that know only this https URL ignore the servers' own http URLs."""
LATENCY_S = 0.002
BAD_GATEWAY = 502, b"<html>Bad Gateway</html>"
GATEWAY_TIMEOUT = 504, b"<html>Gateway Timeout</html>"


@dataclass
class Forwarded:
    """A request that the balancer sent to a server. `status` is 0 until the response is sent."""

    server: str
    path: str
    body: dict
    status: int = 0


class VirtualBalancer:
    """A load balancer without health checks that never resends a request.

    Requests go to the servers in `route` first, and then round robin, or at random with a `seed`.
    With `tcp`, a server is chosen for each connection instead of each request.
    """

    def __init__(self, pool: InProcessPool, *, seed: int | None = None, tcp: bool = False):
        self.pool = pool
        self.tcp = tcp
        self.route: list[str] = []
        self.timeout_s = math.inf
        self.loses_response: Callable[[Forwarded], bool] = lambda _: False
        self.intercept: Callable[[Forwarded], tuple[int, bytes] | None] = lambda _: None
        """Returns a response that replaces the server's, or None to forward the request."""
        self.log: list[Forwarded] = []
        self._random = None if seed is None else random.Random(seed)
        self._turn = -1
        self._hung: dict[str, asyncio.Event] = {}
        self._routers = {}

    def client(self, **arguments) -> AsyncClient:
        """Return a client that reaches the pool only through this balancer."""
        with patch("licraft.client.async_client.Transport", lambda *_: _Transport(self)):
            return AsyncClient(URL, clock=self.pool.now, **arguments)

    def hang(self, name: str):
        """Stop a server as SIGSTOP does: it accepts connections, and responds to nothing."""
        self._hung[name] = asyncio.Event()
        self.pool.pause(name)

    def resume(self, name: str):
        """Let a hung server continue."""
        self.pool.resume(name)
        self._hung.pop(name).set()

    def requests(self, path: str) -> list[Forwarded]:
        """Return the requests for `path` so far."""
        return [each for each in self.log if each.path == path]

    def choose_server(self) -> str:
        """Return the server for the next request or connection."""
        names = self.pool.names
        if self.route:
            return self.route.pop(0)
        self._turn += 1
        return self._random.choice(names) if self._random else names[self._turn % len(names)]

    async def forward(self, name, method, path, content, on_chunk=None) -> tuple[int, bytes]:
        """Send a request to a server, and return the status and body of the response."""
        forwarded = Forwarded(name, path, json.loads(content or "{}"))
        self.log.append(forwarded)
        try:
            async with asyncio.timeout(None if self.timeout_s == math.inf else self.timeout_s):
                response = self.intercept(forwarded) or await self._serve(
                    name, method, path, content, on_chunk
                )
        except TimeoutError:
            response = GATEWAY_TIMEOUT
        forwarded.status = response[0]
        await asyncio.sleep(LATENCY_S)
        return BAD_GATEWAY if self.loses_response(forwarded) else response

    async def _serve(self, name, method, path, content, on_chunk):
        await self._wait_while_hung(name)
        if name not in self.pool.running:
            return BAD_GATEWAY
        server = self.pool.server(name)
        if server not in self._routers:
            endpoints = [Endpoint(route, server, AccessControl(None)) for route in ROUTES]
            self._routers[server] = Router(endpoints, WebUi())
        request = Request(method, path.encode(), {}, keep_alive=True)
        routed = self._routers[server].route_request(request, "")
        response = routed if isinstance(routed, Response) else routed.handle(content)
        if not isinstance(response, Response):
            response = await response
        server.flush_ledger()
        await self._wait_while_hung(name)
        if response.more is None:
            return response.status, response.body
        parts = [response.body]
        if on_chunk:
            await on_chunk(parts.pop())
        async for part in response.more:
            await on_chunk(part) if on_chunk else parts.append(part)
        return response.status, b"".join(parts)

    async def _wait_while_hung(self, name):
        while name in self._hung:
            await self._hung[name].wait()


class _Transport:
    """One client's `Transport`. An idle connection is represented by the server that it reaches."""

    has_proxy = False
    connect_timeout_s = 1.0

    def __init__(self, balancer: VirtualBalancer):
        self._balancer = balancer
        self._idle: list[str] = []

    async def request(self, method, url, path, content=None, *, read_timeout_s, gate=None, **more):
        balancer = self._balancer
        sent_at = balancer.pool.now()
        await asyncio.sleep(LATENCY_S)
        if gate is not None:
            assert gate.try_claim(url)
        name = self._idle.pop() if balancer.tcp and self._idle else balancer.choose_server()
        try:
            async with asyncio.timeout(read_timeout_s):
                response = await balancer.forward(
                    name, method, path, content or b"", more.get("on_chunk")
                )
        except TimeoutError:
            return NoResponse(url, sent_at, "no answer in time", may_have_arrived=True, late=True)
        self._idle.append(name)
        return ReceivedResponse(url, sent_at, *response)

    async def stream(self, url, path, headers, on_chunk, quiet_s):
        return await self.request("GET", url, path, read_timeout_s=quiet_s, on_chunk=on_chunk)

    def drop_idle_connections(self, url):
        self._idle.clear()

    def is_host_unresponsive(self, url):
        return False

    async def close(self):
        """There is nothing to close."""
