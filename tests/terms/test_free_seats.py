"""While Ann keeps running across a license change, others can have everything else."""

from dataclasses import replace
from math import inf

import pytest

from licraft.schema.sites import SiteLimitsBody
from terms.oracle import Code, Need
from terms.table import HOLDINGS, open_world

BASIC = Code(2, "basic", support="26")
PRO = Code(2, "pro", support="26")


async def take_all(w, *wishes):
    for need, seats in wishes:
        assert await w.take(need, "", at=w.pool, count=seats, wait=20), f"missing: {need}"
    assert not await w.take(Need(), "", at=w.pool)
    await w.send_heartbeats()


@pytest.mark.parametrize("place", ["pool", "site"])
@pytest.mark.parametrize("holding", ["checkout", "checkout with proof", "offline seat"])
@pytest.mark.parametrize("basic", [{}, {"offline": "60d", "replaces": BASIC}], ids=["", "renewed"])
async def test_renewing_pro_while_basic_grows_blocks_no_basic_seat(place, holding, basic):
    async with open_world(place) as w:
        await w.install((BASIC, PRO))
        assert await HOLDINGS[holding].take(w)
        assert await HOLDINGS[holding].take(w)
        await w.install(
            (replace(BASIC, count=3, **basic), replace(PRO, support="27", replaces=PRO))
        )
        assert not await w.take(Need("pro"), "", at=w.pool)
        await take_all(w, (Need("basic"), 3))


async def test_a_new_edition_beside_a_named_renewal_still_counts_the_old_holders():
    async with open_world("pool") as w:
        await w.install((BASIC, PRO))
        assert await w.take(Need("pro"), count=2)
        await w.install((BASIC, replace(PRO, edition="max", replaces=PRO), Code(2, "pro", 1, "A")))
        assert not await w.take(Need("pro"), "")


@pytest.mark.parametrize("wrong", [{"edition": "max"}, {"version": 1}], ids=str)
async def test_a_site_uses_its_seats_again_after_a_rollback(wrong):
    right = (BASIC, replace(PRO, version=2))
    async with open_world("site") as w:
        await w.install(right)
        assert await w.take(Need("pro", 2))
        await w.install((BASIC, replace(right[1], **wrong)))
        await w.install(right)
        await take_all(w, (Need("pro", 2), 1), (Need("basic"), 2))


async def test_a_version_that_no_holder_at_a_site_runs_is_not_kept_from_others():
    async with open_world("site") as w:
        w.site_limits = SiteLimitsBody(floor=2)
        await w.install((Code(2, version=2),))
        await w.settle()
        await w.install((Code(2), Code(1, version=2, key="B")))
        await take_all(w, (Need(version=2), 1))


async def test_removing_a_site_frees_the_cap_that_its_uncounted_units_had_filled():
    units = Code(inf)
    async with open_world("site", feature="flow") as w:
        await w.install((units, Code(inf, price=2)))
        assert await w.take(Need())
        await w.install((units, Code(1, price=2)))
        await w.set_link(is_cut=True)
        assert not await w.take(Need(), "", at=w.pool)
        w.uses.clear()
        assert (await w.pool.server("hq").admin.sites.remove("lyon")).site == "lyon"
        assert await w.take(Need(), "", at=w.pool)
