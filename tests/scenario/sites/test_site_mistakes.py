"""Duplicate sites, sites that leave, write-offs, and the gaps that statements declare for them."""

import pytest
from support.virtual.site_steps import join, license, sites_of, state_of
from support.virtual.sites import LEASE_S, Company, ask, back_up, restore

from licraft.core.log.commands import RestorePool
from licraft.schema.sites import SiteSettings, SiteWriteOff
from licraft.testing import SiteLink

pytestmark = pytest.mark.gate


async def get_statement(company):
    return (await company.admin.usage_reports.get_statement({"month": "2026-11"})).statement


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_duplicate_is_refused_even_in_a_later_outage(is_restored):
    async with Company() as company:
        lyon = await company.add_site(floor=2, lease=3600)
        saved, _, seed = back_up(lyon)
        twin = await company.start_pool(secret=seed if is_restored else "")
        twin.parent_link = SiteLink(company.parent)
        if is_restored:
            await twin.server("alpha").proposer.submit(RestorePool(saved))
        else:
            await sites_of(twin).join(lyon.parent_link.file)
        await twin.advance(5.0)
        assert (state_of(lyon), state_of(twin)) == ("connected", "superseded")
        lyon.parent_link.is_cut = True
        await twin.advance(40.0)
        assert (state_of(twin), company.leased()) == ("superseded", 2)
        await join(company, twin, await company.admin.sites.add("pune", SiteSettings()))
        await company.hold(twin, 8, wait=5.0)


@pytest.mark.parametrize("has_new_file", [False, True])
async def test_a_displaced_pool_keeps_its_seats_and_can_come_back(has_new_file):
    async with Company(servers=1) as company:
        lyon, twin = await company.add_site(floor=6, cap=6, lease=40), await company.start_pool()
        holder, file, sent = await company.hold(lyon, 6), lyon.parent_link.file, []
        twin.parent_link = SiteLink(company.parent, sent=lambda *message: sent.append(message))
        await join(company, twin, file, replace=True)
        assert (state_of(lyon), state_of(twin)) == ("superseded", "connected")
        assert (await ask(twin, 5)).code == "no_seats"
        if has_new_file:
            await company.admin.sites.revoke("lyon")
            file = await company.admin.sites.add("lyon", SiteSettings())
        await join(company, lyon, file, replace=not has_new_file)
        for message in list(sent):
            await twin.parent_link.deliver("alpha", *message)
        await lyon.advance(50.0)
        assert (state_of(lyon), holder.is_valid, company.leased()) == ("connected", True, 6)


async def test_a_join_never_shows_the_refusal_of_the_previous_credential():
    async with Company(servers=1) as company:
        lyon = await company.add_site()
        await company.admin.sites.revoke("lyon")
        await lyon.until(lambda: state_of(lyon) == "revoked")
        await sites_of(lyon).join(await company.admin.sites.add("lyon", SiteSettings()))
        for _ in range(40):
            assert state_of(lyon) != "revoked"
            await lyon.advance(0.02)
        assert lyon.server("alpha").admin.site_views.get_parent().verified


@pytest.mark.parametrize("code", [{"count": 10}, {"uncounted": True}])
async def test_a_site_takes_another_name_when_its_holders_have_finished(code):
    async with Company({}, servers=1) as company:
        await license(company, code)
        lyon = await company.add_site(floor=6, servers=2)
        holder, nice = (
            await company.hold(lyon, 2),
            await company.admin.sites.add("nice", SiteSettings()),
        )
        assert "site leave" in (await join(company, lyon, nice)).detail
        await sites_of(lyon).leave()
        await lyon.advance(30.0)
        assert (state_of(lyon), holder.is_valid) == ("leaving", True)
        assert company.leased() == (2 if "count" in code else 0)
        assert "is closed" in (await ask(lyon)).detail
        assert "seats of cad" in (await join(company, lyon, nice)).detail
        await holder.check_in()
        await lyon.advance(30.0)
        assert (state_of(lyon), company.leased()) == ("left", 0)
        await company.admin.sites.remove("lyon")
        await join(company, lyon, nice)
        await company.hold(lyon, 3, wait=5.0)
        await lyon.advance(15.0)
        assert (await get_statement(company)).features[0].peak == 3  # Nothing counts twice.


