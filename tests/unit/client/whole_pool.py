"""A pool of real servers for the client module, without sockets and in virtual time."""

import asyncio
import atexit
import os
import random
import time
from contextlib import contextmanager
from unittest.mock import patch

from licraft.api.access import AccessControl
from licraft.api.endpoint import Endpoint
from licraft.api.http.request import Request
from licraft.api.http.response import Response
from licraft.api.router import Router
from licraft.api.routes import ROUTES
from licraft.api.web_ui import WebUi
from licraft.client import AsyncClient, Client
from licraft.client.network.transport import NoResponse, ReceivedResponse
from licraft.testing import InProcessPool, VirtualLoop
from licraft.testing.pool import scratch

TTL_S = 12.0
SETTLED_S = 9.0
"""Less than `TTL_S`, so that a seat that nobody gives back is still in use; two heartbeats."""
CAD = 4
"""The seats of the feature `cad`; there are enough of `cam`."""


@contextmanager
def new_machine():
    """This machine has no offline seats yet."""
    with (
        scratch() as folder,
        patch.dict(os.environ, LICRAFT_OFFLINE=folder),
        patch(
            "licraft.offline.saved_seats.machine_fingerprint",
            lambda: ["aaaaaa", "bbbbbb", "cccccc"],
        ),
    ):
        yield


class WholePool(InProcessPool):
    """A few servers, and the fake transport through which all clients reach them."""

    def __init__(self, servers=2, **settings):
        usual = {"lease_s": TTL_S / 2, "ttl_s": TTL_S, "tick_s": 1.0}
        super().__init__(servers, **usual | settings)
        random.seed(0)  # for the client module
        self.line = Line(self)
        self.urls = [f"http://{name}.invalid:7700" for name in self.names]

    async def __aenter__(self):
        await super().__aenter__()
        await self.install({"cad": CAD, "cam": 9})
        return self

    def client(self, **arguments):
        """A client on the event loop of the pool."""
        with patch("licraft.client.async_client.Transport", lambda *_: self.line):
            return AsyncClient(self.urls, clock=self.line.now, **arguments)

    def client_with_thread(self, loop, **arguments):
        """A `Client` in whose thread the servers live, too: `loop` is an `OwnLoop`."""
        with (
            patch("licraft.client.async_client.Transport", lambda *_: self.line),
            patch("licraft.client.loop_thread._ForwardOnlyEventLoop", lambda: loop),
        ):
            client = Client(self.urls, **{"clock": loop.time} | arguments)
            client.start()
        loop.thread = client._loop_thread
        client._run_blocking(lambda _: self.__aenter__())
        # The loop ends with the client, so `__aexit__` cannot run and remove the pool's files.
        atexit.register(self._temporary.cleanup)
        return client

    def in_use(self):
        """Return the ids of the checkouts in the servers' ledgers."""
        return {seat.id for name in self.names for seat in self.server(name).grants.ledger}

    def kept(self):
        """Return the expiry of each offline checkout and booking, by id."""
        return {id: kept.until_s for id, kept in self.server(self.leader).state.pool_held.items()}


