"""Rules that synchronize the members of the policy's LDAP groups (see `core.pool.ldap_groups`).

Changes are staged in small log entries and then take effect together, so that a user who moves from
one group to another is never in neither.
"""

from dataclasses import replace

from licraft.core.command_outcomes import DONE, NO_EFFECT, CommandOutcome
from licraft.core.log.commands import FailLdapSync, SetLdapLogin, StageLdapChanges, SyncLdapGroups
from licraft.core.log.events import Event, PolicyChanged
from licraft.core.pool.ldap_groups import LdapGroup, LdapSync
from licraft.core.pool.state import PoolState
from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.core.rules.registry import rule_for


@rule_for(StageLdapChanges)
def stage_ldap_changes(
    state: PoolState, command: StageLdapChanges, events: list[Event]
) -> CommandOutcome:
    """Add changes to a batch. A new batch replaces any that another server has not finished."""
    ldap = state.ldap
    if command.is_first:
        ldap.batch = command.batch
        ldap.staged = {}
    elif command.batch != ldap.batch:
        return NO_EFFECT
    for group, lines in command.changes:
        ldap.staged[group] = f"{ldap.staged.get(group, '')}{lines}\n"
    return DONE


@rule_for(SyncLdapGroups)
def sync_ldap_groups(
    state: PoolState, command: SyncLdapGroups, events: list[Event]
) -> CommandOutcome:
    """Put a synchronization into effect, unless another change was committed since it began."""
    ldap = state.ldap
    if command.revision != ldap.revision or not is_fully_staged(state, command.sync):
        return NO_EFFECT
    apply_ldap_sync(state, command.sync, tuple(ldap.groups))
    if command.sync.batch:
        events.append(PolicyChanged(state.policy.number))
        if state.quotas.policy:
            # Seats in use may now belong to other limits. The existing claims stay, and no new
            # ones are accepted until the servers have corrected them.
            state.quotas.recount_index = state.index
            state.quotas.recounted_servers = ()
    return DONE


@rule_for(FailLdapSync)
def record_ldap_error(
    state: PoolState, command: FailLdapSync, events: list[Event]
) -> CommandOutcome:
    """Record that the directory could not be read, unless another server has read it meanwhile."""
    if command.revision != state.ldap.revision:
        return NO_EFFECT
    state.ldap.error = command.error
    return DONE


@rule_for(SetLdapLogin)
def set_ldap_login(state: PoolState, command: SetLdapLogin, events: list[Event]) -> CommandOutcome:
    """Replace the record of logins, unless another server has changed it meanwhile."""
    if command.expected != state.ldap_login:
        return NO_EFFECT
    state.ldap_login = command.login
    return DONE


def is_fully_staged(state: PoolState, sync: LdapSync) -> bool:
    """Return whether the changes of a synchronization, if it has any, are still staged."""
    return sync.batch in ("", state.ldap.batch)


def apply_ldap_sync(state: PoolState, sync: LdapSync, names: tuple[str, ...]) -> None:
    """Apply the staged changes and the new status of the groups `names`, which were just read."""
    ldap = state.ldap
    statuses = dict(zip(sync.groups, sync.statuses, strict=False))
    now_s = min(state.median_wall_clock_s, MAX_TIMESTAMP_S)
    for name in names:
        group = ldap.groups.get(name, LdapGroup())
        if sync.batch and name in ldap.staged:
            group = replace(group, members=_apply_changes(group, ldap.staged[name]))
        status = statuses.get(name, group.status)
        ldap.groups[name] = LdapGroup(
            group.members, status, group.synced_s if status.problem else now_s
        )
    if sync.batch:
        ldap.batch = ""
        ldap.staged = {}
    if len(names) == len(ldap.groups):
        ldap.synced_s = now_s
        ldap.interval_s = sync.interval_s
        ldap.error = ""
    ldap.revision = state.index


def _apply_changes(group: LdapGroup, changes: str) -> str:
    lines = changes.split("\n")
    # Both lists are sorted already, which makes the final sort a fast merge.
    members = dict.fromkeys([*group.names, *(line[1:] for line in lines if line[:1] == "+")])
    for line in lines:
        if line[:1] == "-":
            members.pop(line[1:], None)
    return "\n".join(sorted(members))
