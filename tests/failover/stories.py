"""What the applications do during a run. Only what they can observe is recorded.

steady   the fault hits a working pool
after    all servers are killed for longer than the `ttl`, and the fault hits as they return
before   the fault hits and lasts, and then the other servers are killed for that long
long     the fault is itself an outage, and lasts longer than the `ttl`
"""

import asyncio
import random
from dataclasses import dataclass

from failover.faults import FAULTS, OUTAGE_KINDS, SHORT_STALLS_S, make_outage
from licraft.errors import LicraftError

FOREVER_S = 86_400.0
ARRIVALS_S = (0.05, 1.0, 2.0, 3.0, 4.5, 8.0, 20.0)
"""How long after the fault newcomers arrive."""
WAITER_ROWS = ("waiter",) * 6 + ("waiter-early",) * 3 + ("waiter-stranded",)
"""The waiters on each path. Each waits for a feature of its own."""
JOB_S = 15.0
"""How long a newcomer keeps its seat after a short stall."""
JITTER_S = 4.0
"""The seed moves a fault by up to this much, against the timers of servers and clients."""


@dataclass(frozen=True)
class Sample:
    """What one application observed. `outcome` is one of these:

    ok        it was served after `seconds`, or it kept its seat
    lost      it had no valid seat for `seconds`
    refused   its request raised the error in `detail`
    never     it was not served within twice the `ttl`
    robbed    the same, and a waiter got a paused application's seat
    """

    row: str
    path: str
    outcome: str
    seconds: float
    detail: str = ""
    app: str = ""


