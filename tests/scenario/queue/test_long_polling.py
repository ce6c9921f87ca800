"""Clients wait for seats with repeated long polls, and keep their queue position between polls."""

import asyncio
import random

import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.testing import InProcessPool

SLICE_S = 1.5


class PollingClients:
    """Clients that each want one seat and wait with repeated long polls, as `licraft.client`
    does.
    """

    def __init__(self, pool: InProcessPool):
        self.pool = pool
        self.served: list[int] = []
        self.waiting: list[asyncio.Future[None]] = []

    async def join(self, *servers: str):
        """Add a client that tries `servers` in turn."""
        self.waiting.append(asyncio.ensure_future(self._wait(len(self.waiting), servers)))
        await self.pool.advance(1.1)

    async def _wait(self, number: int, servers: tuple[str, ...]):
        began_s = self.pool.now()
        for turn in range(1000):
            server = servers[turn % len(servers)]
            waited = self.pool.now() - began_s
            client = ClientInfo(f"c-{number}")
            request = CheckoutRequest(
                "cad", wait=SLICE_S, id=f"{number}", client=client, waited=waited
            )
            try:
                async with asyncio.timeout(SLICE_S + self.pool.lease_s):
                    _, answer = await self.pool.checkout(server, request)
            except TimeoutError:
                continue  # The server crashed during the poll.
            if isinstance(answer, Authorization):
                self.served.append(number)
                return
            await asyncio.sleep(0.01)

    def _first_client_is_polling(self) -> bool:
        """Return whether the first client's current poll has enough time left for a seat to reach
        it.
        """
        servers = [self.pool.server(name) for name in self.pool.running]
        return any(
            request.entry.id == str(len(self.served))
            and request.timeouts.deadline_s > server.clock.now() + SLICE_S / 2
            for server in servers
            for request in server.grants.queue("cad").ready
        )

    async def free(self, server: str, tokens: list[str]):
        """Check in seats one by one, and assert that the waiting clients get them in order.

        Each seat is freed while the first client is polling, because a client between polls is
        skipped.
        """
        for freed, token in enumerate(tokens, 1):
            await self.pool.until(self._first_client_is_polling, "the first waits")
            await self.pool.checkin(server, token)
            await self.pool.advance(1.0)
            assert self.served == list(range(freed))


@pytest.mark.gate
@pytest.mark.parametrize("servers", [("alpha",), ("alpha", "beta")])
async def test_client_that_polls_again_keeps_its_position_in_the_pool_queue(servers):
    rng = random.Random(7)
    async with InProcessPool(3, threshold=1.0, ttl_s=60.0) as pool:
        await pool.install({"cad": 6})
        tokens = [await must_checkout(pool, "gamma") for _ in range(6)]
        queue = PollingClients(pool)
        for _ in range(6):
            await queue.join(rng.choice(servers))
        await pool.advance(3 * SLICE_S)
        assert sum(pool.server(name).admin.views.get_feature("cad").denied for name in servers) == 0
        await queue.free("gamma", tokens)


async def test_client_that_switches_servers_keeps_its_position():
    async with InProcessPool(3, threshold=1.0, ttl_s=60.0) as pool:
        await pool.install({"cad": 3})
        tokens = [await must_checkout(pool, "gamma") for _ in range(3)]
        queue = PollingClients(pool)
        await queue.join("alpha", "beta")
        await queue.join("beta")
        await queue.join("beta", "alpha")
        await pool.advance(3 * SLICE_S)
        await queue.free("gamma", tokens)


async def test_client_that_waited_before_a_restart_goes_before_later_clients():
    async with InProcessPool(1, ttl_s=60.0) as pool:
        await pool.install({"cad": 2})
        tokens = [await must_checkout(pool, "alpha") for _ in range(2)]
        queue = PollingClients(pool)
        await queue.join("alpha")
        pool.crash("alpha")
        await pool.advance(1.0)
        pool.start("alpha")
        await pool.until(pool.serving, "the pool serves", 30.0)
        await queue.join("alpha")
        await pool.advance(3 * SLICE_S)
        await queue.free("alpha", tokens)
