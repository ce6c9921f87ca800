"""A displaced holder takes one seat, and stays counted wherever that seat moves."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from licraft.core.log.commands import ShrinkLease
from licraft.schema.sites import SiteLimitsBody
from terms.oracle import Code, Need
from terms.table import DEFAULT_GRACE, open_world

pytestmark = pytest.mark.gate

BASIC, PRO = Code(2, "basic", days=(-9, 200)), Code(2, "pro", days=(-9, 201))
ONE_BASIC, THREE_PRO = replace(BASIC, count=1, replaces=BASIC), replace(PRO, count=3)


async def run(w, *editions, at=None):
    uses = [await w.take(Need(each), "", at=at, wait=60) for each in editions]
    assert all(uses)
    return uses


async def move_a_basic_holder_to_pro(w, site):
    """Two programs run basic at a site, and then one basic seat becomes pro."""
    w.site_limits = SiteLimitsBody(cap=3)
    await w.install((BASIC, PRO))
    await run(w, "basic", "basic", at=site)
    others = await run(w, "pro", "pro", at=w.pool)
    await w.install((ONE_BASIC, THREE_PRO))
    await w._leave_all(others)


@pytest.mark.parametrize("taker", ["parent", "site"])
async def test_after_a_partial_upgrade_every_other_seat_can_be_used(taker):
    async with open_world("site") as w:
        await move_a_basic_holder_to_pro(w, w.home)
        await run(w, "pro", at=w.pool if taker == "parent" else w.home)
        await run(w, "pro", at=w.pool)
        assert not await w.take(Need(), "", at=w.pool)
        await w.ask_for_everything()


async def test_after_a_reduction_every_other_seat_can_be_used():
    async with open_world("site") as w:
        await w.install((BASIC, PRO))
        await run(w, "basic", "basic")
        await w.install((ONE_BASIC, PRO))
        await run(w, "pro", at=w.pool)
        assert not await w.take(Need(), "", at=w.pool)
        await w.ask_for_everything()


async def test_after_a_late_renewal_every_other_seat_can_be_used():
    async with open_world("site", **DEFAULT_GRACE) as w:
        await w.install((BASIC, expiring := replace(PRO, days=(-9, 0))))
        await run(w, "pro")
        await w.pass_midnight((BASIC,))
        await w.install((BASIC, replace(PRO, replaces=expiring)))
        await run(w, "basic", "basic", "pro", at=w.pool)
        assert not await w.take(Need(), "", at=w.pool)
        await w.ask_for_everything()


async def test_a_seat_that_a_site_wants_to_return_also_moves_to_its_holders_edition():
    async with open_world("site") as w:
        one_pro, three_basic = replace(PRO, count=1), replace(BASIC, count=3)
        await w.install((one_pro, BASIC))
        await run(w, "pro")
        await w.install((three_basic,))
        await w.install((one_pro, three_basic), settle=False)
        waiting = asyncio.ensure_future(w.take(Need("basic"), "", at=w.pool, count=3, wait=20))
        site = w.home.server("lyon")
        old = site.state.uplink.catalog.digest
        w.pool.tick_s = 0.01  # How often `until` checks.
        await w.pool.until(lambda: site.state.uplink.catalog.digest != old)
        # A site does this if the parent recalls seats before it has counted its holders again.
        basic = dict.fromkeys(site.state.uplink.leases["cad"].seats, 0)
        await site.proposer.submit(ShrinkLease({"cad": basic}))
        assert await waiting
        await w.ask_for_too_much()


@pytest.mark.parametrize("link", ["up", "cut", "loses the move"])
async def test_another_site_does_not_get_the_edition_that_a_moved_holder_runs(link):
    async with open_world("two sites") as w:
        first, second = w.sites
        w.site_limits = SiteLimitsBody(cap=3)
        await w.install((BASIC, PRO))
        await run(w, "basic", "basic", at=first)
        if link == "loses the move":
            w.lose_next_move(first)
        await w.install((ONE_BASIC, THREE_PRO))
        first.parent_link.is_cut = link == "cut"
        await w.install((BASIC, THREE_PRO))
        assert not await w.take(Need("basic"), "", at=second, wait=20)
        await run(w, "pro", at=second)
        first.parent_link.is_cut = first.parent_link.loses_responses = False
        await w.wait_for_report(first)
        await w.ask_for_everything()


@pytest.mark.parametrize("is_cut", [False, True])
async def test_a_parent_that_is_restored_after_a_move_still_counts_the_holder(is_cut):
    async with open_world("site") as w, AsyncExitStack() as stack:
        await move_a_basic_holder_to_pro(w, w.home)
        await w.wait_for_report()
        w.link.is_cut = is_cut
        await w.restore_parent(stack)
        await w.install((BASIC, THREE_PRO))
        assert not await w.take(Need("basic"), "", at=w.pool)
        await w.set_link(is_cut=False)
        assert not await w.take(Need("basic"), "", at=w.pool, wait=20)
        await w.ask_for_everything()


@pytest.mark.parametrize("taker", ["checkout", "offline"])
async def test_a_moved_offline_seat_is_counted_after_midnight(taker):
    async with open_world("site") as w:
        await w.install((BASIC, PRO))
        for _ in range(2):
            assert await w.take_offline(Need("basic"), seconds=2e5)
        await w.install((ONE_BASIC, THREE_PRO))
        await w.wait_for_report()
        w.link.is_cut = True
        today = ONE_BASIC, replace(BASIC, days=(-8, 0)), THREE_PRO
        await w.install(today, later=(renewal := replace(BASIC, count=1, days=(1, 300)),))
        if taker == "offline":  # Its ticket must end with today's code.
            await w.take_offline(Need("basic"), user="bob", at=w.pool, seconds=2e5)
        await w.pass_midnight((ONE_BASIC, renewal, THREE_PRO))
        assert sum(use.need.edition == "basic" for use in w.uses) == 2
        assert not await w.take(Need("basic"), "", at=w.pool)
        await w.set_link(is_cut=False)
        await w.ask_for_too_much(everywhere=True)
        await w.ask_for_everything()


async def test_another_site_is_not_promised_the_seat_that_a_moved_holder_needs_tomorrow():
    async with open_world("two sites") as w:
        first, second = w.sites
        await move_a_basic_holder_to_pro(w, first)
        await w.wait_for_report(first)
        first.parent_link.is_cut = True
        today = ONE_BASIC, replace(BASIC, days=(-8, 0)), THREE_PRO
        await w.install(today, later=(renewal := replace(BASIC, count=1, days=(1, 300)),))
        (last,) = await run(w, "basic", at=second)
        await w.wait_for_report(second)
        second.parent_link.is_cut = True
        await w.pass_midnight((ONE_BASIC, renewal, THREE_PRO))
        await w.leave(last)
        assert not await w.take(Need("basic"), "", at=second)


async def test_a_site_that_misses_a_move_can_still_use_its_old_seat():
    async with open_world("site") as w:
        w.site_limits = SiteLimitsBody(cap=1)
        await w.install((BASIC, PRO))
        (holder,) = await run(w, "pro")
        await w.install((BASIC,))
        await w.wait_for_report()
        w.lose_next_move()
        await w.install((BASIC, PRO))
        await w.pool.advance(70)
        assert w.link.loses_responses
        await w.leave(holder)
        await run(w, "basic")
        await w.ask_for_too_much()


@pytest.mark.parametrize("report", ["before the site knows", "while pro is not sold"])
async def test_a_report_without_claims_does_not_end_the_count_of_an_edition(report):
    """A site that leases only one code has no claims, so it reports no holders."""
    async with open_world("site") as w:
        await w.install((PRO,))
        await run(w, "pro", "pro")
        await w.wait_for_report()
        if report == "before the site knows":
            w.link.loses_responses = True
            await w.install((Code(1, "pro"), ONE_BASIC))
            await w.pool.advance(70)
        else:
            await w.install((BASIC,))
            await w.wait_for_report()
        w.link.is_cut = True
        await w.install((Code(1, "pro"), Code(1, "pro", days=(-8, 300)), BASIC))
        assert not await w.take(Need("pro"), "", at=w.pool)


async def test_a_backup_has_the_earlier_leases_of_a_site_without_claims():
    async with open_world("site") as w, AsyncExitStack() as stack:
        w.site_limits = SiteLimitsBody(cap=2)
        await w.install((replace(PRO, support="26"),))
        await run(w, "pro", "pro")
        await w.install((BASIC,))
        await w.wait_for_report()
        await w.restore_parent(stack)
        await w.wait_for_report()
        await w.set_link(is_cut=True)
        await w.install((replace(BASIC, count=5), PRO))
        assert not await w.take(Need("pro"), "", at=w.pool)
        await run(w, "basic", at=w.pool)


async def test_a_site_with_a_displaced_holder_renews_its_lease_at_the_usual_rate():
    async with open_world("site") as w:
        await move_a_basic_holder_to_pro(w, w.home)
        await w.pool.advance(10)
        uplink = w.home.server("lyon").state.uplink
        before = uplink.serial
        await w.pool.advance(30)
        assert uplink.serial - before <= 3
