"""Benchmark the CPU time and memory of a parent pool that carries 500 sites.

The parent is a real pool with HTTPS and default settings. `support/site_load.py` plays the sites,
all of them in their office hours. The phases are normal operation, a license change, and a shortage
that leaves too few seats for the sites' spare ones. That phase lasts at least until the sites have
leased spare seats again and the parent has recalled them. The exit status is 1 if a request fails,
or if a server uses a quarter of a core in normal operation or during the shortage.

Usage: python -m benchmarks.many_sites [--sites 500] [--servers 3] [--seconds 60] [--json FILE]
"""

import asyncio
import resource
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass

import msgspec
import uvloop

from benchmarks.support.load_generator import user_and_system_cpu_s
from benchmarks.support.long_run_member import resident_bytes
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.site_load import SEATS_IN_USE, SimulatedSite
from benchmarks.support.systems import (
    FEATURE,
    READY_WITHIN_S,
    Cluster,
    PoolSetup,
    run_licraft_pool,
    write_license,
)
from licraft.schema.sites import SiteFile
from licraft.server.checkout.acquisition.site_demand import count_shortage_hold_s

LIMIT = 0.25
_RECALL_S = 5.0
_SEATS_PER_SITE = SEATS_IN_USE * 135 // 100
NORMAL = "normal"
LICENSE_CHANGE = "license change"
SHORTAGE = "shortage"


@dataclass(frozen=True, slots=True)
class Phase:
    """The servers' CPU time and memory in one phase, and what the sites sent."""

    seconds: float
    cpu_s: list[float]
    memory_bytes: int
    counts: dict[str, int]

    @property
    def busiest_share(self) -> float:
        """The part of a core that the busiest server used."""
        return max(self.cpu_s) / self.seconds


async def _measure_phase(pool: Cluster, counts: Counter[str], work: Awaitable[None]) -> Phase:
    pids = [node.pid for node in pool.nodes.values()]
    before = [sum(user_and_system_cpu_s([pid])) for pid in pids]
    began_s = time.monotonic()
    counts.clear()
    await work
    after = [sum(user_and_system_cpu_s([pid])) for pid in pids]
    cpu_s = [now - then for then, now in zip(before, after, strict=True)]
    return Phase(time.monotonic() - began_s, cpu_s, max(map(resident_bytes, pids)), dict(counts))


async def _wait_until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(READY_WITHIN_S):
        while not condition():  # noqa: ASYNC110 - it depends on hundreds of sites
            await asyncio.sleep(0.1)


async def _change_license(pool: Cluster, sites: list[SimulatedSite], seats: dict[str, int]) -> None:
    """Install a new license file, and wait until every site has received it."""
    assert pool.vendor is not None
    before = sites[0].catalog
    body = write_license(pool.vendor, 2, seats)
    with pool.open_http_client(pool.admin_token) as client:
        url = f"{next(iter(pool.urls.values()))}/v1/license"
        response = await asyncio.to_thread(client.put, url, content=body, timeout=READY_WITHIN_S)
    response.raise_for_status()
    await _wait_until(lambda: all(site.catalog != before for site in sites))


async def _play(
    pool: Cluster, files: list[SiteFile], seats: dict[str, int], seconds: float, shortage_s: float
) -> dict[str, Phase]:
    assert pool.ca is not None
    counts = Counter[str]()
    phases = {}
    ca = pool.ca.read_text()
    sites = [SimulatedSite(file, ca, seed, counts) for seed, file in enumerate(files)]
    async with asyncio.TaskGroup() as group:
        tasks = []
        for site in sites:  # Sites that started together would also renew together.
            tasks.append(group.create_task(site.run()))
            await asyncio.sleep(seconds / len(sites))
        await _wait_until(lambda: all(site.leased and site.has_uploaded for site in sites))
        phases[NORMAL] = await _measure_phase(pool, counts, asyncio.sleep(seconds))
        changing = _change_license(pool, sites, seats)
        phases[LICENSE_CHANGE] = await _measure_phase(pool, counts, changing)
        for site in sites:
            site.surge()
            await asyncio.sleep(seconds / 3 / len(sites))
        phases[SHORTAGE] = await _measure_phase(pool, counts, asyncio.sleep(shortage_s))
        for task in tasks:
            task.cancel()
    return phases


def measure(
    sites: int, servers: int, seconds: float, features: int = 1, cycle_s: float = 0.0
) -> dict[str, Phase]:
    """Run a parent with `features` features, of which the sites use one, through all phases."""
    seats = {FEATURE: sites * _SEATS_PER_SITE} | {f"other{n}": 10 for n in range(1, features)}
    with run_licraft_pool(servers, seats, setup=PoolSetup(https=True)) as pool:
        files = []
        url = next(iter(pool.urls.values()))
        with pool.open_http_client(pool.admin_token) as client:
            for number in range(sites):
                added = client.post(f"{url}/v1/sites/site{number}", json={}, timeout=30)
                files.append(msgspec.json.decode(added.raise_for_status().content, type=SiteFile))
        return uvloop.run(_play(pool, files, seats, seconds, max(seconds, cycle_s)))


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--sites", type=int, default=500)
    parser.add_argument("--servers", type=int, default=3, help="servers of the parent")
    parser.add_argument("--features", type=int, default=1, help="features in the license")
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of each phase")
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    cycle_s = count_shortage_hold_s(options.sites) + _RECALL_S
    phases = measure(options.sites, options.servers, options.seconds, options.features, cycle_s)
    kinds = ("lease", "watch", "usage")
    rows = [
        [
            name,
            f"{phase.seconds:.1f}",
            *(f"{phase.counts.get(kind, 0) / phase.seconds:.1f}" for kind in kinds),
            str(phase.counts.get("failures", 0)),
            f"{max(phase.cpu_s):.2f}",
            f"{phase.busiest_share:.1%}",
            f"{sum(phase.cpu_s) / phase.seconds:.1%}",
            f"{phase.memory_bytes / 1e6:.0f}",
        ]
        for name, phase in phases.items()
    ]
    heads = ["Phase", "Seconds", "Leases/s", "Polls/s", "Uploads/s", "Failed"]
    heads += ["CPU s", "Of a core", "All servers", "MB"]
    what = f"The busiest of {options.servers} servers of a parent with {options.sites} sites:"
    report_results(options, what, heads, rows, {n: asdict(each) for n, each in phases.items()})
    has_failed = any(phase.counts.get("failures") for phase in phases.values())
    sys.exit(has_failed or max(phases[n].busiest_share for n in (NORMAL, SHORTAGE)) >= LIMIT)


if __name__ == "__main__":
    main()
