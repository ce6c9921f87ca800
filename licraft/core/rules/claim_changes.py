"""Rules that keep the quota claims of shared and lingering seats in step with their holders."""

from dataclasses import replace

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting.admission import Quota, find_shortage
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.log.commands import RekeyClaim, RenameClaim
from licraft.core.log.events import Event, GroupChanged, QuotasChanged
from licraft.core.pool.state import PoolState
from licraft.core.rules.quota import awaits_policy_recount
from licraft.core.rules.registry import rule_for
from licraft.core.seats.quota import QuotaClaim


@rule_for(RenameClaim)
def rename_claim(state: PoolState, command: RenameClaim, events: list[Event]) -> CommandOutcome:
    """Give a claim another ID. It keeps its counters and its place in a group."""
    quotas = state.quotas
    id = command.id
    new_id = command.new_id
    claim = quotas.claims.get(id)
    if claim is None or claim.servers != (command.server,):
        return NO_EFFECT
    if new_id in quotas.claims or new_id in state.pool_held or id in state.pool_held:
        return NO_EFFECT
    quotas.claims[new_id] = quotas.claims.pop(id)
    if (group := quotas.groups.get(claim.group)) is not None:
        members = tuple(new_id if each == id else each for each in group.members)
        quotas.groups[claim.group] = replace(group, members=members)
        events.append(GroupChanged(claim.group, (new_id,)))
    return DONE


@rule_for(RekeyClaim)
def rekey_claim(state: PoolState, command: RekeyClaim, events: list[Event]) -> CommandOutcome:
    """Add a shared seat to counters of the policy, and remove it from others."""
    quotas = state.quotas
    id = command.id
    claim = quotas.claims.get(id) or QuotaClaim((command.server,), command.feature, command.count)
    is_own = command.server in claim.servers and id not in state.pool_held
    is_valid = claim.count > 0 and claim.feature in state.table.features
    if not (is_own and is_valid and quotas.policy and quotas.policy == command.policy):
        return NO_EFFECT
    if command.limits and awaits_policy_recount(state):
        return NO_EFFECT
    if (full := find_full_limit(state, command)) is not None:
        return refused_outcome(DenialCode.LIMIT_REACHED, full.used)
    keys = dict.fromkeys(key for key in claim.keys + command.added if key not in command.removed)
    quotas.remove_claim(id)
    quotas.add_claim(id, replace(claim, keys=tuple(keys)))
    if command.removed:
        events.append(QuotasChanged(command.removed))
    return DONE


def find_full_limit(state: PoolState, command: RekeyClaim) -> Quota | None:
    """Return a limit that does not count a shared seat yet, and has no room for it."""
    existing = state.quotas.claims.get(command.id)
    limits = tuple(
        each for each in command.limits if existing is None or each[0] not in existing.keys
    )
    if not limits or command.feature not in state.table.features:
        return None
    return find_shortage(state, ProposedClaim(command.feature, command.count, limits=limits))
