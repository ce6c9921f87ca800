"""Models of TCP connections, and of the server processes that accept them."""

import asyncio
import re
from inspect import isawaitable

from licraft.api.access import AccessControl
from licraft.api.endpoint import Endpoint
from licraft.api.routes import ROUTES
from licraft.client.network import connecting
from licraft.client.network.connection import BrokenConnectionError, ResponseTimeoutError

SERVED_PATHS = ("/v1/authorizations", "/v1/heartbeats", "/v1/checkins", "/healthz", "/readyz")
LATENCY_S = 0.001
"""The delay in one direction."""


class Process:
    """A running server, as its sockets see it."""

    def __init__(self, world, name):
        self.name, self.engine, self.server = name, world.pool.engine(name), world.pool.server(name)
        self.gone = asyncio.get_running_loop().create_future()
        self.awake = self.engine.awake
        self.endpoints = {
            route.path: Endpoint(route, self.server, AccessControl(None))
            for route in ROUTES
            if route.path in SERVED_PATHS and (route.method == "POST") == ("/v1/" in route.path)
        }

    async def respond(self, link, path, body):
        """Handle one request, and return a status and a body."""
        await self.awake()
        reply = self.endpoints[path].handle(body)
        if isawaitable(reply):
            work = asyncio.ensure_future(reply)
            try:
                await asyncio.wait([work, self.gone], return_when=asyncio.FIRST_COMPLETED)
            finally:
                if not self.gone.done():  # The code of a dead process must not run again.
                    work.cancel()
            if self.gone.done():
                link.world.dead_handlers.append(work)
                raise ConnectionResetError
            reply = work.result()
        self.server.flush_ledger()
        await self.awake()
        return reply.status, reply.body


class Link:
    """A TCP connection. From a client, it also stands in for the library's `Connection`.

    `client` is the path and a number, such as "nginx 7", or None if a load balancer has connected.
    """

    tls = certificate_issuer = None
    etag = ""

    def __init__(self, world, client, peer):
        self.world, self.client, self.peer, self.sock = world, client, peer, self
        self.address = world.address
        self.is_closed = self.is_unacked = self.has_arrived = False
        self.requests = 0
        self.work = None

    def fileno(self):
        return -1 if self.is_closed else 3

    def is_connected(self):
        """Return whether packets get through."""
        if self.client and (self.address != self.world.address or self.world.are_clients_asleep):
            return False
        return self.peer.name not in self.world.unreachable

    @property
    def is_reusable(self):
        return not (self.is_closed or (self.peer.gone.done() and self.is_connected()))

    async def transmit(self, is_request=False):
        """Deliver a packet, with the retransmissions of TCP."""
        pause_s = 0.2
        while not self.is_connected():
            await asyncio.sleep(pause_s)
            self.is_unacked, pause_s = is_request, 2 * pause_s
        self.is_unacked = False
        await asyncio.sleep(LATENCY_S)

    async def _exchange(self, path, body):
        await self.transmit(is_request=True)
        self.has_arrived = True
        try:
            if self.peer.gone.done():
                raise ConnectionResetError
            reply = await self.peer.respond(self, path, body)
        except ConnectionResetError:
            reply = None
        await self.transmit()
        return reply

    async def exchange(self, path, body, timeout_s):
        """Return a status and a body. Raise TimeoutError or ConnectionResetError."""
        self.has_arrived = False
        self.requests += 1
        self.work = work = self.world.spawn(self._exchange(path, body))
        idle_s, interval_s, probes = connecting.PROBES.values()
        end_s, missed = self.world.now() + timeout_s, 0
        try:
            while not work.done():
                step_s = (interval_s if missed else idle_s) if self.client else timeout_s
                left_s = end_s - self.world.now()
                if not (await asyncio.wait([work], timeout=min(step_s, left_s)))[0]:
                    if left_s <= step_s:
                        raise TimeoutError
                    # TCP sends keepalive probes only while no data is unacknowledged.
                    missed = 0 if self.is_connected() or self.is_unacked else missed + 1
                    if missed > probes:
                        raise ConnectionResetError
            if work.result() is None:
                raise ConnectionResetError
            return work.result()
        except BaseException:
            self.close()
            raise

    async def send_request(self, request, content, timeout_s, on_chunk=None):
        try:
            status, body = await self.exchange(request.target.decode(), content, timeout_s)
        except TimeoutError:
            raise ResponseTimeoutError from None
        except ConnectionResetError:
            raise BrokenConnectionError from None
        # Servers list their `public_url`, which is that of the load balancer if there is one.
        path = self.client.partition(" ")[0]
        host = r"\1" if path == "direct" else path
        public_url = f"{self.world.scheme}://{host}.invalid"
        return status, re.sub(rb"http://(\w+)\.invalid", public_url.encode(), body)

    def close(self):
        self.is_closed = True
        if self.work and not self.work.done():
            if not self.has_arrived:
                self.work.cancel()
            elif self.is_connected():  # Otherwise the peer never learns of it.
                self.world.spawn(self._cancel(self.work))

    async def _cancel(self, work):
        await self.peer.awake()
        await asyncio.sleep(LATENCY_S)
        work.cancel()
