"""Checks the times after an outage in docs/operate/failovers.rst, and the seat invariant.

Only what clients see counts. The holders never stop trying, and never check in, so no waiter may
ever get a seat.
"""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from pathlib import Path

from licraft.core.log.commands import SetBorrowing, SetDistribution
from licraft.errors import Denied
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing.clock import ManualClock
from licraft.testing.loop import run_virtual
from licraft.testing.pool import InProcessPool
from simulation.actors.real_clients import SimulatedTransport, create_client
from simulation.holders import SafetyBroken
from simulation.injection.network import Network
from simulation.liveness import LivenessBroken
from simulation.plan import clock_rate
from simulation.run import LIMIT, VENDOR_KEY, simulated_process
from simulation.trace import Trace

RESUME_S = 30.0
"""The promised time. One `ttl` is added if a ledger is lost, or its server stays down."""
UNUSED_S = 10.0
"""The time in which most unused seats can be had after a power failure."""
AFTERMATH_S = 70.0
FOREVER_S = 86_400.0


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
        data_dir=Path(),
    ) as pool:
        run = OutageRun(chosen, pool, trace)
        try:
            await run.set_up()
            for outage in chosen.outages:
                await run.go_through(outage)
            await run.check_settings_apply_again()
        finally:
            trace.end()
            await run.close_clients()
        return run.tally


