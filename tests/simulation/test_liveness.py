"""The liveness checker can fail: without the rules for half-alive servers, programs lose seats."""

from dataclasses import replace

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.core.pool import flap_damping
from licraft.server.consensus.health_monitor import HealthMonitor
from simulation.plan import HALF_ALIVE
from simulation.run import run_plan
from simulation.scenarios import chosen

BY_FAULT = {
    "hanging disk": Mutant(
        "renews a lease that it cannot hold", {(HealthMonitor, "may_renew"): lambda self: True}
    ),
    "crash loop": Mutant(
        "comes up at once, however often it has failed",
        {(flap_damping, "required_stable_time_s"): lambda penalty, lease_s, ttl_s: 0.0},
        first_seed=10,
    ),
}
MUTANTS = list(BY_FAULT.values())


def limp(seed, fault):
    _, plan = chosen(seed, "limping", servers=3, ttl_s=30.0, clients=9, programs=9)
    return run_plan(replace(plan, faults=(fault,), calm_s=3.0, duration_s=100.0))


@pytest.mark.mutant
@pytest.mark.parametrize("fault", BY_FAULT)
@pytest.mark.soak
def test_a_missing_rule_costs_a_seat(fault):
    assert_killed_by_a_seed(BY_FAULT[fault], lambda seed: limp(seed, fault), range(1, 41))


@pytest.mark.gate
def test_the_end_of_the_license_excuses_a_lost_seat():
    name, plan = chosen(6)
    assert name == "expiring"
    assert run_plan(plan)["lost"]


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("fault", sorted(set(HALF_ALIVE)))
def test_no_seat_is_lost_while_a_majority_is_healthy(fault):
    happened = limp(1, fault)
    assert happened["half-alive leader"] + happened["half-alive follower"]
    assert happened["samples with a healthy majority"] > 100
    assert not happened["lost"]
