"""Pools of one and three servers agree with the reference model, in any combination of traits."""

import asyncio
import subprocess
import sys
from itertools import combinations
from math import inf
from pathlib import Path

import pytest

from consistency import vocabulary as v
from consistency import wire
from consistency.driver import Driver, make_pool
from consistency.exercised import find_exercised
from consistency.generator import TRAITS, Configuration
from consistency.run import Run, find_failure, is_minor
from consistency.seeds import FIRST_HISTORY_SEED, generate
from consistency.vocabulary import Code
from licraft.core.seats.quota import QuotaState
from licraft.errors import LicenseError
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.quota_waiters import QuotaWaiterRegistry

PAIR_SEEDS = (
    *(2160, 2220, 2385, 2433, 2695, 2699, 200121, 200407, 200532, 200583),
    *(201350, 201488, 201785, 201895, 202227, 202498, 202984, 203077, 203291, 203439),
    *(204386, 204565, 204631, 205477, 205649, 206321, 207021, 207136, 207277, 207491),
    *(207896, 208296, 208964, 209103, 209360, 209734, 209967, 210143, 210502, 401632),
)
"""Seeds that exercise every pair of traits. `--cover` chooses new ones."""
HISTORY_SEEDS = range(FIRST_HISTORY_SEED, FIRST_HISTORY_SEED + 50, 5)


@pytest.mark.parametrize(
    "seed",
    [
        *range(400_000, 400_008),
        *(pytest.param(seed, marks=pytest.mark.gate) for seed in range(400_008, 400_032)),
        *(pytest.param(seed, marks=pytest.mark.gate) for seed in HISTORY_SEEDS),
        *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(400_032, 400_080)),
    ],
)
def test_the_pool_agrees_with_the_model(seed):
    """`make soak` tries new seeds."""
    Run(generate(seed), all_views=seed % 5 == 0).play()


@pytest.mark.soak
def test_every_pair_of_traits_is_exercised():
    missing = set(combinations(sorted(TRAITS), 2))
    for seed in PAIR_SEEDS:
        missing -= set(combinations(sorted(find_exercised(Run(generate(seed)).play())), 2))
    assert not missing


PRICE = {"paid_with": "sim", "price": 1}


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        (Code("c", "cad", 1, share=("user",), **PRICE), "share"),
        (Code("c", "cad", 1, share_limit=2, **PRICE), "share_limit"),
        (Code("c", "cad", 1, overdraft=1, **PRICE), "overdraft"),
        (Code("c", "cad", 1, named_users=1, **PRICE), "named.users"),
        (Code("c", "cad", inf, overdraft=1), "overdraft"),
    ],
    ids=str,
)
def test_terms_that_the_generator_keeps_in_separate_codes_are_refused_in_one(code, reason):
    with pytest.raises(LicenseError, match=reason):
        wire.sign_code(code, None)


@pytest.mark.parametrize("other", [Code("c", "cad", 1), Code("c", "cad", 1, **PRICE)], ids=str)
async def test_named_users_are_refused_beside_other_codes_of_their_feature(other):
    codes = Code("a", "sim", 1), Code("b", "cad", 1, named_users=1), other
    async with make_pool(1, seed=0) as pool:
        refusal = await Driver(pool).perform(v.InstallLicense(0, codes))
    assert "a feature cannot have both kinds" in refusal.detail


def test_the_model_is_independent_of_the_product():
    script = "import sys, consistency.model; sys.exit('licraft' in sys.modules)"
    subprocess.run([sys.executable, "-c", script], cwd=Path(__file__).parents[1], check=True)


# The soak tolerates a pool that is late or unfair, but not one that also does something worse.

ANN = v.Client("ann", "ws1")


def take(at, id, **more):
    return v.Checkout(at, id, ANN, {"cad": 1}, **more)


def fail(servers, *operations):
    return find_failure(Run(Configuration(0, servers, operations, ends_empty=False)))


@pytest.mark.gate
@pytest.mark.parametrize(("delay_s", "is_tolerated"), [(40, True), (inf, False)])
def test_a_late_grant_is_minor_but_a_missing_one_is_not(monkeypatch, delay_s, is_tolerated):
    check_in, serve_queue = GrantManager.checkin, GrantManager.serve_queue

    def pause_the_queue(self, *arguments):
        self.resumes_s = asyncio.get_running_loop().time() + delay_s
        return check_in(self, *arguments)

    def serve_unless_paused(self, queue):
        if asyncio.get_running_loop().time() >= vars(self).get("resumes_s", 0):
            serve_queue(self, queue)

    monkeypatch.setattr(GrantManager, "checkin", pause_the_queue)
    monkeypatch.setattr(GrantManager, "serve_queue", serve_unless_paused)
    license = v.InstallLicense(0, (v.Code("a", "cad", 1),))
    failure = fail(1, license, take(0, "r1"), take(0, "r2", waits=True), v.Checkin(0, "r1"))
    assert failure.kind == "left waiting for no reason"
    assert is_minor(failure) == is_tolerated


@pytest.mark.gate
@pytest.mark.parametrize("exceeds_later", [False, True])
def test_a_wrong_order_is_minor_unless_it_hides_a_later_excess(monkeypatch, exceeds_later):
    monkeypatch.setattr(QuotaWaiterRegistry, "seats_ahead", lambda *_, **__: 0)
    if exceeds_later:
        monkeypatch.setattr(QuotaState, "list_newer_version_seats", lambda *_: [0, 0, 0])
    versions = v.Code("b", "sim", 3, version=1), v.Code("c", "sim", 1, version=2)
    failure = fail(
        3,
        v.InstallLicense(0, (v.Code("a", "cad", 6), *versions)),
        v.InstallPolicy(0, (v.Rule("limit", "cad", each=1),)),
        take(0, "r1"),
        *(take(at, id, waits=True) for at, id in ((2, "r2"), (1, "r3"), (0, "r4"))),
        v.Checkin(0, "r1"),
        *(v.Checkout(0, id, ANN, {"sim": 1}, version=2) for id in ("r5", "r6")),
    )
    assert failure.kind == "served out of turn"
    assert is_minor(failure) != exceeds_later
