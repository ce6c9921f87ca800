"""Simulates a parent pool and its sites under faults, from one seed."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from functools import lru_cache
from unittest.mock import patch

from support.virtual.full_scans import compared_with_full_scans

from licraft.core.codec import decode_entry
from licraft.core.site_records import timeouts
from licraft.server.sites.parent import identity
from licraft.server.sites.uplink import turns
from licraft.server.tick_scheduler import IDLE_TICK_S
from licraft.testing.loop import run_virtual
from licraft.testing.pool import scratch
from simulation.randomness import seeded
from simulation.sites.company import Company
from simulation.sites.faults import FaultInjector
from simulation.sites.plan import Plan
from simulation.sites.recovery import check_recovery
from simulation.trace import Trace

_SHORT_TIMEOUTS = (
    (timeouts, "TURN_S"),
    (timeouts, "SILENCE_S"),
    (turns, "_RECENT_AFTER_PROBE_S"),
    (timeouts, "PICKUP_S"),
    (identity, "SITE_CHECK_S"),
)


@contextmanager
def _allow_for_ticks(tick_s: float) -> Iterator[None]:
    """Lengthen the timeouts that would end between two ticks, if those are slower than real."""
    with ExitStack() as patches:
        for module, name in _SHORT_TIMEOUTS if tick_s > IDLE_TICK_S else ():
            patches.enter_context(patch.object(module, name, getattr(module, name) + 3 * tick_s))
        yield


def run_plan(plan: Plan, trace: Trace | None = None) -> Counter[str]:
    """Simulate a plan in virtual time and return its event counts, or raise SafetyBroken."""
    trace = trace or Trace()
    decode_once = lru_cache(1000)(decode_entry)
    try:
        with (
            scratch() as directory,
            chdir(directory),
            seeded(plan.seed),
            compared_with_full_scans(),
            _allow_for_ticks(plan.timing.tick_s),
            patch("licraft.server.consensus.replicated_state.decode_entry", decode_once),
            patch("simulation.sites.checker.decode_entry", decode_once),
        ):
            return run_virtual(_simulate(plan, trace))
    except Exception as fault:
        fault.add_note("\n".join(("what happened before:", *trace.lines, str(plan))))
        raise


async def _simulate(plan: Plan, trace: Trace) -> Counter[str]:
    loop = asyncio.get_running_loop()
    trace.now = loop.time
    trace.tell("plan", str(plan))
    company = Company(plan, trace)
    story = asyncio.ensure_future(_play(company))
    try:
        while not story.done() and company.checker.fault is None and not loop.faults:
            if loop.time() >= plan.until_s:
                return Counter(company.tally)
            await asyncio.wait([story], timeout=plan.timing.lease_s / 4)
        if fault := company.checker.fault or next(iter(loop.faults), None):
            raise fault
        await story
    finally:
        trace.end()
        story.cancel()
        for office in (*company.offices, *company.duplicates):
            for pool in office.pools:
                await pool.__aexit__(None, None, None)
    company.tally[f"virtual seconds at {plan.timing.name} timing"] = int(loop.time())
    company.tally[f"seeds at {plan.timing.name} timing"] = 1
    company.tally["seeds with PySyncObj"] = int(plan.raft)
    return Counter(company.tally)


async def _play(company: Company):
    await company.start()
    await FaultInjector(company).run()
    company.trace.tell("fault", "all faults are over")
    await check_recovery(company)
