"""Restores, leader changes, slow links and odd messages, while a site is busy with other things."""

import asyncio
import dataclasses

import pytest
from support.virtual.site_steps import (
    DatedCompany,
    assert_served_in_order,
    enqueue,
    join,
    license,
    send,
    set_policy,
    sites_of,
    state_of,
)
from support.virtual.sites import LEASE_S, Company, ask, back_up, restore

from licraft.core.log.commands import RenewSite
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.sites import SiteSettings, SiteWriteOff
from licraft.server.health.site_alerts import site_alerts
from licraft.server.sites.operations import ListHolders


@pytest.mark.gate
@pytest.mark.parametrize("was_displaced", [False, True])
async def test_a_refused_pool_cannot_report_for_the_site_after_a_restore(was_displaced):
    async with Company(servers=1) as company:
        file = await company.admin.sites.add("lyon", SiteSettings())
        lyon, twin = await company.start_pool(), await company.start_pool()
        if was_displaced:
            await join(company, twin, file)
        backup = back_up(company.parent)
        await join(company, lyon, file, replace=True)
        if not was_displaced:
            await join(company, twin, file)
        holder = await company.hold(lyon, 8)
        await twin.until(lambda: state_of(twin) == "superseded")
        lyon.parent_link.is_cut = True
        company.parent = await restore(company, company.parent, backup)
        lyon.parent_link.parent = twin.parent_link.parent = company.parent
        await twin.advance(15.0)
        assert (await ask(company.parent, 3)).code == "no_seats"
        lyon.parent_link.is_cut = False
        await lyon.advance(45.0)
        assert (state_of(lyon), state_of(twin)) == ("connected", "superseded")
        assert holder.is_valid


@pytest.mark.gate
@pytest.mark.parametrize("is_in_backup", [False, True])
async def test_a_restored_parent_respects_the_renewal_that_a_site_was_promised(is_in_backup):
    async with DatedCompany() as company:
        hq = company.hq
        await hq.install(old := hq.code(9, expires=company.day(0)))
        lyon = await company.add_office(floor=3)
        saved = back_up(company.parent)[0]
        await hq.install(old, hq.code(4, starts=company.day(1)), settle_s=3.0)
        later, *rest = back_up(company.parent)
        company.cut_links()
        backup = later if is_in_backup else saved, *rest
        new = await restore(company, company.parent, backup, wall_believed_after_s=0)
        company.parent = company.pools[0] = lyon.parent_link.parent = new
        await company.pass_midnight()
        assert [await company.take_all(pool) for pool in company.pools] == [0, 3]
        company.cut_links(False)
        await lyon.advance(40.0)
        assert [await company.take_all(pool) for pool in company.pools] == [1, 0]
        assert all(each.is_valid for each in company.holders)


async def test_a_clock_jump_does_not_end_the_protection_of_a_removed_price():
    async with DatedCompany() as company:
        hq = company.hq
        price = hq.code(None, feature="gui", paid_with="cad", price=1, no_write_off=True)
        await hq.install(units := hq.code(4), price)
        await company.add_site(floor=2)
        company.cut_links()
        await hq.install(units)
        await company.pass_midnight()
        await company.admin.sites.write_off("lyon", SiteWriteOff())
        assert company.leased() == 2


@pytest.mark.gate
async def test_requests_keep_their_places_when_the_sites_leader_dies():
    async with Company({"cad": 1}, 1) as company:
        lyon, parent = await company.add_site(servers=3), company.parent
        one, two = (name for name in lyon.names if name != lyon.leader)
        holder = await company.hold(parent)
        places = [(lyon, one), (parent, "alpha"), (lyon, two), (parent, "alpha")]
        requests = [await enqueue(company, pool, server=server) for pool, server in places]
        lyon.crash(lyon.leader)
        await lyon.advance(15.0)
        await assert_served_in_order(holder, requests)


@pytest.mark.parametrize("delay_s", [0.4, 1.5])
async def test_seats_cross_a_slow_link_in_both_directions(delay_s):
    async with Company({"cad": 1}, 1) as company:
        lyon, parent = await company.add_site(), company.parent
        holder = await company.hold(parent)
        lyon.parent_link.delay_s = delay_s
        first, second = [await enqueue(company, pool) for pool in (lyon, parent)]
        await lyon.advance(6 * delay_s)
        await holder.check_in()
        await (await first).check_in()
        assert (await second).is_valid