class Line:
    """A fake `Transport` that calls the servers' HTTP applications directly.

    A sent request arrives even if its sender has been interrupted since; the server then notices
    that the client has disconnected.
    """

    connect_timeout_s = 1.0
    has_proxy = False

    def __init__(self, pool):
        self._pool = pool
        self._apps, self._serving = {}, set()
        self.cut = False
        self.takes_s = 0.0
        """For how long the first server keeps its answers back."""
        self.way_s = 0.002
        """How long the way takes from a client to a server."""
        self.slept_s = 0.0
        """For how long the clients' machine has slept, which the event loop does not notice."""

    def now(self):
        """The clients' clock."""
        return self._pool.now() + self.slept_s

    async def request(self, method, url, path, content=None, *, read_timeout_s, gate=None, **_):
        loop = asyncio.get_running_loop()
        sent_at = loop.time() + self.slept_s
        await asyncio.sleep(self.way_s)
        if self.cut or self._name(url) not in self._pool.running:
            return NoResponse(url, sent_at, "cannot connect", may_have_arrived=False)
        if gate is not None and not gate.try_claim(url):
            return NoResponse(
                url, sent_at, "another server was ready sooner", may_have_arrived=False
            )
        gone, heard = asyncio.Event(), loop.create_future()
        serving = loop.create_task(self._serve(method, url, path, content or b"", gone, heard))
        self._serving.add(serving)
        serving.add_done_callback(self._serving.discard)
        try:
            async with asyncio.timeout(read_timeout_s):
                return ReceivedResponse(url, sent_at, *await asyncio.shield(heard))
        except TimeoutError:
            return NoResponse(url, sent_at, "no answer in time", may_have_arrived=True, late=True)
        finally:
            gone.set()

    async def stream(self, url, path, headers, take, quiet_s):
        gone, parts = asyncio.Event(), asyncio.Queue()
        await asyncio.sleep(self.way_s)
        serving = asyncio.get_running_loop().create_task(
            self._run("GET", url, path, b"", gone, parts.put)
        )
        self._serving.add(serving)
        serving.add_done_callback(self._serving.discard)
        try:
            status, more = (await parts.get())["status"], True
            while more:
                part = await parts.get()
                more = part.get("more_body", False)
                await take(part["body"])
            return ReceivedResponse(url, 0.0, status, b"")
        finally:
            gone.set()

    async def _serve(self, method, url, path, content, gone, heard):
        said = []

        async def send(message):
            said.append(message)

        await asyncio.sleep(self.way_s)
        await self._run(method, url, path, content, gone, send)
        takes_s = self.takes_s if self._name(url) == self._pool.names[0] else 0.0
        await asyncio.sleep(self.way_s + takes_s)
        if said and not heard.done():
            heard.set_result((said[0]["status"], b"".join(m.get("body", b"") for m in said[1:])))

    def _name(self, url):
        return url.removeprefix("http://").partition(".")[0]

    async def _run(self, method, url, path, content, gone, send):
        """Have a server answer, as long as its client is there."""
        name = self._name(url)
        asked = self._app(name).route_request(
            Request(method, path.encode(), {}, keep_alive=True), ""
        )
        answer = asked if isinstance(asked, Response) else asked.handle(content)
        tasks = [
            asyncio.ensure_future(self._send(answer, self._pool.server(name), send)),
            asyncio.ensure_future(gone.wait()),
        ]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()

    async def _send(self, answer, server, send):
        reply = answer if isinstance(answer, Response) else await answer
        server.flush_ledger()
        await send({"status": reply.status})
        await send({"body": reply.body, "more_body": reply.more is not None})
        if reply.more is not None:
            async for part in reply.more:
                await send({"body": part, "more_body": True})

    def _app(self, name):
        if name not in self._apps:
            server, access = self._pool.server(name), AccessControl(None)
            self._apps[name] = Router([Endpoint(call, server, access) for call in ROUTES], WebUi())
        return self._apps[name]

    def is_host_unresponsive(self, url):
        return False

    def drop_idle_connections(self, url):
        """There are no connections."""

    async def close(self):
        """There is nothing to close."""


class OwnLoop(VirtualLoop):
    """An event loop for a client's own thread: time passes while the program waits for a call."""

    def __init__(self):
        super().__init__()
        self.thread = None
        self.post(0.0, self._pause, ())

    def _pause(self):
        """Let the other threads work."""
        time.sleep(0.0003)
        while not (self._ready or self._is_waited_for()):
            time.sleep(0.0003)
        self.post(self.now_s + 0.25, self._pause, ())

    def _is_waited_for(self):
        return self.thread is not None and (
            self.thread._pending_calls or self.thread._ending.done()
        )
