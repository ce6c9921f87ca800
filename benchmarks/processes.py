"""Benchmark the gain from running several server processes behind one port.

Runs alternate between `licraft run` with one process and with more, under the same load, with few
and with many connections. The clients use one core, which they share with the servers on a two-core
machine. Ratios are to the first number of processes.

Usage: python -m benchmarks.processes [--processes 1 2] [--connections 2 8 64 512] [--runs 5]
       [--json FILE]
"""

import time
from contextlib import ExitStack
from dataclasses import asdict
from functools import partial

import httpx

from benchmarks.support.controls import compare, control_name, run_interleaved
from benchmarks.support.load_generator import LoadResult, median_load, run_load
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import (
    FEATURE,
    READY_WITHIN_S,
    SEATS,
    Cluster,
    Endpoint,
    run_licraft_pool,
)

_RUN_S = 2.0


def _wait_for_endpoint(pool: Cluster, processes: int) -> Endpoint:
    """Wait until all server processes are up, and return their shared endpoint."""
    ((name, url),) = pool.urls.items()
    headers = {"Authorization": f"Bearer {pool.client_token}"}
    deadline = time.monotonic() + READY_WITHIN_S
    states: list[str] = []
    while states != ["up"] * processes:
        if time.monotonic() > deadline:
            raise TimeoutError(f"servers are {states}")
        time.sleep(0.1)  # Only polling shows that a server is up.
        servers = httpx.get(f"{url}/v1/pool", headers=headers).json()["servers"]
        states = [server["state"] for server in servers]
    return Endpoint(url.partition("://")[2], (pool.nodes[name].pid,), pool.client_token)


def measure(counts: list[int], connections: int, runs: int) -> dict[str, list[LoadResult]]:
    """Return the runs for each number of processes, and for the control of the first."""
    named = {str(count): count for count in counts} | {control_name(str(counts[0])): counts[0]}
    with ExitStack() as pools:
        trials = {}
        for name, count in named.items():
            pool = pools.enter_context(run_licraft_pool(1, {FEATURE: SEATS}, processes=count))
            served = _wait_for_endpoint(pool, count)
            trials[name] = partial(run_load, "licraft", served, connections, _RUN_S)
            trials[name]()  # Warm up, so that the seats move to the processes that use them.
        return run_interleaved(trials, runs)


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--processes", type=int, nargs="+", default=[1, 2])
    parser.add_argument("--connections", type=int, nargs="+", default=[2, 8, 64, 512])
    parser.add_argument("--runs", type=int, default=5, help="number of 2 s runs")
    options = parser.parse_args()
    rows = []
    results = []
    for at_once in options.connections:
        loads = measure(options.processes, at_once, options.runs)
        rates = {name: [load.per_s for load in found] for name, found in loads.items()}
        for count in options.processes:
            load = median_load(loads[str(count)])
            results.append({"connections": at_once, "processes": count} | asdict(load))
            rows.append(
                [
                    f"{at_once} connections, {count} processes",
                    f"{load.per_s:,.0f}",
                    str(compare(rates, str(count), str(options.processes[0]))),
                    f"{load.p99_ms:.2f}",
                    f"{load.server_us:.0f}",
                    f"{load.client_busy:.0%}",
                ]
            )
    heads = ["load", "cycles/s", "ratio", "p99 ms", "CPU µs", "clients busy"]
    report_results(options, f"Medians of {options.runs} runs of {_RUN_S:g} s", heads, rows, results)


if __name__ == "__main__":
    main()
