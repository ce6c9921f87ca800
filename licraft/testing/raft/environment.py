"""The environment of the simulated engines: settings, clock, hosts and shared services."""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from licraft.replication.member_id import MemberId
from licraft.replication.peer_messages import BATCH_BYTES
from licraft.replication.pysyncobj_adapter import ALL_GUARDS, Workaround
from licraft.replication.pysyncobj_guards import APPLY_BUDGET_S
from licraft.testing.loop import VirtualLoop
from licraft.testing.memory_disk import MemoryDisk
from licraft.testing.raft.network import SimulatedNetwork, SimulatedProcess
from licraft.testing.raft.safety_checker import RaftSafetyChecker
from licraft.testing.raft.virtual_scheduler import VirtualScheduler

START_S = 1000.0
DISK_S = 0.001


@dataclass(frozen=True, slots=True)
class SimulationSettings:
    """The Raft engine settings shared by all servers in a simulation.

    `scale` is how many times smaller snapshot chunks are than in production. The limits on unsent
    bytes shrink by the same factor.

    Virtual time does not pass during a loop iteration, so the time budget `apply_s` never runs out
    and an iteration applies all committed entries. If `apply_s` is 0, it applies only one.
    """

    guards: frozenset[Workaround] = ALL_GUARDS
    batch_bytes: int = BATCH_BYTES
    compaction_entries: int = 150
    compaction_bytes: int = 10**9
    scale: int = 1
    apply_s: float = APPLY_BUDGET_S


class EngineClock:
    """The process-wide clock that PySyncObj reads, switched to whichever server is running."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.rate = 1.0
        self.passed_s = 0.0

    def __call__(self) -> float:
        """Return the time in seconds on the currently running server's clock."""
        loop = self._loop
        loop.now_s += loop.look_s  # `loop.look()`, inlined for speed.
        return START_S + loop.now_s * self.rate + self.passed_s


@dataclass(slots=True)
class SimulatedHost:
    """A simulated server's machine, which persists across process restarts.

    `file` is the server list from its configuration file, in leader priority order. If `joins` is
    true, the server joins an existing pool instead of bootstrapping one with those servers.
    """

    name: str
    disk: MemoryDisk
    clock_rate: float
    file: tuple[str, ...]
    joins: bool = False
    disk_s: float = DISK_S  # approximate duration of a sync
    hangs: bool = False  # if true, syncs never complete
    slept_s: float = 0.0  # total time for which the machine was suspended
    fails: bool = False  # if true, the disk may return errors, which end the process
    process: SimulatedProcess | None = None
    member: MemberId | None = None  # None for the first generation of `name`

    @property
    def member_id(self) -> str:
        """The Raft node ID of the server on this host."""
        return str(self.member or self.name)


@dataclass(frozen=True, slots=True)
class SimulationContext:
    """The objects shared by all servers in a simulation.

    `ended` is called with the process and the reason when a process exits by itself.
    """

    conditions: SimulationSettings
    schedule: VirtualScheduler
    clock: EngineClock
    network: SimulatedNetwork
    checker: RaftSafetyChecker
    rng: random.Random
    ended: Callable[[SimulatedProcess, str], None]
    tally: Counter[str]
