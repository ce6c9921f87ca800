"""Applies committed log entries to the replicated state. No other code changes that state.

`apply` filters out duplicate and stale entries, and the rules in `core.rules` apply the remaining
commands. Rules read only the state and the entry, so all servers that apply the same log have the
same state. Rules never raise: a command that is invalid in the current state changes nothing, and
its outcome reports that.
"""

from copy import deepcopy
from operator import attrgetter

from licraft.core.command_outcomes import NO_EFFECT, STALE, CommandOutcome
from licraft.core.log.commands import Audited, Command, LogEntry, MembershipCommand
from licraft.core.log.events import AppliedEntry, Event
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.rules import RULES


def apply(state: PoolState, index: int, entry: LogEntry) -> AppliedEntry:
    """Apply the Raft log entry at `index` to the state, and return its outcomes and events.

    An entry that has a serial number is applied at most once, which makes retries safe. Such an
    entry is also ignored if it is stale: the server that proposed it is no longer active, or has
    since come up again after a restart or an outage.
    """
    state.index = index
    events: list[Event] = []
    server = state.servers.get(entry.server)
    outcomes: tuple[CommandOutcome, ...]
    if entry.serial == 0:
        outcomes = _apply_commands(state, entry, events)
    elif server is None or not server.is_active or server.incarnation != entry.incarnation:
        # Proposed before the server went down. It may have granted those seats again since.
        outcomes = (STALE,) * len(entry.commands)
    elif entry.serial == server.requests:
        # A retry, because the proposing server never learned the outcome.
        outcomes = server.results
    elif entry.serial < server.requests:
        outcomes = (NO_EFFECT,) * len(entry.commands)
    else:
        outcomes = _apply_commands(state, entry, events)
        server.requests = entry.serial
        server.results = outcomes
    return AppliedEntry(
        index,
        entry.server,
        entry.incarnation,
        entry.serial,
        outcomes,
        tuple(events),
        entry.commands,
    )


def voters_after(state: PoolState, command: MembershipCommand) -> list[ServerState]:
    """Return the voting servers as they would be after `command` is applied."""
    # The copy has only what membership depends on, so the rule cannot change anything in `state`.
    servers = deepcopy(state.servers)
    after = PoolState(servers=servers, past_names=state.past_names, version=state.version)
    RULES[type(command)](after, command, [])
    return [server for server in after.servers.values() if server.is_voter]


def _apply_commands(
    state: PoolState, entry: LogEntry, events: list[Event]
) -> tuple[CommandOutcome, ...]:
    return tuple(
        RULES[type(command)](state, command, events)
        if _is_allowed_proposer(entry, command)
        else STALE
        for command in entry.commands
    )


def _is_allowed_proposer(entry: LogEntry, command: Command) -> bool:
    """Return whether the server that proposed `entry` is allowed to propose `command`.

    Some commands act on behalf of one server; `Command.BY` says which field names that server. Such
    a command is allowed only if the named server proposed it, in an entry with a serial number. An
    administrator can never submit one (wrapped in `Audited`).
    """
    if isinstance(command, Audited):
        return not command.command.BY and not isinstance(command.command, Audited)
    if not command.BY:
        return True
    return entry.serial > 0 and attrgetter(command.BY)(command) == entry.server
