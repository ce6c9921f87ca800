"""Benchmark checkouts at a site that is 150 ms away from its parent. Needs root and iproute2.

Four pools run in network namespaces (see `tests.support.network.wan`): an ordinary pool, a parent
and two sites. A relay delays every packet between them by 75 ms each way. One Python client for
each pool checks out one seat at a time. Checkouts at the ordinary pool, its control and a site
alternate.

Usage: python -m benchmarks.site_latency [--servers 3] [--checkouts 2000] [--runs 5] [--json FILE]
"""

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.support.controls import compare, control_name
from benchmarks.support.reporting import SampleStats, make_argument_parser, report_results
from benchmarks.support.systems import (
    FEATURE,
    POOL,
    READY_WITHIN_S,
    Cluster,
    ServerProcess,
    wait_until_deployed,
    write_license,
)
from licraft.client import Client
from licraft.daemon.child_processes import build_run_command
from licraft.licensing.keys import write_keys
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from tests.support.network.wan import ROUND_TRIP_S, Wan

_SITES = "lyon", "pune"
_OFFICES = "local", "hq", *_SITES
_ORDINARY = "ordinary pool"
_SEATS = 100
_FLOOR = 10
_REMOTE_CHECKOUTS = 20
_SETTLE_S = 8.0
"""A site does not return seats that it has only just received, and reports their use late."""


@contextmanager
def _run_pool(wan: Wan, office: str, servers: int) -> Iterator[Cluster]:
    """Run a pool with default settings at an office."""
    planned = [replace(s, host=wan.address(office)) for s in plan_local_servers(servers, 7700)]
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place, ExitStack() as running:
        folder = Path(place) / office
        write_new_pool_files(folder, PlannedPool(POOL, tuple(planned)), datetime.now(UTC))
        seats = {} if office in _SITES else {FEATURE: _SEATS}
        key = write_keys(folder)
        if seats:
            (folder / f"{planned[0].name}.lic").write_text(write_license(key, 1, seats))
        nodes = {
            s.name: ServerProcess(
                build_run_command(folder / f"{s.name}.yaml"), folder / f"{s.name}.log", os.environ
            )
            for s in planned
        }
        client, admin = ((folder / f"{r}.token").read_text().strip() for r in ("client", "admin"))
        pool = Cluster(nodes, {s.name: s.api_url for s in planned}, folder, client, admin)
        with wan.inside(office):
            running.enter_context(pool.running())
        wait_until_deployed(pool, seats)
        yield pool


def _connect(pool: Cluster) -> Client:
    return Client(list(pool.urls.values()), pool.admin_token, proxy="")


def _time_checkout_ms(client: Client, count: int = 1) -> float:
    began_s = time.perf_counter()
    with client.checkout(FEATURE, count, wait=READY_WITHIN_S):
        return (time.perf_counter() - began_s) * 1e3


def _time_alternately_ms(clients: dict[str, Client], checkouts: int) -> dict[str, list[float]]:
    """Time checkouts with each client in turn. The first round only opens the connections."""
    rounds = [[_time_checkout_ms(c) for c in clients.values()] for _ in range(1 + checkouts)]
    return {name: [each[i] for each in rounds[1:]] for i, name in enumerate(clients)}


def measure(servers: int, checkouts: int, runs: int) -> dict[str, list[float]]:
    """Return the milliseconds that each kind of checkout takes."""
    with Wan(_OFFICES) as wan, ExitStack() as stack:
        pools = {name: stack.enter_context(_run_pool(wan, name, servers)) for name in _OFFICES}
        local, parent, lyon, pune = (stack.enter_context(_connect(p)) for p in pools.values())
        for name, site in (("lyon", lyon), ("pune", pune)):
            site.join_parent(parent.add_site(name, SiteSettings(SiteLimitsBody(floor=_FLOOR))))
            wait_until_deployed(pools[name], {FEATURE: _FLOOR})

        near = {_ORDINARY: local, control_name(_ORDINARY): local, "site": lyon}
        found = _time_alternately_ms(near, checkouts)
        wan.cut("lyon")
        cut = {"ordinary pool, second run": local, "site, link cut": lyon}
        found |= _time_alternately_ms(cut, checkouts)
        wan.restore("lyon")
        with wan.inside("lyon"), _connect(pools["hq"]) as remote:
            found |= _time_alternately_ms({"parent, across the link": remote}, _REMOTE_CHECKOUTS)

        found["site, with seats from the parent"] = [
            _time_checkout_ms(site, 2 * _FLOOR) for site in (lyon, pune)
        ]
        moves = []
        for run in range(1 + runs):
            moves.append(_time_checkout_ms((lyon, pune)[run % 2], _SEATS - _FLOOR))
            time.sleep(_SETTLE_S)
        found["site, with unused seats from another site"] = moves[1:]
    return found


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--servers", type=int, default=3, help="in each pool")
    parser.add_argument("--checkouts", type=int, default=2000)
    parser.add_argument("--runs", type=int, default=5, help="moves of seats between the sites")
    options = parser.parse_args()
    if os.geteuid():
        # Not an error, so that `make bench QUESTIONS=all` continues.
        print("skipped: this benchmark creates network namespaces, so run it as root")
        return
    samples = measure(options.servers, options.checkouts, options.runs)
    found = {name: SampleStats.from_values(values) for name, values in samples.items()}
    rows = [
        [name, str(ms.count), f"{ms.median:,.2f}", f"{ms.p99:,.2f}"] for name, ms in found.items()
    ]
    what = (
        f"Pools of {options.servers}, {ROUND_TRIP_S * 1e3:.0f} ms apart. A site's latency, "
        f"relative to an ordinary pool's: {compare(samples, 'site', _ORDINARY)}."
    )
    results = {name: asdict(ms) for name, ms in found.items()}
    report_results(options, what, ["checkout at", "samples", "median ms", "p99 ms"], rows, results)


if __name__ == "__main__":
    main()
