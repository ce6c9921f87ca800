"""Benchmark disaster recovery: the time from a `licraft pool save` backup to the first checkout.

Three real servers at default settings are backed up and killed, and their directory is deleted. The
benchmark times the restore procedure in docs/operate/backup.rst, without ssh, until a client of the
lost pool has a seat again.

Usage: python -m benchmarks.restore [--runs 3] [--json FILE]
"""

import shutil
import statistics
import subprocess
import sys
import time

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, SEATS, run_licraft_pool, wait_until_deployed
from licraft.client import Client


def run_pool_command(*words: object) -> None:
    """Run `licraft pool` with these arguments; exits if it fails."""
    command = [sys.executable, "-m", "licraft", "pool", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)


def _time_restore() -> float:
    """Destroy a pool and restore it. Return the seconds until the first checkout succeeds."""
    with (
        run_licraft_pool(3, {FEATURE: SEATS}) as pool,
        Client([*pool.urls.values()], pool.client_token) as program,
    ):
        file = pool.folder.with_name("saved.tgz")
        at = f"--server={pool.urls['alpha']}"
        program.checkout(FEATURE)
        run_pool_command("save", file, "--dir", pool.folder, at)
        for node in pool.nodes.values():
            node.kill()
        shutil.rmtree(pool.folder)

        began_s = time.perf_counter()
        run_pool_command("restore", file, "--into", pool.folder)
        for node in pool.nodes.values():
            node.start()
        wait_until_deployed(pool, {})
        run_pool_command("restore", file, at)
        program.checkout(FEATURE, wait=60)
        return time.perf_counter() - began_s


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    times_s = [_time_restore() for _ in range(options.runs)]
    row = ["3 servers", *(f"{of(times_s):.1f}" for of in (statistics.median, min, max))]
    what = "Seconds from the start of the restore to the first checkout."
    report_results(options, what, ["pool", "median", "least", "most"], [row], times_s)


if __name__ == "__main__":
    main()
