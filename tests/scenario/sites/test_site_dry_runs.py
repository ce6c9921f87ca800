"""Dry runs and seat counts include the seats that a checkout would get from another pool."""

import pytest
from support.virtual.api_administrator import Administrator
from support.virtual.named_users import install, sign
from support.virtual.sites import LEASE_S, Company, ask

from licraft.cli.common.views.site_seats import count_seats_in_other_pools
from licraft.cli.why import summarize_availability
from licraft.schema.checkouts import Authorization
from licraft.schema.features import AllocationsRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.sites import SiteLimitsBody, SiteSettings

RENEWED_S = 20.0
"""Longer than the pause between two renewals of the test's lease."""


async def check(pool, count=1, user="ann", version=""):
    return await pool.server("alpha").admin.dry_run.check("cad", count, version, user, "ws1")


@pytest.mark.gate
async def test_a_site_without_seats_predicts_what_the_parent_gives():
    async with Company() as company:
        site = await company.add_site()
        await company.hold(company.parent, 3)
        await site.advance(RENEWED_S)
        found = await check(site, 7)
        assert (found.granted, found.unused, found.elsewhere, found.leasable) == (True, 7, 7, 10)
        assert not (await check(site, 8)).granted
        assert not isinstance(await ask(site, 8), Authorization)
        await site.advance(2 * RENEWED_S)
        assert isinstance(await ask(site, 7), Authorization)


async def test_a_prediction_respects_the_cap_and_the_floors_of_other_sites():
    async with Company() as company:
        await company.add_site("oslo", floor=4)
        lyon, rome = await company.add_site(), await company.add_site("rome", cap=2, floor=1)
        await lyon.advance(RENEWED_S)
        assert [(await check(each)).unused for each in (lyon, rome)] == [5, 2]


@pytest.mark.gate
async def test_a_site_without_contact_counts_only_its_own_seats():
    async with Company() as company:
        site = await company.add_site(floor=2)
        site.parent_link.is_cut = True
        await site.advance(2 * RENEWED_S)
        found = await check(site, 3)
        assert (found.granted, found.unused) == (False, 2)
        assert "no contact" in found.detail
        await site.advance(LEASE_S)
        ended = site.server("alpha").admin.views.get_feature("cad")
        assert (ended.status, "lease has ended" in ended.warning) == ("expired", True)
        assert count_seats_in_other_pools(ended) == ended.leasable == 10


@pytest.mark.parametrize(
    ("rule", "unused"),
    [("limit: cad, for: everyone, each: 3", 3), ("reserve: cad, for: bob, seats: 4", 6)],
)
async def test_a_prediction_at_a_site_follows_the_policy(rule, unused):
    async with Company() as company:
        text = f"number: 1\nrules:\n  - {{{rule}}}\n"
        installed = await company.admin.change_handlers.install_policy(
            PolicyRequest(text, anyway=True)
        )
        assert installed.number == 1, installed
        site = await company.add_site()
        await site.advance(RENEWED_S)
        assert (await check(site)).unused == unused
        assert isinstance(await ask(site, unused), Authorization)


async def test_a_parent_counts_the_seats_that_its_sites_would_return():
    async with Company() as company:
        site = await company.add_site(floor=2)
        await (await company.hold(site, 10)).check_in()
        await site.advance(RENEWED_S)
        assert company.leased() == 10
        found = await check(company.parent, 8)
        assert (found.granted, found.unused, found.elsewhere) == (True, 8, 8)
        denied = await check(company.parent, 9)
        assert denied.detail.endswith("of which 10 are leased to sites (lyon uses 0 of 10)")
        assert denied.help == "1 more seat, or waiting for it"
        assert isinstance(await ask(company.parent, 8), Authorization)


async def test_a_site_cannot_retire_leased_seats():
    async with Company() as company:
        site = await company.add_site(floor=2)
        changes = site.server("alpha").admin.change_handlers
        refusal = await changes.add_or_retire_seats("cad", AllocationsRequest(-1))
        assert "`licraft site set lyon`" in refusal.detail


async def test_a_product_is_counted_with_the_units_that_the_site_could_lease():
    async with Company({}) as company:
        codes = {"feature": "units", "count": 100}, {"paid_with": "units", "price": 10}
        await install(company.parent, *(sign(company.parent, **each) for each in codes))
        site = await company.add_site(cap=40)
        assert (await check(site)).unused == 4
        assert site.server("alpha").admin.views.get_feature("cad").deployed == 4
        assert (await ask(site, 5)).detail.endswith("the site lyon may lease at most 40")


async def test_a_prediction_counts_only_seats_of_the_requested_version():
    async with Company({}) as company:
        codes = {"count": 8, "version": "1"}, {"count": 3, "version": "2"}
        await install(company.parent, *(sign(company.parent, **each) for each in codes))
        site = await company.add_site()
        assert [(await check(site, version=each)).unused for each in "12"] == [11, 3]


async def test_why_promises_no_version_that_may_be_in_use_elsewhere():
    async with Company({}) as company:
        codes = {"count": 8, "version": "1"}, {"count": 3, "version": "2"}
        await install(company.parent, *(sign(company.parent, **each) for each in codes))
        site = await company.add_site()

        async def answer(count, version):
            return summarize_availability(await check(site, count, version=version))

        assert (await answer(3, "2")).startswith("Yes: 3 seats of cad are free")
        await company.hold(company.parent, 2, version="2")
        await site.advance(RENEWED_S)
        assert (await answer(9, "1")).startswith("Yes: 9 seats of cad are free")
        assert (await answer(1, "2")).startswith("Yes: at least 1 seat of cad is free")
        assert (await answer(2, "2")).startswith("Maybe: the parent pool")
        assert not isinstance(await ask(site, 2, version="2"), Authorization)


async def test_restoring_the_settings_brings_back_a_sites_limits():
    async with Company() as company:
        await company.add_site(cap=4)
        saved = await company.admin.backups.create_backup()
        await company.admin.sites.set_limits("lyon", SiteSettings(None, {"cad": SiteLimitsBody(2)}))
        done = await company.admin.settings_restorer.apply_settings(saved)
        assert done.changes == ["site lyon, limits for cad: none (was: floor 2)"]
        assert company.admin.site_views.get_site("lyon").limits == {}


async def test_a_parent_suggests_the_holders_at_sites_on_request():
    async with Company() as company:
        site = await company.add_site()
        held = await ask(site, 10)
        ann = Administrator(company.parent, "alpha", "ann")
        for query, expected in ("", []), ("&sites=true", [f"{held.id}~lyon"]):
            found = (await ann.send(f"GET /v1/features/cad/check?user=bob{query}")).body
            assert [each["id"] for each in found["holders"]] == expected
