"""Gray failures: a server runs and answers its peers, but cannot do all of its work.

They strike a minority of the servers, often the leader, and last longer than `ttl`. So the
liveness checker can hold the rest of the pool to its promise.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any

from licraft.core.log.commands import RenewLease, ServerUp
from licraft.testing.raft.environment import DISK_S

if TYPE_CHECKING:
    from simulation.injection.faults import FaultInjector

Fault = Callable[[str, float], Awaitable[None]]
"""Impairs a server until the given time."""


class HalfAlive:
    """The gray failures of a pool on Raft."""

    def __init__(self, run: FaultInjector):
        self._run = run
        self._victim_until_s: dict[str, float] = {}

    def faults(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Return the faults by name."""
        faults: dict[str, Fault] = {
            "slow disk": self._slow_disk,
            "hanging disk": self._hanging_disk,
            "stalls": self._stalls,
            "one-way link": self._one_way_link,
            "slow link": self._slow_link,
            "no clients": self._no_clients,
            "flapping link": self._flapping_link,
            "crash loop": self._crash_loop,
        }
        return {name: partial(self._strike, fault) for name, fault in faults.items()}

    async def _strike(self, fault: Fault):
        run = self._run
        pool, rng, now = run.pool, run.rng, run.pool.now()
        victims = [name for name, until_s in self._victim_until_s.items() if until_s > now]
        if 2 * (len(victims) + 1) < len(pool.names):
            name = pool.log.leader if rng.random() < 0.5 and pool.log.leader else run.any_server()
        elif victims and rng.random() < 0.2:
            name = rng.choice(victims)
        else:
            return
        end_s = now + rng.uniform(0.5, 2.0) * run.plan.ttl_s
        self._victim_until_s[name] = max(self._victim_until_s.get(name, 0.0), end_s)
        role = "leader" if name == pool.log.leader else "follower"
        run.done[f"half-alive {role}"] += 1
        run.note(f"it strikes the {role} {name} until {end_s:.1f} s")
        await fault(name, end_s)

    async def _until(self, end_s: float):
        await asyncio.sleep(end_s - self._run.pool.now())

    def _leases(self, least: float, most: float) -> float:
        return self._run.rng.uniform(least, most) * self._run.plan.lease_s

    async def _slow_disk(self, name: str, end_s: float):
        run = self._run
        host = run.pool.log.hosts[name]
        host.disk_s = run.rng.choice((run.rng.uniform(0.1, 1.0), self._leases(0.3, 1.5)))
        run.note(f"a sync of {name} takes about {host.disk_s:.2f} s")
        try:
            await self._until(end_s)
        finally:
            host.disk_s = DISK_S

    async def _hanging_disk(self, name: str, end_s: float):
        host = self._run.pool.log.hosts[name]
        host.hangs = True
        try:
            await self._until(end_s)
        finally:
            host.hangs = False

    async def _stalls(self, name: str, end_s: float):
        """Its event loop stands still most of the time."""
        run = self._run
        stall_s, work_s = self._leases(0.1, 1.5), run.rng.choice((0.002, 0.02, 0.3))
        run.note(f"{name} stalls for {stall_s:.2f} s after each {work_s} s of work")
        while run.pool.now() < end_s and name in run.pool.running:
            engine = run.pool.engine(name)
            engine.pause()
            await asyncio.sleep(stall_s)
            engine.resume()
            await asyncio.sleep(work_s)

    def _ways(self, name: str) -> list[tuple[str, str]]:
        """The links from a server to some of its peers, or those to it."""
        rng = self._run.rng
        peers = [other for other in self._run.pool.names if other != name]
        peers = rng.sample(peers, rng.choice((1, len(peers))))
        return [(name, p) for p in peers] if rng.random() < 0.5 else [(p, name) for p in peers]

    async def _block(self, ways: list[tuple[str, str]], for_s: float):
        network = self._run.pool.log.world.network
        for way in ways:
            network.block(way)
        await asyncio.sleep(for_s)
        for way in ways:
            network.unblock(way)

    async def _one_way_link(self, name: str, end_s: float):
        await self._block(self._ways(name), end_s - self._run.pool.now())

    async def _slow_link(self, name: str, end_s: float):
        slow_s, ways = self._run.pool.log.world.network.slow_s, self._ways(name)
        delay_s = self._leases(0.03, 0.6)
        self._run.note(f"{ways} take {delay_s:.2f} s")
        slow_s.update(dict.fromkeys(ways, delay_s))
        try:
            await self._until(end_s)
        finally:
            for way in ways:
                slow_s.pop(way, None)

    async def _no_clients(self, name: str, end_s: float):
        self._run.network.unreachable.add(name)
        await self._until(end_s)
        self._run.network.unreachable.discard(name)

    async def _flapping_link(self, name: str, end_s: float):
        run = self._run
        peers = [other for other in run.pool.names if other != name]
        ways = [way for peer in peers for way in ((name, peer), (peer, name))]
        down_s, up_s = self._leases(0.3, 2.0), self._leases(0.03, 1.0)
        run.note(f"{name} is cut off for {down_s:.2f} s after each {up_s:.2f} s")
        while run.pool.now() < end_s:
            await self._block(ways, down_s)
            await asyncio.sleep(up_s)

    async def _crash_loop(self, name: str, end_s: float):
        """It is restarted again and again, and dies soon after it has come up."""
        run = self._run
        down_s, up_s = self._leases(0.1, 1.0), run.rng.choice((0.01, self._leases(0.0, 1.0)))
        run.note(f"{name} dies {up_s:.2f} s after it comes up, and starts {down_s:.2f} s later")
        while run.pool.now() < end_s and name in run.pool.running:
            run.kill(name)
            await asyncio.sleep(down_s)
            run.revive(name, "kept")
            await run.proposal(
                lambda c: isinstance(c, ServerUp | RenewLease) and c.server == name,
                max(0.0, end_s - run.pool.now()),
            )
            await asyncio.sleep(up_s)
