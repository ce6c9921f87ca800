"""Clients wait with 40 s long polls. Only the end of the last poll can be a denial."""

import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.testing import InProcessPool

SLICE_S = 40.0


@pytest.mark.gate
async def test_client_that_polls_again_is_not_counted_as_denied():
    async with InProcessPool(3, ttl_s=600.0) as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "beta")
        for turn in range(3):
            client = ClientInfo("c-1", "ann", "ws1", 7)
            wish = CheckoutRequest("cad", wait=SLICE_S, waited=turn * SLICE_S, client=client)
            assert pool.server("gamma").activity.denials.list_recent("", "").events == []
            await pool.checkout("alpha", wish)
        await pool.advance(5)
        (denial,) = pool.server("gamma").activity.denials.list_recent("", "").events
        assert denial.seconds >= 2 * SLICE_S
