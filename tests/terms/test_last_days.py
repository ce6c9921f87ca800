"""A code is renewed in its last days, while a site runs it and has been promised a substitute."""

from dataclasses import replace

import pytest

from licraft.schema.sites import SiteLimitsBody
from terms.oracle import Code, Need
from terms.table import open_world

pytestmark = pytest.mark.gate

BASIC = Code(3, "basic", days=(-9, 200), support="26")
PRO = Code(2, "pro", days=(-9, 0), support="26")
RENEWAL = replace(PRO, days=(1, 300), replaces=PRO)
NEED = Need("pro", key="A")
RENEWALS = {
    "same options": RENEWAL,
    "new option": replace(RENEWAL, support="27"),
    "new option, unnamed": replace(RENEWAL, support="27", replaces=None),
}


async def run_pro_at_site(w):
    w.site_limits = SiteLimitsBody(cap=2)  # Otherwise it would lease spare basic seats.
    await w.install((BASIC, PRO))
    for user in "ann", "amy":
        assert await w.take(NEED, user)
    await w.wait_for_report()


@pytest.mark.parametrize("link", ["up", "cut before the renewal", "cut at midnight"])
async def test_the_parent_does_not_grant_the_running_seats_again(link):
    async with open_world("site") as w:
        await run_pro_at_site(w)
        w.link.is_cut = link == "cut before the renewal"
        await w.install((BASIC, PRO), later=(RENEWAL,))
        w.link.is_cut = link != "up"
        await w.pass_midnight((BASIC, RENEWAL))
        assert not await w.take(NEED, "", at=w.pool)
        await w.set_link(is_cut=False)
        await w.ask_for_too_much(everywhere=True)
        await w.ask_for_everything()


@pytest.mark.parametrize("renewal", RENEWALS.values(), ids=RENEWALS)
async def test_a_site_without_a_link_follows_the_renewal(renewal):
    async with open_world("site") as w:
        await run_pro_at_site(w)
        await w.install((BASIC, PRO), later=(renewal,))
        await w.set_link(is_cut=True)
        await w.pass_midnight((BASIC, renewal))
        await w.leave(w.uses[0])
        assert await w.take(NEED, "bob")
        assert await w.take(Need("basic"), "", at=w.pool, count=3)


async def test_without_a_renewal_a_site_without_a_link_gets_the_substitute():
    async with open_world("site") as w:
        await run_pro_at_site(w)
        await w.set_link(is_cut=True)
        await w.pass_midnight((BASIC,))
        await w.leave(w.uses[0])
        assert await w.take(Need("basic"), "bob")


async def test_the_substitute_stays_counted_if_the_site_misses_the_renewal():
    async with open_world("site") as w:
        await run_pro_at_site(w)
        w.link.loses_responses = True
        await w.install((BASIC, PRO), later=(RENEWAL,))
        await w.pool.advance(70)
        await w.pass_midnight((BASIC, RENEWAL))
        await w.leave(w.uses[0])
        assert await w.take(Need("basic"), "bob")
        await w.ask_for_too_much(everywhere=True)
