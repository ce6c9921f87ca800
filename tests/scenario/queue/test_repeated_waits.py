"""A client that repeats a waiting request without an `id` is listed in the queue only once."""

import asyncio

import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.fields import SLICE_S
from licraft.testing import InProcessPool


@pytest.mark.gate
async def test_queue_lists_a_client_once_while_its_previous_position_is_held():
    async with InProcessPool(3, ttl_s=600.0) as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "alpha")

        async def wait(user):
            request = CheckoutRequest("cad", wait=SLICE_S, client=ClientInfo(user=user))
            while True:
                await pool.checkout("beta", request)

        waiting = [asyncio.create_task(wait(user)) for user in ("ann", "bob")]
        await pool.advance(SLICE_S + 1.0)
        assert pool.server("beta").admin.views.get_feature("cad").waiting == 4
        queue = await pool.server("gamma").admin.queue.list_waiting()
        assert sorted(one.client.user for one in queue.waiting) == ["ann", "bob"]
        assert [one.place for one in queue.waiting] == [1, 2]
        for task in waiting:
            task.cancel()
