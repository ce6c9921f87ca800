"""Check that a million checkouts by ever-new users leave memory and the replicated state flat.

Three real servers have a per-user limit, so that every checkout makes a quota claim. 64 clients
check seats out and in on all servers, each time as a user, host and client that the pool has never
seen. After each eighth of the checkouts, the clients pause until the servers have returned their
shares. The benchmark then records each server's peak memory, and the size of the replicated state,
which it replays from a copy of one data directory.

Memory grows at first, while stores of a fixed size fill up. The largest holds the tombstones of the
last 500,000 ended checkouts. Several stores are emptied when they are full, each at its own pace,
so the peak can still rise when they happen to be full together. The state grows by about 10 KB,
until the wait queue has all its time samples (see `licraft.core.rules.wait_queue`).

The exit status is 1 if the last quarter of the run raises a server's peak memory by more than
10 MB, if the state grows by more than 100 KB after the first sample, or if a request is denied or
fails. With a million checkouts, that detects a leak of one small object per checkout. With far
fewer, memory is still growing.

Usage: python -m benchmarks.new_users [--checkouts 1000000] [--json FILE]
"""

import asyncio
import logging
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.support.disk_digests import replay_log
from benchmarks.support.load_generator import Workload, run_load
from benchmarks.support.long_run_member import resident_bytes
from benchmarks.support.raft_members import free_addresses
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import (
    LIMITED_FEATURE,
    POOL,
    SEATS,
    USER_LIMIT,
    Cluster,
    PoolSetup,
    pin_leader,
    run_licraft_pool,
)
from licraft.replication.pysyncobj_engine import EngineConfig
from licraft.server.consensus.replicated_state import ReplicatedState

_CLIENTS = 64
_SAMPLES = 8
_SETTLE_S = 10.0
_RUN_S = 5.0
_LONG_LEASE = {"LICRAFT_LEASE": "15s"}
"""The servers are overloaded on purpose, and must keep their leases on a busy machine too."""
_MAX_MEMORY_GROWTH = 10_000_000
_MAX_STATE_GROWTH = 100_000
_WORKLOAD = Workload(LIMITED_FEATURE, 2 * _CLIENTS, "new", "all")


@dataclass(frozen=True, slots=True)
class Sample:
    """Each server's peak memory and the state's size after a number of checkouts."""

    checkouts: int
    memory_bytes: dict[str, int]
    state_bytes: int


def measure(checkouts: int) -> list[Sample]:
    """Make at least `checkouts` checkouts, and return samples at regular intervals."""
    samples = []
    done = 0
    setup = PoolSetup(user_limit=USER_LIMIT)
    with run_licraft_pool(3, {LIMITED_FEATURE: SEATS}, _LONG_LEASE, setup=setup) as pool:
        served = pin_leader(pool)
        for number in range(1, _SAMPLES + 1):
            while done < checkouts * number / _SAMPLES:
                load = run_load("licraft", served, _CLIENTS, _RUN_S, workload=_WORKLOAD)
                if load.refused or load.errors:
                    sys.exit(f"requests were denied or failed after {done:,} checkouts: {load}")
                done += load.done
            samples.append(_take_sample(pool, done))
            print(samples[-1], file=sys.stderr)
    return samples


def _take_sample(pool: Cluster, checkouts: int) -> Sample:
    # Idle servers return their cached claims, which would otherwise look like a leak.
    time.sleep(_SETTLE_S)
    name = next(iter(pool.nodes))
    machine = ReplicatedState()
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place:
        copy = Path(place) / name
        shutil.copytree(pool.folder / "data" / name, copy, ignore=shutil.ignore_patterns("usage*"))
        logging.getLogger("licraft").setLevel(logging.ERROR)  # A lone engine warns about its peers.
        asyncio.run(replay_log(EngineConfig(POOL, name, free_addresses(), copy), machine))
    memory = {name: resident_bytes(node.pid, peak=True) for name, node in pool.nodes.items()}
    return Sample(checkouts, memory, len(machine.snapshot()))


def find_leaks(samples: Sequence[Sample]) -> list[str]:
    """Describe what grew too much: the memory in the last quarter, or the state in all."""
    first = samples[0]
    warm = samples[len(samples) * 3 // 4 - 1]
    last = samples[-1]
    leaks = [
        f"the peak memory of {server} grew from {before:,} to {last.memory_bytes[server]:,} bytes"
        for server, before in warm.memory_bytes.items()
        if last.memory_bytes[server] - before > _MAX_MEMORY_GROWTH
    ]
    if last.state_bytes - first.state_bytes > _MAX_STATE_GROWTH:
        leaks.append(f"the state grew from {first.state_bytes:,} to {last.state_bytes:,} bytes")
    return leaks


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--checkouts", type=int, default=1_000_000)
    options = parser.parse_args()
    samples = measure(options.checkouts)
    rows = [
        [
            f"{sample.checkouts:,}",
            f"{max(sample.memory_bytes.values()) / 1e6:.1f}",
            f"{sample.state_bytes / 1e3:.1f}",
        ]
        for sample in samples
    ]
    heads = ["Checkouts", "Peak memory, MB", "State, KB"]
    what = "The largest of three servers, with a new user for every checkout:"
    report_results(options, what, heads, rows, [asdict(sample) for sample in samples])
    if leaks := find_leaks(samples):
        sys.exit("\n".join(leaks))


if __name__ == "__main__":
    main()
