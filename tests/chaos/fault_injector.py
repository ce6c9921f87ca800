"""Injects the planned faults into a running pool, and records them in the history.

Like a service manager, it restarts any server that exits and is not meant to stay down. It checks
nothing.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from support.patches.slow_disk import HANGS
from support.real.over_issue import now

from chaos.fault_plan import OF_CUTS, OF_SLOW_DISKS, PERIODIC, PlannedFault, dropped_links
from chaos.history import Broken, Exited, HistoryWriter, Mended
from chaos.network import Network
from chaos.pool import ChaosPool

RESTART_DELAY_S = 2.0
"""How long after its exit a server is restarted."""

PATIENCE_S = 30.0
"""How long the next fault may be postponed while servers are still recovering."""

_BREAK_S = {"stop-often": 0.05, "cut-often": 0.8, "kill-often": 5.0}
"""The longest break of a periodic fault; a crash loop's ends when the server is seen to serve."""


@dataclass(slots=True)
class _Cycle:
    """Whether a periodic fault is in effect now, and until when."""

    on: bool
    until_s: float


@dataclass(frozen=True, slots=True)
class _ActiveFault:
    """A fault that is currently in effect."""

    id: int
    blow: PlannedFault
    until_s: float


class Nemesis:
    """The fault injector. Call `tick` frequently with the names of the healthy servers.

    A fault is postponed while servers that it does not target are still recovering.
    """

    def __init__(
        self,
        pool: ChaosPool,
        network: Network | None,
        blows: Sequence[PlannedFault],
        keeper: HistoryWriter,
    ):
        self._pool = pool
        self._network = network
        self._keeper = keeper
        self._coming = list(blows)
        self._landed: list[_ActiveFault] = []
        self._count = 0
        self._begun_s = now()
        self._late_s = 0.0
        self._waits_from_s: float | None = None
        self._held_down: Counter[str] = Counter()
        self._stopped: Counter[str] = Counter()
        self._full: Counter[str] = Counter()
        self._clocks: dict[str, Counter[int]] = {name: Counter() for name in pool.names}
        self._ended_s: dict[str, float] = {}
        self._cycles: dict[PlannedFault, _Cycle] = {}
        self._slow_disks: list[PlannedFault] = []

    @property
    def stopped(self) -> set[str]:
        """The servers that are stopped by SIGSTOP."""
        return {name for name, times in self._stopped.items() if times > 0}

    @property
    def late_s(self) -> float:
        """How far the faults are behind schedule."""
        return self._late_s

    def tick(self, well: Collection[str]):
        """End expired faults, inject those that are due, and restart servers that have exited."""
        at_s = now()
        for landed in [landed for landed in self._landed if landed.until_s <= at_s]:
            self._heal(landed)
        while self._coming and self._due(self._coming[0], well):
            self._inject(self._coming.pop(0))
        for blow, cycle in self._cycles.items():
            is_back = blow.kind == "kill-often" and not cycle.on and blow.targets[0] in well
            if at_s >= cycle.until_s or is_back:
                cycle.on = not cycle.on
                cycle.until_s = at_s + (blow.period_s if cycle.on else _BREAK_S[blow.kind])
                self._once(blow, 1 if cycle.on else -1)
        for name, times in self._full.items():
            if times > 0 and self._pool.disks is not None:
                self._pool.disks.fill(self._pool.data(name))  # it may have made some room
        self._restart_exited()

    def heal_all(self):
        """End all active faults and cancel the remaining ones."""
        self._coming.clear()
        for landed in list(self._landed):
            self._heal(landed)

    def _due(self, blow: PlannedFault, well: Collection[str]) -> bool:
        at_s = now()
        early_s = self._begun_s + self._late_s + blow.begin_s - at_s
        if early_s > 0:
            return False
        hurt = {name for landed in self._landed for name in landed.blow.hurt}
        if not blow.hurt or set(self._pool.names) - hurt <= set(well):
            self._waits_from_s = None
            return True
        # A server is still recovering, and a second one must not fail yet. Delay the schedule.
        if self._waits_from_s is None:
            self._waits_from_s = at_s
        if at_s > self._waits_from_s + PATIENCE_S:
            self._waits_from_s = None
            return True
        self._late_s += -early_s
        return False

    def _inject(self, blow: PlannedFault):
        self._count += 1
        self._landed.append(_ActiveFault(self._count, blow, now() + blow.lasts_s))
        self._keeper.note(
            Broken(
                now(),
                self._count,
                blow.kind,
                list(blow.targets),
                list(blow.hurt),
                blow.text,
                far_cut=blow.kind == "minority",
            )
        )
        self._handler_for(blow)(blow, 1)

    def _heal(self, landed: _ActiveFault):
        self._landed.remove(landed)
        self._handler_for(landed.blow)(landed.blow, -1)
        self._keeper.note(Mended(now(), landed.id))

    def _handler_for(self, blow: PlannedFault) -> Callable[[PlannedFault, int], None]:
        """Return the function that starts (1) or ends (-1) a fault. Faults of a kind may
        overlap.
        """
        kind = blow.kind
        if kind in PERIODIC:
            return self._repeat
        if kind in OF_SLOW_DISKS:
            return self._slow_down
        if kind in OF_CUTS or kind == "cut-apart":
            return self._cut
        if kind.startswith("kill"):
            return self._kill
        if kind.startswith("stop"):
            return self._stop
        if kind.startswith("disk"):
            return self._fill
        return self._move_clock

    def _repeat(self, blow: PlannedFault, change: int):
        if change > 0:
            self._cycles[blow] = _Cycle(True, now() + blow.period_s)
        if change > 0 or self._cycles.pop(blow).on:
            self._once(blow, change)

    def _once(self, blow: PlannedFault, change: int):
        """Begin or end one turn of a periodic fault."""
        turn = replace(blow, kind=PERIODIC[blow.kind])
        self._handler_for(turn)(turn, change)

    def _slow_down(self, blow: PlannedFault, change: int):
        (self._slow_disks.append if change > 0 else self._slow_disks.remove)(blow)
        for name in blow.targets:
            delays = [b.period_s or HANGS for b in self._slow_disks if name in b.targets]
            self._pool.slow_down_disk(name, max(delays, default=0.0))

    def _cut(self, blow: PlannedFault, change: int):
        assert self._network is not None
        dropped = dropped_links(blow.kind, blow.targets, self._pool.names)
        (self._network.drop if change > 0 else self._network.let_pass)(dropped)

    def _kill(self, blow: PlannedFault, change: int):
        for name in blow.targets:
            self._held_down[name] += change
        if change > 0:
            self._pool.kill(*(name for name in blow.targets if self._pool.running(name)))

    def _stop(self, blow: PlannedFault, change: int):
        for name in blow.targets:
            self._stopped[name] += change
            if self._pool.running(name):
                if self._stopped[name] > 0:
                    self._pool.pause(name)
                else:
                    self._pool.resume(name)

    def _fill(self, blow: PlannedFault, change: int):
        disks = self._pool.disks
        assert disks is not None
        for name in blow.targets:
            self._full[name] += change
            if self._full[name] > 0:
                disks.fill(self._pool.data(name))
            else:
                disks.empty(self._pool.data(name))

    def _move_clock(self, blow: PlannedFault, change: int):
        assert self._pool.clocks is not None
        for name in blow.targets:
            self._clocks[name][blow.off_s] += change
            off_s = sum(off_s * times for off_s, times in self._clocks[name].items())
            self._pool.clocks.move(name, off_s)

    def _restart_exited(self):
        """Record each exited server, and restart it unless it is meant to stay down."""
        for name in self._pool.names:
            if self._pool.running(name):
                continue
            if name not in self._ended_s:
                self._ended_s[name] = now()
                status = self._pool.processes[name].process.returncode
                self._keeper.note(Exited(now(), name, status))
            killed = self._pool.processes[name].process.returncode == -9
            if self._held_down[name] > 0 or self._stopped[name] > 0:
                continue
            if killed or now() > self._ended_s[name] + RESTART_DELAY_S:
                del self._ended_s[name]
                self._pool.start(name)
