"""Rules that share a line, as in a policy that a script writes as JSON, are separate rules."""

import json

import pytest
from support.virtual.older_data import restart_upgraded, write_state_version

from licraft.policies.lint import lint_policy
from licraft.policies.policy import read_policy
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool, PriceCode

TWO_LIMITS = (
    {"limit": "cad", "for": "ann", "together": 2},
    {"limit": "cad", "for": "bob", "together": 3},
)


async def install(pool, *rules, number=1):
    await pool.install({"cad": 10}, prices=[PriceCode("flow", "cad", 2)])
    text = json.dumps({"number": number, "rules": rules})
    await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(text))
    await pool.advance(2.0)


async def take_all(pool, user, feature="cad"):
    """Return how many seats a user gets, and why not more."""
    request, seats = CheckoutRequest(feature, client=ClientInfo(user=user)), 0
    while (response := await pool.checkout(pool.names[seats % 3], request))[0] == 201:
        seats += 1
    return seats, response[1].detail


async def test_a_limit_on_units_holds_for_a_product_that_has_its_own_limit():
    async with InProcessPool() as pool:
        limit = {"for": "everyone", "each": 4}
        await install(pool, {"limit": "cad", **limit}, {"limit": "flow", **limit})
        assert (await take_all(pool, "ann", "flow"))[0] == 2


async def test_each_limit_counts_its_own_seats_and_is_named_in_its_denial():
    async with InProcessPool() as pool:
        await install(pool, *TWO_LIMITS)
        for user, limit in (("ann", 2), ("bob", 3)):
            seats, detail = await take_all(pool, user)
            assert seats == limit
            assert f"limit cad for {user}" in detail


@pytest.mark.parametrize(("feature", "left"), [("cad", 5), ("flow", 2)])
async def test_each_reservation_keeps_its_own_seats(feature, left):
    async with InProcessPool() as pool:
        first = {"reserve": "cad", "for": "ann", "seats": 2}
        await install(pool, first, {"reserve": feature, "for": "bob", "seats": 3})
        assert (await take_all(pool, "eve"))[0] == left
        assert (await take_all(pool, "ann"))[0] == 2
        assert (await take_all(pool, "bob", feature))[0] == 3


async def test_the_list_of_rules_shows_the_seats_of_each():
    async with InProcessPool() as pool:
        reservations = ({"reserve": "cad", "for": user, "seats": 2} for user in ("ann", "cy"))
        await install(pool, {"deny": "cad", "for": "eve"}, *TWO_LIMITS, *reservations)
        await pool.checkout("alpha", CheckoutRequest("cad", client=ClientInfo(user="ann")))
        rules = pool.server("alpha").admin.views.list_rules("cad").rules
        assert [(r.held, r.idle) for r in rules] == [(None, 0), (1, 0), (0, 0), (1, 1), (0, 2)]


async def test_counters_of_an_earlier_release_stay_until_the_next_policy(monkeypatch):
    write_state_version(monkeypatch, 4)
    async with InProcessPool() as pool:
        await install(pool, *TWO_LIMITS)
        assert (await take_all(pool, "bob"))[0] == 3
        assert pool.server("alpha").state.quotas.counts == {"cad/line 1": 3}
        await restart_upgraded(pool, monkeypatch)
        assert pool.server("gamma").state.version > 4
        assert (await take_all(pool, "bob"))[0] == 0
        await install(pool, *TWO_LIMITS, number=2)
        assert [(await take_all(pool, user))[0] for user in ("ann", "bob")] == [2, 0]


def test_a_rule_behind_a_catch_all_rule_on_its_line_is_reported():
    rules = [{"allow": "cad", "for": "everyone"}, {"deny": "cad", "for": "eve"}]
    (issue,) = lint_policy(read_policy(json.dumps({"number": 1, "rules": rules})), {"cad": 1})
    assert issue.detail == "has no effect: line 1 already decides for everyone"
