"""Benchmark Raft commit latency and throughput.

Three server processes run on loopback. licraft's engine uses its default settings: it syncs the
journal to disk before acknowledging, and uses TLS between servers.

Commands of 60 bytes are proposed on a follower and on the leader. Latency is measured with
sequential commands, and throughput with 256 in flight. The state machine is a simple counter, so
only replication is measured.

Usage: python -m benchmarks.commit_latency [--seconds 3] [--runs 3] [--dir DIR] [--json FILE]
"""

import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from multiprocessing.connection import Connection
from pathlib import Path

from benchmarks.support.raft_members import (
    NAMES,
    MemberConfig,
    run_with_server_settings,
    serve_commands,
    start_member_engine,
    start_members,
    write_certificates,
)
from benchmarks.support.reporting import SampleStats, make_argument_parser, report_results
from licraft.replication.engine import Engine

COMMAND = bytes(60)
OUTSTANDING = 256
PROPOSE_S = 10.0
_SETTLE_S = 0.5


@dataclass(frozen=True, slots=True)
class CommitResult:
    """One member's results for one run: sequential latency and concurrent commits per second."""

    latency_ms: SampleStats
    per_second: float


class CounterStateMachine:
    """A minimal state machine that counts the applied commands."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, index: int, command: bytes) -> object:
        """Increment the count."""
        self.count += 1
        return index

    def snapshot(self) -> bytes:
        """Encode the count."""
        return self.count.to_bytes(8, "big")

    def restore(self, index: int, snapshot: bytes) -> None:
        """Restore the count from a snapshot."""
        self.count = int.from_bytes(snapshot, "big")


async def measure_latency(engine: Engine, seconds: float) -> SampleStats:
    """Measure the latency of sequential commits, in milliseconds."""
    took = []
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        started = time.perf_counter()
        await engine.propose(COMMAND, PROPOSE_S)
        took.append((time.perf_counter() - started) * 1e3)
    return SampleStats.from_values(took)


async def measure_throughput(engine: Engine, seconds: float) -> float:
    """Measure commits per second with many proposals in flight."""
    end = time.perf_counter() + seconds
    count = 0

    async def propose_on() -> None:
        nonlocal count
        while time.perf_counter() < end:
            await engine.propose(COMMAND, PROPOSE_S)
            count += 1

    started = time.perf_counter()
    await asyncio.gather(*(propose_on() for _ in range(OUTSTANDING)))
    return count / (time.perf_counter() - started)


def run_licraft_member(
    place: MemberConfig, pipe: Connection, seconds: float, certificates: Path
) -> None:
    """Run one Raft member with licraft's engine. This is the entry point of a child process."""

    async def serve() -> None:
        engine = await start_member_engine(place, CounterStateMachine(), certificates)

        async def leader() -> str | None:
            return engine.status().leader

        async def latency() -> SampleStats:
            return await measure_latency(engine, seconds)

        async def rate() -> float:
            return await measure_throughput(engine, seconds)

        await serve_commands(pipe, {"leader": leader, "latency": latency, "rate": rate})
        await engine.close()

    run_with_server_settings(serve())


def measure(directory: Path, seconds: float) -> dict[str, CommitResult]:
    """Start three members, and return the results for a follower and for the leader."""
    certificates = write_certificates(directory)
    with start_members(run_licraft_member, directory, seconds, certificates) as running:
        leader = running.wait_for_leader()
        time.sleep(_SETTLE_S)  # Let the pool settle after the election.
        follower = next(name for name in NAMES if name != leader)
        figures = {}
        for role, name in (("follower", follower), ("leader", leader)):
            latency = running.call(name, "latency", seconds + 2 * PROPOSE_S)
            rate = running.call(name, "rate", seconds + 2 * PROPOSE_S)
            figures[role] = CommitResult(latency, rate)
        return figures


def median_result(runs: Sequence[CommitResult]) -> CommitResult:
    """Combine runs into their medians. The worst latency is the maximum over all runs."""
    spreads = [run.latency_ms for run in runs]
    spread = SampleStats(
        sum(s.count for s in spreads),
        statistics.median(s.median for s in spreads),
        statistics.median(s.p99 for s in spreads),
        max(s.worst for s in spreads),
    )
    return CommitResult(spread, statistics.median(run.per_second for run in runs))


def _measure_all(seconds: float, runs: int, folder: Path | None) -> dict[str, CommitResult]:
    found: dict[str, list[CommitResult]] = {}
    for run in range(runs):
        print(f"run {run + 1} of {runs}", file=sys.stderr)
        with tempfile.TemporaryDirectory(prefix="licraft-bench-", dir=folder) as place:
            for role, figures in measure(Path(place), seconds).items():
                found.setdefault(role, []).append(figures)
    return {role: median_result(figures) for role, figures in found.items()}


def _format_row(role: str, figures: CommitResult) -> list[str]:
    latency = figures.latency_ms
    times = [f"{ms:.2f}" for ms in (latency.median, latency.p99, latency.worst)]
    return [role, *times, f"{figures.per_second:,.0f}"]


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each measurement")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument(
        "--dir", type=Path, help=("directory for the journals, on the disk to measure")
    )
    options = parser.parse_args()
    results = _measure_all(options.seconds, options.runs, options.dir)
    what = f"Median of {options.runs} runs of {options.seconds:g} s."
    heads = ["from", "median ms", "p99 ms", "worst ms", f"commits/s at {OUTSTANDING}"]
    rows = [_format_row(role, figures) for role, figures in results.items()]
    found = {role: asdict(figures) for role, figures in results.items()}
    report_results(options, what, heads, rows, found)


if __name__ == "__main__":
    main()
