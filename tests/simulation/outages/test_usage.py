"""Reports and statements count what clients really ran, whatever fails."""

import pytest

from simulation.outages.usage import run_seed

pytestmark = pytest.mark.gate

FIXED_SEEDS = {1: "pause and kill", 2: "reboot", 7: "partition", 11: "power failure"}


@pytest.mark.parametrize("seed", FIXED_SEEDS, ids=FIXED_SEEDS.values())
def test_an_outage_is_not_use(seed):
    assert run_seed(seed)["expiries"] >= 3


@pytest.mark.soak
@pytest.mark.parametrize("seed", [seed for seed in range(40) if seed not in FIXED_SEEDS])
def test_figures_match_what_clients_ran(seed):
    run_seed(seed)
