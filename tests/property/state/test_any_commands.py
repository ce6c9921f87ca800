"""`apply` never raises, whatever is committed: an invalid command has no effect."""

import pytest
from property.any_commands.commands import PLAUSIBLE
from property.any_commands.walk import Walk
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.core.rules import RULES, licenses
from licraft.core.seats.quota import QuotaClaim

MIN_WALKS, MAX_WALKS = 20, 200


@pytest.mark.gate
def test_a_random_walk_over_all_commands():
    """Any new command changes all walks, so this continues until the rarest has had an effect."""
    assert set(PLAUSIBLE) == set(RULES)
    without_effect, had_ldap_members = set(RULES), False
    for seed in range(MAX_WALKS):
        walk = Walk(seed)
        walk.go()
        without_effect -= set(walk.effects)
        had_ldap_members |= any(group.members for group in walk.state.ldap.groups.values())
        if seed + 1 >= MIN_WALKS and had_ldap_members and not without_effect:
            break
    assert not without_effect
    assert had_ldap_members


def count_lost_seats(state):
    """Assume that the table still has every feature with pool-held seats."""
    for id, kept in state.pool_held.items():
        assert kept.feature in state.table.features, "the feature has left the table"
        version = state.table.features[kept.feature].recount_version
        if version is not None and kept.count:
            state.quotas.add_claim(id, QuotaClaim(("",), kept.feature, kept.count, version=version))


MUTANTS = [
    Mutant(
        "a rule trusts the log",
        {(licenses, "begin_quota_recount"): count_lost_seats},
        first_seed=7,
        killed_by="the feature has left the table",
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, lambda seed: Walk(seed).go(), range(200))
