"""Compares reports and statements with the time for which real clients had valid seats.

Each job has a project and a version of its own, so the figures can be compared job by job.
"""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from unittest.mock import patch

import msgspec
from support.virtual.usage_reports import run_job

from licraft.client.async_client import AsyncSeat
from licraft.errors import LicraftError
from licraft.schema.usage_report import UseSheet
from licraft.server.admin.views import usage_reports
from licraft.testing.clock import ManualClock
from licraft.testing.loop import run_virtual
from licraft.testing.pool import InProcessPool
from simulation.actors.real_clients import SimulatedTransport, create_client
from simulation.outages.plan import make_plan
from simulation.outages.run import FOREVER_S, RESUME_S, OutageRun
from simulation.run import VENDOR_KEY, simulated_process
from simulation.trace import Trace

SEATS = 36
"""With this many seats per job, a report's hundredths of an hour are seconds."""
JOBS = 8
SAMPLE_S = 0.25
ROUNDING_S = 2.0
UNWRITTEN_S = 3.0
"""A crash loses the events of this time."""
UNNOTICED_S = 10.0
"""Reports take this much off a checkout whose end a crash may have lost."""


@dataclass
class Job:
    """What a client saw: how long its seats were valid, and how often they expired."""

    name: str
    seat: AsyncSeat | None = field(default=None, repr=False)
    valid_s: float = 0.0
    certain_s: float = 0.0
    """The part of `valid_s` that must be counted. If a crash loses a checkout, it counts only until
    the first outage since its grant, in which its end may have been lost.
    """
    expiries: int = 0
    was_valid: bool = False
    end_s: float = inf
    """When it checked its seats in, or was killed."""
    is_killed: bool = False


def run_seed(seed):
    """Run jobs through the outages of a seed, check the figures, and return event counts."""
    chosen = make_plan(seed)
    ttl_s = min(chosen.pool.ttl_s, 30.0)
    chosen = replace(chosen, pool=replace(chosen.pool, ttl_s=ttl_s))
    trace = Trace()
    with (
        simulated_process(chosen.pool, trace),
        patch.object(usage_reports._ReportProcess, "run", run_job),
    ):
        return run_virtual(_simulate(chosen, trace))


async def _simulate(chosen, trace):
    base = chosen.pool
    trace.now = asyncio.get_running_loop().time
    async with InProcessPool(
        base.servers,
        lease_s=base.lease_s,
        ttl_s=base.ttl_s,
        tick_s=base.tick_s,
        seed=base.seed,
        key=VENDOR_KEY,
        raft=True,
        data_dir=Path(),
    ) as pool:
        await pool.install({"cad": 10 * JOBS * SEATS})
        run = UsageRun(chosen, pool, trace)
        await run.run_jobs()
        for name in pool.names:
            await run.check_figures(name)
        return run.tally


