"""A waiting request can use a price that is installed meanwhile, and keeps its position."""

import asyncio

import pytest

from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.testing import InProcessPool, PriceCode

SEATS = {"units": 2, "credits": 3}
UNITS = PriceCode("mesh", "units", 2)
CREDITS = PriceCode("mesh", "credits", 3)
CAPPED = PriceCode("mesh", "units", 1, count=1)
DEARER = PriceCode("mesh", "credits", 3, order=2)


async def ask(pool, user, at="beta", wait=40):
    request = CheckoutRequest("mesh", wait=wait, id=user, client=ClientInfo(user, user))
    return (await pool.checkout(at, request))[1]


async def queue_up(pool, *arguments, **more):
    waiting = asyncio.ensure_future(ask(pool, *arguments, **more))
    await pool.advance(2)
    return waiting


@pytest.mark.parametrize("wait", [30, 40])
@pytest.mark.parametrize(
    ("own", "old", "new"),
    [
        pytest.param({}, [UNITS], CREDITS, id="other units"),
        pytest.param({}, [UNITS], DEARER, id="a later choice"),
        pytest.param({}, [CAPPED], CREDITS, id="beside a cap"),
        pytest.param({}, [CAPPED, PriceCode("mesh", "units", 2)], CREDITS, id="a third price"),
        pytest.param({"mesh": 1}, [], CREDITS, id="beside its own seats"),
    ],
)
async def test_waiting_requests_get_a_new_price_in_their_order(own, old, new, wait):
    async with InProcessPool(ttl_s=600) as pool:
        await pool.install(SEATS | own, prices=old)
        assert (await ask(pool, "ann")).token
        first = await queue_up(pool, "bob", wait=wait)
        second = await queue_up(pool, "cy", wait=wait)
        third = await queue_up(pool, "dan", at="gamma", wait=wait)

        await pool.install(SEATS | own, prices=[*old, new])
        await pool.advance(3)

        assert [each.done() for each in (first, second, third)] == [True, False, False]
        await pool.checkin("beta", first.result().token)
        await pool.advance(3)
        assert second.result().token
        assert not third.done()
        await pool.advance(wait - 6)
        assert third.result().status == 409


async def test_a_request_for_several_features_gets_a_new_price():
    async with InProcessPool(ttl_s=600) as pool:
        await pool.install(SEATS | {"cad": 1}, prices=[UNITS])
        assert (await ask(pool, "ann")).token
        request = CheckoutsRequest({"mesh": 1, "cad": 1}, wait=40, client=ClientInfo("bob", "bob"))
        waiting = asyncio.ensure_future(pool.checkout_all("beta", request))
        await pool.advance(2)

        await pool.install(SEATS | {"cad": 1}, prices=[UNITS, CREDITS])
        await pool.advance(3)

        assert waiting.result()[0] == 201
