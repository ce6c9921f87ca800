"""People without a seat get one within seconds of a server's failure."""

from collections import Counter
from functools import cache

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.server.seats.idle_seats import IdleSeatReturner
from simulation.outages.newcomers import KINDS, make_plan, run_plan

pytestmark = pytest.mark.gate

SEEDS = range(1, 17)
MUTANT = Mutant(
    "keeps-idle-seats",
    {(IdleSeatReturner, "tick"): lambda self: None},
    first_seed=1,
    killed_by="were not granted in time",
)


@cache
def run_product(seed):
    return run_plan(make_plan(seed))


def test_half_of_the_unused_seats_can_be_had_after_any_failure():
    tally = sum(map(run_product, SEEDS), Counter())
    assert {make_plan(seed).pool.servers for seed in SEEDS} == {3, 5}
    expected = (*KINDS, "leader failed", "follower failed", "last free seat")
    assert [what for what in (*expected, "checked that seats rest") if not tally[what]] == []


@pytest.mark.mutant
def test_the_simulation_fails_if_servers_keep_idle_seats():
    assert_killed_by_a_seed(MUTANT, lambda seed: run_plan(make_plan(seed)), SEEDS, run_product)
