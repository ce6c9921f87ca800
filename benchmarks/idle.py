"""Benchmark the resource use of an idle pool, and its stability over a million commits.

Three real servers run at default settings, with a license and no clients. The output is each
server's CPU use as a percentage of one core, and its memory growth.

With --commits, three Raft engines with a state of 1,000 features and 9 servers commit lease
renewals, 64 in flight, while the log is compacted (every 5,000 entries by default). The output is
memory use after 10%, 50% and 100% of the commits, and the longest event-loop pauses after the first
10%. Each pause is measured inside the process, in wall time and in thread CPU time, with the shares
spent on snapshot encoding and garbage collection.

Usage: python -m benchmarks.idle [--seconds 60] [--commits 1000000] [--json FILE]
"""

import os
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.support.long_run_member import (
    FEATURES,
    SERVERS,
    MemberStats,
    resident_bytes,
    run_long_member,
)
from benchmarks.support.loop_lag import LoopPause
from benchmarks.support.raft_members import NAMES, MemberGroup, start_members, write_certificates
from benchmarks.support.reporting import (
    format_machine_line,
    format_table,
    make_argument_parser,
    write_json_results,
)
from benchmarks.support.systems import FEATURE, run_licraft_pool

_SETTLE_S = 10.0
_LEAST_PER_S = 100
_CAUGHT_UP_S = 60.0
_MIB = 1024 * 1024
_NO_PAUSE = LoopPause(0.0, 0.0, {})


@dataclass(frozen=True, slots=True)
class IdleUsage:
    """An idle server's CPU use (percent of one core) and its memory before and after, in bytes."""

    cpu_percent: float
    rss_before: int
    rss_after: int


@dataclass(frozen=True, slots=True)
class LongRunResult:
    """One member's memory after each 10% of the commits, and its snapshots and pauses after
    warm-up.
    """

    rss: tuple[int, ...]
    snapshots: int
    longest: LoopPause
    longest_cpu: LoopPause
    longest_other: LoopPause


def measure_idle(seconds: float) -> dict[str, IdleUsage]:
    """Measure the CPU and memory use of three idle servers."""
    with run_licraft_pool(len(NAMES), {FEATURE: 100}) as pool:
        print(f"settling for {_SETTLE_S:.0f} s, then idle for {seconds:.0f} s", file=sys.stderr)
        time.sleep(_SETTLE_S)  # Let the pool settle after the election.
        pids = {name: node.pid for name, node in pool.nodes.items()}
        before = {name: (_cpu_s(pid), resident_bytes(pid)) for name, pid in pids.items()}
        started = time.perf_counter()
        time.sleep(seconds)  # This is the measurement period.
        found = {}
        for name, pid in pids.items():
            cpu_s, rss = before[name]
            passed_s = time.perf_counter() - started
            percent = 100 * (_cpu_s(pid) - cpu_s) / passed_s
            found[name] = IdleUsage(percent, rss, resident_bytes(pid))
        return found