class OutageRun:
    def __init__(self, chosen, pool, trace):
        self.plan = chosen
        self.pool = pool
        self.trace = trace
        self.rng = random.Random(f"outage run {chosen.pool.seed}")
        self.network = Network(pool, self.rng)
        self.tally = Counter()
        self.clients = []
        self.seats = []
        self.waiters = []
        self.probes = []
        self.out = set()

    async def set_up(self):
        chosen, pool = self.plan, self.pool
        self.trace.tell("plan", f"{pool.names}, ttl {pool.ttl_s}, {vars(chosen) | {'pool': ''}}")
        await pool.install({"cad": chosen.seats})
        leader = pool.server(pool.leader)
        await leader.proposer.submit(SetDistribution("cad", tuple(chosen.distribution.items())))
        if chosen.user_limit:
            policy = PolicyRequest(LIMIT.format(chosen.user_limit))
            await leader.admin.change_handlers.install_policy(policy)
        await pool.advance(2)
        for name, limits in chosen.limits.items():
            await leader.proposer.submit(SetBorrowing("cad", name, limits))
        await pool.advance(1)
        self.shares = self._allocations()
        while len(self.seats) < chosen.holders:
            with suppress(Denied):  # Its server may not borrow.
                self.seats.append(await self._start_client().checkout("cad", grace=FOREVER_S))
        for _ in range(chosen.waiters):
            request = self._start_client().checkout("cad", wait=FOREVER_S)
            self.waiters.append(asyncio.ensure_future(request))

    def _start_client(self):
        urls = [f"http://{name}.invalid:7700" for name in self.pool.names]
        self.rng.shuffle(urls)
        clock = ManualClock(rate=clock_rate(self.rng, self.pool.drift), source=self.pool.now)
        way = SimulatedTransport(f"c{len(self.clients)}", self.network, clock, lambda: None)
        self.clients.append(create_client(way, urls, "ann"))
        return self.clients[-1]

    async def close_clients(self):
        for waiter in self.waiters:
            waiter.cancel()
        await asyncio.gather(*self.waiters, return_exceptions=True)
        await asyncio.gather(*(client.aclose() for client in self.clients))
        self.clients, self.seats, self.waiters = [], [], []

    async def go_through(self, outage):
        pool = self.pool
        await self._watch(self.rng.uniform(12.0, 30.0))
        ids = [seat.id for seat in self.seats]
        first_expiry_s = pool.now() + 0.6 * pool.ttl_s
        self.trace.tell("outage", f"{outage}")
        self.tally[outage.kind] += 1
        await self._fail(outage)
        await self._watch(outage.length_s)
        returning = [name for name in outage.servers if name not in outage.absent]
        for name in returning:
            await self._watch(self.rng.uniform(0, outage.spread_s / len(returning)))
            self._restore(name, outage.kind)
        if outage.aftermath:
            await self._fail_again(outage.aftermath)
        is_in_time = pool.now() + RESUME_S / 2 < first_expiry_s
        await self._check_recovery(outage, ids)
        kept = sum(seat.id == id for seat, id in zip(self.seats, ids, strict=True))
        self.tally.update({"seats kept": kept, "seats reacquired": len(ids) - kept})
        if is_in_time and kept < len(ids):
            raise LivenessBroken(f"{len(ids) - kept} seats expired, with a majority back in time")
        for name in outage.absent:
            self.tally["checked without a server"] += 1
            self._restore(name, outage.kind)
        await self._watch(RESUME_S if outage.absent else 0)

    async def _fail(self, outage):
        pool = self.pool
        self.out.update(outage.servers)
        if outage.kind in ("stop", "reboot"):
            await asyncio.gather(*map(pool.stop, outage.servers))
            return
        fail = {"partition": pool.log.isolate, "pause": pool.pause}.get(outage.kind, pool.crash)
        for name in outage.servers:
            fail(name)

    async def _fail_again(self, aftermath):
        """Stalls are too short to count as outages, as on servers that are short of CPU time."""
        pool, rng = self.pool, self.rng
        await pool.until(pool.serving)
        self.trace.tell("aftermath", aftermath)
        self.tally[aftermath] += 1
        stalls = aftermath == "all stall"
        names = pool.names if stalls else [rng.choice(pool.names)]
        end_s = pool.now() + AFTERMATH_S
        while pool.now() < end_s:
            await self._watch(rng.uniform(0.3, 1.0))
            for name in names:
                pool.pause(name)
            await self._watch(rng.uniform(3.0, 5.0) if stalls else AFTERMATH_S)
            for name in names:
                pool.resume(name)

    def _restore(self, name, kind):
        pool = self.pool
        self.trace.tell(name, "is back")
        self.out.remove(name)
        if kind == "partition":
            pool.log.heal()
            for other in sorted(self.out):
                pool.log.isolate(other)
        elif kind == "pause":
            pool.resume(name)
        else:
            pool.start(name, reboot=kind in ("reboot", "power failure"))

    async def _check_recovery(self, outage, old_ids):
        pool, chosen = self.pool, self.plan
        is_unknown = outage.kind == "power failure" or outage.absent
        end_s = pool.now() + RESUME_S + (1.02 * pool.ttl_s if is_unknown else 0)
        unused = chosen.seats - chosen.holders
        await self._watch(UNUSED_S)
        found = await self._count_obtainable_seats()
        found += sum(seat.id not in old_ids for seat in self.seats)  # These got unused seats too.
        is_plentiful = unused > 2 * chosen.holders + 4 * len(pool.names)
        if outage.kind == "power failure" and is_plentiful and not outage.absent:
            self.tally["checked right after a power failure"] += 1
            if 2 * found <= unused:
                raise LivenessBroken(f"only {found} of {unused} unused seats can be had at first")
        await self._watch(end_s - pool.now())
        if missing := sum(not seat.valid for seat in self.seats):
            raise LivenessBroken(f"{missing} of {len(self.seats)} holders have not resumed")
        if (found := await self._count_obtainable_seats()) != unused:
            raise LivenessBroken(f"{found} of {unused} unused seats can be had")

    async def _count_obtainable_seats(self):
        """Check out all that the working servers grant to a new user, and check it in again."""
        pool = self.pool
        for name in [name for name in pool.names if name not in self.out]:
            while True:
                request = CheckoutRequest("cad", client=ClientInfo(user="judge"))
                _, response = await pool.checkout(name, request)
                if isinstance(response, Problem):
                    break
                self.probes.append((name, response.token))
                self._check_holders()
        probes, self.probes = self.probes, []
        for name, token in probes:
            await pool.checkin(name, token)
        return len(probes)

    async def check_settings_apply_again(self):
        """With borrowing off everywhere, the seats must return to where they were."""
        limits = self.plan.limits.get("")
        if limits is None or limits.enabled is not False:
            return
        await self.close_clients()
        await self._watch(RESUME_S)
        self.tally["checked the return of seats"] += 1
        if self._allocations() != self.shares:
            raise LivenessBroken(f"the servers have {self._allocations()}, not {self.shares}")

    def _allocations(self):
        seats = self.pool.server(self.pool.leader).state.table.features["cad"]
        return {name: seats.allocations.get(name, 0) for name in self.pool.names}

    async def _watch(self, seconds):
        end_s = self.pool.now() + seconds
        while (left_s := end_s - self.pool.now()) > 1e-6:
            await asyncio.sleep(min(0.5, left_s))
            self._check_holders()

    def _check_holders(self):
        served = [waiter.result() for waiter in self.waiters if waiter.done()]
        valid = sum(seat.valid for seat in (*self.seats, *served))
        if valid + len(self.probes) > self.plan.seats or 0 < self.plan.user_limit < valid:
            raise SafetyBroken(f"{valid} seats and {len(self.probes)} new ones are relied on")
        if served:
            raise LivenessBroken(f"a waiter has got a holder's seat from {served[0].server}")
        for seat in self.seats:
            if seat.lost:
                raise LivenessBroken(f"a holder has lost its seat: {seat.lost_reason}")
