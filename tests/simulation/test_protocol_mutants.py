"""The simulation can fail: it kills every mutant that removes one rule of the protocol.

Each mutant must be killed within its number of seeds, by its scenario, or by both, and the
unmutated product must pass the same run. The engine's guards are removed in `simulation.engine`.
"""

import pytest
from support.runner.mutants import assert_killed, assert_killed_by_a_seed

from simulation.mutants.all_mutants import MUTATIONS
from simulation.run import plan, run_plan

pytestmark = pytest.mark.mutant

FIRST = 7
BY_SEEDS = [m for m in MUTATIONS if m.seeds]
BY_SCENARIO = [m for m in MUTATIONS if m.scenario]
PASSED = []
"""The seeds and plans that the product has passed. Many mutants are killed by the same one."""


@pytest.mark.parametrize("mutant", BY_SCENARIO, ids=str)
@pytest.mark.usefixtures("handovers")
def test_a_mutant_is_killed_by_its_scenario(mutant):
    assert_killed(mutant, mutant.scenario)


@pytest.mark.parametrize("mutant", BY_SEEDS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed_by_a_seed(mutant):
    """If this gets slow, set the mutant's `first_seed` to the seed that `pytest -rP` shows."""
    seeds = range(FIRST, FIRST + mutant.seeds)

    def run(seed):
        run_plan(plan(seed, **mutant.plan))

    def run_product(seed):
        if (seed, mutant.plan) not in PASSED:
            run(seed)
            PASSED.append((seed, mutant.plan))

    assert_killed_by_a_seed(mutant, run, seeds, run_product)
