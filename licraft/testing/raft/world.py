"""The surroundings of a simulated engine: time, its machine, and all that the servers share."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from licraft.replication.guards import APPLY_S
from licraft.replication.library import ALL_GUARDS, Guard
from licraft.replication.messages import BATCH_BYTES
from licraft.testing.disk import MemoryDisk
from licraft.testing.loop import VirtualLoop
from licraft.testing.raft.checker import Checker

if TYPE_CHECKING:
    from licraft.testing.raft.network import Network
    from licraft.testing.raft.process import EngineProcess

START_S = 1000.0
DISK_S = 0.001


@dataclass(frozen=True, slots=True)
class Conditions:
    """The figures that all servers of a run share.

    If pieces of snapshots are `scale` times smaller than real ones, so are the bounds for bytes
    that wait. Time stands still in a turn, so it applies all entries, or with `apply_s` 0 one.
    """

    guards: frozenset[Guard] = ALL_GUARDS
    batch_bytes: int = BATCH_BYTES
    compaction_entries: int = 150
    compaction_bytes: int = 10**9
    scale: int = 1
    apply_s: float = APPLY_S


class Schedule:
    """The virtual time of the event loop."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop

    @property
    def now(self) -> float:
        """Virtual seconds."""
        return self._loop.now_s

    def after(self, delay_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` in `delay_s` seconds."""
        self._loop.post(self._loop.now_s + delay_s, action, arguments)

    def at(self, time_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` at a virtual time."""
        self._loop.post(time_s, action, arguments)


class EngineClock:
    """The clock that PySyncObj reads: one for the process, set to that of the server at work."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.rate = 1.0
        self.passed_s = 0.0

    def __call__(self) -> float:
        """Return the seconds on the clock of the server at work."""
        loop = self._loop
        loop.now_s += loop.look_s  # `loop.look()`, which is called too often to be a call.
        return START_S + loop.now_s * self.rate + self.passed_s


@dataclass(slots=True)
class Host:
    """A server's machine, which outlives its processes.

    `file` is its configuration file: the servers in order of leader priority. A server that
    `joins` forms no pool with them.
    """

    name: str
    disk: MemoryDisk
    clock_rate: float
    file: tuple[str, ...]
    joins: bool = False
    disk_s: float = DISK_S  # how long a sync takes, about
    hangs: bool = False  # no sync ends
    slept_s: float = 0.0  # for so long its clock has stood still
    fails: bool = False  # its disk may return errors, which end its process
    process: EngineProcess | None = None


@dataclass(frozen=True, slots=True)
class World:
    """All that the servers share; `ended` is called when a process has ended by itself, and why."""

    conditions: Conditions
    schedule: Schedule
    clock: EngineClock
    network: Network
    checker: Checker
    rng: random.Random
    ended: Callable[[EngineProcess, str], None]
    tally: Counter[str]
