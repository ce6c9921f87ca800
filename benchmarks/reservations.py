"""Benchmark the memory that a server keeps for each client, with few and with many reservations.

A policy reserves one seat each for 5 or for 500 people. 1,000 jobs from different users and hosts
then check out a seat and check it in, and the growth of the server's resident memory is measured.
The goal is that 500 reservations leave at most 5 times as much as five.

The last row is the memory of a plain holder, on a server without a policy. Every figure is from a
new server. `--against DIR` also measures another build, such as an earlier release, in the same
run. So does `make bench BENCH_AGAINST=DIR`.

Usage: python -m benchmarks.reservations [--runs 3] [--held 50000] [--against DIR] [--json FILE]
"""

import os
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

from benchmarks.support.long_run_member import resident_bytes
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import (
    FEATURE,
    SEATS,
    Cluster,
    install_policy,
    preload_checkouts,
    run_licraft_pool,
    run_pinned_licraft,
)

_FEW = 5
_MANY = 500
_JOBS = 1000
_WARM_UP = 20
_GOAL = 5
_HOLDER = "holder"

type Samples = Mapping[str, Sequence[float]]
"""One build's bytes in each run, by the number of reservations, and for a plain holder."""


def measure_finished_jobs(reservations: int, environ: Mapping[str, str]) -> int:
    """Return the bytes that finished jobs leave in a server that has this many reservations."""
    rules = (
        f"- {{reserve: {FEATURE}, for: user engineer{n}, seats: 1}}\n" for n in range(reservations)
    )
    with run_licraft_pool(1, {FEATURE: SEATS}, environ) as pool:
        install_policy(pool, f"number: 1\nrules:\n{''.join(rules)}")
        (server,) = pool.nodes.values()
        _run_jobs(pool, range(_WARM_UP))
        before = resident_bytes(server.pid)
        _run_jobs(pool, range(_WARM_UP, _WARM_UP + _JOBS))
        return resident_bytes(server.pid) - before


def _run_jobs(pool: Cluster, numbers: range) -> None:
    (url,) = pool.urls.values()
    with pool.open_http_client() as http:
        for n in numbers:
            client = {"id": f"job{n}", "user": f"user{n}", "host": f"node{n}"}
            request = {"feature": FEATURE, "id": f"{n:032x}", "wait": 20, "client": client}
            granted = http.post(f"{url}/v1/authorizations", json=request, timeout=30)
            tokens = [granted.raise_for_status().json()["token"]]
            http.post(f"{url}/v1/checkins", json={"tokens": tokens}, timeout=30).raise_for_status()


def measure_holder(held: int, environ: Mapping[str, str]) -> float:
    """Return the bytes for each of `held` plain checkouts."""
    with run_pinned_licraft(1, _JOBS + held, {**environ, "LICRAFT_TTL": "1h"}) as served:
        (pid,) = served.pids
        preload_checkouts(served, _JOBS)
        before = resident_bytes(pid)
        preload_checkouts(served, held)
        return (resident_bytes(pid) - before) / held


def _format_column(samples: Samples) -> list[str]:
    few, many, holder = (median(samples[str(key)]) for key in (_FEW, _MANY, _HOLDER))
    verdict = "met" if many <= _GOAL * few else "missed"
    return [
        f"{few / 1e6:.1f}",
        f"{many / 1e6:.1f}",
        f"{many / few:.1f}: {verdict}",
        f"{holder:,.0f}",
    ]


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--held", type=int, default=50_000, help="plain checkouts")
    parser.add_argument(
        "--against",
        type=Path,
        default=os.environ.get("BENCH_AGAINST") or None,
        help="directory of another build",
    )
    options = parser.parse_args()
    builds: dict[str, dict[str, str]] = {"This build": {}}
    if other := options.against:
        if not (other / "licraft").is_dir():
            parser.error(f"--against: {other} contains no licraft package")
        builds["Other build"] = {"PYTHONPATH": str(other.resolve()), "PYTHONSAFEPATH": "1"}
    results: dict[str, dict[str, list[float]]] = {build: defaultdict(list) for build in builds}
    for _ in range(options.runs):
        for build, environ in builds.items():
            for count in (_FEW, _MANY):
                results[build][str(count)].append(measure_finished_jobs(count, environ))
            results[build][_HOLDER].append(measure_holder(options.held, environ))
    labels = [
        *(f"{_JOBS:,} finished jobs beside {count} reservations, MB" for count in (_FEW, _MANY)),
        f"Ratio, with a goal of at most {_GOAL}",
        f"Each of {options.held:,} plain holders, bytes",
    ]
    rows = list(zip(labels, *map(_format_column, results.values()), strict=True))
    what = f"Growth of one server's resident memory, medians of {options.runs} runs:"
    report_results(options, what, ["Memory", *builds], rows, results)


if __name__ == "__main__":
    main()
