"""Compute digests of the state that killed servers would recover from their disks.

A lone Raft engine opens each data directory and applies the entries that it knows are committed.
The state's digest is recorded at every log index, so that servers can be compared even if some are
behind.
"""

import asyncio
import sys
import time
from collections.abc import Mapping
from pathlib import Path

from licraft.core.codec import state_digest
from licraft.core.log.events import AppliedEntry
from licraft.replication.pysyncobj_engine import EngineConfig, start_engine
from licraft.server.consensus.replicated_state import ReplicatedState

_WITHIN_S = 60.0


class _DigestingState(ReplicatedState):
    """The pool's state machine, instrumented to record its digest after each entry."""

    def __init__(self) -> None:
        super().__init__()
        self.digests: dict[int, str] = {}

    def apply(self, index: int, command: bytes) -> AppliedEntry:
        """Apply an entry and record the state's digest."""
        applied = super().apply(index, command)
        self.digests[index] = state_digest(self.state)
        return applied

    def restore(self, index: int, snapshot: bytes) -> None:
        """Restore a snapshot and record the state's digest."""
        super().restore(index, snapshot)
        self.digests[index] = state_digest(self.state)


async def replay_digests(
    pool: str, server: str, members: Mapping[str, str], data_dir: Path
) -> dict[int, str]:
    """Replay a server's committed log, and return the state's digest at each index."""
    machine = _DigestingState()
    await replay_log(EngineConfig(pool, server, members, data_dir), machine)
    return machine.digests


async def replay_log(config: EngineConfig, machine: ReplicatedState) -> None:
    """Apply the committed log in a data directory to `machine`.

    Nothing may be listening on the members' addresses. Raises SystemExit on timeout.
    """
    engine = await start_engine(config, machine, _ignore_peer_request, _ignore_leader_change)
    try:
        deadline = time.monotonic() + _WITHIN_S
        while (status := engine.status()).applied_index < status.commit_index:
            if time.monotonic() > deadline:
                sys.exit(f"the log was not applied within {_WITHIN_S:.0f} s: {status}")
            await asyncio.sleep(0.02)
    finally:
        await engine.close()


def last_common_digests(digests: Mapping[str, Mapping[int, str]]) -> tuple[int, set[str]]:
    """Return the last log index that all servers reached and the set of their digests at it.

    If they have no index in common, return 0 and an empty set.
    """
    common = set.intersection(*(set(by_index) for by_index in digests.values()))
    if not common:
        return 0, set()
    index = max(common)
    return index, {by_index[index] for by_index in digests.values()}


async def _ignore_peer_request(server: str, body: bytes) -> bytes:
    return b""


def _ignore_leader_change() -> None:
    """Do nothing, because replaying does not react to elections."""
