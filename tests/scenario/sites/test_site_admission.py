"""Leases fit what is sold in every class, after a license change and on each day of an outage."""

import pytest
from support.virtual.proved_seats import CUSTOMER
from support.virtual.site_steps import DatedCompany
from support.virtual.sites import TTL_S, ask

pytestmark = pytest.mark.gate


async def test_seats_of_a_replaced_code_do_not_become_another_signers():
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(sold := hq.code(2), hq.code(8, CUSTOMER, expires=company.day(400)))
        lyon = await company.add_office(floor=8)
        await hq.install(sold, hq.code(8, CUSTOMER, pool_key=None), settle_s=3.0)
        assert sum([await company.take_all(pool, hq.pool.key) for pool in (lyon, hq.pool)]) == 2
        assert await company.take_all(lyon) == 8


@pytest.mark.parametrize("is_cut", [False, True])
async def test_a_renewal_with_other_versions_is_shared_out_within_each_version(is_cut):
    async with DatedCompany() as company:
        hq, today = company.hq, company.day(0)
        old = [hq.code(n, version=version, expires=today) for version, n in (("1", 8), ("2", 2))]
        starts = company.day(1) if is_cut else today
        new = [hq.code(n, version=version, starts=starts) for version, n in (("1", 4), ("2", 6))]
        await hq.install(*old)
        sites = [await company.add_office(name, floor=4) for name in ("lyon", "oslo")]
        await hq.install(*(old if is_cut else ()), *new, settle_s=3.0)
        company.cut_links()
        await company.pass_midnight()
        newest = [await company.take_all(pool, version="2") for pool in company.pools]
        assert sum(newest) == 6
        assert [4 - await company.take_all(site) for site in sites] == newest[1:]


@pytest.mark.parametrize(
    ("how", "renewed", "expected"),
    [("follows", 9, [3, 3, 3]), ("replaces", 4, [0, 3, 1]), ("overlaps", 4, [0, 3, 1])],
)
async def test_sites_follow_a_renewal_without_their_link(how, renewed, expected):
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(
            hq.code(20, id="old", expires=company.day(9 if how == "replaces" else 0)),
            hq.code(
                renewed,
                starts=company.day(0 if how == "overlaps" else 1),
                options={"replaces": "old"} if how == "replaces" else {},
            ),
        )
        lyon = await company.add_office(floor=3)
        await company.add_office("oslo", floor=3)
        holder = await company.hold(lyon)
        company.cut_links()
        await company.pass_midnight()
        assert holder.is_valid
        await holder.check_in()
        assert [await company.take_all(pool, hq.pool.key) for pool in company.pools] == expected
        company.cut_links(False)
        await lyon.advance(3 * TTL_S)
        assert all(each.is_valid for each in company.holders)
        assert [company.leased("lyon"), company.leased("oslo")] == expected[1:]


async def test_sites_that_ask_at_the_same_moment_are_not_promised_the_same_seats():
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(old := hq.code(9, expires=company.day(0)))
        sites = [await company.add_office(name, floor=3) for name in ("lyon", "oslo", "pune")]
        await hq.install(old, hq.code(4, starts=company.day(1)), settle_s=3.0)
        company.cut_links()
        await company.pass_midnight()
        assert sorted([await company.take_all(site) for site in sites]) == [0, 1, 3]


async def test_a_renewal_with_a_company_wide_limit_applies_without_the_link():
    async with DatedCompany() as company:
        hq, price = company.hq, {"feature": "sim", "paid_with": "cad", "price": 1}
        renewal = {"starts": company.day(1), "options": {"replaces": "old"}}
        await hq.install(
            hq.code(9), hq.code(None, id="old", **price), hq.code(1, **price, **renewal)
        )
        lyon = await company.add_office(floor=3)
        company.cut_links()
        holder = await company.hold(lyon, feature="sim")
        await company.pass_midnight()
        assert "only the parent" in (await ask(lyon, feature="sim")).detail
        assert holder.is_valid


async def test_a_site_is_not_promised_the_renewal_of_an_offline_seat():
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(hq.code(8, expires=company.day(0)), hq.code(3, starts=company.day(1)))
        await hq.take_offline(3)
        lyon = await company.add_office(floor=4)
        company.cut_links()
        await company.pass_midnight()
        assert await company.take_all(lyon) == 2


@pytest.mark.parametrize("has_same_terms", [False, True])
async def test_each_signer_has_all_its_seats_and_no_more(has_same_terms):
    async with DatedCompany() as company:
        hq, expires = company.hq, None if has_same_terms else company.day(400)
        await hq.install(hq.code(2), hq.code(8, CUSTOMER, expires=expires))
        lyon = await company.add_office()
        assert await company.take_all(lyon, CUSTOMER) == 8
        assert await company.take_all(hq.pool, hq.pool.key, wait=5.0) == 2
        assert await company.take_all(lyon, hq.pool.key) == 0


async def test_a_site_does_not_return_the_seats_of_the_signer_that_it_is_proving():
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(hq.code(2), hq.code(8, CUSTOMER))
        lyon = await company.add_office(floor=3)
        assert await company.take_all(lyon, hq.pool.key) == 2
        assert await company.take_all(hq.pool, hq.pool.key, wait=8.0) == 0


async def test_switching_license_files_frees_no_seats_that_a_site_is_using():
    async with DatedCompany() as company:
        hq, pro = company.hq, {"options": ["edition=pro"]}
        codes = hq.code(8), hq.code(2, options={"edition": "pro"})
        await hq.install(*codes)
        await company.hold(await company.add_office(), 2, **pro)
        await hq.install(codes[0], settle_s=3.0)
        await hq.install(*codes, settle_s=3.0)
        assert await company.take_all(hq.pool, **pro) == 0


async def test_a_superseded_code_proves_no_more_than_it_has_in_all_pools():
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(hq.code(4, id="old"), hq.code(20, CUSTOMER, options={"replaces": "old"}))
        for name in ("lyon", "oslo"):
            await company.add_office(name, floor=3, cap=3)
        company.cut_links()
        assert [await company.take_all(pool, hq.pool.key) for pool in company.pools] == [0, 3, 1]


async def test_a_limit_on_offline_use_ends_only_the_checkouts_under_its_code():
    async with DatedCompany() as company:
        hq, online = company.hq, {"offline": "0"}
        await hq.install(
            hq.code(20),
            hq.code(1, options=online),
            hq.code(None, feature="sim", paid_with="cad", price=1, options=online),
        )
        lyon = await company.add_office(floor=5)
        asked = {}, {"options": ["offline=0"]}, {"feature": "sim"}
        holders = [await company.hold(lyon, **each) for each in asked]
        company.cut_links()
        await lyon.advance(500.0)
        assert all(each.is_valid for each in holders)
        assert [bool(each.warnings) for each in holders] == [False, True, True]
        await lyon.advance(101.0)
        assert [each.is_valid for each in holders] == [True, False, False]
        await lyon.advance(2 * TTL_S)
        assert (await ask(lyon, feature="sim")).code == "not_licensed"
        assert await company.take_all(lyon) == company.leased() - 2
