"""A Raft member that commits many entries on a large state, and reports its pauses and memory.

The state has 1,000 features and 9 servers. Only three servers take part, since only the size of the
state matters for snapshots. The entries are lease renewals, the most common kind in a pool.
"""

import asyncio
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

from benchmarks.support.loop_lag import LagProbe, LoopPause
from benchmarks.support.raft_members import (
    NAMES,
    MemberConfig,
    run_with_server_settings,
    serve_commands,
    start_member_engine,
)
from benchmarks.support.systems import POOL, write_license
from licraft.core import state_version
from licraft.core.codec import encode_entry
from licraft.core.log.commands import (
    Command,
    FormPool,
    InstallLicense,
    LogEntry,
    Member,
    RenewLease,
    ServerUp,
)
from licraft.licensing.keys import generate
from licraft.licensing.license_file import read_license_file
from licraft.provisioning.pool_files import DEFAULT_SERVER_NAMES as ALL_NAMES
from licraft.replication.engine import Engine
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.lifecycle import run_garbage_collection_loop

FEATURES = 1_000
SERVERS = 9
OUTSTANDING = 64
_SEATS = 100
_IN_USE = 8
_WALL_S = 1_700_000_000
_PROPOSE_S = 60.0


@dataclass(frozen=True, slots=True)
class MemberStats:
    """A member's memory (bytes), applied index, snapshot count, and pauses since the last
    report.
    """

    rss: int
    applied_index: int
    snapshots: int
    pauses: tuple[LoopPause, ...]


class _ProbedState(ReplicatedState):
    """The pool's state machine, instrumented to report snapshot encoding time to the lag probe."""

    def __init__(self, probe: LagProbe) -> None:
        super().__init__()
        self._probe = probe
        self.snapshots = 0

    def snapshot(self) -> bytes:
        """Encode the state, and record the time that this takes."""
        self.snapshots += 1
        with self._probe.label_activity("encoding"):
            return super().snapshot()


def run_long_member(
    place: MemberConfig, pipe: Connection, certificates: Path, commits: int
) -> None:
    """Run one Raft member. This is the entry point of a child process."""

    async def serve() -> None:
        probe = LagProbe()
        machine = _ProbedState(probe)
        engine = await start_member_engine(place, machine, certificates)
        serials = itertools.count(2)

        async def leader() -> str | None:
            return engine.status().leader

        async def fill() -> None:
            # Signing 1,000 codes takes a second. Use a thread, so that Raft heartbeats continue.
            for entry in await asyncio.to_thread(_large_state_entries):
                await engine.propose(entry, _PROPOSE_S)

        async def commit() -> int:
            return await _commit_renewals(engine, serials, commits)

        async def health() -> MemberStats:
            pauses = tuple(probe.pauses)
            probe.clear()
            applied = engine.status().applied_index
            return MemberStats(resident_bytes("self"), applied, machine.snapshots, pauses)

        tending = asyncio.ensure_future(run_garbage_collection_loop())
        await serve_commands(
            pipe, {"leader": leader, "fill": fill, "commit": commit, "health": health}
        )
        tending.cancel()
        probe.close()
        await engine.close()

    run_with_server_settings(serve())


def resident_bytes(pid: int | str, *, peak: bool = False) -> int:
    """Return the resident memory of a process in bytes, or with `peak`, the most that it had."""
    field = "VmHWM:" if peak else "VmRSS:"
    text = Path(f"/proc/{pid}/status").read_text(encoding="ascii", errors="replace")
    line = next(line for line in text.splitlines() if line.startswith(field))
    return int(line.split()[1]) * 1024


def _large_state_entries() -> list[bytes]:
    """Return the log entries that create a pool of 9 servers with 1,000 features, all in use."""
    names = ALL_NAMES[:SERVERS]
    features = [f"feature-{number:04d}" for number in range(FEATURES)]
    members = tuple(Member(name, "http://127.0.0.1:1", "127.0.0.1:1") for name in names)
    key = generate()
    text = write_license(key, 1, dict.fromkeys(features, _SEATS))
    commands: list[Command] = [FormPool(POOL, members, 3.0, 60.0, 0.01, "0" * 64)]
    commands += [
        ServerUp(name, 1, 0.8, "nonce", state_version.LATEST_STATE_VERSION) for name in names
    ]
    commands += [InstallLicense(read_license_file(text, [key.public], POOL))]
    in_use = dict.fromkeys(features, 5)
    commands += [RenewLease(name, 1, 1, in_use, _WALL_S) for name in names]
    return [_encode_command(command) for command in commands]


async def _commit_renewals(engine: Engine, serials: Iterator[int], commits: int) -> int:
    """Commit lease renewals with many in flight, and return their number."""
    in_use = {f"feature-{number:04d}": 5 for number in range(_IN_USE)}
    numbers = iter(range(commits))

    async def propose_on() -> None:
        for _ in numbers:
            renewal = RenewLease(NAMES[0], 1, next(serials), in_use, _WALL_S)
            await engine.propose(_encode_command(renewal), _PROPOSE_S)

    await asyncio.gather(*(propose_on() for _ in range(OUTSTANDING)))
    return commits


def _encode_command(command: Command) -> bytes:
    return encode_entry(LogEntry("", 0, 0, (command,)), state_version.LATEST_STATE_VERSION)
