"""A request's ID cannot make a running checkout pass for a lingering seat."""

import pytest
from msgspec import structs
from support.virtual.scenario_helpers import expect_denial, heartbeat_and_confirm

from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

POLICY = "number: 1\nrules:\n- {linger: cad, for: bob, time: 1m}\n"
ANN = ClientInfo("run", "ann", "ws1")


async def check_seat_is_kept(pool, seat):
    await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(POLICY))
    await pool.advance(3.0)
    assert (await expect_denial(pool, "alpha")).code == "no_seats"
    assert (await heartbeat_and_confirm(pool, "alpha", seat.token)).status == "renewed"


@pytest.mark.parametrize("client", [ANN, None])
async def test_a_checkout_named_like_a_lingering_seat_is_not_freed(client):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        request = CheckoutRequest("cad", id="lingering.job", client=client)
        await check_seat_is_kept(pool, (await pool.checkout("alpha", request))[1])


async def test_the_parts_of_a_request_named_lingering_are_not_freed():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        request = CheckoutsRequest({"cad": 1}, id="lingering", client=ANN)
        _, response = await pool.server("alpha").checkout_all(request)
        await check_seat_is_kept(pool, response.authorizations[0])


@pytest.mark.parametrize("server", ["alpha", "beta"])
async def test_such_a_request_is_idempotent(server):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        request = CheckoutRequest("cad", id="lingering.job", client=ANN)
        _, seat = await pool.checkout("alpha", request)
        status, again = await pool.checkout(server, structs.replace(request, retry=True))
        assert (status, again.id) == (200, seat.id)
