"""The fast counting of license terms has the outcomes of the plain form, in every state version."""

from collections import Counter
from dataclasses import replace
from random import Random

import plain_terms as plain
import pytest

from licraft.core.counting.admission import iter_quotas, list_free_terms
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.licenses import license_terms
from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license_terms import SeatTerms, TermsDemand, parse_terms
from licraft.core.licenses.offer_history import Offer, offer_key
from licraft.core.pool.state import PoolState
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.quota import QuotaClaim
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.server.checkout.quotas.code_waiters import _list_usable_terms

pytestmark = pytest.mark.gate

VERSIONS = "1", "2", "v2", "2.1", "3", "3 lts", ""
"""Two are the same version, one is an update, and one cannot be compared with every other."""
EDITIONS = {"a": ("x",), "b": ("x",), "c": ("x", "y"), "d": ("y", "z"), "e": ("z",), "f": ()}
LIMITS = [(0, False, -1)] * 9 + [(9, False, -1), (0, True, -1), (0, False, 1)]
RESERVATIONS = "ann", "bob"


def draw_seats(random, most_codes):
    options = random.sample(list(EDITIONS), random.randint(1, 4))
    seats = Counter()
    for _ in range(random.randint(1, most_codes)):
        limits = random.choice(LIMITS)
        day = f"2030-01-0{random.randint(1, 4)}"
        terms = SeatTerms(random.choice(options), *limits, day, random.choice(VERSIONS))
        seats[terms.key] += random.randint(1, 4)
    return tuple(seats.items())


def draw_editions(random, *licenses):
    editions = Editions()
    for seats in licenses:
        offers = {offer_key("cad", parse_terms(key).options): Offer(1) for key, _ in seats}
        known = EDITIONS | {random.choice("abc"): random.choice(list(EDITIONS.values()))}
        editions = editions.with_current(known, offers)
    return editions


def draw_holder(random, keys):
    count = random.randint(1, 3)
    terms = ((random.choice(keys), count),) if random.random() < 0.8 else ()
    is_proved = random.random() < 0.6
    return QuotaClaim(
        ("alpha",),
        "cad",
        count,
        tuple(random.sample(RESERVATIONS, random.randint(0, 1))),
        version=random.choice([None, *VERSIONS]),
        proved=is_proved,
        terms=terms,
        proved_terms=terms if is_proved else (),
        signer=random.choice(["", "A", "B"]),
        withdrawn=((random.choice(keys), count),) if terms and random.random() < 0.2 else (),
    )


def draw_claim_fields(random, sold, keys):
    newer = tuple((key, random.randint(1, 4)) for key in RESERVATIONS[: random.randint(0, 2)])
    return {
        "count": random.choice([1, 1, 2, 5]),
        "keys": tuple(random.sample(RESERVATIONS, random.randint(0, 1))),
        "newer": newer,
        "newer_positions": random.choice([(), tuple(random.randint(1, 4) for _ in newer)]),
        "version": random.choice([None, *VERSIONS]),
        "proofs": random.choice([None, 9, 9]),
        "terms": tuple((key, n, random.randint(0, n + 1)) for key, n in sold),
        "signer": random.choice(["", "A", "B"]),
        "foreign": random.choice([(), ((f"B {random.choice(keys)}", 2),)]),
        "sold": random.choice([(), sold]),
        "succeeds": random.choice(["", *keys[-2:]]),
        "licensed": random.choice([(), sold, sold, sold[1:]]),
        "provable": random.choice([sold, sold[:-1]]),
    }


def assert_same_free_terms(state, claim, own):
    quotas, seats = state.quotas, state.table.features["cad"]
    expected = plain.limit_combinations(state, plain.list_unclaimed_terms(state, claim), claim, own)
    found = list_free_terms(state, quotas, seats, claim, own)
    assert found == expected
    found.clear()  # A caller's change must not reach the next caller.
    if claim.version is not None:
        alone = replace(claim, terms=None, proofs=None)
        assert list(iter_quotas(state, alone)) == list(plain.iter_version_quotas(state, alone))


@pytest.mark.parametrize("state_version", range(1, LATEST_STATE_VERSION + 1))
def test_a_claim_finds_the_same_free_terms(state_version):
    random = Random(state_version)
    for _ in range(25):
        earlier, sold = draw_seats(random, 4), draw_seats(random, 10)
        keys = [key for key, _ in sold + earlier]
        by_version = Counter()
        for key, count in sorted(sold, key=lambda each: reach(parse_terms(each[0]).version)):
            by_version[parse_terms(key).version] += count
        state = PoolState(version=state_version)
        state.table.features["cad"] = FeatureSeats("cad", versions=tuple(by_version.items()))
        claim = ProposedClaim("cad", **draw_claim_fields(random, sold, keys))
        # One input changes at a time, so a cache whose key leaves it out gives a stale result.
        for number in range(4):
            state.editions = draw_editions(random, earlier, sold)
            assert_same_free_terms(state, claim, None)
            for id in range(2):
                state.quotas.add_claim(f"{number} {id}", draw_holder(random, keys))
                assert_same_free_terms(state, claim, None)
            assert_same_free_terms(state, claim, draw_holder(random, keys))
            for name, value in random.sample(
                list(draw_claim_fields(random, sold, keys).items()), 5
            ):
                claim = replace(claim, **{name: value})
                assert_same_free_terms(state, claim, None)


def test_seats_of_earlier_codes_are_charged_to_the_same_terms():
    random = Random(0)
    for _ in range(600):
        earlier = draw_seats(random, 8)
        sold = tuple(dict(earlier[: random.randint(0, 3)] + draw_seats(random, 8)).items())
        held = {key: random.randint(1, 4) for key, _ in earlier + sold[::3]}
        for _ in range(2):
            case = "cad", sold, held, draw_editions(random, earlier, sold)
            license_terms.count_free_seats(*case).clear()  # The next caller must not see this.
            assert license_terms.count_free_seats(*case) == plain.count_free_seats(*case)


def test_a_proof_combines_the_same_terms():
    random = Random(0)
    for _ in range(600):
        sold = draw_seats(random, 14)
        free = [(key, count - random.randint(0, 2)) for key, count in sold]
        most = plain.count_provable_seats(free)
        assert license_terms.count_choosable_seats(free, proved=True) == most
        for count in (1, most, most + 1):
            chosen = license_terms.choose_terms(free, count, proved=True)
            assert chosen == plain.choose_proved_terms(free, count)
        demand = TermsDemand(tuple(dict(sold)), sold, sold)
        assert _list_usable_terms(demand, most + 2) == plain.list_usable_terms(dict(sold), most + 2)
