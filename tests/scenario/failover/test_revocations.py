"""A server fails right after it has revoked a checkout whose client still has a valid token."""

import asyncio

import pytest
from support.virtual.failover_helpers import (
    TTL_S,
    make_failover_pool,
    wait_until_marked_down,
)
from support.virtual.named_users import install, sign
from support.virtual.reused_seats import (
    ANN,
    BOB,
    assert_only_new_holder_is_renewed,
    fill,
    take,
)
from support.virtual.scenario_helpers import (
    fate_of,
    heartbeat_and_confirm,
)

from licraft.api.access import AccessControl, SharedTokens
from licraft.api.endpoint import Endpoint
from licraft.api.http.request import Request
from licraft.api.router import Router
from licraft.api.routes import ROUTES
from licraft.api.web_ui import WebUi
from licraft.core.log.commands import FenceCheckout
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.testing import COMMITTED, LOST, late


async def delete(pool, id):
    """Revoke a checkout through the HTTP route of gamma, and return the status."""
    access = AccessControl(SharedTokens.from_pair("admin", "client"))
    router = Router([Endpoint(route, pool.server("gamma"), access) for route in ROUTES], WebUi())
    url = f"/v1/authorizations/{id}".encode()
    request = Request("DELETE", url, {b"authorization": b"Bearer admin"}, keep_alive=True)
    return (await router.route_request(request, "192.0.2.7").handle(b"")).status


async def revoked(pool):
    seat = await fill(pool)
    assert await delete(pool, seat.id) == 204
    return seat


def cut_power(pool, *names):
    """Crash servers. Their files of ended checkouts, which are never synced, are lost."""
    for name in names:
        pool.crash(name)
        (pool.data_dir(name) / "former.log").unlink(missing_ok=True)


async def test_no_peer_adopts_a_revoked_checkout():
    async with make_failover_pool() as pool:
        old = await revoked(pool)
        new = await take(pool, BOB)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        await assert_only_new_holder_is_renewed(pool, "beta", old, new)


@pytest.mark.parametrize("restarted", [("alpha", "beta"), ("alpha", "beta", "gamma")])
async def test_a_revocation_survives_a_power_failure_of_all_servers(restarted):
    async with make_failover_pool() as pool:
        old = await revoked(pool)
        new = await take(pool, BOB)
        cut_power(pool, *pool.names)
        servers = [pool.start(name, reboot=True) for name in restarted]
        await pool.until(lambda: all(server.lease.is_valid() for server in servers))
        if "gamma" not in restarted:
            await wait_until_marked_down(pool, "gamma")
        await assert_only_new_holder_is_renewed(pool, restarted[-1], old, new)


@pytest.mark.parametrize("fault", ["crash", "pause"])
async def test_a_failed_peer_does_not_hold_up_a_revocation(fault):
    async with make_failover_pool() as pool:
        old = await fill(pool)
        getattr(pool, fault)("beta")
        began_s = pool.now()
        assert await delete(pool, old.id) == 204
        await take(pool, BOB)
        assert pool.now() - began_s < 0.5


async def test_a_peer_that_was_down_during_the_revocation_does_not_adopt_the_checkout():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.crash("beta")
        assert await delete(pool, old.id) == 204
        new = await take(pool, BOB)
        pool.crash("gamma")
        await pool.until(pool.start("beta").lease.is_valid)
        await wait_until_marked_down(pool, "gamma")
        await assert_only_new_holder_is_renewed(pool, "beta", old, new)


async def test_seats_are_not_granted_again_until_the_revocation_is_committed():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.log.fate = fate_of(FenceCheckout, late(1.0))
        deleting = asyncio.ensure_future(delete(pool, old.id))
        await pool.advance(0.3)
        waiting = asyncio.ensure_future(take(pool, BOB, wait=5.0))
        await pool.advance(0.5)
        assert not deleting.done()
        assert not waiting.done()
        assert await deleting == 204
        await waiting


@pytest.mark.parametrize("clients", [[ANN], [BOB], [BOB, ANN]])
async def test_a_revoked_id_can_be_used_again_and_fails_over(clients):
    async with make_failover_pool() as pool:
        old = await fill(pool, id="render")
        assert await delete(pool, old.id) == 204
        await pool.advance(0.5)
        for client in clients[:-1]:
            other = await take(pool, client, id="render")
            await pool.advance(0.5)
            await pool.checkin("gamma", other.token)
        again = await take(pool, clients[-1], id="render")
        await pool.advance(1.0)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        assert (await heartbeat_and_confirm(pool, "beta", again.token)).status == "adopted"


async def test_a_checkout_stays_revoked_if_another_client_reuses_its_id():
    async with make_failover_pool() as pool:
        old = await fill(pool, id="render")
        pool.crash("beta")  # It gets no tombstone.
        assert await delete(pool, old.id) == 204
        new = await take(pool, BOB, id="render")
        await pool.advance(1.0)
        pool.crash("gamma")
        await pool.until(pool.start("beta").lease.is_valid)
        await wait_until_marked_down(pool, "gamma")
        await assert_only_new_holder_is_renewed(pool, "beta", old, new)


async def test_all_clients_of_a_shared_seat_stay_revoked_if_its_id_is_reused():
    async with make_failover_pool() as pool:
        await install(pool, sign(pool, count=6, options={"share": "host"}))
        first = await take(pool, ANN, id="render")
        second = await take(pool, ClientInfo("c3", "eve", ANN.host))
        pool.crash("beta")  # It gets no tombstone.
        assert await delete(pool, first.id) == 204
        new = await take(pool, BOB, id="render")
        await pool.advance(1.0)
        pool.crash("gamma")
        await pool.until(pool.start("beta").lease.is_valid)
        await wait_until_marked_down(pool, "gamma")
        assert (await heartbeat_and_confirm(pool, "beta", second.token)).status == "lost"
        await assert_only_new_holder_is_renewed(pool, "beta", first, new)


async def test_the_pool_forgets_a_revocation_once_the_token_has_expired():
    async with make_failover_pool() as pool:
        await revoked(pool)
        await pool.advance(TTL_S * 1.5)
        assert not pool.server("alpha").state.servers["gamma"].moved_checkouts


async def test_a_revocation_that_a_shutdown_cuts_short_is_not_reported_as_done():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.log.fate = fate_of(FenceCheckout, LOST)
        deleting = asyncio.ensure_future(delete(pool, old.id))
        await pool.advance(0.2)
        await pool.stop("gamma")
        assert await deleting == 503


async def test_a_revocation_that_an_adoption_overtakes_is_not_reported_as_done():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.log.fate = fate_of(FenceCheckout, LOST)
        deleting = asyncio.ensure_future(delete(pool, old.id))
        await pool.advance(0.1)
        pool.log.isolate("gamma")
        await wait_until_marked_down(pool, "gamma")
        await pool.advance(0.1)
        assert (await heartbeat_and_confirm(pool, "beta", old.token)).status == "adopted"
        pool.log.fate = lambda *_: COMMITTED
        pool.log.heal()
        assert await deleting == 503


async def test_a_request_with_the_id_of_a_pending_revocation_can_be_repeated():
    async with make_failover_pool() as pool:
        old = await fill(pool, id="render")
        pool.log.fate = fate_of(FenceCheckout, late(1.0))
        deleting = asyncio.ensure_future(delete(pool, old.id))
        await pool.advance(0.1)
        again = CheckoutRequest("cad", 2, id="render", client=ANN)
        assert (await pool.checkout("gamma", again))[0] == 503
        assert await deleting == 204
        assert (await pool.checkout("gamma", again))[0] == 201
