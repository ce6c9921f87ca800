"""Measure the CPU time of large pools while they are idle, and while many pages are open.

All pools are measured at the same time, so that the machine's load affects them alike.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.support.open_pages import open_pages
from benchmarks.support.systems import FEATURE, SEATS, Cluster, PoolSetup, run_licraft_pool

_QUIET_S = 8
"""Until a server has gone idle."""


class ServerLoad(NamedTuple):
    """One installation's CPU time, in percent of a core."""

    empty: float
    idle: float
    pages: float


def measure_servers(pools: Mapping[Path, Cluster], seconds: int) -> list[ServerLoad]:
    """Measure each Python's pool for `seconds` in each phase, beside an empty pool of its own."""
    large = list(pools.values())
    with ExitStack() as stack:
        setups = [PoolSetup(https=True, program=(str(p.with_name("licraft")),)) for p in pools]
        empty = [
            stack.enter_context(run_licraft_pool(1, {FEATURE: SEATS}, setup=s)) for s in setups
        ]
        time.sleep(_QUIET_S)  # The work of starting must not count as idle time.
        stop = _start_measuring([*empty, *large], seconds)
        time.sleep(seconds)  # This is the measured period.
        idle = stop()
    pages = asyncio.run(_measure_pages(large, seconds))
    return list(map(ServerLoad, idle[: len(large)], idle[len(large) :], pages, strict=True))


async def _measure_pages(pools: Sequence[Cluster], seconds: int) -> list[float]:
    async with AsyncExitStack() as stack:
        players = [await stack.enter_async_context(open_pages(pool)) for pool in pools]
        stop = _start_measuring(pools, seconds)
        for _ in range(seconds):  # In step, so that a faster pool does not idle at the end.
            await asyncio.gather(*(play() for play in players))
        return stop()


def _start_measuring(pools: Sequence[Cluster], seconds: int) -> Callable[[], list[float]]:
    read = partial(map, _read_cpu_s, pools)
    before = list(read())
    return lambda: [100 * (b - a) / seconds for a, b in zip(before, read(), strict=True)]


def _read_cpu_s(pool: Cluster) -> float:
    """Return the CPU time of the servers' threads. /proc/PID/stat is too coarse for idle ones."""
    tasks = (Path(f"/proc/{node.pid}/task") for node in pool.nodes.values())
    stats = (stat for each in tasks for stat in each.glob("*/schedstat"))
    return sum(int(stat.read_text().split()[0]) for stat in stats) / 1e9
