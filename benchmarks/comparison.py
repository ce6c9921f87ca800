"""Compare licraft's checkout throughput with Redis, etcd, PostgreSQL and ZooKeeper.

The same clients repeatedly check a seat out and in on each system: first as in production, with
TLS, authentication, a per-user limit and proofs, and then without them. One Go program generates
the load in each system's own protocol, over connections that stay open. All servers share one core,
and the clients use another. Only installed systems are included.

`support/controls.py` interleaves the runs, each of which follows a warm-up. The control is a second
licraft pool. The HTML report adds latencies and charts, and lists where the comparison favors or
penalizes each system. The exit status is 1 if any request is denied or fails.

Usage: python -m benchmarks.comparison [--tables production] [--only licraft postgresql zookeeper]
       [--connections 1 64] [--seconds 1] [--runs 7] [--out build/bench]
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import licraft
from benchmarks.support import other_systems
from benchmarks.support.comparison_report import Document, format_summary, render_report
from benchmarks.support.comparison_setups import BASELINE, COMPARISONS, SystemSetup
from benchmarks.support.controls import control_name, run_interleaved
from benchmarks.support.load_generator import run_load
from benchmarks.support.reporting import describe_machine, format_machine_line
from benchmarks.support.systems import Endpoint

_DEFAULT_SYSTEMS = ["licraft", "redis", "etcd"]


def _measure_table(name: str, systems: Sequence[str], options: argparse.Namespace) -> Document:
    """Start the systems of one table, and measure them in interleaved runs."""
    comparison = COMPARISONS[name]
    setups = {each.name: each for each in comparison.setups if each.system in ("licraft", *systems)}
    fields = [setup.report_fields() for setup in setups.values()]
    setups[control_name(BASELINE)] = setups[BASELINE]
    with ExitStack() as running:
        trials = {
            trial: partial(_measure_run, setup, running.enter_context(setup.start()), options)
            for trial, setup in setups.items()
        }
        results = run_interleaved(trials, options.runs)
    runs = [
        {"name": trial, "run": number} | load
        for trial, found in results.items()
        for number, loads in enumerate(found, 1)
        for load in loads
    ]
    heading = {"name": name, "title": comparison.title, "about": comparison.description}
    return {**heading, "setups": fields, "runs": runs}


def _measure_run(
    setup: SystemSetup, served: Endpoint, options: argparse.Namespace
) -> list[dict[str, object]]:
    """Return the result for each number of connections."""
    run = partial(run_load, setup.system, served, workload=setup.workload, warm_up=True)
    loads = {count: run(count, options.seconds) for count in options.connections}
    return [{"connections": n, "per_s": load.per_s} | asdict(load) for n, load in loads.items()]


def _licraft_version() -> str:
    """Return the licraft version, with the commit hash if this is a Git checkout."""
    git = ["git", "-C", str(Path(__file__).parent), "rev-parse", "--short", "HEAD"]
    try:
        commit = subprocess.run(git, capture_output=True, text=True, check=False).stdout.strip()
    except FileNotFoundError:
        commit = ""
    return f"{licraft.__version__} {commit}".strip()


def _parse_options() -> argparse.Namespace:
    systems = {setup.system for each in COMPARISONS.values() for setup in each.setups}
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--tables", nargs="+", choices=list(COMPARISONS), default=list(COMPARISONS))
    parser.add_argument("--only", nargs="+", choices=sorted(systems), default=_DEFAULT_SYSTEMS)
    parser.add_argument("--connections", type=int, nargs="+", default=[64])
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--out", type=Path, default=Path("build/bench"), help="output directory")
    return parser.parse_args()


def main() -> None:
    """Run the benchmark, write the JSON and HTML reports, and print the tables."""
    options = _parse_options()
    versions = {"licraft": _licraft_version()} | other_systems.installed_versions()
    left_out = sorted(set(options.only) - set(versions))
    for system in left_out:
        print(
            f"left out: {system} is not installed ({other_systems.INSTALL_HINTS[system]})",
            file=sys.stderr,
        )
    systems = [system for system in options.only if system in versions]
    tables = [_measure_table(name, systems, options) for name in options.tables]
    document = {
        "date": datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "machine": describe_machine(),
        "machine_line": format_machine_line(),
        "versions": versions,
        "left_out": left_out,
        "seconds": options.seconds,
        "tables": tables,
    }
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "comparison.json").write_text(json.dumps(document, indent=1) + "\n")
    (options.out / "comparison.html").write_text(render_report(document))
    summaries = map(format_summary, tables)
    print(format_machine_line(), *summaries, options.out / "comparison.html", sep="\n\n")
    if any(run["refused"] or run["errors"] for table in tables for run in table["runs"]):
        sys.exit("requests were denied or failed, so these results are not valid")


if __name__ == "__main__":
    main()
