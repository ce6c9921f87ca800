"""An administrator revokes a checkout at any server; a waiting request gets the seats."""

import asyncio

import pytest
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    must_checkout,
    send_one_heartbeat,
)

from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.testing import InProcessPool

LEASE_S, TTL_S = 3.0, 12.0
AT_ONCE_S = 0.1


def a_pool(tick_s: float = 0.05) -> InProcessPool:
    """Return a pool whose tick interval can be long, to show that servers flush before they
    respond.
    """
    return InProcessPool(3, lease_s=LEASE_S, ttl_s=TTL_S, threshold=1.0, tick_s=tick_s)


async def fill(pool: InProcessPool) -> dict[str, str]:
    """Check out every seat, and return one token for each server."""
    await pool.install({"cad": 6})
    return {name: await must_checkout(pool, name, 2) for name in pool.names}


async def revoke(pool: InProcessPool, at: str, server: str) -> str:
    """Revoke the only checkout of `server` through the server `at`, and return the checkout's
    id.
    """
    (checkout,) = pool.server(server).grants.ledger
    assert await pool.server(at).admin.change_handlers.revoke_checkout(checkout.id) is None
    return checkout.id


@pytest.mark.parametrize("waits_at", ["beta", "gamma"])
@pytest.mark.parametrize("revoked_at", ["alpha", "beta", "gamma"])
async def test_a_waiting_request_gets_the_revoked_seat_at_once(revoked_at, waits_at):
    async with a_pool() as pool:
        tokens = await fill(pool)
        waits = asyncio.ensure_future(pool.checkout(waits_at, CheckoutRequest("cad", 2, wait=30.0)))
        await pool.advance(1.0)
        assert not waits.done()
        revoked_s = pool.now()
        await revoke(pool, revoked_at, "gamma")
        status, answer = await waits
        assert isinstance(answer, Authorization)
        assert (status, answer.server) == (201, waits_at)
        assert pool.now() - revoked_s < AT_ONCE_S
        assert allocated(pool, waits_at)[waits_at] == (2 if waits_at == "gamma" else 4)
        lost = await send_one_heartbeat(pool, "gamma", tokens["gamma"])
        assert (lost.status, lost.code) == ("lost", "removed")


@pytest.mark.parametrize("revoked_at", ["alpha", "gamma"])
async def test_revocation_survives_an_immediate_server_crash(
    revoked_at,
):
    """The end of the checkout is on disk before the administrator gets the response."""

    async with a_pool(tick_s=0.5) as pool:
        await fill(pool)
        await asyncio.sleep(0.2)
        id = await revoke(pool, revoked_at, "gamma")
        if revoked_at == "gamma":
            pool.server("gamma").flush_ledger()  # The API flushes before it responds.
        pool.crash("gamma")
        gamma = pool.start("gamma")
        await pool.until(lambda: gamma.status() == "serving", within_s=4.0)
        assert gamma.grants.ledger.get(id) is None
        await must_checkout(pool, "gamma", 2)


async def test_forwarded_checkin_survives_an_immediate_server_crash():
    async with a_pool(tick_s=0.5) as pool:
        tokens = await fill(pool)
        await asyncio.sleep(0.2)
        assert len(await pool.checkin("beta", tokens["gamma"])) == 1
        pool.crash("gamma")
        gamma = pool.start("gamma")
        await pool.until(lambda: gamma.status() == "serving", within_s=4.0)
        assert len(gamma.grants.ledger) == 0


@pytest.mark.usefixtures("handovers")
async def test_a_checkout_that_has_moved_is_revoked_where_it_is_now():
    async with a_pool() as pool:
        tokens = await fill(pool)
        moved = await send_one_heartbeat(pool, "beta", tokens["gamma"])
        (id,) = [a.id for a in pool.server("beta").grants.ledger if a.token == moved.token]
        assert await pool.server("alpha").admin.change_handlers.revoke_checkout(id) is None
        lost = await send_one_heartbeat(pool, "beta", moved.token or "")
        assert (lost.status, lost.code) == ("lost", "removed")
        await pool.advance(0.1)
        assert (await expect_denial(pool, "gamma", 3)).code == "no_seats"
        await must_checkout(pool, "gamma", 2)


async def test_a_client_loses_a_revoked_checkout_at_every_server():
    """This holds even if the client first tries a server that has free seats."""

    async with a_pool() as pool:
        await pool.install({"cad": 18})
        token = await must_checkout(pool, "gamma", 2)
        await revoke(pool, "alpha", "gamma")
        for name in ("beta", "alpha", "gamma"):
            lost = await send_one_heartbeat(pool, name, token)
            assert (lost.status, lost.code) == ("lost", "removed")
        assert all(not pool.server(name).grants.ledger for name in pool.names)


@pytest.mark.usefixtures("handovers")
async def test_an_id_that_was_checked_in_elsewhere_can_be_used_again():
    """A client checks out again with the same id, and keeps the seat when the checkout moves."""

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        request = CheckoutRequest("cad", id="render")
        _, first = await pool.checkout("gamma", request)
        assert isinstance(first, Authorization)
        assert len(await pool.checkin("beta", first.token)) == 1
        _, again = await pool.checkout("gamma", request)
        assert isinstance(again, Authorization)
        for name in ("beta", "gamma"):
            assert (await send_one_heartbeat(pool, name, again.token)).status == "adopted"
            await pool.advance(0.1)  # until the other servers have applied it
