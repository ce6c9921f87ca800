"""Pools of one and three servers agree with the reference model, in any combination of traits."""

import subprocess
import sys
from math import inf
from pathlib import Path

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from support.profiles import examples

from consistency import vocabulary as v
from consistency import wire
from consistency.driver import Driver, make_pool
from consistency.generator import generate
from consistency.run import Run
from consistency.vocabulary import Code
from licraft.errors import LicenseError


# A smaller seed is not a smaller configuration. The replay line shrinks the operations instead.
@pytest.mark.parametrize("shard", range(4))
@settings(examples(0.6), phases=[Phase.reuse, Phase.generate])
@given(number=st.integers(0, 2**32))
def test_the_pool_agrees_with_the_model(shard, number):
    Run(generate(4 * number + shard)).play()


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