def measure_long_run(commits: int) -> tuple[float, dict[str, LongRunResult]]:
    """Run the commits. Return commits per second, and each member's memory use and pauses."""
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place:
        directory = Path(place)
        certificates = write_certificates(directory)
        tenth = max(1, commits // 10)
        with start_members(run_long_member, directory, certificates, tenth) as running:
            leader = running.wait_for_leader()
            running.call(leader, "fill", 60)
            tenths = [_commit_batch(running, leader, tenth, 1)]
            # The first 10% is warm-up: all code is now loaded and the caches are full.
            started = time.perf_counter()
            tenths += [_commit_batch(running, leader, tenth, number) for number in range(2, 11)]
            rate = 9 * tenth / (time.perf_counter() - started)
    return rate, {
        name: _summarize_long_run([healths[name] for healths in tenths]) for name in NAMES
    }


def _commit_batch(
    running: MemberGroup, leader: str, commits: int, tenth: int
) -> dict[str, MemberStats]:
    """Commit 10% of the total, then return each member's statistics."""
    running.call(leader, "commit", 60 + commits / _LEAST_PER_S)
    print(f"{tenth * commits:,} commits", file=sys.stderr)
    return _collect_member_stats(running)


def _collect_member_stats(running: MemberGroup) -> dict[str, MemberStats]:
    """Wait until all members have applied the same log index, and return their statistics."""
    deadline = time.monotonic() + _CAUGHT_UP_S
    pauses: dict[str, tuple[LoopPause, ...]] = dict.fromkeys(NAMES, ())
    while time.monotonic() < deadline:
        found: dict[str, MemberStats] = {name: running.call(name, "health") for name in NAMES}
        for name, health in found.items():
            pauses[name] += health.pauses
        if len({health.applied_index for health in found.values()}) == 1:
            return {
                name: MemberStats(h.rss, h.applied_index, h.snapshots, pauses[name])
                for name, h in found.items()
            }
        time.sleep(0.1)
    sys.exit(f"the members did not reach the same log index within {_CAUGHT_UP_S:.0f} s")


def _summarize_long_run(tenths: Sequence[MemberStats]) -> LongRunResult:
    pauses = [pause for health in tenths[1:] for pause in health.pauses]
    others = [pause for pause in pauses if "encoding" not in pause.parts_ms]
    return LongRunResult(
        tuple(health.rss for health in tenths),
        tenths[-1].snapshots - tenths[0].snapshots,
        max(pauses, key=lambda pause: pause.wall_ms, default=_NO_PAUSE),
        max(pauses, key=lambda pause: pause.cpu_ms, default=_NO_PAUSE),
        max(others, key=lambda pause: pause.wall_ms, default=_NO_PAUSE),
    )


def _cpu_s(pid: int) -> float:
    """Return the user and system CPU seconds that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _format_mib(count: int) -> str:
    return f"{count / _MIB:.1f}"


def _idle_table(found: dict[str, IdleUsage]) -> str:
    heads = ["server", "% of a core", "MiB before", "MiB after", "growth KiB"]
    rows = [
        [
            name,
            f"{i.cpu_percent:.2f}",
            _format_mib(i.rss_before),
            _format_mib(i.rss_after),
            f"{(i.rss_after - i.rss_before) / 1024:+.0f}",
        ]
        for name, i in found.items()
    ]
    return format_table(heads, rows)


def _memory_table(found: dict[str, LongRunResult]) -> str:
    heads = ["member", "MiB at 10 %", "at 50 %", "at 100 %", "snapshots"]
    rows = [
        [name, *(_format_mib(one.rss[tenth - 1]) for tenth in (1, 5, 10)), str(one.snapshots)]
        for name, one in found.items()
    ]
    return format_table(heads, rows)


def _pause_table(found: dict[str, LongRunResult]) -> str:
    heads = ["member", "pause", "wall ms", "CPU ms", "encoding ms", "garbage ms"]
    rows = []
    for name, one in found.items():
        kinds = {
            "longest": one.longest,
            "most CPU": one.longest_cpu,
            "longest without a snapshot": one.longest_other,
        }
        for kind, pause in kinds.items():
            parts_ms = [pause.parts_ms.get(part, 0.0) for part in ("encoding", "garbage")]
            times_ms = [pause.wall_ms, pause.cpu_ms, *parts_ms]
            rows.append([name, kind, *(f"{ms:.1f}" for ms in times_ms)])
    return format_table(heads, rows)


def main() -> None:
    """Run the benchmark, print the tables, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="idle duration; 0 skips it")
    parser.add_argument("--commits", type=int, default=0, help="commits to run; 0 skips them")
    options = parser.parse_args()
    results: dict[str, object] = {}
    print(format_machine_line())
    if options.seconds:
        servers = measure_idle(options.seconds)
        together = sum(one.cpu_percent for one in servers.values())
        print(
            f"\nThree idle servers over {options.seconds:g} s, together {together:.2f} % of a core:"
            f"\n\n{_idle_table(servers)}"
        )
        results["idle"] = {name: asdict(one) for name, one in servers.items()}
    if options.commits:
        rate, found = measure_long_run(options.commits)
        print(
            f"\n{options.commits:,} commits beside {FEATURES:,} features and {SERVERS} servers, "
            f"{rate:,.0f} a second:\n\n{_memory_table(found)}\n\n{_pause_table(found)}"
        )
        results["long"] = {name: asdict(one) for name, one in found.items()}
        results["commits_per_s"] = rate
    write_json_results(options, results)


if __name__ == "__main__":
    main()
