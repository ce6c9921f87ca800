"""Apply committed entries to the replicated state: nothing else changes it.

`apply` decides whether an entry counts, and the rules in `core.rules` apply its commands. They look
at nothing but the state and the entry, so all servers that apply the same log have the same state.
They never fail: a command that does not fit the state changes nothing, and its outcome says so.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace
from operator import attrgetter

from licraft.core.commands import Audited, Command, Entry, MembershipCommand
from licraft.core.events import Applied, Event
from licraft.core.outcomes import NO_EFFECT, STALE, Outcome
from licraft.core.rules import RULES
from licraft.core.state import PoolState
from licraft.core.table import AllocationTable


def apply(state: PoolState, index: int, entry: Entry) -> Applied:
    """Apply the entry at one log index; returns its outcomes and events.

    A numbered entry counts once, and only from the present start of a server that acts.
    """
    state.index = index
    events: list[Event] = []
    server = state.servers.get(entry.server)
    outcomes: tuple[Outcome, ...]
    if entry.serial == 0:
        outcomes = _apply_all(state, entry, events)
    elif server is None or not server.acts or server.incarnation != entry.incarnation:
        # Proposed before the server went down. It may have granted the seats anew since.
        outcomes = (STALE,) * len(entry.commands)
    elif entry.serial == server.requests:
        # Proposed again, because its server could not learn its outcome.
        outcomes = server.results
    elif entry.serial < server.requests:
        outcomes = (NO_EFFECT,) * len(entry.commands)
    else:
        outcomes = _apply_all(state, entry, events)
        server.requests = entry.serial
        server.results = outcomes
    return Applied(index, entry.server, entry.incarnation, entry.serial, outcomes, tuple(events))


def voters_after(state: PoolState, command: MembershipCommand) -> frozenset[str]:
    """The servers that would count in majorities once this command is applied."""
    # Seats decide nothing about members: the copy has none.
    after = replace(state, servers=deepcopy(state.servers), table=AllocationTable())
    RULES[type(command)](after, command, [])
    return frozenset(after.voters)


def _apply_all(state: PoolState, entry: Entry, events: list[Event]) -> tuple[Outcome, ...]:
    return tuple(
        RULES[type(command)](state, command, events) if _may_propose(entry, command) else STALE
        for command in entry.commands
    )


def _may_propose(entry: Entry, command: Command) -> bool:
    """Whether an entry may hold this command.

    One that a single server may propose needs a numbered entry of it. No administrator can ask for
    that.
    """
    if isinstance(command, Audited):
        return not command.command.BY and not isinstance(command.command, Audited)
    if not command.BY:
        return True
    return entry.serial > 0 and attrgetter(command.BY)(command) == entry.server
