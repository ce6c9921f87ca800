"""Within one boot, a restart neither extends nor shortens the time for which a seat is kept."""

import pytest
from support.virtual.scenario_helpers import (
    expect_denial,
    heartbeat_and_confirm,
    must_checkout,
    send_one_heartbeat,
)
from support.virtual.sites import Company

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.testing import InProcessPool

TTL_S = 120.0
KEPT_S = 1.01 * TTL_S

ENDINGS = pytest.mark.parametrize("is_clean", [True, False], ids=["stopped", "killed"])


async def restart(pool, *, is_clean=False, reboot=False):
    if is_clean:
        await pool.stop("alpha")
    else:
        pool.crash("alpha")
    await pool.until(pool.start("alpha", reboot=reboot).lease.is_valid)


async def expect_free_at(pool, count, due_s):
    await pool.advance(due_s - 0.5 - pool.now())
    assert (await expect_denial(pool, "alpha", count)).code == "no_seats"
    await pool.advance(due_s + 1.5 - pool.now())
    await pool.checkin("alpha", await must_checkout(pool, "alpha", count))


@ENDINGS
async def test_each_seat_expires_one_ttl_after_its_last_heartbeat(is_clean):
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 2})
        await must_checkout(pool, "alpha")
        granted_s = pool.now()
        token = await must_checkout(pool, "alpha")
        await pool.advance(30)
        await send_one_heartbeat(pool, "alpha", token)
        renewed_s = pool.now()
        for _ in range(3):
            await pool.advance(20)
            await restart(pool, is_clean=is_clean)
        await expect_free_at(pool, 1, granted_s + KEPT_S)
        await expect_free_at(pool, 2, renewed_s + KEPT_S)


@ENDINGS
async def test_a_shared_seat_keeps_its_deadline(is_clean):
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 1}, options={"share": "user"})
        for run in ("first", "second"):
            request = CheckoutRequest("cad", client=ClientInfo(run, "ann", "ws1"))
            assert (await pool.checkout("alpha", request))[0] == 201
        granted_s = pool.now()
        await pool.advance(60)
        await restart(pool, is_clean=is_clean)
        await expect_free_at(pool, 1, granted_s + KEPT_S)


async def test_after_a_reboot_the_deadline_starts_again_once():
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "alpha")
        await pool.advance(60)
        await restart(pool, is_clean=True, reboot=True)
        booted_s = pool.now()
        await pool.advance(60)
        await restart(pool)
        await expect_free_at(pool, 1, booted_s + KEPT_S)


@ENDINGS
async def test_a_recovery_ends_on_time_and_keeps_its_seats_until_then(is_clean):
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 3})
        early, late, _dead = [await must_checkout(pool, "alpha") for _ in range(3)]
        await restart(pool, reboot=True)
        booted_s = pool.now()
        assert (await heartbeat_and_confirm(pool, "alpha", early)).status == "renewed"
        await pool.advance(40)
        await restart(pool, is_clean=is_clean)
        assert (await expect_denial(pool, "alpha")).code in ("no_seats", "recovering")
        for token in (early, late):
            assert (await heartbeat_and_confirm(pool, "alpha", token)).status == "renewed"
        await pool.advance(40)
        await restart(pool, is_clean=is_clean)
        await pool.advance(booted_s + KEPT_S - 1 - pool.now())
        await expect_denial(pool, "alpha")
        await pool.advance(2.5)
        await must_checkout(pool, "alpha")
        await expect_denial(pool, "alpha")


async def test_a_recovery_starts_again_after_a_clean_reboot():
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "alpha")
        await restart(pool, reboot=True)
        await pool.advance(60)
        await restart(pool, is_clean=True, reboot=True)
        await pool.advance(KEPT_S - 1)
        await expect_denial(pool, "alpha")
        await pool.advance(2.5)
        await must_checkout(pool, "alpha")


async def test_a_site_keeps_its_deadlines_too():
    async with Company() as company:
        lyon = await company.add_site(floor=1, cap=1, lease=3600)
        await must_checkout(lyon, "alpha")
        granted_s = lyon.now()
        await lyon.advance(6)
        await restart(lyon)
        await expect_free_at(lyon, 1, granted_s + 1.01 * lyon.server("alpha").state.ttl_s)
