"""Targeted races: a command is committed after the facts on which it was based have changed.

By chance, each would occur once in thousands of seeds. They need the scripted log, which can delay
one type of command at a time.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any

from licraft.core.log.commands import Adopt, HandOver, Reclaim, RequestHandover, ServerDown

if TYPE_CHECKING:
    from simulation.injection.faults import FaultInjector


class RaceFaults:
    """The targeted races of one run."""

    def __init__(self, run: FaultInjector):
        self._run = run
        self._busy = False

    def faults(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Return the faults by name."""
        moments = {
            "given up": self._given_up,
            "down twice": self._down_twice,
            "forgotten": self._forgotten,
            "claimant": self._claimant,
            "hidden move": self._hidden_move,
            "granted again": self._granted_again,
            "late news": self._late_news,
            "unheard move": self._unheard_move,
            "last word": self._last_word,
        }
        return {name: partial(self._alone, moment) for name, moment in moments.items()}

    async def _alone(self, moment: Callable[[], Coroutine[Any, Any, None]]):
        """Run one race at a time, because each sets its own delays in the log."""
        if self._busy:
            return
        self._busy = True
        try:
            await moment()
        finally:
            self._busy = False
            self._run.good_log()

    async def _given_up(self):
        """A server is marked down after it has returned, and is isolated before it learns of
        that.
        """
        run, rng, lease_s = self._run, self._run.rng, self._run.plan.lease_s
        name = run.any_server()
        late_s = rng.uniform(0.5, lease_s)
        run.delay(ServerDown, late_s)
        run.pool.log.isolate(name)
        if await run.proposal(lambda c: isinstance(c, ServerDown) and c.server == name, 9.0):
            run.pool.log.heal()
            await asyncio.sleep(late_s - rng.uniform(0.05, 0.4))
            run.pool.log.isolate(name)
            await asyncio.sleep(run.until_reclaimed())
        run.pool.log.heal()

    async def _down_twice(self):
        """An adoption proposed during a server's first outage is committed during its second."""
        run, rng, plan = self._run, self._run.rng, self._run.plan
        name = run.any_server()
        if name not in run.pool.running:
            return
        back_s = rng.uniform(0.3, 1.5) * plan.ttl_s
        run.delay(Adopt, back_s + plan.lease_s * (1 + plan.drift) + 0.5)
        run.kill(name)
        wait_s = plan.lease_s + plan.ttl_s
        if await run.proposal(lambda c: isinstance(c, Adopt) and c.issuer == name, wait_s):
            run.revive(name, "kept")
            await asyncio.sleep(back_s)
            if name in run.pool.running:
                run.kill(name)
            await asyncio.sleep(plan.lease_s * (1 + plan.drift) + rng.uniform(0.6, 1.5))
        run.revive(name, "kept")

    async def _forgotten(self):
        """A server returns long after its checkouts were adopted, but before it is reclaimed."""
        run, rng, plan = self._run, self._run.rng, self._run.plan
        name = run.any_server()
        if name not in run.pool.running:
            return
        run.delay(Reclaim, 3 * plan.lease_s)
        run.kill(name)
        wait_s = plan.lease_s + 2 * plan.ttl_s
        if await run.proposal(lambda c: isinstance(c, Reclaim) and c.server == name, wait_s):
            await asyncio.sleep(rng.uniform(0.0, 3 * plan.lease_s))
            run.pool.log.compact()
        run.revive(name, "kept")

    async def _claimant(self):
        """A server dies after claiming a checkout and before the handover is committed."""
        run, rng, plan = self._run, self._run.rng, self._run.plan
        run.delay(HandOver, rng.uniform(0.1, 2 * plan.lease_s))
        claim = await run.proposal(lambda c: isinstance(c, RequestHandover), plan.ttl_s)
        if isinstance(claim, RequestHandover):
            await asyncio.sleep(rng.uniform(0.01, 0.2))
            if claim.server in run.pool.running:
                run.kill(claim.server)
                await asyncio.sleep(rng.uniform(0.0, 2 * plan.lease_s))
                run.revive(claim.server, "kept")
            await asyncio.sleep(plan.lease_s)

    async def _last_word(self):
        """Clients get a grant late, and then lose their network until the seat is granted again."""
        run, rng, plan = self._run, self._run.rng, self._run.plan
        before = set(run.network.offline)
        run.network.last_word_s = rng.uniform(1.0, 4.0)
        await asyncio.sleep(2 * plan.lease_s)
        run.network.last_word_s = 0.0
        await asyncio.sleep(plan.ttl_s * (1 + plan.drift) + 4.0)
        run.network.offline &= before

    async def _late_news(self):
        """A server learns late that a checkout has left it, and is the only reachable server."""
        run, rng, plan = self._run, self._run.rng, self._run.plan
        given = await run.proposal(lambda c: isinstance(c, HandOver), plan.ttl_s)
        if isinstance(given, HandOver) and given.issuer in run.pool.running:
            engine = run.pool.engine(given.issuer)
            engine.lag_s = 0.8 * plan.lease_s
            others = {name for name in run.pool.names if name != given.issuer}
            run.network.unreachable |= others
            await asyncio.sleep(rng.uniform(0.6, 0.8) * plan.lease_s)
            run.network.unreachable -= others
            await asyncio.sleep(plan.lease_s)
            engine.lag_s = 0.0

    async def _hidden_move(self):
        """Some handovers to a dead server end up in a snapshot, and others in the log."""
        run, rng, plan = self._run, self._run.rng, self._run.plan
        claim = await run.proposal(lambda c: isinstance(c, RequestHandover), plan.ttl_s)
        if not isinstance(claim, RequestHandover) or claim.server not in run.pool.running:
            return
        name = claim.server
        engine = run.pool.engine(name)
        engine.lag_s = 0.3
        if await run.proposal(lambda c: isinstance(c, HandOver) and c.server == name, 1.0):
            run.delay(HandOver, rng.uniform(0.4, 1.0))
            await asyncio.sleep(0.05)
            if name in run.pool.running:
                run.kill(name)
                await asyncio.sleep(0.1)
                run.pool.log.compact()
                await asyncio.sleep(rng.uniform(1.0, 2.0))
                run.revive(name, "kept")
        engine.lag_s = 0.0

    async def _granted_again(self):
        """A duplicate checkout request reaches the server to which that checkout is about to
        move.
        """
        run, rng, plan = self._run, self._run.rng, self._run.plan
        late_s = rng.uniform(2.0, 2 * plan.lease_s)
        run.delay(RequestHandover, late_s)
        claim = await run.proposal(lambda c: isinstance(c, RequestHandover), plan.ttl_s)
        if isinstance(claim, RequestHandover):
            run.network.repeat(claim.id, claim.server)
            await asyncio.sleep(late_s + 0.5)

    async def _unheard_move(self):
        """The leader changes after a checkout has moved, before its client has learned of the move.

        The old server then goes down, so the client may ask a third server to adopt the checkout.
        """
        run, rng, plan = self._run, self._run.rng, self._run.plan
        given = await run.proposal(lambda c: isinstance(c, HandOver), plan.ttl_s)
        if not isinstance(given, HandOver) or given.issuer not in run.pool.running:
            return
        run.network.unreachable.add(given.server)
        await asyncio.sleep(0.2)
        run.pool.log.elect(given.server)
        await asyncio.sleep(rng.uniform(0.0, 1.0))
        if given.issuer in run.pool.running:
            run.kill(given.issuer)
            await asyncio.sleep(plan.lease_s * (1 + plan.drift) + rng.uniform(2.0, plan.ttl_s / 2))
            run.revive(given.issuer, "kept")
        run.network.unreachable.discard(given.server)