class Story:
    """The applications of one run. Those of rows that the run leaves out are not started."""

    def __init__(self, world, run, seed):
        self.world, self.run, self.now = world, run, world.now
        self.fault = FAULTS[run.fault]
        self.rng = random.Random(f"{run.fault} {seed}")
        self.victims = self.fault.list_victims(world.names)
        self.survivors = [name for name in world.names if name not in self.victims]
        self.first = world.names.index(self.victims[0]) if self.victims else 0
        self.patience_s = 2.2 * self.fault.ttl_s
        self.fault_time = asyncio.get_running_loop().create_future()
        self.samples, self.tasks, self.background, self.rivals = [], [], [], []

    async def play(self):
        """Play the run's story, and return its samples."""
        try:
            await (self._play_steady() if self.run.story == "steady" else self._play_outage())
            for task in self.background:
                if task.done():
                    task.result()
        finally:
            tasks = (*self.tasks, *self.rivals, *self.background)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return self.samples

    def _record(self, row, app, outcome, seconds, detail=""):
        self.samples.append(Sample(row, app.path, outcome, round(seconds, 1), detail, app.name))

    def _start_app(self, path, n):
        """Return an application. Its first server is the nth after the first victim."""
        return self.world.start_app(path, self.first + n)

    async def _sleep_until_after_fault(self, seconds):
        await asyncio.sleep(await asyncio.shield(self.fault_time) + seconds - self.now())

    async def _fill_pool(self, contested=(), has_holders=True):
        """Start holders of all seats of `full`, and rivals that take any seat that they lose."""
        paths = self.world.paths if has_holders else ()
        holders = [self._start_app(path, n) for path in paths for n in range(5)]
        await self.world.install({"full": len(holders) or 1, "free": 600}, contested)
        for app in holders:
            await app.checkout("full", wait=30, grace=FOREVER_S)
        rivals = [self._start_app(path, n) for path in paths[:1] for n in range(3)]
        self.rivals = [asyncio.create_task(app.checkout("full", wait=FOREVER_S)) for app in rivals]
        return holders

    async def _play_steady(self):
        includes = self.run.includes_row
        paths = self.world.paths if self.fault.allows_grants else ()
        contested = [f"w{n}" for n in range(len(paths) * len(WAITER_ROWS))]
        parts = [self._hold(app) for app in await self._fill_pool(contested, includes("holder"))]
        features = iter(contested)
        for path in paths:
            for n, (row, feature) in enumerate(zip(WAITER_ROWS, features, strict=False)):
                if includes(row):
                    parts.append(self._wait(path, n, row, feature))
            for step, at_s in enumerate(ARRIVALS_S):
                rows = ("newcomer", "newcomer-wait") if step in (0, 3) else ("newcomer",)
                for n in range(3):
                    parts += [self._arrive(path, n, row, at_s) for row in rows if includes(row)]
            if includes("woken"):
                parts += [self._wake(path, n) for n in range(6)]
        self.tasks = [asyncio.create_task(part) for part in parts]
        await asyncio.sleep(22 + self.rng.uniform(0, JITTER_S))
        injecting = asyncio.create_task(self.fault.inject(self.world, self.victims))
        self.background.append(injecting)
        if self.fault.is_outage:
            await injecting
        self.fault_time.set_result(self.now())
        await asyncio.gather(*self.tasks)

    async def _hold(self, app):
        await self._sleep_until_after_fault(0)
        end_s, gap_s = self.now() + 1.15 * self.fault.ttl_s, 0.0
        while self.now() < end_s:
            await asyncio.sleep(0.5)
            gap_s += 0 if app.valid else 0.5
        self._record("holder", app, "lost" if gap_s else "ok", gap_s)

    async def _measure(self, row, app, served):
        began_s = self.now()
        try:
            await asyncio.wait_for(served, self.patience_s)
        except TimeoutError:
            self._record(row, app, "never", self.patience_s)
        except LicraftError as error:
            self._record(row, app, "refused", self.now() - began_s, f"{error.code}: {error}")
        else:
            self._record(row, app, "ok", self.now() - began_s)

    async def _arrive(self, path, n, row, at_s):
        await self._sleep_until_after_fault(at_s)
        app = self._start_app(path, n)
        await self._measure(row, app, app.checkout("free", wait=0 if row == "newcomer" else 300))
        if self.run.fault in SHORT_STALLS_S and row == "newcomer":  # The other jobs end at once.
            await asyncio.sleep(JOB_S)
        await app.close()

    async def _wait(self, path, n, row, feature):
        """Let the holder of a feature's only seat check in, while another application waits."""
        names = self.world.names
        if row == "waiter-stranded" and not (self.victims and self.survivors):
            return
        homes = self.victims if row == "waiter-stranded" else self.survivors or names
        home = homes[n // 3 % len(homes)]
        holder = self.world.start_app(path, names.index(home), is_pinned=True)
        await holder.checkout(feature, wait=30, grace=FOREVER_S)
        await asyncio.sleep(self.rng.uniform(0, 19))
        app = self.world.start_waiter(path, self.first + n, holder)
        waiting = asyncio.create_task(app.checkout(feature, wait=3600))
        await self._sleep_until_after_fault(1.0 if row == "waiter-early" else 5.0)
        assert not waiting.done(), f"{app.name} stopped waiting for a seat in use: {waiting}"
        if row == "waiter-stranded" and holder.server != home:
            row = "waiter"
        self.background.append(asyncio.create_task(holder.close()))
        await self._measure(row, app, waiting)
        await app.close()

    async def _wake(self, path, n):
        app = self._start_app(path, n)
        await app.checkout("free", wait=30, grace=FOREVER_S)
        await self._sleep_until_after_fault((0.05, 4.0)[n // 3])
        app.wake_late(2 * self.fault.ttl_s)
        await self._measure("woken", app, self._wait_until_valid(app))

    async def _wait_until_valid(self, app):
        while not app.valid:  # noqa: ASYNC110 - applications poll this property
            await asyncio.sleep(0.25)

    async def _play_outage(self):
        story = self.run.story
        holders = await self._fill_pool()
        await asyncio.sleep(3 + self.rng.uniform(0, JITTER_S))
        if story == "before":
            await self.fault.inject(self.world, self.victims)
            await asyncio.sleep(45)
        how = OUTAGE_KINDS[self.run.fault] if story == "long" else "kill"
        outage = make_outage(how, self.fault.ttl_s + 3 + self.rng.uniform(0, JITTER_S))
        await outage(self.world, self.survivors if story == "before" else self.world.names)
        if story == "after":
            await self.fault.inject(self.world, self.victims)
        await asyncio.gather(*map(self._resume, holders))

    async def _resume(self, app):
        began_s = self.now()
        is_stranded = self.run.story == "after" and app.server in self.victims
        # A seat has no event for becoming valid, so poll it in virtual time.
        while not app.valid and self.now() < began_s + self.patience_s:  # noqa: ASYNC110
            await asyncio.sleep(0.25)
        is_robbed = any(each.done() and not each.exception() for each in self.rivals)
        outcome = "ok" if app.valid else "robbed" if is_robbed else "never"
        row = "paused-stranded" if is_stranded else "paused"
        self._record(row, app, outcome, self.now() - began_s)
