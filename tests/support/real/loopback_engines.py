"""A pool of Raft engines on loopback in one process, with real sockets and files."""

import asyncio
import hashlib
from dataclasses import replace
from pathlib import Path

from licraft.errors import ProposalError
from licraft.replication.pysyncobj_engine import EngineConfig, PySyncObjEngine, start_engine
from support.network.loopback import free_addresses
from support.polling import until

NAMES = ("alpha", "beta", "gamma")


class Digest:
    """A state machine whose state is a digest of everything that was applied, in order."""

    def __init__(self):
        self.count = 0
        self.index = 0
        self.digest = bytes(32)
        self.restored_at = 0

    def apply(self, index: int, command: bytes) -> object:
        assert index > self.index
        if command == b"raise":
            raise RuntimeError("not total")
        self.index = index
        self.count += 1
        seen = self.digest + index.to_bytes(8, "big") + command
        self.digest = hashlib.sha256(seen).digest()
        return index, len(command)

    def snapshot(self) -> bytes:
        return self.count.to_bytes(8, "big") + self.index.to_bytes(8, "big") + self.digest

    def restore(self, index: int, snapshot: bytes):
        self.count = int.from_bytes(snapshot[:8], "big")
        self.index = int.from_bytes(snapshot[8:16], "big")
        self.digest = snapshot[16:]
        self.restored_at = index


async def echo(server: str, body: bytes) -> bytes:
    return server.encode() + b":" + body


class Pool:
    """A pool whose servers can be started, stopped and killed by name."""

    def __init__(self, directory: Path, names: tuple[str, ...] = NAMES, **options: object):
        self.names = names
        self._members = free_addresses(names)
        self._directory = directory
        self._options = options
        self.engines: dict[str, PySyncObjEngine] = {}
        self.machines: dict[str, Digest] = {}
        self.faults: list[BaseException] = []
        self.changes = 0

    async def __aenter__(self) -> Pool:
        for name in self.names:
            await self.start(name)
        return self

    async def __aexit__(self, *_: object):
        for name in list(self.engines):
            await self.stop(name)
        await asyncio.sleep(0)

    def config(self, name: str) -> EngineConfig:
        config = EngineConfig("pool", name, self._members, self._directory / name)
        return replace(config, **self._options)  # per-test overrides

    async def start(self, name: str):
        machine = Digest()
        self.engines[name] = await start_engine(
            self.config(name), machine, echo, self._changed, on_fatal=self.faults.append
        )
        self.machines[name] = machine

    async def stop(self, name: str):
        await self.engines.pop(name).close()
        self.machines.pop(name)

    def kill(self, name: str):
        self.engines.pop(name).abort()
        self.machines.pop(name)

    def _changed(self):
        self.changes += 1

    @property
    def leader(self) -> str | None:
        """The leader's name, if all running servers agree on it."""
        statuses = [engine.status() for engine in self.engines.values()]
        leaders = {status.leader for status in statuses}
        leads = [status.server for status in statuses if status.leads]
        return leads[0] if len(leads) == 1 and leaders == set(leads) else None

    async def elected(self) -> str:
        await until(lambda: self.leader)
        assert self.leader is not None
        return self.leader

    def follower(self) -> str:
        return next(name for name in self.engines if name != self.leader)

    async def commit(self, name: str, command: bytes) -> object:
        """Retry a proposal until it commits. Duplicate commands are harmless in these tests."""
        for _ in range(500):
            try:
                return await self.engines[name].propose(command, 2.0)
            except ProposalError:
                await asyncio.sleep(0.01)
        raise AssertionError("no commit in 500 attempts")

    async def same_everywhere(self):
        def states() -> set[tuple[int, bytes]]:
            return {(m.index, m.digest) for m in self.machines.values()}

        await until(lambda: len(states()) == 1)
        assert not self.faults
