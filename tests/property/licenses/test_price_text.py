"""A typed price is either signed with the meaning that it has for a reader, or refused."""

import random
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.errors import LicenseError
from licraft.licensing.prices import build_price, is_ever_cheaper, normalize_price

SIGNED = re.compile(r"(0|[1-9][0-9]*)|[1-9][0-9]*:(0|[1-9][0-9]*)(,[1-9][0-9]*:(0|[1-9][0-9]*))*")
PIECES = [*"0011259::,,; .-+=\t\n", "10", "000", "1000001", "\uff15", "\uff1a", "\u00b2", "\u0663"]


@st.composite
def tables(draw, most=1_000_000):
    seats = sorted(draw(st.sets(st.integers(1, most), min_size=1, max_size=6)))
    units = draw(st.lists(st.integers(0, most), min_size=len(seats), max_size=len(seats)))
    return tuple(zip(seats, sorted(units), strict=True))


def parse(typed):
    return build_price("units", normalize_price(typed), None, "", False, 1)


def write(steps, colon=":", comma=","):
    return comma.join(f"{seats}{colon}{units}" for seats, units in steps)


@given(
    tables(),
    st.sampled_from([":", ": ", " : ", "\uff1a"]),
    st.sampled_from([",", ", ", ";", " ", "\n", "\u00a0", "\uff0c"]),
    st.sampled_from(["", " ", ",", "\r\n"]),
)
def test_all_spellings_of_a_table_are_signed_alike(steps, colon, comma, end):
    price = parse(write(steps, colon, comma) + end)
    assert (price.steps, price.text) == (steps, write(steps))


@given(tables(), st.randoms(use_true_random=False))
def test_steps_in_any_other_order_are_refused(steps, rng):
    if (shuffled := tuple(rng.sample(steps, len(steps)))) != steps:
        with pytest.raises(LicenseError, match="out of order"):
            parse(write(shuffled))


@given(*2 * [tables(12).map(write) | st.integers(0, 12)])
def test_comparing_the_edges_of_two_prices_finds_every_cheaper_count(one, other):
    one, other = parse(one), parse(other)
    costs = [(one.units_for(count), other.units_for(count)) for count in range(1, 15)]
    cheaper = any(own is not None and (its is None or own < its) for own, its in costs)
    assert is_ever_cheaper(one, other) == cheaper


def test_random_text_is_refused_in_one_line_or_keeps_its_numbers():
    rng, accepted = random.Random(47), 0
    for _ in range(5000):
        typed = "".join(rng.choices(PIECES, k=rng.randint(0, 7)))
        try:
            price = parse(typed)
        except LicenseError as error:
            message = str(error)
        else:
            message, accepted = "", accepted + 1
            assert SIGNED.fullmatch(price.text), typed
            numbers = [[*map(int, re.findall(r"\d+", text))] for text in (typed, price.text)]
            assert numbers[0] == numbers[1], typed
            assert not set(typed) & set(".-+=\u00b2"), typed
        assert message.isprintable()
    assert accepted > 200
