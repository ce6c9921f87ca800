"""A client cannot improve its queue position by claiming that it has waited for a long time."""

import asyncio

import msgspec
import pytest
from support.virtual.scenario_helpers import must_checkout
from support.virtual.waiting_clients import WaitingClients

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.testing import InProcessPool


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(3, threshold=1.0, ttl_s=600.0)


async def first_served(asking: dict[str, asyncio.Task]) -> str:
    done, _ = await asyncio.wait(asking.values(), timeout=5, return_when=asyncio.FIRST_COMPLETED)
    served = [name for name, task in asking.items() if task in done]
    for task in asking.values():
        task.cancel()
    assert len(served) == 1
    return served[0]


@pytest.mark.gate
@pytest.mark.parametrize("several", [False, True])
@pytest.mark.parametrize("at", ["alpha", "beta"])
@pytest.mark.parametrize("asked_before", [False, True])
async def test_false_waited_value_does_not_improve_the_queue_position(
    pool, at, several, asked_before
):
    async with pool:
        await pool.install({"cad": 1})
        token = await must_checkout(pool, "alpha")
        bob = ClientInfo("b", "bob")
        if asked_before:
            await pool.checkout(at, CheckoutRequest("cad", client=bob))
            await pool.advance(130.0)
        wish = CheckoutRequest("cad", 1, 40.0, client=ClientInfo("a", "ann"))
        asking = {"ann": asyncio.create_task(pool.checkout("alpha", wish))}
        await pool.advance(4.0)
        if several:
            claim = CheckoutsRequest({"cad": 1}, 40.0, client=bob, waited=3000.0)
            asking["bob"] = asyncio.create_task(pool.checkout_all(at, claim))
        else:
            claim = CheckoutRequest("cad", 1, 40.0, client=bob, waited=3000.0)
            asking["bob"] = asyncio.create_task(pool.checkout(at, claim))
        await pool.advance(2.0)
        await pool.checkin("alpha", token)
        assert await first_served(asking) == "ann"


@pytest.mark.gate
async def test_queue_order_survives_a_restart_of_the_whole_pool(pool):
    async with pool:
        await pool.install({"cad": 3})
        held = [await must_checkout(pool, "alpha", 3)]
        crowd = WaitingClients(pool)
        for name in "abc":
            await crowd.join(name, "alpha", "beta", "gamma", after_s=15.0)
        for name in pool.names:
            await pool.stop(name)
        await pool.advance(20.0)
        for name in pool.names:
            pool.start(name)
        await pool.until(pool.serving, "all serve again")
        await pool.advance(50.0)
        for token in held:
            await pool.checkin("alpha", token)
        await pool.until(lambda: len(crowd.served) == 3, "all are served")
        assert crowd.served == ["a", "b", "c"]


@pytest.mark.parametrize("waited", ["1e308", "-1", "NaN", "Infinity"])
@pytest.mark.parametrize(
    ("kind", "wish"),
    [
        (CheckoutRequest, '"feature":"cad"'),
        (CheckoutsRequest, '"features":{"cad":1}'),
        (BookingRequest, '"id":"j","features":{"cad":1}'),
    ],
)
def test_impossible_waited_value_is_rejected(kind, wish, waited):
    assert msgspec.json.decode(f'{{{wish},"waited":40.5}}', type=kind).waited == 40.5
    with pytest.raises(msgspec.DecodeError):
        msgspec.json.decode(f'{{{wish},"waited":{waited}}}', type=kind)
