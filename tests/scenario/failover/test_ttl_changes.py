"""Changing the ttl never lets the pool grant a seat that its previous holder may still be using."""

import pytest

from licraft.core.pool.backup import extract_backup
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.pool import PoolSettings, PoolView
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool


async def set_ttl(pool, ttl_s, at="alpha"):
    assert isinstance(
        await pool.server(at).admin.change_handlers.update_pool_settings(PoolSettings(ttl_s)),
        PoolView,
    )


async def checkout_only_seat(pool, at):
    """Check out the only seat. Return the checkout and the time until which it is valid."""
    sent_s = pool.now()
    status, seat = await pool.checkout(at, CheckoutRequest("cad", wait=5.0))
    assert status == 201
    return seat, sent_s + seat.ttl


async def next_grant_s(pool, at):
    """Return the time at which another client is first granted the seat."""
    for _ in range(2000):
        if (await pool.checkout(at, CheckoutRequest("cad")))[0] == 201:
            return pool.now()
        await pool.advance(1.0)
    raise AssertionError("the seat never came back")


@pytest.mark.sweep(6)
@pytest.mark.gate
@pytest.mark.parametrize("ttls_s", [(12.0,), (100.0, 12.0), (30.0, 12.0), (12.0, 20.0)])
@pytest.mark.parametrize("fate", ["runs", "is lost", "loses power", "is restarted", "new leader"])
async def test_silent_holder_keeps_its_seat_for_the_ttl_that_it_was_given(ttls_s, fate):
    async with InProcessPool(3, tick_s=0.2) as pool:
        await pool.install({"cad": 1})
        seat, relied_s = await checkout_only_seat(pool, "gamma")
        for ttl_s in ttls_s:
            await set_ttl(pool, ttl_s)
            await pool.advance(1.0)
            if ttl_s > seat.ttl:
                sent_s = pool.now()
                (renewed,) = await pool.heartbeat("gamma", seat.token)
                assert renewed.ttl == ttl_s
                relied_s = sent_s + ttl_s
        if fate == "new leader":
            pool.crash("alpha")
        elif fate != "runs":
            pool.crash("gamma")
        if fate in ("loses power", "is restarted"):
            pool.start("gamma", reboot=fate == "loses power")
        assert relied_s < await next_grant_s(pool, "beta") < relied_s + 25.0


@pytest.mark.gate
async def test_server_that_missed_the_change_issues_the_old_ttl_until_its_lease_expires():
    async with InProcessPool(3, lease_s=10.0) as pool:
        await pool.install({"cad": 1})
        seat, _ = await checkout_only_seat(pool, "gamma")
        pool.log.isolate("gamma")
        await set_ttl(pool, 40.0)
        relied_s = 0.0
        while not isinstance(results := await pool.heartbeat("gamma", seat.token), Problem):
            relied_s = pool.now() + results[0].ttl
            await pool.advance(0.5)
        pool.log.heal()
        assert await next_grant_s(pool, "beta") > relied_s


async def test_shorter_ttl_frees_seats_sooner_once_the_old_ttl_has_passed():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1})
        await set_ttl(pool, 12.0)
        await pool.advance(70.0)
        seat, relied_s = await checkout_only_seat(pool, "gamma")
        assert seat.ttl == 12.0
        assert relied_s < await next_grant_s(pool, "beta") < relied_s + 3.0
        assert pool.server("beta").admin.views.pool_status().trouble == []


async def test_settings_are_audited_and_saved_and_a_ttl_below_four_leases_is_refused():
    async with InProcessPool(1) as pool:
        server = pool.server("alpha")
        assert (
            await server.admin.change_handlers.update_pool_settings(PoolSettings(11.0, "Acme"))
        ).status == 409
        assert (
            server.admin.views.pool_status().ttl,
            server.admin.views.pool_status().shown_as,
        ) == (60.0, "")
        REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
        await server.admin.change_handlers.update_pool_settings(PoolSettings(20.0, "Acme"))
        record = server.state.audit.recent[-1]
        assert (record.before, record.after) == ("ttl 60, shown as -", "ttl 20, shown as Acme")
        saved = extract_backup(server.state)
        assert saved.longest_ttl_s == 60.0
        file = await server.admin.backups.create_backup()
    async with InProcessPool(1) as pool:
        assert await pool.server("alpha").admin.backups.restore(file) is None
        seen = pool.server("alpha").admin.views.pool_status()
        assert (seen.ttl, seen.shown_as, seen.pool) == (20.0, "Acme", "acme")
