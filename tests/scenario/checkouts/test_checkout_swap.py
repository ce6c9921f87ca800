"""A checkout can check in another one in the same request (`instead_of`), as batch jobs do."""

import asyncio

import pytest
from support.virtual.scenario_helpers import must_checkout, send_one_heartbeat

from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool


async def swap(pool: InProcessPool, at: str, token: str, feature: str = "cad", count: int = 1):
    """Check out seats in exchange for the checkout with this token."""
    return await pool.checkout(at, CheckoutRequest(feature, count, id="next", instead_of=token))


async def test_a_batch_keeps_the_last_seat_from_job_to_job():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        await must_checkout(pool, "beta", 2)
        last = await must_checkout(pool, "alpha")
        waiting = asyncio.create_task(must_checkout(pool, "alpha", 1, wait=600))
        await pool.advance(1.0)
        status, seat = await swap(pool, "alpha", last)
        assert status == 201
        assert isinstance(seat, Authorization)
        assert (await send_one_heartbeat(pool, "alpha", seat.token)).status == "renewed"
        # If the response was lost, the same request gets the same seat.
        assert (await swap(pool, "alpha", last))[1].token == seat.token
        assert pool.server("alpha").grants.ledger.in_use == {"cad": 1}
        assert not waiting.done()
        await pool.checkin("alpha", seat.token)
        await waiting


@pytest.mark.parametrize("at", ["alpha", "beta"])
async def test_denied_swap_keeps_the_old_checkout(at):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3, "sim": 1})
        old = await must_checkout(pool, "alpha")
        _, sim = await pool.checkout("gamma", CheckoutRequest("sim"))
        _, denied = await swap(pool, at, old, "sim")
        assert isinstance(denied, Problem)
        assert (await send_one_heartbeat(pool, "alpha", old)).status == "renewed"
        await pool.checkin("gamma", sim.token)
        await pool.advance(1.0)
        status, _ = await swap(pool, at, old, "sim")
        assert status == 201
        assert not pool.server("alpha").grants.ledger.in_use.get("cad")


async def test_swap_for_fewer_seats_frees_the_rest():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 5})
        old = await must_checkout(pool, "alpha", 5)
        waiting = asyncio.create_task(must_checkout(pool, "alpha", 3, wait=600))
        await pool.advance(1.0)
        assert (await swap(pool, "alpha", old, count=2))[0] == 201
        await asyncio.wait_for(waiting, 1.0)


async def test_seat_in_excess_of_a_smaller_license_cannot_be_swapped():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3})
        old = await must_checkout(pool, "alpha", 1)
        await must_checkout(pool, "alpha", 2)
        await pool.install({"cad": 2})
        _, denied = await swap(pool, "alpha", old)
        assert isinstance(denied, Problem)
        assert (await send_one_heartbeat(pool, "alpha", old)).status == "renewed"
