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

from benchmarks.support.busy_pool import NAMED_FEATURE, run_plain_pool
from benchmarks.support.open_pages import Recording, open_pages, play_in_step, record_pages
from benchmarks.support.systems import FEATURE, SEATS, Cluster

_QUIET_S = 8
"""Until a server has gone idle."""
_PAGES = ((200, "#/"), (40, f"#/feature/{NAMED_FEATURE}"))
"""How many pages show the Overview, and how many have its largest feature expanded."""


class ServerLoad(NamedTuple):
    """One installation's CPU time in one run, in percent of a core."""

    empty: float
    idle: float
    pages: float
    expanded: float


def measure_servers(
    pools: Mapping[Path, Cluster], seconds: int, runs: int
) -> list[list[ServerLoad]]:
    """Measure each Python's pool for `seconds` in each phase, and return the loads of each run.

    The idle phase, beside an empty pool of the same release, is three times as long.
    """
    large = list(pools.values())
    with ExitStack() as stack:
        empty = [stack.enter_context(run_plain_pool(each, {FEATURE: SEATS})) for each in pools]
        time.sleep(_QUIET_S)  # The work of starting must not count as idle time.
        idle = [_measure_idle([*empty, *large], 3 * seconds) for _ in range(runs)]
    recordings = record_pages(large, [fragment for _, fragment in _PAGES])
    loads = []
    for each in idle:
        busy = [
            asyncio.run(_measure_pages(large, recorded, pages, seconds))
            for recorded, (pages, _) in zip(recordings, _PAGES, strict=True)
        ]
        phases = each[: len(large)], each[len(large) :], *busy
        loads.append([ServerLoad(*figures) for figures in zip(*phases, strict=True)])
    return loads


def _measure_idle(pools: Sequence[Cluster], seconds: int) -> list[float]:
    stop = _start_measuring(pools, seconds)
    time.sleep(seconds)  # This is the measured period.
    return stop()


async def _measure_pages(
    pools: Sequence[Cluster], recordings: Sequence[Recording], pages: int, seconds: int
) -> list[float]:
    async with AsyncExitStack() as stack:
        players = [
            await stack.enter_async_context(open_pages(pool, recording, pages))
            for pool, recording in zip(pools, recordings, strict=True)
        ]
        stop = _start_measuring(pools, seconds)
        await play_in_step(players, seconds)
        return stop()


def _start_measuring(pools: Sequence[Cluster], seconds: int) -> Callable[[], list[float]]:
    read = partial(map, read_cpu_s, pools)
    before = list(read())
    return lambda: [100 * (b - a) / seconds for a, b in zip(before, read(), strict=True)]


def read_cpu_s(pool: Cluster) -> float:
    """Return the CPU time of the servers' threads. /proc/PID/stat is too coarse for idle ones."""
    tasks = (Path(f"/proc/{node.pid}/task") for node in pool.nodes.values())
    stats = (stat for each in tasks for stat in each.glob("*/schedstat"))
    return sum(int(stat.read_text().split()[0]) for stat in stats) / 1e9
