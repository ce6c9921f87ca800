"""The state machine rule that installs a policy, the site's feature access rules.

Each policy has a revision number. The higher number wins, regardless of which server installed the
policy.
"""

from licraft.core.command_outcomes import (
    NO_EFFECT,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import InstallPolicy, SyncLdapGroups
from licraft.core.log.events import Event, PolicyChanged
from licraft.core.pool.ldap_groups import LdapState
from licraft.core.pool.policy import HISTORY_SINCE, PastPolicy, trim_history
from licraft.core.pool.state import PoolState
from licraft.core.rules import licenses, sites
from licraft.core.rules.ldap_groups import apply_ldap_sync, is_fully_staged
from licraft.core.rules.preconditions import POLICY
from licraft.core.rules.registry import rule_for


@rule_for(InstallPolicy)
def install_policy(state: PoolState, command: InstallPolicy, events: list[Event]) -> CommandOutcome:
    """Install the site's new feature access rules, if their revision number is higher.

    The new policy applies from the next checkout.
    """
    new = command.policy
    old = state.policy
    if state.uplink is not None:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if new == old:
        return CommandOutcome(CommandEffect.DONE, old.number)
    if new.number <= old.number:
        return refused_outcome(DenialCode.STALE_SEQUENCE, old.number)
    if not _install_ldap_groups(state, command):
        return NO_EFFECT
    if old.number and state.version >= HISTORY_SINCE:
        state.past_policies.pop(old.number, None)  # A restored pool may reuse a number.
        state.past_policies[old.number] = describe_installed_policy(state)
        trim_history(state.past_policies)
    state.policy = new.installed_in(state.version)
    state.quotas = state.quotas.copy_for_new_policy(
        new.number if command.counts else 0, state.index
    )
    sites.count_leases_as_unreserved(state)
    events.append(PolicyChanged(new.number))
    if old.overdraft != new.overdraft and state.license.sequence:
        licenses.sync_seats_with_license(state, events)
    return CommandOutcome(CommandEffect.DONE, new.number)


def describe_installed_policy(state: PoolState) -> PastPolicy:
    """Return the installed policy as an entry of the history."""
    revision = state.revisions.latest.get(POLICY)
    text = state.policy.text
    return PastPolicy(text, revision.time, revision.who) if revision else PastPolicy(text)


def _install_ldap_groups(state: PoolState, command: InstallPolicy) -> bool:
    """Add the new policy's LDAP groups, and drop all others.

    Return False, and change nothing, if the members of a group are neither stored nor staged.
    """
    ldap = state.ldap
    sync = command.ldap
    names = command.policy.ldap_groups
    if sync is None or not names:
        if not names and state.version >= SyncLdapGroups.SINCE:
            state.ldap = LdapState(revision=state.index)
        return not names
    added = tuple(name for name in names if name not in ldap.groups)
    if not is_fully_staged(state, sync) or set(added) != set(sync.groups):
        return False
    ldap.groups = {name: ldap.groups[name] for name in names if name in ldap.groups}
    apply_ldap_sync(state, sync, added)
    return True
