"""Rules for adding and removing named administrators and their access tokens."""

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import AddAdministrator, RecordRefusedTokens, RemoveAdministrator
from licraft.core.log.events import Event
from licraft.core.pool.administrators import MAX_ADMINISTRATORS, Administrator
from licraft.core.pool.state import PoolState
from licraft.core.rules.registry import rule_for


@rule_for(AddAdministrator)
def add_administrator(
    state: PoolState, command: AddAdministrator, events: list[Event]
) -> CommandOutcome:
    """Add an administrator and the hash of their access token, unless the name is taken."""
    if not state.is_formed:
        return NO_EFFECT
    people, now_s = state.administrators, state.median_wall_clock_s
    known = people.get(command.name)
    if known is not None and not known.is_replaceable(now_s, command.subject):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if known is None and len(people) >= MAX_ADMINISTRATORS:
        expired = [name for name, each in people.items() if each.is_replaceable(now_s)]
        if not expired:
            return refused_outcome(DenialCode.LIMIT_REACHED)
        del people[min(expired)]
    people[command.name] = Administrator(
        command.role, command.sha256, now_s, command.expires_s, command.subject
    )
    return DONE


@rule_for(RemoveAdministrator)
def remove_administrator(
    state: PoolState, command: RemoveAdministrator, events: list[Event]
) -> CommandOutcome:
    """Remove an administrator, which revokes their access token."""
    return (
        DONE
        if state.administrators.pop(command.name, None)
        else refused_outcome(DenialCode.NOT_FOUND)
    )


@rule_for(RecordRefusedTokens)
def audit_refused_tokens(
    state: PoolState, command: RecordRefusedTokens, events: list[Event]
) -> CommandOutcome:
    """Do nothing: `RecordRefusedTokens` exists only to produce an audit record."""
    return DONE
