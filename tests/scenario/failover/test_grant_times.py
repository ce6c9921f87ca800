"""A checkout keeps its original grant time when it moves between servers."""

import pytest
from support.virtual.scenario_helpers import heartbeat_and_confirm, must_checkout

from licraft.testing import InProcessPool


async def holder(pool, at):
    (found,) = (await pool.server(at).admin.views.list_checkouts("cad", None, at)).authorizations
    return found


async def move(pool, token, to):
    """Send heartbeats to a server until it has the checkout, and return the token to use from then
    on.
    """
    for _ in range(100):
        if pool.server(to).lease.is_valid():
            result = await heartbeat_and_confirm(pool, to, token)
            if result.ttl is not None:
                return result.token or token
        await pool.advance(0.25)
    raise AssertionError(f"the checkout never came to {to}")


@pytest.mark.gate
@pytest.mark.parametrize("restarted", ["", "beta", "gamma"])
@pytest.mark.parametrize("why", ["drained", "killed"])
@pytest.mark.usefixtures("handovers")
async def test_grant_time_is_preserved_when_a_checkout_moves(why, restarted):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        token = await must_checkout(pool, "alpha")
        first = (await holder(pool, "alpha")).granted_at
        await pool.advance(15.0)
        if restarted:
            await pool.stop(restarted)
            pool.start(restarted)
            await pool.until(pool.serving, "it is back")
            await pool.advance(2.0)
        if why == "killed":
            pool.crash("alpha")
        else:
            await pool.server("beta").admin.change_handlers.drain("alpha", on=True)
        token = await move(pool, token, "beta")
        assert (await holder(pool, "beta")).granted_at == first

        await pool.advance(5.0)
        if why != "killed":
            pool.crash("beta")
        await move(pool, token, "gamma")
        assert (await holder(pool, "gamma")).granted_at == first


async def test_new_checkout_has_its_own_grant_time():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        token = await must_checkout(pool, "alpha")
        first = (await holder(pool, "alpha")).granted_at
        await pool.advance(15.0)
        await pool.checkin("alpha", token)
        await must_checkout(pool, "alpha")
        assert (await holder(pool, "alpha")).granted_at > first
