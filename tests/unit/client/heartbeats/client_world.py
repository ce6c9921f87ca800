"""Servers and thousands of clients in virtual time, using the real `CheckoutManager` and no
sockets.

The fake servers respond as a pool would, as far as a client can observe. They renew their own
checkouts, take over checkouts from a working peer, respond `pending` for checkouts of a stalled
peer, and adopt checkouts of a down peer in two steps.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest

from licraft.client.checkouts import held_seats
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.network.connecting import TLS_TIMEOUT_FACTOR
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import NoResponse, ReceivedResponse, SingleServerLatch
from licraft.schema.checkouts import (
    Authorization,
    HeartbeatAnswer,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerEntry, ServerList
from licraft.testing import run_virtual

NAMES = ("alpha", "beta", "gamma")
ROUND_TRIP_S = 0.002
NOT_ACKNOWLEDGED_S = 0.25

Body = HeartbeatAnswer | Problem


@dataclass
class AcceptQueue:
    """The new TLS connections of a server, which it handles in order of arrival.

    Each takes `takes_s` of its time, or `abandoned_s` if the client has left. The kernel drops SYN
    packets while `backlog` connections are waiting.
    """

    takes_s: float
    abandoned_s: float
    backlog: int
    _waiting: deque[asyncio.Future[None]] = field(default_factory=deque)

    async def connect(self, connect_s: float, handshake_s: float):
        """Wait for the connection and its handshake. Raise TimeoutError if either is late."""
        loop, pause_s = asyncio.get_running_loop(), 1.0
        async with asyncio.timeout(connect_s + handshake_s):
            async with asyncio.timeout(connect_s):
                while len(self._waiting) >= self.backlog:
                    await asyncio.sleep(pause_s)  # until the SYN is retransmitted
                    pause_s *= 2
            self._waiting.append(done := loop.create_future())
            if len(self._waiting) == 1:
                self._start_next()
            await done

    def _start_next(self):
        takes_s = self.abandoned_s if self._waiting[0].cancelled() else self.takes_s
        asyncio.get_running_loop().call_later(takes_s, self._finish_first)

    def _finish_first(self):
        done = self._waiting.popleft()
        if not done.cancelled():
            done.set_result(None)
        if self._waiting:
            self._start_next()


@dataclass
class Server:
    """A fake server with its state and a timed log of its requests.

    `state` is up, refuses (not running), gone (no network), stopped (SIGSTOP) or recovers (renews,
    but hands nothing over). `takes_s` is the processing time of one request. `says` overrides the
    normal response. Without an `accept_queue`, new connections cost nothing.
    """

    name: str
    world: World
    state: str = "up"
    says: Body | None = None
    takes_s: float = 0.0
    accept_queue: AcceptQueue | None = None
    asked_s: list[float] = field(default_factory=list)
    busy_until_s: float = 0.0
    stalled_until_s: float = 0.0
    goes_on: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def url(self) -> str:
        return f"http://{self.name}:7700"

    def counts(self, from_s: float, to_s: float) -> list[int]:
        """The number of requests in each second between two times."""
        seconds = Counter(int(at - from_s) for at in self.asked_s if from_s <= at < to_s)
        return [seconds[second] for second in range(int(to_s - from_s))]

    def stall(self, for_s: float):
        """Stall for a while, as with a slow disk. Requests wait in the meantime."""
        self.stalled_until_s = self.world.now() + for_s
        self.busy_until_s = max(self.busy_until_s, self.stalled_until_s)

    def stop(self):
        """Stop, as by SIGSTOP."""
        self.state = "stopped"
        self.goes_on.clear()

    def go_on(self):
        """Go on, as by SIGCONT, or start again."""
        self.state = "up"
        self.goes_on.set()

    async def work(self):
        """Wait until earlier requests are done, also those that their clients have given up."""
        now = self.world.now()
        self.busy_until_s = max(now, self.busy_until_s) + self.takes_s
        await asyncio.sleep(self.busy_until_s - now)

    async def answer(self, request: HeartbeatRequest) -> Body:
        """Return the response to a heartbeat, after contacting a peer if necessary."""
        if self.says is not None:
            return self.says
        results = [self.world.heartbeat(self, token, request.confirm) for token in request.tokens]
        if any(result.status == "pending" for result in results):
            await self.world.half_a_lease()
            results = [
                self.world.heartbeat(self, token, request.confirm) for token in request.tokens
            ]
        return HeartbeatAnswer(results)


class World:
    """A pool of three servers, and all its clients."""

    def __init__(self, ttl_s: float, lease_s: float):
        self.ttl_s, self.lease_s = ttl_s, lease_s
        self.alpha, self.beta, self.gamma = (Server(name, self) for name in NAMES)
        self.servers = [self.alpha, self.beta, self.gamma]
        self.by_url = {server.url: server for server in self.servers}
        self.by_name = {server.name: server for server in self.servers}
        self.down: set[str] = set()
        self.known_down = asyncio.Event()
        self.holder: dict[str, str] = {}
        self.moves = 0
        self.keepers: list[CheckoutManager] = []
        self.holds: list[HeldCheckout] = []
        self.held = 0

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def client(
        self, home: Server, seats: int = 1, pool: list[Server] | None = None
    ) -> list[HeldCheckout]:
        """A client that has just checked seats out at `home`; it knows other servers, too."""
        routes = ServerSelector([server.url for server in reversed(self.servers)])
        routes.update_server_list(listed(1, *(pool or self.servers)), home.url)
        wire = Wire(self)
        made = CheckoutManager(wire, routes, self.now, client_id="", read_timeout_s=5.0)
        ttl_s, holds = self.ttl_s, []
        for _ in range(seats):
            id = str(len(self.holder))
            self.holder[id] = home.name
            token = f"{id}|{home.name}"
            granted = Authorization(
                id, token, "cad", 1, home.name, ttl_s, ttl_s / 3, "", ServerList(1, [])
            )
            holds.append(HeldCheckout(granted, home.url, self.now(), self.now))
            made.start_renewing(holds[-1])
        self.keepers.append(made)
        self.holds += holds
        return holds

    def heartbeat(self, server: Server, token: str, confirm: dict[str, int]) -> HeartbeatResult:
        id, issuer = token.split("|")
        holder = self.by_name[self.holder[id]]
        mine = (id, "adopted", self.ttl_s, f"{id}|{server.name}", server.name)
        if holder is server:
            renewed = HeartbeatResult(id, "renewed", self.ttl_s)
            return renewed if issuer == server.name else HeartbeatResult(*mine)
        if holder.name in self.down and id not in confirm:
            return HeartbeatResult(id, "confirm", down_index=7)
        still = holder.state != "up" or holder.stalled_until_s > self.now()
        if holder.name not in self.down and still:
            return HeartbeatResult(id, "pending", retry_after=1.0)
        self.holder[id] = server.name
        self.moves += 1
        return HeartbeatResult(*mine)

    async def half_a_lease(self):
        """Wait as long as a server waits for the one that has the checkout."""
        try:
            async with asyncio.timeout(self.lease_s / 2):
                await self.known_down.wait()
        except TimeoutError:
            pass

    def call_down(self, server: Server):
        self.down.add(server.name)
        self.known_down.set()

    def counts(self, from_s: float, to_s: float) -> list[int]:
        """The number of requests to all servers in each second between two times."""
        each = [server.counts(from_s, to_s) for server in self.servers]
        return [sum(second) for second in zip(*each, strict=True)]

    async def close(self):
        self.held = sum(not hold.current_validity().has_ended for hold in self.holds)
        for made in self.keepers:
            await made.stop_heartbeats()


class Wire:
    """A fake `Transport` for one client."""

    has_proxy = False
    connect_timeout_s = 1.0

    def __init__(self, world: World):
        self._world = world
        self._kept_alive: set[str] = set()
        self._unresponsive: set[str] = set()

    def is_host_unresponsive(self, url: str) -> bool:
        return url in self._unresponsive

    def drop_idle_connections(self, url: str) -> None:
        self._kept_alive.discard(url)

    async def request(
        self,
        method: str,
        url: str,
        path: str,
        content: bytes,
        *,
        read_timeout_s: float,
        gate: SingleServerLatch,
        connect_timeout_s: float = 1.0,
        **_: Any,
    ) -> ReceivedResponse | NoResponse:
        server, sent_at = self._world.by_url[url], self._world.now()
        if server.state == "refuses":
            await asyncio.sleep(ROUND_TRIP_S)
            return NoResponse(url, sent_at, "refused", may_have_arrived=False)
        if server.state == "gone" and url not in self._kept_alive:
            await asyncio.sleep(connect_timeout_s)
            return NoResponse(url, sent_at, "cannot connect", may_have_arrived=False)
        if server.accept_queue is not None and url not in self._kept_alive:
            try:
                await server.accept_queue.connect(
                    connect_timeout_s, TLS_TIMEOUT_FACTOR * connect_timeout_s
                )
            except TimeoutError:
                return NoResponse(url, sent_at, "no handshake", may_have_arrived=False)
        await asyncio.sleep(ROUND_TRIP_S)
        if not gate.try_claim(url):
            return NoResponse(url, sent_at, "another one was sooner", may_have_arrived=False)
        self._kept_alive.add(url)
        try:
            async with asyncio.timeout(read_timeout_s):
                body = await self._served(server, msgspec.json.decode(content, type=_BEAT))
        except TimeoutError:
            self._kept_alive.discard(url)
            return NoResponse(url, sent_at, "late", may_have_arrived=True, late=True)
        status = body.status if isinstance(body, Problem) else 200
        return ReceivedResponse(url, sent_at, status, msgspec.json.encode(body))

    async def _served(self, server: Server, request: HeartbeatRequest) -> Body:
        if server.state == "gone":
            await asyncio.sleep(NOT_ACKNOWLEDGED_S)
            self._unresponsive.add(server.url)
            await asyncio.Event().wait()
        server.asked_s.append(self._world.now())
        if server.state == "stopped":
            await server.goes_on.wait()
        await server.work()
        return await server.answer(request)


_BEAT = HeartbeatRequest


def listed(version: int, *servers: Server) -> ServerList:
    """Return the server list that the pool sends to clients."""
    return ServerList(version, [ServerEntry(s.name, s.url, "follower", "up") for s in servers])


def play(
    course: Callable[[World], Awaitable[None]],
    *,
    ttl_s: float = 60.0,
    lease_s: float = 3.0,
) -> World:
    """Run `course` in virtual time, and stop all clients at its end."""
    made: list[World] = []

    async def run():
        world = World(ttl_s, lease_s)
        made.append(world)
        try:
            await course(world)
        finally:
            await world.close()

    with pytest.MonkeyPatch.context() as patch:
        # Nobody is suspended in virtual time, and ten thousand clocks need not be looked at.
        patch.setattr(held_seats, "WATCH_S", 3600.0)
        run_virtual(run())
    return made[0]
