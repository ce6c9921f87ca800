"""Benchmark how soon the holders of a full pool resume after minutes without any server.

Each holder and each waiter is a real client with its own connection. All three servers are killed,
and started again later. After a "power failure", they also see a new boot ID, so they trust neither
their ledgers nor the length of the outage. That needs `unshare` and the right to use it.

Usage: python -m benchmarks.pool_outage [--holders 5000] [--waiters 1000] [--outage 300] [--runs 3]
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import resource
import statistics
import time
import uuid
from dataclasses import asdict, dataclass

import uvloop

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, Cluster, run_licraft_pool
from licraft.client import AsyncClient, AsyncSeat

_KINDS = ("killed", "power failure")
_GRACE_S = 3600.0
_SETTLE_S = 20.0
_GIVE_UP_S = 180.0
_BATCH_SIZE = 100
_WITH_BOOT_ID = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'


@dataclass(frozen=True, slots=True)
class OutageResult:
    """Who has a seat in the end, and the seconds from the servers' start until holders resumed."""

    not_resumed: int
    waiters_served: int
    median_s: float
    last_s: float


def _restart_servers(pool: Cluster, kind: str) -> None:
    prefix: list[str] = []
    if kind == "power failure":
        boot_id = pool.folder / "boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        prefix = ["unshare", "--mount", "sh", "-c", _WITH_BOOT_ID, str(boot_id)]
    for node in pool.nodes.values():
        node.start(prefix)


async def _time_resumptions(seats: list[AsyncSeat]) -> list[float]:
    began_s = time.monotonic()
    times: list[float] = []
    while seats and time.monotonic() < began_s + _GIVE_UP_S:
        await asyncio.sleep(0.25)
        paused = [seat for seat in seats if not seat.valid]
        times += [time.monotonic() - began_s] * (len(seats) - len(paused))
        seats = paused
    return times


async def _run_outage(pool: Cluster, kind: str, options: argparse.Namespace) -> OutageResult:
    urls = list(pool.urls.values())
    clients = [
        AsyncClient(urls[n % 3 :] + urls[: n % 3], pool.client_token, user=f"user{n}")
        for n in range(options.holders + options.waiters)
    ]
    holders = clients[: options.holders]
    seats: list[AsyncSeat] = []
    for first in range(0, len(holders), _BATCH_SIZE):
        batch = holders[first : first + _BATCH_SIZE]
        seats += await asyncio.gather(
            *(client.checkout(FEATURE, wait=60, grace=_GRACE_S) for client in batch)
        )
    waiters = [
        asyncio.ensure_future(client.checkout(FEATURE, wait=_GRACE_S))
        for client in clients[options.holders :]
    ]
    try:
        await asyncio.sleep(_SETTLE_S)
        gc.freeze()  # Or each full collection would stall all clients at once.
        for node in pool.nodes.values():
            node.kill()
        await asyncio.sleep(options.outage)
        if any(seat.valid for seat in seats):
            raise RuntimeError("the outage must be longer than ttl")
        _restart_servers(pool, kind)
        times = await _time_resumptions(seats)
        await asyncio.sleep(_SETTLE_S)
        return OutageResult(
            sum(not seat.valid for seat in seats),
            len([waiter.result() for waiter in waiters if waiter.done()]),
            statistics.median(times),
            max(times),
        )
    finally:
        gc.unfreeze()
        for waiter in waiters:
            waiter.cancel()
        await asyncio.gather(*waiters, return_exceptions=True)
        await asyncio.gather(*(client.aclose() for client in clients))


def measure(kind: str, options: argparse.Namespace) -> OutageResult:
    """Run the benchmark once, in a new pool."""
    with run_licraft_pool(3, {FEATURE: options.holders}) as pool:
        return uvloop.run(_run_outage(pool, kind, options))


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--holders", type=int, default=5000)
    parser.add_argument("--waiters", type=int, default=1000)
    parser.add_argument("--outage", type=float, default=300.0)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--only", choices=_KINDS, nargs="+", default=_KINDS)
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    logging.getLogger("licraft").setLevel(logging.ERROR)
    gc.set_threshold(100_000)  # Thousands of clients share this process.
    found = {kind: [measure(kind, options) for _ in range(options.runs)] for kind in options.only}
    rows = [
        [
            kind,
            str(sum(run.not_resumed for run in runs)),
            str(sum(run.waiters_served for run in runs)),
            f"{statistics.median(run.median_s for run in runs):.1f}",
            f"{statistics.median(run.last_s for run in runs):.1f}",
        ]
        for kind, runs in found.items()
    ]
    what = (
        f"{options.holders:,} holders, {options.waiters:,} waiters, {options.outage:g} s without "
        f"a server; totals and medians of {options.runs} runs:"
    )
    heads = ["servers", "not resumed", "waiters served", "half resumed, s", "last resumed, s"]
    report_results(
        options, what, heads, rows, {kind: list(map(asdict, found[kind])) for kind in found}
    )


if __name__ == "__main__":
    main()