async def test_a_turn_survives_a_renewal_that_must_be_committed_again():
    async with Company({"cad": 1}, 1) as company:
        lyon, parent = await company.add_site(), company.parent
        holder = await company.hold(parent)
        requests = [await enqueue(company, pool) for pool in (lyon, parent)]
        proposer, seen = parent.server("alpha").proposer, set()
        submit = proposer.submit

        def fail_each_renewal_once(command):
            if isinstance(command, RenewSite) and command.serial not in seen:
                seen.add(command.serial)
                command = dataclasses.replace(command, base=-1)
            return submit(command)

        proposer.submit = fail_each_renewal_once
        await assert_served_in_order(holder, requests)


async def test_queued_requests_do_not_take_a_site_beyond_its_cap():
    async with Company(servers=1) as company:
        lyon = await company.add_site(floor=2, cap=2)
        lyon.parent_link.is_cut = True
        (id,) = lyon.server("alpha").state.uplink.leases["cad"].seats
        for n in range(4):
            report = {"holds": {id: 10}, "queue": [{"ticket": str(n), "classes": [id], "count": 2}]}
            assert await send(lyon, serial=10**6 + n, features={"cad": report}) == 200
        assert company.leased() == 2


async def test_impossible_requests_of_a_site_block_nobody():
    async with Company(servers=1) as company:
        lyon = await company.add_site(floor=1)
        lyon.parent_link.is_cut = True
        (id,) = lyon.server("alpha").state.uplink.leases["cad"].seats
        queue = [
            {"ticket": "", "classes": classes, "count": count, "priority": 1, "waited_s": 1e9}
            for classes, count in (([id], 11), ([id], 0), ([], 1), (["0" * 12], 1))
        ]
        assert await send(lyon, features={"cad": {"queue": queue}}) == 200
        await company.hold(company.parent, 10)


async def test_a_flood_of_new_pools_is_limited_and_leaves_the_site_connected():
    async with Company(servers=1) as company:
        lyon, state = await company.add_site(), company.parent.server("alpha").state
        before = state.index
        statuses = await asyncio.gather(*(send(lyon, instance=f"{n:012}") for n in range(200)))
        assert statuses.count(429) > 100 > state.index - before
        await company.hold(lyon)


@pytest.mark.gate
@pytest.mark.parametrize("code", [{"count": 10}, {"uncounted": True}])
async def test_a_leaving_site_survives_a_failover_and_then_raises_no_alert(code):
    async with Company({}, servers=1) as company:
        await license(company, code)
        lyon = await company.add_site(servers=3)
        holder = await company.hold(lyon, 2, server="gamma")
        await sites_of(lyon).leave()
        await lyon.advance(2.0)
        lyon.crash("gamma")
        await lyon.advance(30.0)
        assert holder.is_valid
        assert company.admin.site_views.get_site("lyon").state == "connected"
        await holder.check_in()
        await lyon.advance(LEASE_S / 2)
        assert state_of(lyon) == company.admin.site_views.get_site("lyon").state == "left"
        assert list(site_alerts(company.parent.server("alpha").state)) == []
        assert (await company.admin.company.list_checkouts(ListHolders())).unreached == []
        await join(company, lyon, lyon.parent_link.file)
        assert company.admin.site_views.get_site("lyon").state == "connected"


@pytest.mark.parametrize(("prefer", "denials"), [("referral", 0), ("", 1)])
async def test_a_request_that_goes_on_waiting_at_the_parent_is_no_denial(prefer, denials):
    async with Company(servers=1) as company:
        lyon = await company.add_site()
        await set_policy(company, "limit: cad, for: everyone, together: 5")
        server = lyon.server("alpha")
        request = CheckoutRequest("cad", wait=5.0, client=ClientInfo("c-1", "ann"))
        outcome = server.clients.referrals.apply_preference(server.checkout, request, prefer)
        assert (outcome if isinstance(outcome, tuple) else await outcome)[1].use_parent
        await lyon.advance(5.0)
        assert len(server.activity.denials.recent) == denials
