"""A pool with its network and applications, and the operations of which faults consist."""

import asyncio
import random
from contextlib import suppress
from urllib.parse import urlsplit

from failover.balancers import BALANCERS
from failover.sockets import LATENCY_S, Link, Process
from licraft.client import AsyncClient
from licraft.errors import LicraftError
from licraft.licensing.codes import make_code
from licraft.testing.clock import ManualClock


class App:
    """An application that makes one request. If it has several clients, they share the seat."""

    def __init__(self, world, path, user):
        self.name = f"{path} {len(world.apps)}"
        self.path = path
        self.user = user or f"user{len(world.apps)}"
        self.clock = ManualClock(source=world.now)
        self.clients = []
        self.seats = []
        self.began_with_one_seat = False
        self.is_closed = False
        self.expired_id = None
        self.request_id = None

    def add_client(self, urls, **options):
        identity = {"user": self.user, "host": "host", "app": self.name}
        client = AsyncClient(urls, clock=self.clock.now, **identity, **options)
        # The resolver is the only argument of `connect` that identifies the client.
        client._transport._resolver.client = self.name + "+" * len(self.clients)
        self.clients.append(client)

    async def checkout(self, feature, wait=0.0, grace=0.0):
        self.seats = await self._call_all(
            lambda c: c.checkout(feature, wait=wait, grace=grace, id=self.request_id)
        )
        self.began_with_one_seat = len({(seat.server, seat.id) for seat in self.seats}) == 1

    async def close(self):
        self.is_closed = True
        await self._call_all(AsyncClient.aclose)

    def wake_late(self, seconds):
        """Advance only this application's clock. Its server keeps the checkout that has expired."""
        self.expired_id = self.seats[0].id
        self.clock.advance(seconds)

    async def _call_all(self, call):
        if len(self.clients) == 1:
            return [await call(self.clients[0])]
        return await asyncio.gather(*map(call, self.clients))

    @property
    def valid(self):
        return all(seat.valid for seat in self.seats)

    @property
    def server(self):
        return self.seats[0].server


class World:
    """A pool whose clients use plain HTTP, and whose license has no further terms."""

    scheme = "http"

    def __init__(self, pool, paths, exit_stack):
        self.pool, self.names, self.now = pool, pool.names, pool.now
        self.paths = paths
        self.exit_stack = exit_stack
        self.rng = random.Random(random.random())
        self.tasks, self.dead_handlers, self.apps = set(), [], []
        self.unreachable, self.terminating = set(), set()
        self.address = 0  # of all clients
        self.are_clients_asleep = False
        self.balancers = {path: BALANCERS[path](self) for path in paths if path in BALANCERS}
        self.processes = {name: Process(self, name) for name in self.names}

    def spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    async def close(self):
        """Stop all clients without a checkin, and all models."""
        for client in (client for app in self.apps for client in app.clients):
            client._closed = True
            await client._checkout_manager.stop_heartbeats()
        for task in (*self.tasks, *self.dead_handlers):
            task.cancel()

    # The network.

    async def connect(self, resolver, url, context, within_s, proxy=None):
        """Stand in for the library's `connect`."""
        if self.are_clients_asleep:
            raise OSError(101, "")
        if (host := urlsplit(url).hostname.removesuffix(".invalid")) in self.balancers:
            return await self.balancers[host].connect(resolver.client, within_s)
        return await self.connect_to_server(host, resolver.client, within_s)

    async def connect_to_server(self, name, client, within_s):
        await asyncio.sleep(within_s if name in self.unreachable else 2 * LATENCY_S)
        if name in self.unreachable:
            raise TimeoutError(f"no connection within {within_s:g} s")
        if self.processes[name].gone.done():
            raise ConnectionRefusedError(111, "")
        return Link(self, client, self.processes[name])

    # Applications and licenses.

    def start_app(self, path, first, *, is_pinned=False, user=""):
        """Return an application whose list of servers begins at the index `first`.

        Behind a load balancer, it knows only that, unless it `is_pinned` to its first server.
        """
        app = App(self, path, user)
        app.add_client(self.list_urls(path, first, is_pinned), **self.get_client_options())
        self.apps.append(app)
        return app

    def start_waiter(self, path, first, holder):
        """Return an application that will have to wait until `holder` checks in."""
        return self.start_app(path, first)

    def list_urls(self, path, first, is_pinned):
        first %= len(self.names)
        hosts = self.names[first:] + self.names[:first]
        if path != "direct":
            hosts = (*hosts[:is_pinned], path)
        return [f"{self.scheme}://{host}.invalid:7700" for host in hosts]

    def get_client_options(self):
        return {}

    async def install(self, features, contested):
        """License `features`, and one seat of each feature in `contested`."""
        await self.pool.until(lambda: self.pool.log.leader == self.names[0])
        await self.install_license(features, contested)
        await asyncio.sleep(1)

    async def install_license(self, features, contested):
        await self.pool.install(features | dict.fromkeys(contested, 1))

    async def add_edition(self, feature):
        code = make_code(self.pool.key, feature=feature, count=10, options={"edition": "pro"})
        handlers = self.pool.server(self.pool.leader).admin.change_handlers
        assert (await handlers.add_license_codes(code)).sequence

    # The operations of which faults consist.

    async def kill(self, name):
        self.pool.crash(name)
        self.processes[name].gone.set_result(None)

    async def stop(self, name):
        if service := self.balancers.get("service"):  # the chart's `shutdownDelaySeconds`
            self.terminating.add(name)
            await asyncio.sleep(5)
        await self.pool.stop(name)
        await asyncio.sleep(0.01)
        self.processes[name].gone.set_result(None)
        if service:
            service.check.up.discard(name)
            self.terminating.discard(name)

    async def start(self, name, reboot=False):
        self.pool.start(name, reboot=reboot)
        self.processes[name] = Process(self, name)

    async def until_ready(self, names):
        await self.pool.until(lambda: all(self.pool.server(n).lease.is_valid() for n in names))

    async def freeze(self, name):
        self.pool.pause(name)

    async def thaw(self, name):
        self.pool.resume(name)

    async def cut_clients(self, name):
        self.unreachable.add(name)

    async def cut_peers(self, name):
        self.pool.log.isolate(name)

    async def unplug(self, name):
        await self.cut_clients(name)
        await self.cut_peers(name)

    async def drain(self, name):
        handlers = self.pool.server(name).admin.change_handlers
        while True:
            with suppress(LicraftError):
                if hasattr(await handlers.drain(name, on=True), "generation"):
                    return
            await asyncio.sleep(0.5)

    async def change_address(self):
        self.address += 1

    async def suspend_clients(self, seconds):
        """Clients are cut off, and return with a new address. Their timers keep running."""
        self.are_clients_asleep = True
        await asyncio.sleep(seconds)
        self.are_clients_asleep = False
        self.address += 1
