"""Replaces servers while other faults are injected: a new one joins, then an old one leaves.

Every replacement after the first reuses the name of the server that left before it. A replacement
that has started is always continued, because it must eventually succeed.
"""

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from licraft.core.pool.state import PoolState, ServerState
from licraft.schema.servers import ServerRequest
from licraft.server.license_server import LicenseServer
from simulation.holders import SafetyBroken

if TYPE_CHECKING:
    from simulation.injection.faults import FaultInjector

LOOK_S = 0.5
PATIENCE_S = 8.0


class Membership:
    """The changes of members of one run, one after the other."""

    def __init__(self, run: FaultInjector):
        self._run = run
        self._next_name = "new1"
        self._generations = Counter(run.pool.names)
        self._change: asyncio.Task[None] | None = None

    def faults(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Return the faults by name."""
        return {"replace": self._begin}

    async def finished(self, within_s: float):
        """Wait for the change that is under way; raises SafetyBroken if it does not end."""
        if self._change is None:
            return
        done, _ = await asyncio.wait([self._change], timeout=within_s)
        if not done:
            raise SafetyBroken(f"a change of members does not end within {within_s:g} s")
        self._change.result()

    def close(self):
        """Cancel any change that is in progress."""
        if self._change is not None:
            self._change.cancel()

    async def _begin(self):
        if self._change is None or self._change.done():
            self._change = asyncio.get_running_loop().create_task(self._replace())

    async def _replace(self):
        """Add a server and wait until it votes, then remove another one."""
        run, pool = self._run, self._run.pool
        new = self._next_name
        old = run.rng.choice(pool.names)
        request = ServerRequest(new, f"http://{new}.invalid:7700", f"{new}.invalid:7800")
        generation = self._generations[new] = self._generations[new] + 1
        await self._retry_until_done(
            lambda s: s.admin.change_handlers.add_server(request),
            lambda: self._member(new) is not None,
        )
        run.note(f"{new} joins")
        pool.join(new, generation)
        await pool.until(lambda: self._is_voter(new), f"{new} counts", math.inf)
        run.note(f"{new} counts, {old} is to leave")
        await self._retry_until_done(
            lambda s: s.admin.change_handlers.remove_server(old), lambda: self._leaves(old)
        )
        await pool.until(lambda: self._member(old) is None, f"{old} has left", math.inf)
        run.note(f"{old} has left")
        run.down.pop(old, None)
        pool.forget(old)
        self._next_name = old
        run.done["replaced"] += 1

    async def _retry_until_done(
        self, ask: Callable[[LicenseServer], Awaitable[object]], done: Callable[[], bool]
    ):
        """Send a request to each server in turn until `done()`, ignoring the responses."""
        pool = self._run.pool
        while not done():
            for at in pool.running:
                if at not in pool.running or pool.engine(at).paused or done():
                    continue
                try:
                    async with asyncio.timeout(PATIENCE_S):
                        await ask(pool.server(at))
                except TimeoutError:
                    pass
            await asyncio.sleep(LOOK_S)

    def _newest(self) -> PoolState | None:
        """Return the state of the running server with the highest log index."""
        pool = self._run.pool
        states = [pool.server(name).state for name in pool.running]
        return max(states, key=lambda state: state.index, default=None)

    def _member(self, name: str) -> ServerState | None:
        state = self._newest()
        member = state.servers.get(name) if state is not None else None
        return member if member and member.generation == self._generations[name] else None

    def _is_voter(self, name: str) -> bool:
        member = self._member(name)
        return member is not None and member.is_voter

    def _leaves(self, name: str) -> bool:
        member = self._member(name)
        return self._newest() is not None and (member is None or member.removing)
