"""Benchmark usage reports over one year with 10 million events.

It generates a synthetic usage log from a seed, gives it to a real server with https, and waits
until the server has built the summaries. It then measures the usual reports: the command against
the server and against a directory, and the web UI's request. Arguments after `--` measure one other
report instead, such as `checkouts --csv`.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import Cluster, PoolSetup, run_licraft_pool, wait_until_deployed
from licraft.server.usage.log_files import SUMMARY_SUFFIX, list_usage_files
from licraft.server.usage.summary_files import list_unsummarized_files
from tests.support.samples.usage_year import FEATURES, USERS, write_usage_log

GROUPS = 30
YEAR = "usage --from 2025-12-01 --to 2026-11-30"
AT = "checkouts --at 2026-06-03T14:05"
COMMANDS = {
    "year": YEAR,
    "year by month, HTML": f"{YEAR} --by month --html",
    "year of one feature, JSON": f"{YEAR} --feature feature0 --json",
    "year by group": f"{YEAR} --by group --groups groups.yaml",
    "year by user": f"{YEAR} --by user",
    "year by host, CSV": f"{YEAR} --by host --csv",
    "quarter": "usage --from 2026-07-01 --to 2026-09-30",
    "month": "usage --from 2026-06-01 --to 2026-06-30",
    "checkouts --at": AT,
    "year, --dir": f"{YEAR} --dir data/alpha/usage",
    "checkouts --at, --dir": f"{AT} --dir data/alpha/usage",
}
WEB_QUERIES = {
    "web UI, year with its denials": "from=2025-12-01&to=2026-11-30",
    "web UI, month": "from=2026-06-01&to=2026-06-30",
}
_ZONES = ("Europe/Berlin", "Asia/Kolkata", "America/New_York", "Asia/Tokyo", "UTC")
"""Each run of a web query uses another time zone, so that the server's cache cannot answer it."""
_TIMEOUT_S = 900.0


class Cost(NamedTuple):
    """The cost of one step. CPU time includes the server. Memory is that of a command."""

    seconds: float
    cpu_s: float
    memory_mb: float


def measure(pool: Cluster, work: Callable[[], float]) -> Cost:
    """Run `work`, which returns its peak memory in MB."""

    def cpu_s() -> float:
        stat = Path(f"/proc/{pool.nodes['alpha'].pid}/stat").read_text().rpartition(")")[2].split()
        server_s = sum(map(int, stat[11:15])) / os.sysconf("SC_CLK_TCK")  # With its children.
        return server_s + os.times().children_user + os.times().children_system

    begun_s = time.monotonic()
    begun_cpu_s = cpu_s()
    memory_mb = work()
    return Cost(time.monotonic() - begun_s, cpu_s() - begun_cpu_s, memory_mb)


def run_command(pool: Cluster, arguments: Sequence[str]) -> float:
    """Run `licraft report`, and return its peak memory in MB."""
    command = [sys.executable, "-m", "licraft", "report", *arguments, "--ca", str(pool.ca)]
    command += ["--server", pool.urls["alpha"], "--token-file", "admin.token"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=pool.folder) as process:
        _, status, used = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"licraft report {' '.join(arguments)} failed")
    return used.ru_maxrss / 1024


def request_web_report(pool: Cluster, query: str) -> float:
    """Request a report as the web UI does, until it is complete."""
    url = f"{pool.urls['alpha']}/v1/usage/report?{query}"
    with pool.open_http_client(pool.admin_token) as http:
        while (response := http.get(url, timeout=_TIMEOUT_S)).status_code == 202:
            pass  # The server holds each request for up to two seconds.
    if len(response.raise_for_status().json()["features"]) != FEATURES:
        raise RuntimeError(f"the report for {query} is incomplete")
    return 0.0


def wait_for_summaries(pool: Cluster, folder: Path) -> float:
    """Wait until the server has summarized its usage log, and its report process has exited."""
    tasks = Path(f"/proc/{pool.nodes['alpha'].pid}/task")
    deadline_s = time.monotonic() + _TIMEOUT_S
    while list_unsummarized_files(folder) or any(map(Path.read_text, tasks.glob("*/children"))):
        if time.monotonic() > deadline_s:
            raise TimeoutError("the server did not summarize its usage log")
        time.sleep(0.5)
    return 0.0


def measure_reports(pool: Cluster, commands: dict[str, str], runs: int) -> dict[str, Cost]:
    """Return the median cost of each command and, for the usual commands, of each web query."""
    lines = (f"user{user}: group{user % GROUPS}\n" for user in range(USERS))
    (pool.folder / "groups.yaml").write_text("".join(lines))
    costs: dict[str, list[Cost]] = {}
    for zone in _ZONES[:runs]:
        steps = {name: partial(run_command, pool, text.split()) for name, text in commands.items()}
        for name, query in WEB_QUERIES.items() if commands is COMMANDS else ():
            steps[name] = partial(request_web_report, pool, f"{query}&zone={zone}")
        for name, step in steps.items():
            costs.setdefault(name, []).append(measure(pool, step))
    return {name: Cost(*map(median, zip(*some, strict=True))) for name, some in costs.items()}


def main() -> None:
    """Generate the log and run the benchmark. With `--keep DIR`, the log is generated only once."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--events", type=int, default=10_000_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--runs", type=int, default=3, choices=range(1, len(_ZONES) + 1))
    parser.add_argument("--keep", type=Path, help="reuse or create the log in this directory")
    parser.add_argument("--reuse-summaries", action="store_true", help="those in the --keep DIR")
    parser.add_argument("report", nargs="*", help="the arguments for `licraft report`")
    options = parser.parse_args()
    other = " ".join(options.report)
    seats = {f"feature{number}": 1000 for number in range(FEATURES)}
    with tempfile.TemporaryDirectory() as temporary:
        source = options.keep or Path(temporary)
        if not list_usage_files(source):
            print(f"generated {write_usage_log(source, options.events, options.seed):,} events")
        with run_licraft_pool(1, seats, setup=PoolSetup(https=True)) as pool:
            folder = pool.folder / "data" / "alpha" / "usage"
            pool.nodes["alpha"].terminate()
            shutil.rmtree(folder)
            omitted = () if options.reuse_summaries else (f"*{SUMMARY_SUFFIX}",)
            shutil.copytree(source, folder, ignore=shutil.ignore_patterns(*omitted))
            pool.nodes["alpha"].start()
            wait_until_deployed(pool, seats)
            costs = {"summaries, once": measure(pool, partial(wait_for_summaries, pool, folder))}
            costs |= measure_reports(pool, {other: other} if other else COMMANDS, options.runs)
            log_mb, summaries_mb = (
                round(sum(path.stat().st_size for path in paths) / 1e6, 1)
                for paths in (list_usage_files(folder), folder.glob(f"*{SUMMARY_SUFFIX}"))
            )
    rows = [
        [name, f"{cost.seconds:.1f}", f"{cost.cpu_s:.1f}", str(round(cost.memory_mb) or "-")]
        for name, cost in costs.items()
    ]
    results = {name: cost._asdict() for name, cost in costs.items()}
    report_results(
        options,
        f"Log {log_mb} MB, summaries {summaries_mb} MB; medians of {options.runs} runs",
        ["Report", "Seconds", "CPU seconds", "Command's MB"],
        rows,
        {"log_mb": log_mb, "summaries_mb": summaries_mb, **results},
    )


if __name__ == "__main__":
    main()
