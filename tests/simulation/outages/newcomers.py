"""Checks that half of the unused seats can be had within seconds of any one server's failure.

Programs first drag seats from server to server. After a quiet time, a server fails, and new
clients ask for seats. Only what clients see counts, except in the choice of the server to fail.
"""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from licraft.errors import ClientError, Denied
from licraft.testing.clock import ManualClock
from licraft.testing.loop import run_virtual
from licraft.testing.pool import NAMES, InProcessPool
from simulation.actors.real_clients import SimulatedTransport, create_client
from simulation.holders import SafetyBroken
from simulation.injection.network import Network
from simulation.liveness import LivenessBroken
from simulation.plan import Plan, clock_rate, plan
from simulation.run import VENDOR_KEY, simulated_process
from simulation.trace import Trace

SCENARIO = "newcomers"
KINDS = ("kill", "hang", "partition")
QUIET_S = 10.0
WITHIN_S = 5.0


@dataclass(frozen=True)
class NewcomerPlan:
    pool: Plan
    features: dict[str, int]
    witnesses: tuple[str, ...]
    failure: str


def make_plan(seed, **changes):
    rng = random.Random(f"{SCENARIO} {seed}")
    servers = rng.choice((3, 3, 5))
    ttl_s = 12.0 * 300 ** rng.random()
    chosen = {
        "pool": plan(
            seed,
            servers=servers,
            lease_s=3.0,
            ttl_s=ttl_s,
            drift=0.01,
            tick_s=0.1,
            raft=True,
            forwards=True,
        ),
        "features": {
            "solver": rng.randint(1, 2),
            "mesh": rng.randint(3, 10),
            "cad": rng.randint(11, 100),
        },
        "witnesses": (NAMES[servers - 1],) if rng.random() < 0.2 else (),
        "failure": rng.choice(KINDS),
    }
    return NewcomerPlan(**chosen | changes)


def run_plan(chosen, trace=None):
    """Simulate a plan in virtual time and return its event counts, or raise SafetyBroken."""
    trace = trace or Trace()
    with simulated_process(chosen.pool, trace):
        return run_virtual(_simulate(chosen, trace))


async def _simulate(chosen, trace):
    base = chosen.pool
    trace.now = asyncio.get_running_loop().time
    async with InProcessPool(
        base.servers,
        lease_s=base.lease_s,
        ttl_s=base.ttl_s,
        threshold=base.thresholds,
        rates=base.rates,
        tick_s=base.tick_s,
        seed=base.seed,
        key=VENDOR_KEY,
        raft=True,
        witnesses=chosen.witnesses,
        data_dir=Path(),
    ) as pool:
        run = NewcomerRun(chosen, pool, trace)
        try:
            await run.drag_seats()
            await run.stay_quiet()
            run.fail_one_server()
            await asyncio.gather(*map(run.check_newcomers, chosen.features))
        finally:
            trace.end()
            await asyncio.gather(*(client.aclose() for client in run.clients))
        return run.tally


class NewcomerRun:
    def __init__(self, chosen, pool, trace):
        self.plan = chosen
        self.pool = pool
        self.trace = trace
        self.rng = random.Random(f"newcomer run {chosen.pool.seed}")
        self.network = Network(pool, self.rng)
        self.tally = Counter()
        self.clients = []
        self.held = []

    def _start_client(self):
        urls = [f"http://{name}.invalid:7700" for name in self.pool.names]
        self.rng.shuffle(urls)
        clock = ManualClock(rate=clock_rate(self.rng, self.pool.drift), source=self.pool.now)
        way = SimulatedTransport(f"c{len(self.clients)}", self.network, clock, lambda: None)
        self.clients.append(create_client(way, urls, "ann"))
        return self.clients[-1]

    def _count_unused(self, feature):
        used = sum(seat.count for seat in self.held if seat.feature == feature and seat.valid)
        return self.plan.features[feature] - used

    async def drag_seats(self):
        rng = self.rng
        self.trace.tell("plan", f"ttl {self.pool.ttl_s}, {vars(self.plan) | {'pool': ''}}")
        await self.pool.install(self.plan.features)
        await self.pool.advance(1)
        programs = [self._start_client() for _ in range(rng.randint(1, 4))]
        for _ in range(rng.randint(3, 12)):
            feature = rng.choice(list(self.plan.features))
            if unused := self._count_unused(feature):
                count = rng.choice((1, unused, rng.randint(1, unused)))
                with suppress(Denied):
                    self.held.append(await rng.choice(programs).checkout(feature, count=count))
            await asyncio.sleep(rng.choice((0.0, 0.5, 3.0)))
            while self.held and rng.random() < 0.45:
                await self.held.pop(rng.randrange(len(self.held))).checkin()

    async def stay_quiet(self):
        await asyncio.sleep(QUIET_S)
        if self.rng.random() < 0.3:
            before = self._list_allocations()
            await asyncio.sleep(QUIET_S)
            self.tally["checked that seats rest"] += 1
            if self._list_allocations() != before:
                raise LivenessBroken(f"seats moved without requests, from {before}")

    def _list_allocations(self):
        features = self.pool.server(self.pool.leader).state.table.features
        return {name: dict(seats.allocations) for name, seats in features.items()}

    def fail_one_server(self):
        pool, rng = self.pool, self.rng
        allocations = self._list_allocations()
        self.trace.tell("allocations", f"{allocations}, leader {pool.leader}")
        some = allocations[rng.choice(list(allocations))]
        richest = max(some, key=some.get, default=pool.leader)
        victim = rng.choice((richest, rng.choice(pool.names)))
        self.trace.tell(victim, self.plan.failure)
        self.tally[self.plan.failure] += 1
        self.tally["leader failed" if victim == pool.leader else "follower failed"] += 1
        fail = {"kill": pool.crash, "hang": pool.pause, "partition": pool.log.isolate}
        fail[self.plan.failure](victim)

    async def check_newcomers(self, feature):
        """Ask for half of the unused seats, and then for one more than are left."""
        unused = self._count_unused(feature)
        promised = (unused + 1) // 2
        first = self.rng.randint(0, promised)
        await asyncio.gather(*(self._take(feature, n) for n in (first, promised - first) if n))
        self.tally["last free seat"] += unused == 1
        with suppress(ClientError):
            seat = await self._start_client().checkout(feature, count=unused - promised + 1)
            raise SafetyBroken(f"{seat.count} seats of {feature} exceed the license")

    async def _take(self, feature, count):
        try:
            async with asyncio.timeout(WITHIN_S):
                seat = await self._start_client().checkout(feature, count=count, wait=WITHIN_S)
        except (TimeoutError, ClientError) as error:
            text = f"{count} unused seats of {feature} were not granted in time: {error!r}"
            raise LivenessBroken(text) from None
        self.held.append(seat)
        self.tally["granted"] += count
