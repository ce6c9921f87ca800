"""A rolling upgrade to a simulated next release, while other faults are injected.

All servers share one process, which supports the next release. At startup, each announces the
version that its own release would support.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from support.patches.next_release import Note, note

from licraft.core import codec, state_version
from licraft.core.rules import RULES
from licraft.replication.engine import EngineStatus
from licraft.server.consensus.server_lease import ServerLease

if TYPE_CHECKING:
    from simulation.injection.faults import FaultInjector

NEXT = state_version.LATEST_STATE_VERSION + 1
OLDEST = state_version.OLDEST_SERVED_VERSION
NOTE_S = 1.0

_come_up = ServerLease._propose_server_up
_knows: dict[str, int] = {}


@contextmanager
def next_release() -> Iterator[None]:
    """Make this process support the next release, while each server announces its own version."""
    _knows.clear()

    def come_up(self: ServerLease, now: float, status: EngineStatus):
        with patch.object(
            state_version, "LATEST_STATE_VERSION", _knows.get(self._config.server, OLDEST)
        ):
            _come_up(self, now, status)

    with (
        patch.object(state_version, "LATEST_STATE_VERSION", NEXT),
        patch.dict(codec._COMMAND_TYPES, {"Note": Note}),
        patch.dict(RULES, {Note: note}),
        patch.object(ServerLease, "_propose_server_up", come_up),
    ):
        yield


class Upgrades:
    """The upgrades of one run. `knows` maps each server to the version that it supports."""

    def __init__(self, run: FaultInjector):
        self._run = run
        self.knows = _knows

    def faults(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Return the faults by name."""
        return {"upgrade": self._upgrade}

    async def note(self):
        """Have every upgraded server propose what only the next release knows; never returns."""
        while True:
            await asyncio.sleep(NOTE_S)
            for name in self._run.pool.running:
                if self.knows.get(name) == NEXT:
                    self._run.pool.server(name).proposer.try_commit_once(_note(name))

    async def _upgrade(self):
        """A server is stopped, in an orderly way or not, and is the next release's from now on."""
        run = self._run
        old = [name for name in run.pool.names if self.knows.get(name) != NEXT]
        if not old:
            return
        name = run.rng.choice(old)
        if name in run.pool.running and not run.pool.engine(name).paused:
            if run.rng.random() < 0.7:
                run.down[name] = "stopped"
                await run.pool.stop(name)
            else:
                run.kill(name)
            self.knows[name] = NEXT
            run.note(f"{name} is upgraded")
            run.done["upgraded"] += 1
            run.revive(name)


def _note(name: str) -> Any:
    return Note(name)
