"""Benchmark `licraft vendor publish` for registers of 2,000 and 20,000 pools.

Each pool has a code and its renewal. The command writes all files into an empty directory, and then
runs again with nothing to change. The exit status is 1 if it needs 500 MB of memory, or if its CPU
time per pool grows by more than half.

Usage: python -m benchmarks.publishing [--pools 2000 20000] [--json FILE]
"""

import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.support.reporting import make_argument_parser, report_results
from licraft.licensing.keys import PUBLIC_NAME, write_keys
from licraft.licensing.sales_register import update_register

MAX_MEMORY_MB = 500
MAX_GROWTH = 1.5
_REGISTER = "sales.csv"
_STEPS = ("all files are new", "nothing has changed")


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of one command, including its startup."""

    step: str
    pools: int
    seconds: float
    cpu_s: float
    memory_mb: float


def write_register(directory: Path, pools: int) -> None:
    """Create a vendor's keys and sales register."""
    key = write_keys(directory, updates_url="https://example.com/licenses")
    with update_register(directory / _REGISTER, print) as sales:
        for n in range(pools):
            buyer = {"customer": f"Firm {n}", "email": f"it@{n}.example", "pool_key": f"k{n:042}"}
            sales.sell(
                key, {**buyer, "id": f"o-{n}", "feature": "cad", "count": 9, "expires": "1y"}
            )
            sales.sell(key, {"renews": f"o-{n}", "expires": "1y"})


def measure(directory: Path, step: str, pools: int) -> Cost:
    """Run the command once, and check that every pool has a file."""
    command = [sys.executable, "-m", "licraft", "vendor", "publish", str(directory / "www")]
    command += ["--pub", str(directory / PUBLIC_NAME), "--register", str(directory / _REGISTER)]
    began_s = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, used = os.wait4(process.pid, 0)
    seconds = time.monotonic() - began_s
    if status or len(list((directory / "www").iterdir())) != pools:
        sys.exit(f"publishing for {pools} pools failed")
    return Cost(step, pools, seconds, used.ru_utime + used.ru_stime, used.ru_maxrss / 1024)


def main() -> None:
    """Run the benchmark, report the results, and check the limits."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--pools", type=int, nargs=2, default=[2000, 20_000])
    options = parser.parse_args()
    costs = []
    for pools in options.pools:
        with tempfile.TemporaryDirectory() as name:
            # A command's peak memory starts at that of its parent, which must therefore stay small.
            writer = multiprocessing.Process(target=write_register, args=(Path(name), pools))
            writer.start()
            writer.join()
            costs += [measure(Path(name), step, pools) for step in _STEPS]
    rows = [
        [c.step, f"{c.pools:,}", f"{c.seconds:.1f}", f"{c.cpu_s:.1f}", f"{c.memory_mb:.0f}"]
        for c in costs
    ]
    heads = ["Step", "Pools", "Seconds", "CPU seconds", "Peak MB"]
    report_results(options, "One run of each:", heads, rows, [asdict(cost) for cost in costs])
    if max(cost.memory_mb for cost in costs) >= MAX_MEMORY_MB:
        sys.exit(f"publishing needs {MAX_MEMORY_MB} MB or more")
    for small, large in zip(costs, costs[len(_STEPS) :], strict=False):
        if large.cpu_s / large.pools > MAX_GROWTH * small.cpu_s / small.pools:
            sys.exit(f"the CPU time per pool grows when {large.step}")


if __name__ == "__main__":
    main()
