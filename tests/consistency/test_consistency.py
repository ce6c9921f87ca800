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
