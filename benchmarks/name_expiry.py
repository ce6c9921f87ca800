"""Benchmark the removal of names from a year's usage log, and its effect on checkouts.

A real server with `usage_names: 1d` gets a year's log with names. It is killed several times while
it rewrites the log, alone or with its child process, and a client checks out seats all the time.
The benchmark fails if a checkout takes over 0.1 s, a name remains, or the year's report changes.
On a busy machine, the last column separates the server's own pauses from waits for a processor.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from statistics import median_low
from typing import NamedTuple

import httpx

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import Cluster, run_licraft_pool, wait_until_deployed
from licraft.server.usage.log_files import list_named_files, read_time_range
from tests.support.samples.usage_year import write_usage_log

MAX_STALL_S = 0.1
SEATS = {"probe": 10}
YEAR = ("--from", "2025-12-01", "--to", "2026-09-30")
"""It ends before the log does, whose last checkouts are open until a server starts on it."""
AFTER_YEAR = "2026-12-02"
TOTALS = ("feature", "peak", "seat_hours", "requests", "waited", "denied")
_TIMEOUT_S = 1800.0


def compute_totals(folder: Path) -> list[list[object]]:
    """Return each feature's totals in the year's report."""
    command = [
        sys.executable,
        "-m",
        "licraft",
        "report",
        "usage",
        *YEAR,
        "--json",
        f"--dir={folder}",
    ]
    report = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    used = (each for each in report["features"] if each["requests"])
    return [[each[name] for name in TOTALS] for each in used]


class Latency(NamedTuple):
    """How long a request took, in all and without the time that either side waited for a core."""

    total_s: float
    own_s: float


def read_queued_s(pool: Cluster) -> float:
    """Return how long this process and the server's main thread have waited for a processor."""
    files = (Path(f"/proc/{pid}/schedstat") for pid in (os.getpid(), pool.nodes["alpha"].pid))
    return sum(int(file.read_text().split()[1]) for file in files) / 1e9


def time_checkouts(pool: Cluster, is_done: Callable[[], object]) -> list[Latency]:
    """Check a seat out and in, with a request every 30 ms, and return their latencies."""
    deadline_s = time.monotonic() + _TIMEOUT_S
    latencies: list[Latency] = []

    def post(path: str, body: object) -> httpx.Response:
        time.sleep(0.03)  # Paces the probe, so that it does not load the server.
        queued_s = read_queued_s(pool)
        response = client.post(pool.urls["alpha"] + path, json=body).raise_for_status()
        seconds = response.elapsed.total_seconds()
        latencies.append(Latency(seconds, seconds - (read_queued_s(pool) - queued_s)))
        return response

    with pool.open_http_client() as client:
        while len(latencies) % 20 or not is_done():
            if time.monotonic() > deadline_s:
                raise TimeoutError("the server did not remove the names")
            seat = post("/v1/authorizations", {"feature": "probe"}).json()
            post("/v1/checkins", {"tokens": [seat["token"]]})
    return latencies


def list_children(pool: Cluster) -> list[int]:
    """Return the process IDs of the server's children."""
    with suppress(FileNotFoundError):  # A thread has just exited.
        files = Path(f"/proc/{pool.nodes['alpha'].pid}/task").glob("*/children")
        return [int(pid) for file in files for pid in file.read_text().split()]
    return []


def wait_for(seconds: float) -> Callable[[], bool]:
    """Return a condition that holds after some time."""
    until_s = time.monotonic() + seconds
    return lambda: time.monotonic() >= until_s


def main() -> None:
    """Generate the log and run the benchmark."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--events", type=int, default=3_650_000, help="5,000 checkouts a day")
    parser.add_argument("--kills", type=int, default=4)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    chance = random.Random(options.seed)
    environ = {"LICRAFT_USAGE_NAMES": "1d"}
    with tempfile.TemporaryDirectory() as source, run_licraft_pool(1, SEATS, environ) as pool:
        events = write_usage_log(Path(source), options.events, options.seed)
        before = compute_totals(Path(source))  # This also stores the summaries, which have names.
        phases = {"without the log": time_checkouts(pool, wait_for(20.0))}
        server = pool.nodes["alpha"]
        folder = pool.folder / "data" / "alpha" / "usage"
        server.terminate()
        shutil.rmtree(folder)
        shutil.copytree(source, folder)
        during = phases["while names are removed"] = []
        started_s = time.monotonic()
        for left in range(options.kills, -1, -1):
            server.start()
            wait_until_deployed(pool, SEATS)
            if not left:
                during += time_checkouts(pool, lambda: not list_named_files(folder, AFTER_YEAR))
                break
            during += time_checkouts(pool, lambda: list_children(pool))
            during += time_checkouts(pool, wait_for(chance.uniform(1.0, options.events / 200_000)))
            children = list_children(pool)
            server.kill()
            for pid in children if left % 2 else ():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        total_s = time.monotonic() - started_s
        server.terminate()
        named = sum(block.count(b'"user":"user') for block in read_time_range(folder, "", ""))
        is_same = compute_totals(folder) == before
    longest = {name: Latency(*map(max, zip(*each, strict=True))) for name, each in phases.items()}
    rows = [
        [name, f"{len(each):,}", *(f"{s * 1e3:.0f}" for s in (median_low(each)[0], *longest[name]))]
        for name, each in phases.items()
    ]
    report_results(
        options,
        f"{events:,} events in {total_s:.0f} s with {options.kills} kills; {named} names left; "
        f"totals {'unchanged' if is_same else 'CHANGED'}",
        ["Requests", "Number", "Median ms", "Longest ms", "Without waits for a core"],
        rows,
        {"seconds": total_s, "longest_s": longest, "names": named, "same_totals": is_same},
    )
    sys.exit(1 if named or not is_same or max(during).total_s > MAX_STALL_S else 0)


if __name__ == "__main__":
    main()
