"""Fixed seeds of the simulation of combined features, and mutants for each of its checks."""

from collections import Counter
from functools import cache

import pytest
from consistency.seeds import generate
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.core.licenses import license_terms, named_places
from licraft.core.rules import checkout_moves
from licraft.core.seats.quota import QuotaState
from licraft.schema.checkouts import HeartbeatResult
from licraft.server.checkout import license_proofs
from licraft.server.checkout.failover import FailoverHandler
from licraft.server.seats.grants import GrantManager
from simulation.checkers.live_claims import LiveClaims
from simulation.combinations.run import generate_operations, make_plan, run_plan
from simulation.trace import Trace

pytestmark = pytest.mark.gate

SEEDS = (42, 9, 26, 61, 17, 100057, 113010)
NAMED_EDITION_SEEDS = (50, 92)
"""Too many named users ask for one of several editions, which few other seeds produce."""


def lose_moved_checkout(self, fields):
    return HeartbeatResult(fields.id, "lost", code="no_seats")


def fail_on_moved_checkout(self, fields):
    raise RuntimeError("the checkout has moved")


def drop_claim(state, seats, id, count, issuer, server):
    if id in state.quotas.claims and not state.quotas.claims[id].group:
        state.quotas.remove_claim(id)


MUTANTS = [
    Mutant(
        "ignores-caps",
        {(QuotaState, "count_capped_seats"): lambda *_, **__: 0},
        first_seed=42,
        killed_by="the cap is exceeded",
    ),
    Mutant(
        "ignores-the-seats-of-each-code",
        {
            (
                license_terms,
                "count_free_seats",
            ): lambda feature, licensed, held, editions, wanted=(): dict(licensed)
        },
        first_seed=26,
        killed_by="no code has room",
    ),
    Mutant(
        "ignores-classes-of-named-users",
        {(named_places, "_can_enter"): lambda names, wanted, held: True},
        first_seed=50,
        killed_by="too many named users",
    ),
    Mutant(
        "ignores-max-ttl",
        {(license_proofs, "_limit_ttl"): lambda ttl_s, max_ttl_s: ttl_s},
        first_seed=42,
        killed_by="a ttl of",
    ),
    Mutant(
        "failover-loses-the-seat",
        {(FailoverHandler, "_build_adopted_result"): lose_moved_checkout},
        first_seed=42,
        killed_by="has lost its seat|has lost .* healthy majority",
    ),
    Mutant(
        "failover-drops-the-claim",
        {(checkout_moves, "move_claim"): drop_claim},
        first_seed=26,
        killed_by="takes the running checkout .* for an ended one",
    ),
    Mutant(
        "failover-drops-the-claim-and-its-proof",
        # `LiveClaims` would end the run before the next heartbeat shows the loss.
        {(checkout_moves, "move_claim"): drop_claim, (LiveClaims, "check"): lambda self, entry: ""},
        first_seed=92,
        killed_by="has lost its proof",
    ),
    Mutant(
        "checkouts-never-expire",
        {(GrantManager, "expire_checkouts"): lambda self: False},
        first_seed=9,
        killed_by="after everyone has left",
    ),
    Mutant(
        "failover-raises",
        {(FailoverHandler, "_build_adopted_result"): fail_on_moved_checkout},
        first_seed=42,
        killed_by="exception|status 500",
    ),
]


def run(seed):
    trace = Trace()
    return run_plan(make_plan(seed), trace), trace.digest()


run_product = cache(run)


def test_the_guarantees_hold_for_every_kind_of_holding():
    tally = sum((run_product(seed)[0] for seed in SEEDS), Counter())
    kinds = (": Book", ": TakeOffline", " with a proof", " for units", " by sharing")
    assert [kind for kind in kinds if not tally[f"granted{kind}"]] == []
    assert sum(name.startswith("fault: ") for name in tally) >= 8


def test_a_seed_is_the_same_run_again():
    assert run(SEEDS[0]) == run_product(SEEDS[0])


def test_a_seed_begins_with_its_configuration_in_the_consistency_test():
    expected = list(map(repr, generate(100_007).operations))
    assert list(map(repr, generate_operations(100_007)))[: len(expected)] == expected


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    """If this gets slow, set the mutant's first seed to the one that `pytest -rP` shows."""
    seeds = dict.fromkeys((*SEEDS, *NAMED_EDITION_SEEDS, *range(1, 41)))
    assert_killed_by_a_seed(mutant, run, seeds, run_product)
