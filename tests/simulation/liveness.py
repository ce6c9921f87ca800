"""A client that can reach a healthy majority never loses its seat.

The checker judges health by the faults that the simulation has injected, not by what the servers
report. The exceptions are those of docs/start/limits.rst.
"""

import asyncio
from collections import Counter
from datetime import UTC, date, datetime
from itertools import combinations

from licraft.testing.pool import InProcessPool
from licraft.testing.raft.environment import DISK_S
from simulation.holders import SafetyBroken
from simulation.injection.network import FaultRates, Network

LEASES_PER_TTL = 10
"""A shorter `ttl` leaves too little time for the failover from every kind of fault."""
SAMPLE_S = 0.5


class LivenessBroken(SafetyBroken):
    """A client has lost a seat despite a healthy majority."""


class Liveness:
    """Notes when each part of a pool on Raft was last at fault, and judges each lost seat."""

    def __init__(
        self,
        pool: InProcessPool,
        network: Network,
        tally: Counter[str],
        last_day: date = date.max,
    ):
        """`last_day` is the day at whose end the license expires."""
        self._last_day = last_day
        self._pool = pool
        self._network = network
        self._tally = tally
        self._processes: dict[str, object] = {}
        self._faulty_s: dict[object, float] = {}
        """By server, by link, by client, and by None for faults that excuse every loss."""

    async def watch(self):
        """Sample the faults; never returns."""
        while True:
            self._sample()
            self._tally["samples with a healthy majority"] += bool(self._healthy(self._pool.ttl_s))
            await asyncio.sleep(SAMPLE_S)

    def lost(self, client: str, id: str, reason: str, renewed_ago_s: float):
        """Judge the loss of a seat; raises LivenessBroken."""
        self._sample()
        since_s = self._pool.now() - renewed_ago_s
        if self._faulty_s.get(client, -1.0) >= since_s:
            return
        wall_s = max(clock.wall() for clock in self._pool.clocks.values())
        if reason == "not_licensed" and datetime.fromtimestamp(wall_s, UTC).date() > self._last_day:
            return
        if majority := self._healthy(renewed_ago_s):
            raise LivenessBroken(
                f"{client} has lost {id} ({reason}), though it could reach the healthy majority"
                f" {', '.join(majority)} since its last renewal at {since_s:.1f} s"
            )

    def asleep(self, client: str):
        """A client has slept until now."""
        self._faulty_s[client] = self._pool.now()

    def _sample(self):
        pool, network = self._pool, self._network
        wires = pool.log.world.network
        faulty: list[object] = [*network.unreachable, *network.offline]
        faulty += [*wires.blocked, *wires.slow_s]
        if network.trouble != FaultRates() or network.last_word_s:
            faulty.append(None)
        for name in pool.names:
            engine, host = pool.log.engines.get(name), pool.log.hosts[name]
            restarted = self._processes.get(name) is not engine
            self._processes[name] = engine
            bad_disk = host.disk_s > DISK_S or host.hangs or host.disk.on_step is not None
            if engine is None or restarted or engine.paused or bad_disk:
                faulty.append(name)
        self._faulty_s.update(dict.fromkeys(faulty, pool.now()))

    def _healthy(self, for_s: float) -> tuple[str, ...]:
        """A majority that has been without any fault for so long; empty if there is none."""
        pool = self._pool
        since_s = pool.now() - for_s - SAMPLE_S
        faulty = {part for part, at_s in self._faulty_s.items() if at_s >= since_s}
        if None in faulty or pool.ttl_s < LEASES_PER_TTL * pool.lease_s:
            return ()
        servers = [name for name in pool.names if name not in faulty]
        for group in combinations(servers, len(pool.names) // 2 + 1):
            if not any((a, b) in faulty for a in group for b in group):
                return group
        return ()