async def test_a_site_can_cancel_leaving_or_move_from_a_lost_parent_to_another():
    async with Company(servers=1) as old, Company({"sim": 3}, servers=1) as new:
        lyon = await old.add_site(floor=6)
        await sites_of(lyon).leave()
        await lyon.until(lambda: not old.leased())
        await join(old, lyon, lyon.parent_link.file)
        lyon.parent_link.is_cut = True
        await sites_of(lyon).leave()
        await lyon.advance(3.0)
        lyon.parent_link = SiteLink(new.parent)
        await join(new, lyon, await new.admin.sites.add("lyon", SiteSettings()))
        await new.hold(lyon, 3, feature="sim", wait=5.0)
        assert ((await ask(lyon)).code, old.leased()) == ("unknown_feature", 6)


async def test_statements_declare_replacements_write_offs_and_removals_even_after_a_restore():
    async with Company(servers=1) as company:
        lyon, twin = await company.add_site(floor=2, lease=20), await company.start_pool()
        await join(company, twin, lyon.parent_link.file, replace=True)
        await company.admin.sites.revoke("lyon")
        await company.admin.sites.write_off("lyon", SiteWriteOff())
        await company.admin.sites.remove("lyon")
        company.parent = await restore(company, company.parent, back_up(company.parent))
        await company.parent.advance(10.0)  # The wall clock of a new test pool starts over.
        gaps = {gap.kind: gap for gap in (await get_statement(company)).gaps}
        for kind in ("site_replaced", "site_written_off", "site_removed"):
            assert gaps[kind].end == gaps["month_not_finished"].begin


@pytest.mark.parametrize("case", ["lost", "earlier", "restored", "restored before the join"])
async def test_a_write_off_frees_all_seats_but_those_of_a_protected_code(case):
    async with Company({}, servers=1) as company:
        protected = {"count": 2, "no_write_off": True}
        await license(company, {"count": 8}, protected, {"feature": "sim", **protected})
        if case == "restored before the join":
            await company.admin.sites.add("lyon", SiteSettings())
        else:
            lyon = await company.add_site(floor=10)
            await lyon.until(lambda: company.leased() == 10)
            lyon.crash("alpha")
        if case == "earlier":
            twin = await company.start_pool()
            await join(company, twin, lyon.parent_link.file, replace=True)
            twin.crash("alpha")
        elif case != "lost":
            company.parent = await restore(company, company.parent, back_up(company.parent))
        request = SiteWriteOff(earlier=case == "earlier")
        assert (await company.admin.sites.write_off("lyon", request)).protected == ["cad", "sim"]
        await company.hold(company.parent, 8, wait=5.0)
        for feature in ("cad", "sim"):
            assert (await ask(company.parent, feature=feature)).code == "no_seats"
        assert "forbids" in (await company.admin.sites.write_off("lyon", request)).detail
        if case == "restored":
            await company.parent.advance(LEASE_S + 15.0)
            await company.hold(company.parent, 2)


async def test_a_price_code_protects_the_units_even_if_it_is_removed_from_the_license():
    async with Company({}, servers=1) as company:
        codes = {"count": 4}, {"feature": "sim", "count": 3}
        price = {"feature": "gui", "paid_with": "cad", "price": 1, "no_write_off": True}
        await license(company, *codes, price)
        (await company.add_site(floor=2)).crash("alpha")
        done = await company.admin.sites.write_off("lyon", SiteWriteOff())
        assert (done.freed, done.protected) == (2, ["cad"])
        await license(company, *codes)
        assert "forbids" in (await company.admin.sites.write_off("lyon", SiteWriteOff())).detail
