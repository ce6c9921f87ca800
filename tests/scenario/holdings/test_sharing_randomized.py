"""Randomized shared seats under crashes and partitions: no more machines run than are licensed."""

import asyncio
import random

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo, HeartbeatResult
from licraft.schema.problems import Problem
from licraft.server.checkout.heartbeat_forwarding import HeartbeatForwarder
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.seats.tokens import decode_trusted_token
from licraft.testing import InProcessPool, run_virtual

SEATS, HOSTS, PROGRAMS = 2, 4, 10
TTL_S = 12.0


class SimulatedClient:
    """A client that uses one server for a while, and switches to a random server if that one
    fails.
    """

    def __init__(self, pool: InProcessPool, chance: random.Random, number: int):
        self.pool, self.chance = pool, chance
        self.client = ClientInfo(f"c{number}", "ann", f"node{number % HOSTS}")
        self.valid_until_s = 0.0
        self.server = ""

    @property
    def works(self) -> bool:
        return self.pool.now() < self.valid_until_s

    async def call(self, method, *arguments, **more):
        """Call a server. Return its response, or None if the call times out or the server
        crashes.
        """
        if self.server not in self.pool.running or self.chance.random() < 0.05:
            self.server = self.chance.choice(self.pool.running)
        name = self.server
        server = self.pool.server(name)
        calling = asyncio.ensure_future(method(name, *arguments, **more))
        try:
            await asyncio.wait([calling], timeout=2.0)
            is_alive = name in self.pool.running and self.pool.server(name) is server
            return calling.result() if calling.done() and is_alive else None
        finally:
            calling.cancel()

    async def run(self):
        while True:
            await asyncio.sleep(self.chance.uniform(0.1, 6.0))
            sent_s = self.pool.now()
            request = CheckoutRequest("cad", wait=1.0, client=self.client)
            _, seat = await self.call(self.pool.checkout, request) or (0, None)
            if isinstance(seat, Authorization):
                self.valid_until_s = sent_s + seat.ttl
                token = await self.hold(seat.token, sent_s + self.chance.uniform(1.0, 30.0))
                self.valid_until_s = 0.0
                await self.call(self.pool.checkin, token)

    async def hold(self, token: str, until_s: float) -> str:
        confirm = {}
        while self.pool.now() < until_s and self.works:
            await asyncio.sleep(1.5)
            sent_s = self.pool.now()
            answer = await self.call(self.pool.heartbeat, token, confirm=confirm)
            if answer is None or isinstance(answer, Problem) or not self.works:
                self.server = ""
                continue
            (result,) = answer
            if result.status == "lost":
                break
            if result.status == "confirm":
                confirm = {result.id: result.down_index}
            elif result.ttl:
                token, self.valid_until_s = result.token or token, sent_s + result.ttl
        return token


def inject_fault(pool: InProcessPool, chance: random.Random):
    """Inject a fault at one server, or heal the previous fault."""
    if down := set(pool.names) - set(pool.running):
        pool.start(down.pop(), reboot=chance.random() < 0.3)
        return
    pool.log.heal()
    chance.choice((pool.crash, pool.log.isolate, lambda _: None))(chance.choice(pool.names))


async def run_clients(seed: int):
    chance = random.Random(seed)
    async with InProcessPool(seed=seed, ttl_s=TTL_S, tick_s=0.1) as pool:
        await pool.install({"cad": SEATS}, options={"share": "host"})
        programs = [SimulatedClient(pool, chance, number) for number in range(PROGRAMS)]
        tasks = [asyncio.create_task(program.run()) for program in programs]
        most = 0
        try:
            for _ in range(1000):
                if chance.random() < 0.01:
                    inject_fault(pool, chance)
                await pool.advance(0.15)
                working = [program.client.host for program in programs if program.works]
                assert len(set(working)) <= SEATS, f"over-issued: {working}"
                most = max(most, len(working))
        finally:
            for task in tasks:
                task.cancel()
            ended = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(each, asyncio.CancelledError) for each in ended), ended
        assert most > SEATS, "nobody has shared a seat"


def run(seed: int):
    run_virtual(run_clients(seed))


@pytest.mark.sweep(2)
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(3))
def test_no_more_machines_work_than_there_are_seats(seed):
    run(seed)


async def _renew_without_forwarding(self, server, heartbeat):
    return HeartbeatResult(decode_trusted_token(heartbeat.token).id, "renewed", TTL_S)


def _assume_all_sharers_are_known(self, checkout):
    self.rosters.open(checkout.id, [checkout.token], is_complete=True)


MUTANTS = [
    Mutant(
        "a heartbeat is not forwarded",
        {(HeartbeatForwarder, "forward"): _renew_without_forwarding},
        first_seed=8,
        killed_by="over-issued",
    ),
    Mutant(
        "a server believes that it knows all programs of a seat that has moved",
        {(SharedSeatManager, "inherit"): _assume_all_sharers_are_known},
        first_seed=13,
        killed_by="over-issued",
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, run, range(30))
