"""Rules for pool-wide settings, such as the checkout TTL and the display name.

The others are the grace of jobs, the contacts, the public view, notifications and backups.
"""

from datetime import date

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.leases import LEASES_PER_TTL
from licraft.core.log.commands import ForgetTtl, RecordBackup, SetOldCa, SetPool
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState
from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.core.rules.registry import rule_for

_MAX_TTL_S = 366 * 86400.0


@rule_for(SetPool)
def update_pool_settings(state: PoolState, command: SetPool, events: list[Event]) -> CommandOutcome:
    """Change pool-wide settings.

    If the checkout TTL is shortened, clients may still rely on the old value, so timeouts keep
    using it until a `ForgetTtl` command is applied.
    """
    ttl_s = command.ttl_s
    if not state.is_formed:
        return NO_EFFECT
    durations = command.grace_s, command.backup_interval_s
    if any(each is not None and not 0 <= each <= _MAX_TTL_S for each in durations):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if ttl_s is not None:
        if not LEASES_PER_TTL * state.lease_s <= ttl_s <= _MAX_TTL_S:
            return refused_outcome(DenialCode.INVALID_REQUEST)
        state.former_ttl_s = state.longest_ttl_s if state.longest_ttl_s > ttl_s else 0.0
        state.ttl_s = ttl_s
        state.ttl_index = state.index
    if command.grace_s is not None:
        state.grace_s = command.grace_s
    if command.backup_interval_s is not None:
        if not state.backup_interval_s:
            state.backups_expected_since_s = _read_wall_clock_s(state)
        state.backup_interval_s = command.backup_interval_s
    if command.shown_as is not None:
        state.shown_as = command.shown_as
    contacts = state.contacts | dict(command.contacts)
    state.contacts = {feature: text for feature, text in contacts.items() if text}
    for name in ("public", "public_names", "client_names"):
        if (is_visible := getattr(command, name)) is not None:
            setattr(state, name, is_visible)
    if command.muted is not None:
        state.muted = tuple(dict.fromkeys(command.muted))
    if command.mail_to is not None:
        state.mail_to = tuple(dict.fromkeys(command.mail_to))
    events.append(command)
    return DONE


@rule_for(RecordBackup)
def record_backup(state: PoolState, command: RecordBackup, events: list[Event]) -> CommandOutcome:
    """Record the time of a backup, from which the interval until the next one is counted."""
    if not state.is_formed:
        return NO_EFFECT
    state.last_backup_s = _read_wall_clock_s(state)
    state.backups_expected_since_s = state.last_backup_s
    return DONE


def _read_wall_clock_s(state: PoolState) -> int:
    return max(0, min(state.median_wall_clock_s, MAX_TIMESTAMP_S))


@rule_for(SetOldCa)
def set_old_ca_expiry(state: PoolState, command: SetOldCa, events: list[Event]) -> CommandOutcome:
    """Record or clear the expiration date of a replaced CA that clients may still use."""
    if not state.is_formed or command.expires == state.old_ca_expires:
        return NO_EFFECT
    if command.expires:
        try:
            date.fromisoformat(command.expires)
        except ValueError:
            return refused_outcome(DenialCode.INVALID_REQUEST)
    state.old_ca_expires = command.expires
    return DONE


@rule_for(ForgetTtl)
def forget_previous_ttl(
    state: PoolState, command: ForgetTtl, events: list[Event]
) -> CommandOutcome:
    """Stop allowing for the old, longer checkout TTL after the TTL was shortened.

    This has no effect if the TTL has changed again in the meantime.
    """
    if command.index != state.ttl_index or not state.former_ttl_s:
        return NO_EFFECT
    state.former_ttl_s = 0.0
    return DONE
