"""Benchmark the CPU time of everyday use of a large pool, beside another release.

Each installation runs its own server with HTTPS, and gets the same features, holders, rules and
named users (`support/busy_pool.py`). Runs are interleaved and use cached bytecode. Ratios are to a
Python program that makes one HTTPS request. Output goes to a pipe, unless the row says otherwise.

The servers are measured first (`support/server_load.py`): idle, beside an empty one, and with 200
open pages and one checkout a second. Single requests and views of the web UI come last
(`support/request_times.py`), for this installation only. --only selects among these parts.

--other names the Python of another installation of licraft. --scale 1 is a pool of the usual size.

Usage: python -m benchmarks.daily_use [--runs 7] [--scale 10] [--other PYTHON]
       [--only servers commands requests] [--seconds 10] [--json FILE]
"""

import sys
from argparse import Namespace
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.support.busy_pool import LARGE, run_busy_pool, select_installation
from benchmarks.support.controls import compare, control_name, run_interleaved
from benchmarks.support.process_times import BASELINE, build_baseline_command, time_process
from benchmarks.support.reporting import format_table, make_argument_parser, report_results
from benchmarks.support.request_times import Cost, measure_requests, measure_views
from benchmarks.support.server_load import ServerLoad, measure_servers
from benchmarks.support.systems import Cluster

_OTHER = ", other"
_PARTS = ("servers", "commands", "requests")

type Trial = Callable[[], float]


def measure_commands(pools: Mapping[Path, Cluster], runs: int) -> dict[str, list[float]]:
    """Return the CPU milliseconds of each run of each command, given each Python's pool."""
    trials: dict[str, Trial] = {}
    for suffix, (python, pool) in zip(("", _OTHER), pools.items(), strict=False):
        trials |= {name + suffix: trial for name, trial in _create_trials(python, pool).items()}
    baseline = build_baseline_command(next(iter(pools.values())))
    for name in (BASELINE, control_name(BASELINE)):
        trials[name] = lambda: time_process(baseline, {}).cpu_ms
    return {name: each[1:] for name, each in run_interleaved(trials, 1 + runs).items()}


def _create_trials(python: Path, pool: Cluster) -> dict[str, Trial]:
    numbers = count()
    directory = f"--dir {pool.folder}"
    key = pool.folder.parent / "vendor" / "vendor.key"
    variables = {
        "LICRAFT_SERVERS": ",".join(pool.urls.values()),
        "LICRAFT_TOKEN": pool.client_token,
        "LICRAFT_CA": str(pool.ca),
    }

    def run(line: str, variables: dict[str, str], **options: Any) -> float:
        command = [str(python.with_name("licraft")), *line.format(n=next(numbers)).split()]
        return time_process(command, select_installation(python) | variables, **options).cpu_ms

    trials: dict[str, Trial] = {
        "holders, on a terminal": partial(run, "holders", variables, on_terminal=True),
        "holders": partial(run, "holders", variables),
        "server list": partial(run, "server list", variables),
        "pool set": partial(run, f"pool set --contact desk{{n}} {directory}", {}),
        "token users": partial(run, f"token users {directory}", {}),
        "site add": partial(run, f"site add office{{n}} {directory}", {}),
        "vendor code": partial(run, f"vendor code --key {key} --feature cad --count 5", {}),
        "lmstat -a": partial(run, "lmstat -a", variables),
        "report usage --by user": partial(run, f"report usage --by user {directory}", {}),
    }
    if python != Path(sys.executable):  # Release 1.2 does not have the others.
        return trials
    return trials | {
        "policy history": partial(run, f"policy history {directory}", {}),
        "revoke, preview": partial(run, f"revoke --user user1 {directory}", {}, status=1),
        "admin add": partial(run, f"admin add a{{n}} --role reads --expires 30d {directory}", {}),
        "report user": partial(run, f"report user user1 {directory}", {}),
    }


def format_server_table(runs: Sequence[Sequence[ServerLoad]]) -> str:
    """Return a table of medians, with a column for this installation and one for the other."""
    figures: dict[str, Callable[[ServerLoad, ServerLoad], float]] = {
        "empty server": lambda own, _: own.empty,
        "idle server": lambda own, _: own.idle,
        "idle, relative to empty": lambda own, _: own.idle / own.empty,
        "200 open pages": lambda own, _: own.pages,
        "the same, relative to the other": lambda own, other: own.pages / other.pages,
        "40 pages, expanded": lambda own, _: own.expanded,
    }
    columns = range(len(runs[0]))
    cells = [
        [name, *(_format_runs([figure(run[n], run[-1]) for run in runs]) for n in columns)]
        for name, figure in figures.items()
    ]
    return format_table(["% of a core", "this", "the other"][: 1 + len(columns)], cells)


def _format_runs(values: Sequence[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def format_cost_table(subject: str, whose: str, costs: Mapping[str, Cost]) -> str:
    """Return a table of waits and CPU times."""
    cells = [[name, f"{each.wait_ms:.0f}", f"{each.cpu_ms:.1f}"] for name, each in costs.items()]
    return format_table([subject, "wait, ms", f"{whose} CPU time, ms"], cells)


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--scale", type=int, default=LARGE)
    parser.add_argument("--other", type=Path, metavar="PYTHON")
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=_PARTS)
    parser.add_argument("--seconds", type=int, default=10, help="of each phase of the servers")
    options = parser.parse_args()
    pythons = filter(None, (Path(sys.executable), options.other))
    with ExitStack() as stack:
        pools = {each: stack.enter_context(run_busy_pool(each, options.scale)) for each in pythons}
        if "servers" in options.only:
            loads = measure_servers(pools, options.seconds, options.runs)
            print(format_server_table(loads), end="\n\n", flush=True)
        if "commands" in options.only:
            _report_commands(options, measure_commands(pools, options.runs))
        if "requests" in options.only:
            pool = pools[Path(sys.executable)]
            costs = measure_requests(pool, options.scale, options.runs)
            print(format_cost_table("request", "server's", costs), end="\n\n", flush=True)
            print(format_cost_table("view", "page's", measure_views(pool, options.runs)))


def _report_commands(options: Namespace, used_ms: dict[str, list[float]]) -> None:
    rows = [
        [
            name,
            f"{median(used_ms[name]):.0f}",
            str(compare(used_ms, name, BASELINE)),
            str(compare(used_ms, name + _OTHER, BASELINE)) if name + _OTHER in used_ms else "",
        ]
        for name in used_ms
        if not name.endswith(_OTHER)
    ]
    what = f"CPU milliseconds from start to exit, medians of {options.runs} interleaved runs:"
    report_results(options, what, ["command", "CPU time", "ratio", "the other's"], rows, used_ms)


if __name__ == "__main__":
    main()
