"""A simulated next release of licraft, which supports one more state version.

`install` patches the current process to be that release. The new version adds one command, which
each server logs when the command is applied. Upgraded servers propose the command continuously, as
soon as every server in the pool can read it, and not before.
"""

import asyncio
import logging
from dataclasses import dataclass
from typing import Any, ClassVar

from licraft.core import codec, state_version
from licraft.core.command_outcomes import DONE, CommandOutcome
from licraft.core.log.commands import Command
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState
from licraft.core.rules import RULES
from licraft.server.license_server import LicenseServer

log = logging.getLogger("licraft.next_release")
NEXT = state_version.LATEST_STATE_VERSION + 1
NOTED = f"noted by version {NEXT}"


@dataclass(frozen=True, slots=True)
class Note(Command):
    """The command that the next state version adds."""

    SINCE: ClassVar[int] = NEXT

    text: str


def note(state: PoolState, command: Note, events: list[Event]) -> CommandOutcome:
    """Apply a `Note`, which the previous release cannot do."""
    log.info("%s: %s", NOTED, command.text)
    return DONE


def install():
    """Patch licraft in this process to act as the next release."""
    state_version.LATEST_STATE_VERSION = NEXT
    codec._COMMAND_TYPES["Note"] = Note
    RULES[Note] = note
    run = LicenseServer.run

    async def run_and_note(self: LicenseServer):
        proposing = asyncio.get_running_loop().create_task(_propose(self))
        try:
            await run(self)
        finally:
            proposing.cancel()

    LicenseServer.run = run_and_note


async def _propose(server: LicenseServer):
    while True:
        await asyncio.sleep(0.2)
        command: Any = Note(server.name)
        server.proposer.try_commit_once(command)
