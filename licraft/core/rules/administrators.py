"""Rules for adding and removing named administrators and their access tokens."""

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import AddAdministrator, RemoveAdministrator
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
    if command.name in state.administrators:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if len(state.administrators) >= MAX_ADMINISTRATORS:
        return refused_outcome(DenialCode.LIMIT_REACHED)
    state.administrators[command.name] = Administrator(
        command.role, command.sha256, state.median_wall_clock_s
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
