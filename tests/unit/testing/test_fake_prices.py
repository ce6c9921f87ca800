"""`FakeClient` answers requests for products and alternatives as a real pool does."""

import random
from collections import defaultdict
from datetime import date
from pathlib import Path

import pytest
import yaml

from licraft.client import (
    Denied,
    FeatureCount,
    InvalidRequest,
    NoSeatsAvailable,
    NotLicensed,
    PoolUnavailable,
)
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.testing import FakeClient, InProcessPool, PriceCode

CASES = yaml.safe_load((Path(__file__).parents[2] / "support/tokens/token_cases.yaml").read_text())
SIM = PriceCode("sim", "units", 25)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_case_has_the_documented_answers(case):
    seats = {code["feature"]: code["count"] for code in case["license"] if "price" not in code}
    prices = [PriceCode(**code) for code in case["license"] if "price" in code]
    pool, held = FakeClient(seats, prices=prices), defaultdict(list)
    for step in case["steps"]:
        match step.split():
            case ["in", "use", feature, count]:
                assert pool.in_use(feature) == int(count), step
            case [who, "releases", feature]:
                assert held[who, feature].pop(0).checkin(), step
            case [who, feature, *count, "->", expected]:
                user, _, host = who.partition("@")
                client, answer = pool.connect(user, host or f"{user}-pc"), "granted"
                try:
                    held[who, feature].append(client.checkout(feature, *map(int, count)))
                except Denied:
                    answer = "denied"
                assert answer == expected, step
            case _:
                pytest.fail(f"unknown step: {step}")


SEATS = {"units": 60, "suite": 2, "write": 1}
PRICES = [
    PriceCode("write", "units", 9, order=2),
    PriceCode("write", "suite", 1, level="user"),
    PriceCode("view", "units", 6, level="user,host"),
    PriceCode("batch", "units", "1:11,2:20,3:24", level="host,user", add_up=True),
    PriceCode("mesh", "units", 7, count=1),
    PriceCode("mesh", "units", 7, count=1, order=3),
    PriceCode("mesh", "units", "2:15", count=2, order=2, version="2026"),
    PriceCode("free", "units", "1:0,2:4", level="display"),
    PriceCode("old", "units", 1, expires=date(2001, 1, 1)),
]
FEATURES = [*SEATS, *dict.fromkeys(code.feature for code in PRICES), "unknown"]
USERS = [("ann", "ws1"), ("ACME\\ann", "ws1.acme.com"), ("ann", "ws2"), ("bob", "ws1")]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.gate
async def test_random_requests_have_the_answers_of_a_real_pool(seed):
    rng, fake, held = random.Random(seed), FakeClient(SEATS, prices=PRICES), []
    async with InProcessPool(1, ttl_s=3600) as pool:
        await pool.install(SEATS, prices=PRICES)
        for number in range(150):
            if held and rng.random() < 0.35:
                seat, token = held.pop(rng.randrange(len(held)))
                seat.checkin()
                await pool.checkin("alpha", token)
                await pool.advance(0.2)
                continue
            feature, *others = rng.sample(FEATURES, rng.choice([1, 1, 2]))
            (user, host), count = rng.choice(USERS), rng.choice([1, 1, 1, 2, 4])
            version, who = rng.choice([None, "2027"]), ClientInfo(f"c{number}", user, host)
            request = CheckoutRequest(
                feature, count, version=version, client=who, alternatives=others
            )
            _, real = await pool.checkout("alpha", request)
            client = fake.connect(user, host, display="")
            try:
                seat = client.checkout(feature, count, version=version, alternatives=others)
                found = seat.feature, seat.paid
            except Denied as denial:
                found = denial.code
            if isinstance(real, Problem):
                assert found == real.code, (request, real)
            else:
                assert found == (real.feature, real.paid or None), request
                held.append((seat, real.token))
            for name in SEATS:
                view = pool.server("alpha").feature(name)
                assert fake.in_use(name) == view.servers["alpha"].in_use + view.commuters


def test_units_are_unlimited_without_seats():
    client = FakeClient(prices=[SIM])
    assert client.checkout("sim", 1000).paid == FeatureCount("units", 25_000)
    assert client.checkout("cad").paid is None


def test_denial_quotes_the_price():
    client = FakeClient({"units": 37}, prices=[SIM])
    with client.checkout("sim"), pytest.raises(NoSeatsAvailable) as denial:
        client.checkout("sim")
    assert str(denial.value) == "sim needs 25 units and 12 are free"
    assert (denial.value.feature, denial.value.in_use, denial.value.deployed) == ("sim", 25, 37)


def test_lost_shared_and_denied_seats_hold_no_units_too_many():
    client = FakeClient({"units": 50}, prices=[SIM])
    first, second = (client.checkout("sim", shared=True) for _ in range(2))
    first.checkin()
    assert client.in_use("units") == 25
    with pytest.raises(NoSeatsAvailable):
        client.checkout_all({"sim": 1, "units": 1})
    client.lose(second)
    assert client.in_use("units") == 0


def test_scripted_denial_leads_to_the_next_alternative_and_an_outage_does_not():
    client = FakeClient()
    client.deny("pro", NotLicensed("expired", "not_licensed"))
    assert client.checkout("pro", alternatives=["lite"]).feature == "lite"
    client.suspend()
    with pytest.raises(PoolUnavailable):
        client.checkout("pro", alternatives=["lite"])


@pytest.mark.parametrize(
    ("code", "said"),
    [
        (PriceCode("a", "tokens", 1), "not in `seats`"),
        (PriceCode("a", "sim", 1), "itself paid with another"),
        (PriceCode("a", "units", "2.5"), "expected a price"),
        (PriceCode("a", "units", "4:8,1:5"), "out of order"),
        (PriceCode("a", "units", 1, level="team"), "expected a level"),
        (PriceCode("a", "units", 1, add_up=True), "needs `level`"),
        (PriceCode("a", "units", 1, count=0), "count of 1 or more"),
    ],
)
def test_price_that_cannot_work_is_refused(code, said):
    with pytest.raises(InvalidRequest, match=said):
        FakeClient({"units": 5}, prices=[SIM, code])
