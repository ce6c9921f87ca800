"""The simulation can fail: a product with any one of its rules removed is caught.

Each mutation takes one rule of the protocol away. It must be caught within the number of
seeds that stands beside it, by its scenario, or by both, and there the product itself must
pass. The rules of the engine are removed in `simulation.engine`.
"""

from functools import partial

import pytest

from licraft.errors import InvariantBroken
from simulation.mutation import mutated
from simulation.planted import MUTATIONS
from simulation.run import plan, run_plan

FIRST = 7
BY_SEEDS = [m for m in MUTATIONS if m.seeds]
BY_SCENARIO = [m for m in MUTATIONS if m.scenario]


@pytest.mark.parametrize("mutation", BY_SCENARIO, ids=str)
def test_a_missing_rule_is_noticed_by_its_scenario(mutation):
    mutation.scenario()
    assert _notices(mutation, mutation.scenario)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("mutation", BY_SEEDS, ids=str)
def test_a_missing_rule_is_noticed(mutation):
    for seed in range(FIRST, FIRST + mutation.seeds):
        run = partial(run_plan, plan(seed, **mutation.plan))
        if _notices(mutation, run):
            run()  # The product itself passes.
            return
    pytest.fail(f"not noticed within {mutation.seeds} seeds: {mutation.name}")


def _notices(mutation, run) -> bool:
    with mutated(mutation):
        try:
            run()
        except (AssertionError, InvariantBroken, ValueError):
            return True  # SafetyBroken is the first of them; the last is a record's own alarm.
    return False
