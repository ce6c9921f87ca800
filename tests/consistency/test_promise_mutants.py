"""Busy pools expose faults that need a reservation, a renewal or a queue to show."""

from dataclasses import replace

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from consistency.run import Run
from consistency.seeds import FIRST_BUSY_SEED, generate
from licraft.core.counting import admission, hold_periods
from licraft.core.seats.quota import QuotaState

_version_reservation_quota = admission._version_reservation_quota
_iter_product_quotas = admission._iter_product_quotas
_find_shortage = hold_periods._Holding.find_shortage


def forget_use_of_reservations(other_claims, *args, **keywords):
    return _version_reservation_quota(QuotaState(), *args, **keywords)


def omit_reservations(other_claims, claim, demand):
    return _iter_product_quotas(other_claims, claim, replace(demand, reserved=()))


def count_only_the_current_price(self, feature, demand):
    return self.products.get(f"{demand.claim.feature} {feature}", {}).get(demand.claim.terms, 0)


def judge_only_later_days(self, day, since_s):
    return None if day == self._state.pool_day else _find_shortage(self, day, since_s)


MUTANTS = [
    Mutant(
        "a used reservation of a version still blocks others",
        {(admission, "_version_reservation_quota"): forget_use_of_reservations},
        first_seed=400_098,
        killed_by="for no reason|wrong cause|too few free",
    ),
    Mutant(
        "a reservation within a cap is ignored",
        {(admission, "_iter_product_quotas"): omit_reservations},
        first_seed=400_109,
        killed_by="despite reserved_cap",
    ),
    Mutant(
        "seats at an old price escape the cap",
        {(QuotaState, "count_capped_seats"): count_only_the_current_price},
        first_seed=400_110,
        killed_by="despite (reserved_)?cap",
    ),
    Mutant(
        "an extension ignores today's license",
        {(hold_periods._Holding, "find_shortage"): judge_only_later_days},
        first_seed=400_335,
        killed_by="renewed despite",
    ),
]


def play(seed):
    Run(generate(seed)).play()


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_pool_that_breaks_a_promise_is_caught(mutant):
    seeds = {mutant.first_seed, *range(FIRST_BUSY_SEED, FIRST_BUSY_SEED + 400)}
    assert_killed_by_a_seed(mutant, play, sorted(seeds))