class UsageRun(OutageRun):
    def __init__(self, chosen, pool, trace):
        super().__init__(chosen, pool, trace)
        self.jobs = [Job(str(number)) for number in range(1, JOBS + 1)]
        self.outages = []
        self.has_failed = False
        self.crashes = any(each.kind in ("kill", "power failure") for each in chosen.outages)

    async def run_jobs(self):
        pool = self.pool
        pause_s = 2 * pool.ttl_s
        length_s = sum(pause_s + each.length_s for each in self.plan.outages) + pause_s
        sampling = asyncio.create_task(self._sample())
        jobs = [asyncio.create_task(self._work(job, length_s)) for job in self.jobs]
        for outage in self.plan.outages:
            await asyncio.sleep(pause_s)
            self.trace.tell("outage", f"{outage}")
            self.tally[outage.kind] += 1
            begin_s = pool.now()
            self.has_failed = True
            await self._fail(outage)
            await asyncio.sleep(outage.length_s)
            for name in sorted(outage.servers, key=outage.absent.__contains__):
                await asyncio.sleep(RESUME_S if name in outage.absent else outage.spread_s / 5)
                self._restore(name, outage.kind)
            self.outages.append((begin_s, pool.now() + 2 * pool.lease_s))
        await asyncio.gather(*jobs)
        await asyncio.sleep(pool.ttl_s + RESUME_S)
        sampling.cancel()

    async def _work(self, job, length_s):
        rng, pool = random.Random(self.rng.random()), self.pool
        begin_s, end_s = rng.uniform(0, length_s / 2), rng.uniform(length_s / 2, length_s)
        urls = [f"http://{name}.invalid:7700" for name in rng.sample(pool.names, len(pool.names))]
        clock = ManualClock(source=pool.now)
        way = SimulatedTransport(f"c{job.name}", self.network, clock, lambda: None)
        client = create_client(way, urls, project=job.name)
        await asyncio.sleep(begin_s * rng.choice((0.1, 1.0)))
        with suppress(LicraftError):
            job.seat = await client.checkout("cad", SEATS, version=job.name, grace=FOREVER_S)
        await asyncio.sleep(end_s - begin_s)
        job.end_s = pool.now()
        job.is_killed = rng.random() < 0.2
        if job.is_killed:  # Its seats stay valid until they expire.
            client._closed = True
            await client._checkout_manager.stop_heartbeats()
        else:
            await client.aclose()

    async def _sample(self):
        while True:
            await asyncio.sleep(SAMPLE_S)
            for job in self.jobs:
                is_valid = job.seat is not None and job.seat.valid
                job.valid_s += SAMPLE_S * is_valid
                job.certain_s += SAMPLE_S * (is_valid and not (self.crashes and self.has_failed))
                job.expiries += job.was_valid and not is_valid and job.seat.state != "returned"
                job.was_valid = is_valid

    async def check_figures(self, server):
        pool = self.pool
        service = pool.server(server).admin.usage_reports
        report = await service.get_report({"zone": "UTC", "by": "project"})
        sheet = msgspec.json.decode(report, type=UseSheet)
        reported = Counter({row.name: row.seat_hours * 3600 / SEATS for row in sheet.shares})
        (use,) = (await service.get_statement({"month": "2026-11"})).statement.features
        billed = Counter({row.version: row.seat_hours * 3600 / SEATS for row in use.versions or ()})
        assert not reported[""] + billed[""] or self.crashes, f"{server}: use without a job"
        for job in self.jobs:
            found = f"{server}: {job} has {reported[job.name]:.1f} s, billed {billed[job.name]:.1f}"
            most_s = job.valid_s + self._find_uncertainty_s(job)
            assert max(reported[job.name], billed[job.name]) <= most_s, found
            least_s = job.certain_s - ROUNDING_S * (1 + job.expiries)
            least_s -= UNNOTICED_S * self.crashes
            assert reported[job.name] >= least_s, found
            # A statement counts only until the last heartbeat before a seat expires.
            missed = job.expiries + self._has_ended_in_outage(job)
            assert billed[job.name] >= least_s - missed * pool.ttl_s, found
            self.tally["expiries"] += job.expiries

    def _has_ended_in_outage(self, job):
        unseen_s = UNWRITTEN_S + job.is_killed * self.pool.ttl_s
        return any(begin_s - unseen_s <= job.end_s <= end_s for begin_s, end_s in self.outages)

    def _find_uncertainty_s(self, job):
        """Return for how long no server can know that a job had no valid seats."""
        pool = self.pool
        # If an outage hides its end, the seats stay in use until they would have expired.
        is_lost = self._has_ended_in_outage(job) and (self.crashes or not job.is_killed)
        # After a failure, the last lease renewal may have to stand in for the last heartbeat.
        is_exact = all(each.kind in ("pause", "partition") for each in self.plan.outages)
        error_s = ROUNDING_S + pool.lease_s + (0.0 if is_exact else pool.ttl_s / 3)
        return ROUNDING_S + is_lost * pool.ttl_s + (job.expiries + is_lost) * error_s
