"""Randomized checkouts under crashes and lost commits: limits hold, and no quota claim leaks."""

import asyncio
import random

import pytest

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

POLICY = """
number: 1
rules:
- limit: cad
  for: everyone
  each: 2
- reserve: cad
  for: ann
  seats: 2
"""
USERS = "ann", "bob", "carl", "dora"
SEATS = 6


class Users:
    """Simulated clients that check seats out and in."""

    def __init__(self, pool: InProcessPool, chance: random.Random):
        self.pool = pool
        self.chance = chance
        self.seats: list[tuple[str, str, Authorization]] = []

    async def take(self, user: str, server: str):
        request = CheckoutRequest("cad", client=ClientInfo(user=user, host="ws12"))
        try:
            async with asyncio.timeout(20):
                _, answer = await self.pool.checkout(server, request)
        except KeyError, TimeoutError, asyncio.CancelledError:
            return
        if isinstance(answer, Authorization) and server in self.pool.running:
            self.seats.append((user, server, answer))

    async def checkin_random_seat(self):
        if self.seats:
            _, server, seat = self.seats.pop(self.chance.randrange(len(self.seats)))
            if server in self.pool.running:
                await self.pool.checkin(server, seat.token)

    def check(self):
        """Assert that the checkouts in the running servers' ledgers respect the limit and the
        reservation.
        """
        held: dict[str, int] = {}
        for name in self.pool.running:
            for checkout in self.pool.server(name).grants.ledger:
                held[checkout.client[1]] = held.get(checkout.client[1], 0) + checkout.count
        assert max(held.values(), default=0) <= 2, held
        assert sum(held.values()) - min(2, held.get("ann", 0)) <= SEATS - 2, held


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(8))
async def test_limits_hold_and_no_quota_leaks(seed):
    chance = random.Random(seed)
    async with InProcessPool() as pool:
        await pool.install({"cad": SEATS})
        await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(POLICY))
        await pool.advance(1.0)
        users = Users(pool, chance)
        asking = set()
        for _ in range(150):
            what = chance.random()
            if what < 0.6:
                user, server = chance.choice(USERS), chance.choice(pool.running)
                asking.add(asyncio.create_task(users.take(user, server)))
            elif what < 0.85:
                await users.checkin_random_seat()
            elif what < 0.9 and len(pool.running) == 3:
                pool.crash(chance.choice(pool.running))
            elif what < 0.95:
                for name in set(pool.names) - set(pool.running):
                    pool.start(name)
            await pool.advance(chance.choice([0.0, 0.01, 0.3, 2.0]))
            users.check()
        for name in set(pool.names) - set(pool.running):
            pool.start(name)
        for task in asking:
            task.cancel()
        await pool.until(pool.serving, "all servers serve again")
        await pool.advance(3 * pool.server(pool.leader).state.ttl_s)
        assert pool.server(pool.leader).state.quotas.counts == {}
        users.seats.clear()
        for user in USERS:
            await users.take(user, pool.leader)
        assert len(users.seats) == len(USERS)
