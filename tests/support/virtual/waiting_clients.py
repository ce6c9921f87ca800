"""Simulated clients that wait for seats with repeated long polls, as `licraft.client` does."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.fields import SLICE_S
from licraft.testing import InProcessPool

PAUSE_S = 0.02
"""The network delay between a response and the client's next request."""
NOTICED_S = 0.5
"""How long a client takes to detect that its server is gone."""


@dataclass(eq=False)
class WaitingClient:
    """A simulated client, and the outcome of its request."""

    name: str
    servers: Sequence[str]
    count: int
    user: str
    began_s: float
    there_s: float
    """When the client started to wait at its current server."""
    task: asyncio.Task[None] | None = None
    seat: Authorization | None = None


@dataclass
class WaitingClients:
    """The clients that wait for seats of `cad`. `served` lists their names in the order of their
    grants.
    """

    pool: InProcessPool
    served: list[str] = field(default_factory=list)
    waiters: dict[str, WaitingClient] = field(default_factory=dict)

    async def join(
        self, name: str, *servers: str, count: int = 1, user: str = "", after_s: float = 1.1
    ) -> WaitingClient:
        """Add a client that tries `servers` in turn, then advance the clock by `after_s`."""
        now = self.pool.now()
        waiter = self.waiters[name] = WaitingClient(name, servers, count, user, now, now)
        waiter.task = asyncio.create_task(self._wait(waiter))
        await self.pool.advance(after_s)
        return waiter

    async def stop(self):
        """Cancel all waiting clients."""
        tasks = [waiter.task for waiter in self.waiters.values() if waiter.task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _wait(self, waiter: WaitingClient):
        client = ClientInfo(f"c-{waiter.name}", waiter.user, "ws1", 1)
        turn = 0
        while True:
            server = waiter.servers[turn % len(waiter.servers)]
            waited = self.pool.now() - waiter.began_s
            request = CheckoutRequest(
                "cad",
                waiter.count,
                SLICE_S,
                id=f"{waiter.name}-{server}",
                client=client,
                waited=waited if waited > 1 else 0.0,
            )
            answer = await self._request_seats(server, request)
            if isinstance(answer, Authorization):
                waiter.seat = answer
                self.served.append(waiter.name)
                return
            if answer is None or answer.code != "no_seats":
                turn += 1
                waiter.there_s = self.pool.now()
            await asyncio.sleep(PAUSE_S)

    async def _request_seats(self, server: str, request: CheckoutRequest):
        """Return the server's response, or None if the server is down or goes down during the
        wait.
        """
        if server not in self.pool.running:
            return None
        at = self.pool.server(server)
        asking = asyncio.ensure_future(self.pool.checkout(server, request))
        try:
            while not asking.done():
                await asyncio.wait([asking], timeout=NOTICED_S)
                if server not in self.pool.running or self.pool.server(server) is not at:
                    return None  # The handlers of a crashed server may still return a grant.
            return asking.result()[1]
        finally:
            asking.cancel()
