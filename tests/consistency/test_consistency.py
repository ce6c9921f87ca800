"""Pools of one and three servers agree with the reference model, in any combination of traits."""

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
from consistency.generator import TRAITS
from consistency.run import Run
from consistency.seeds import generate
from consistency.vocabulary import Code
from licraft.errors import LicenseError

PAIR_SEEDS = (
    *(2160, 2220, 2385, 2433, 2695, 2699, 200121, 200407, 200532, 200583),
    *(201350, 201488, 201785, 201895, 202227, 202498, 202984, 203077, 203291, 203439),
    *(204386, 204565, 204631, 205477, 205649, 206321, 207021, 207136, 207277, 207491),
    *(207896, 208296, 208964, 209103, 209360, 209734, 209967, 210143, 210502, 401632),
)
"""Seeds that exercise every pair of traits. `--cover` chooses new ones."""


@pytest.mark.parametrize(
    "seed",
    [
        *range(400_000, 400_032),
        *(pytest.param(seed, marks=pytest.mark.gate) for seed in range(400_032, 400_080)),
    ],
)
def test_the_pool_agrees_with_the_model(seed):
    """`make soak` tries new seeds."""
    Run(generate(seed), all_views=seed % 5 == 0).play()


REGRESSION_SEEDS = (
    *(30433, 30692, 31203, 31359, 31966, 32071, 32336, 32577, 32826, 32927, 33062, 33619, 33829),
    *(30749, 34047, 34407, 35270, 35551, 35586, 35989, 50265, 50510, 50977, 51010, 51307, 52037),
    *(41099, 53104, 60031, 60111, 60375, 61421, 62172, 62431, 62749, 62676, 62954, 64035, 64117),
    *(64234, 64954, 65031, 66182, 66287, 66523, 66708, 66921, 67094, 67352, 67435, 67927),
    *(68016, 68463, 69229, 70092, 71227, 71422, 71817, 72109, 72602, 72781, 74571),
    *(73851, 74183, 74925, 75271, 75914, 75963, 76429, 76655, 76950, 77707, 77809),
    *(79037, 78964, 77927, 79491, 83969, 207549, 101216, 103397, 103558, 103846, 104011),
    *(104635, 105074, 105206, 105903, 106596, 106669, 106900, 107386, 109175, 109409, 112642),
    *(126844, 140534, 400_100, 400_637, 500_584, 501_123, 501_282),
)


@pytest.mark.gate
@pytest.mark.parametrize("seed", REGRESSION_SEEDS)
def test_a_seed_that_once_disagreed_agrees(seed):
    Run(generate(seed)).play()


@pytest.mark.gate
def test_a_crash_does_not_revive_a_lingering_seat_whose_end_was_logged():
    Run(generate(6896), all_views=True).play()


@pytest.mark.gate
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
