"""Models of the three load balancers, with the settings that licraft ships for them."""

import asyncio
import random
import re
from collections import defaultdict
from contextlib import suppress

from failover.sockets import Link

ERROR_PAGE = b"<html>"


class HealthCheck:
    """Probes every server. Two failures in a row remove it from `up`, and one success adds it."""

    def __init__(self, world, path, period_s, timeout_s, lag_s=0.0):
        self.world, self.up = world, set(world.names)
        for name in world.names:
            world.spawn(self._run(name, path, period_s, timeout_s, lag_s))

    async def _run(self, name, path, period_s, timeout_s, lag_s):
        """With `lag_s`, it is Kubernetes: a fixed period, and time to update the endpoints."""
        world, failures = self.world, 0
        await asyncio.sleep(world.rng.uniform(0, period_s))
        while True:
            began_s, status = world.now(), 0
            with suppress(OSError):
                link = await world.connect_to_server(name, None, timeout_s if lag_s else 1.0)
                status, _ = await link.exchange(path, b"", timeout_s)
            failures = 0 if status == 200 else failures + 1
            if failures != 1:
                change = self.up.discard if failures else self.up.add
                asyncio.get_running_loop().call_later(lag_s, change, name)
            await asyncio.sleep(period_s - (world.now() - began_s if lag_s else 0))


class Service:
    """A Kubernetes Service with the chart's readiness probe. A connection stays with its pod."""

    def __init__(self, world):
        self.world, self.check = world, HealthCheck(world, "/readyz", 2.0, 2.0, lag_s=0.5)

    async def connect(self, client, within_s):
        if not (ready := sorted(self.check.up - self.world.terminating)):
            raise ConnectionRefusedError(111, "")
        return await self.world.connect_to_server(self.world.rng.choice(ready), client, within_s)


class Proxy:
    """An HTTP proxy. It never fails, terminates TLS, and reuses its connections to servers."""

    name = "balancer"

    def __init__(self, world):
        self.world, self.idle, self.turn = world, defaultdict(list), 0
        self.gone = asyncio.get_running_loop().create_future()

    async def awake(self):
        pass

    async def connect(self, client, within_s):
        return Link(self.world, client, self)

    def choose_round_robin(self, names):
        self.turn += 1
        return names[self.turn % len(names)]

    async def open(self, name, may_reuse=True):
        while may_reuse and self.idle[name]:
            if (link := self.idle[name].pop()).is_reusable:
                return link
        return await self.world.connect_to_server(name, None, 1.0)

    async def send(self, link, path, body, timeout_s):
        reply = await link.exchange(path, body, timeout_s)
        self.idle[link.peer.name].append(link)
        return reply


class Haproxy(Proxy):
    """HAProxy with config/haproxy/licraft.cfg."""

    def __init__(self, world):
        super().__init__(world)
        self.ready = HealthCheck(world, "/readyz", 1.0, 2.0)
        self.running = HealthCheck(world, "/healthz", 1.0, 2.0)
        self.stick_table = {}

    async def respond(self, front, path, body):
        resends = path.startswith("/v1/") and not re.search(rb'"wait":[0.]*[1-9]', body)
        backend = self.running if path == "/v1/heartbeats" or not self.ready.up else self.ready
        sticks = backend is self.ready and path.startswith("/v1/") and b'"retry":true' not in body
        reply, name = (503, ERROR_PAGE), None
        for attempt in range(4):
            if not (up := sorted(backend.up)):
                break
            if not attempt and sticks and self.stick_table.get(front.client) in up:
                name = self.stick_table[front.client]
            else:
                name = self.choose_round_robin([each for each in up if each != name] or up)
            try:
                link = await self.open(name, may_reuse=front.requests > 1)
            except OSError:
                reply = 503, ERROR_PAGE
                continue
            if sticks:
                self.stick_table[front.client] = name
            try:
                reply = await self.send(link, path, body, 60.0)
            except TimeoutError:
                return 504, ERROR_PAGE
            except ConnectionResetError:
                reply = 502, ERROR_PAGE
            if reply[0] not in (502, 503) or not resends:
                break
        return reply


class Nginx(Proxy):
    """nginx with config/nginx/licraft.conf."""

    def __init__(self, world):
        super().__init__(world)
        self.checked_s = {}  # when each failed server was last tried

    async def respond(self, front, path, body):
        if path == "/v1/authorizations":
            return await self._forward(front, path, body, 60.0)
        return await asyncio.shield(self.world.spawn(self._forward(front, path, body, 3.0)))

    async def _forward(self, front, path, body, timeout_s):
        world, began_s, tried = self.world, self.world.now(), set()
        hashes = path in ("/v1/authorizations", "/v1/checkins") and b'"retry":true' not in body
        for _ in range(3):
            left = [n for n in world.names if n not in tried]
            primary = [n for n in left if world.now() > self.checked_s.get(n, -9) + 5]
            if primary and hashes:
                name = min(primary, key=lambda n: random.Random(f"{front.client} {n}").random())
            else:
                name = self.choose_round_robin(primary or world.names)
            if primary:
                tried.add(name)
                if name in self.checked_s:
                    self.checked_s[name] = world.now()
            try:
                reply = await self.send(await self.open(name), path, body, timeout_s)
            except OSError as error:
                reply = 504 if isinstance(error, TimeoutError) else 502, ERROR_PAGE
            if reply[0] not in (502, 503, 504):
                self.checked_s.pop(name, None)
                break
            if primary:
                self.checked_s[name] = world.now()
            if world.now() >= began_s + 4:
                break
        return reply


BALANCERS = {"nginx": Nginx, "haproxy": Haproxy, "service": Service}
