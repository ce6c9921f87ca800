"""Compare licraft's checkout throughput with Redis, etcd, PostgreSQL and ZooKeeper.

The same clients repeatedly check a seat out and in on each system: first as in production, with
TLS, authentication, a per-user limit and proofs, and then without them. Runs alternate between the
systems, and each run starts fresh servers. The HTML report has the results, and lists where the
comparison favors or penalizes each system. The exit status is 1 if any request is denied or fails.

Usage: python -m benchmarks.comparison [--tables production] [--only licraft postgresql zookeeper]
       [--connections 1 64] [--seconds 2] [--runs 5] [--out build/bench]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import licraft
from benchmarks import other_systems
from benchmarks.comparison_report import Document, format_summary, render_report
from benchmarks.comparison_setups import COMPARISONS, SystemSetup
from benchmarks.load_generator import run_load, warm_up
from benchmarks.reporting import describe_machine, format_machine_line

_DEFAULT_SYSTEMS = ["licraft", "redis", "etcd"]


def _measure_tables(systems: Sequence[str], options: argparse.Namespace) -> list[Document]:
    """Measure the requested tables. Each run goes through all setups of all tables."""
    tables: dict[str, Document] = {}
    for run in range(1, options.runs + 1):
        for name, comparison in COMPARISONS.items():
            setups = [setup for setup in comparison.setups if setup.system in systems]
            if name not in options.tables or not setups:
                continue
            heading = {"name": name, "title": comparison.title, "about": comparison.description}
            fields = [setup.report_fields() for setup in setups]
            table = tables.setdefault(name, {**heading, "setups": fields, "runs": []})
            connections = options.connections or comparison.connections
            for setup in setups:
                print(f"run {run} of {options.runs}, {name}: {setup.name}", file=sys.stderr)
                results = _measure_setup(setup, connections, options.seconds)
                table["runs"] += [{"name": setup.name, "run": run} | each for each in results]
    return list(tables.values())


def _measure_setup(
    setup: SystemSetup, connections: Sequence[int], seconds: float
) -> list[dict[str, object]]:
    """Start a system, warm it up, and return the result for each number of connections."""
    with setup.start() as served:
        client = setup.client or setup.system
        run = partial(run_load, client, served, workload=setup.workload)
        warm = warm_up(client, served, max(connections), setup.workload)
        loads = [run(count, seconds) for count in connections]
    loads[0] = loads[0].add_failures(warm)
    return [
        {"connections": count, "per_s": load.per_s} | asdict(load)
        for count, load in zip(connections, loads, strict=True)
    ]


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
    parser.add_argument("--connections", type=int, nargs="+", help="default: 64; plain also 1")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--runs", type=int, default=5)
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
    tables = _measure_tables([system for system in options.only if system in versions], options)
    if not tables:
        sys.exit("nothing to measure: the chosen tables have none of the chosen, installed systems")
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
