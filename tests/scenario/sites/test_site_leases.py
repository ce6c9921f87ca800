"""Seats follow demand between a parent and its sites, and a site goes on without its link."""

import asyncio

import pytest
from support.virtual.scenario_helpers import has_recovered
from support.virtual.sites import LEASE_S, TTL_S, Company, ask

from licraft.core.log.commands import AddAllocations
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutsRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.sites import SiteLimitsBody, SiteSettings, SiteWriteOff

MACHINE = ["id.1234", "board.5678"]


@pytest.mark.gate
@pytest.mark.parametrize("servers", [1, 3])
async def test_a_site_leases_seats_for_a_request_and_returns_them_when_they_stay_unused(servers):
    async with Company() as company:
        lyon = await company.add_site(servers=servers)
        assert company.leased() == 0
        began_s = lyon.now()
        holder = await company.hold(lyon, 4, server=lyon.names[-1])
        assert lyon.now() - began_s < 1.0
        assert company.leased() == 5
        await lyon.advance(150.0)
        assert (holder.is_valid, holder.warnings, company.leased()) == (True, [], 5)
        await holder.check_in()
        await lyon.advance(70.0)
        assert company.leased() == 0


async def test_a_site_keeps_its_floor_and_stays_within_its_cap():
    async with Company() as company:
        lyon = await company.add_site(floor=3, cap=5)
        assert company.leased() == 3
        assert (await ask(company.parent, 8, wait=10.0)).code == "no_seats"
        await company.hold(lyon, 5)
        assert "may lease at most 5" in (await ask(lyon)).detail
        assert company.leased() == 5


@pytest.mark.gate
async def test_a_lower_cap_takes_effect_as_seats_are_checked_in():
    async with Company() as company:
        lyon = await company.add_site()
        first, second = await company.hold(lyon, 3), await company.hold(lyon, 3)
        await company.admin.sites.set_limits("lyon", SiteSettings(SiteLimitsBody(0, 3, LEASE_S)))
        await lyon.advance(2 * LEASE_S)
        assert (first.is_valid, second.is_valid, company.leased()) == (True, True, 6)
        await first.check_in()
        await lyon.advance(2.0)
        assert company.leased() == 3


@pytest.mark.gate
@pytest.mark.parametrize("wait", [0.0, 30.0])
@pytest.mark.parametrize("where", ["oslo", "parent"])
async def test_a_request_gets_the_seats_that_lie_unused_at_another_site(where, wait):
    async with Company() as company:
        lyon, oslo = await company.add_site(servers=2), await company.add_site("oslo", servers=2)
        await (await company.hold(lyon, 9)).check_in()
        await company.hold(lyon, 2)
        await lyon.advance(5.0)
        assert company.leased() == 10
        began_s = lyon.now()
        await company.hold(oslo if where == "oslo" else company.parent, 8, server="beta", wait=wait)
        assert lyon.now() - began_s < 2.5


@pytest.mark.gate
async def test_requests_at_several_pools_are_served_in_order_and_none_sits_on_a_part():
    async with Company() as company:
        lyon, oslo = await company.add_site(), await company.add_site("oslo")
        holders = [await company.hold(lyon, 5), await company.hold(oslo, 5, wait=5.0)]
        waiting = []
        for pool in (oslo, company.parent, lyon):
            waiting.append(asyncio.ensure_future(company.hold(pool, 8, wait=39.0)))
            await lyon.advance(3.0)
        assert company.admin.views.get_feature("cad").pool_waiting == 3
        for holder in holders:
            await holder.check_in()
        for place, request in enumerate(waiting):
            await lyon.advance(6.0)
            assert [each.done() for each in waiting] == [n <= place for n in range(3)]
            await request.result().check_in()


async def test_alternatives_get_their_seats_from_the_parent_before_the_client_gives_up():
    async with Company({"pro": 1, "plus": 1, "cad": 1}) as company:
        lyon = await company.add_site()
        for feature in ("pro", "plus"):
            await company.hold(company.parent, feature=feature)
        began_s = lyon.now()
        holder = await company.hold(lyon, feature="pro", alternatives=["plus", "cad"])
        assert holder.seat.feature == "cad"
        assert lyon.now() - began_s < 4.0


async def test_a_request_for_several_features_leases_them_all():
    async with Company({"cad": 5, "sim": 5, "cam": 5}) as company:
        lyon = await company.add_site(servers=2)
        request = CheckoutsRequest({"cad": 5, "sim": 2, "cam": 1}, client=ClientInfo(user="ann"))
        assert (await lyon.checkout_all("beta", request))[0] == 201


async def test_seats_that_a_site_has_retired_stay_leased_because_it_can_add_them_again():
    async with Company() as company:
        lyon = await company.add_site()
        await (await company.hold(lyon, 4)).check_in()
        await lyon.server("alpha").proposer.submit(AddAllocations("cad", -5, ""))
        await lyon.advance(20.0)
        assert lyon.server("alpha").state.table.features["cad"].deployed == 0
        assert company.leased() == 5


async def test_seats_that_a_cut_off_site_never_heard_of_come_back_soon():
    async with Company() as company:
        lyon = await company.add_site(floor=1)
        holder = await company.hold(company.parent, 9)
        waiting = asyncio.ensure_future(ask(lyon, 5, wait=20.0))
        await lyon.advance(2.0)
        lyon.parent_link.is_cut = True
        await holder.check_in()
        await lyon.advance(2.0)
        assert company.leased() == 5
        assert (await waiting).code == "no_seats"
        assert company.leased() == 1


@pytest.mark.gate
async def test_a_site_without_its_link_goes_on_until_the_lease_ends_and_then_recovers():
    async with Company() as company:
        lyon = await company.add_site(servers=3, floor=4)
        holder = await company.hold(lyon, 2)
        lyon.parent_link.is_cut = True
        await lyon.advance(30.0)
        lyon.crash("alpha")
        await lyon.advance(30.0)
        lyon.start("alpha", reboot=True)
        await company.hold(lyon, 2, server="gamma")
        assert "has no contact with acme" in (await ask(lyon, server="beta")).detail
        assert (holder.is_valid, holder.warnings) == (True, [])
        await lyon.advance(40.0)
        assert holder.is_valid
        assert "save your work" in holder.warnings[0]
        await lyon.until(lambda: not holder.is_valid)
        assert company.leased() == 4
        await lyon.advance(1.0)
        denial = await ask(lyon, server="beta")
        assert (denial.status, denial.code, denial.cause) == (403, "not_licensed", "site_lease")
        await lyon.until(lambda: company.leased() == 0, within_s=15.0)
        await (await company.hold(company.parent, 10)).check_in()
        lyon.parent_link.is_cut = False
        await lyon.advance(2 * TTL_S + 10.0)
        await company.hold(lyon, 6, server="beta")


@pytest.mark.gate
@pytest.mark.parametrize(("set_back_s", "granted"), [(0, True), (3600, False)])
async def test_a_site_that_reboots_without_its_link_counts_the_time_that_it_was_off(
    set_back_s, granted
):
    async with Company() as company:
        lyon = await company.add_site(floor=4)
        lyon.parent_link.is_cut, cut_s = True, lyon.now()
        lyon.crash("alpha")
        await lyon.advance(70.0)
        lyon.clocks["alpha"].set_wall(lyon.clocks["alpha"].wall() - set_back_s)
        lyon.start("alpha", reboot=True)
        await lyon.until(lambda: has_recovered(lyon))
        if granted:
            holder = await company.hold(lyon)
            await lyon.until(lambda: not holder.is_valid)
            assert LEASE_S - 5 < lyon.now() - cut_s < LEASE_S
        else:
            assert (await ask(lyon)).status == 503
            lyon.parent_link.is_cut = False
            await lyon.advance(15.0)
            await company.hold(lyon)


@pytest.mark.gate
async def test_a_wall_clock_that_jumps_does_not_end_or_extend_a_lease():
    async with Company() as company:
        lyon = await company.add_site(floor=1)
        holder = await company.hold(lyon)
        lyon.parent_link.is_cut, clock = True, lyon.clocks["alpha"]
        clock.set_wall(clock.wall() + 10**6)
        await lyon.advance(LEASE_S - 20)
        assert holder.is_valid
        clock.set_wall(clock.wall() - 2 * 10**6)
        await lyon.advance(21.0)
        assert not holder.is_valid


@pytest.mark.gate
async def test_the_site_moves_on_when_a_server_of_the_parent_fails():
    async with Company({"cad": 30}, servers=3) as company:
        lyon = await company.add_site()
        holder = await company.hold(lyon, 2)
        for name in company.parent.names:
            company.parent.crash(name)
            await lyon.advance(LEASE_S)
            await (await company.hold(lyon, 9, wait=10.0)).check_in()
            company.parent.start(name)
            await lyon.advance(15.0)
        assert holder.is_valid


@pytest.mark.gate
async def test_a_smaller_license_reaches_the_site_and_nobody_loses_a_seat():
    async with Company() as company:
        lyon = await company.add_site(floor=8)
        holder = await company.hold(lyon, 6)
        await company.parent.install({"cad": 4})
        await lyon.advance(5.0)
        assert (await ask(lyon)).code == "no_seats"
        assert (holder.is_valid, company.leased()) == (True, 6)
        await holder.check_in()
        await lyon.advance(40.0)
        assert company.leased() == 4


async def test_offline_seats_and_bookings_end_with_the_lease():
    async with Company() as company:
        lyon = await company.add_site(lease=7200)
        server, ann = lyon.server("alpha"), ClientInfo(user="ann", host="lap1")
        status, seat = await server.take_offline(OfflineRequest("cad", "lap1", MACHINE, client=ann))
        assert status == 201
        assert "this site's lease" in seat.shortened
        assert 7100 < server.state.pool_held["lap1"].until_s - server.state.time_s <= 7200
        longer = OfflineRequest("cad", "lap2", MACHINE, seconds=7300.0, client=ann)
        assert "this site's lease" in (await server.take_offline(longer))[1].detail
        _, denial = await server.book(BookingRequest("1", {"cad": 1}, 7300.0, client=ann))
        assert denial.cause == "site_lease"
        assert (await server.book(BookingRequest("1", {"cad": 1}, 3600.0, client=ann)))[0] == 201


async def test_a_shorter_lease_does_not_free_seats_that_are_offline_at_the_site():
    async with Company() as company:
        lyon = await company.add_site(lease=7200, cap=1)
        await lyon.server("alpha").take_offline(OfflineRequest("cad", "lap1", MACHINE))
        await company.admin.sites.set_limits("lyon", SiteSettings(SiteLimitsBody(lease=20, cap=1)))
        await lyon.advance(10.0)
        lyon.parent_link.is_cut = True
        await lyon.advance(100.0)
        assert company.leased() == 1


@pytest.mark.gate
async def test_a_site_that_was_written_off_by_mistake_keeps_seats_that_are_still_free():
    async with Company() as company:
        lyon = await company.add_site()
        holder = await company.hold(lyon, 4)
        await company.admin.sites.write_off("lyon", SiteWriteOff())
        await lyon.advance(2 * LEASE_S)
        assert (holder.is_valid, company.leased()) == (True, 5)


@pytest.mark.gate
async def test_a_revoked_site_keeps_its_seats_until_the_lease_ends():
    async with Company() as company:
        lyon = await company.add_site(floor=2)
        await company.admin.sites.revoke("lyon")
        await lyon.advance(10.0)
        assert "revoked" in lyon.server("alpha").state.uplink.error
        assert "may still hold" in (await company.admin.sites.remove("lyon")).detail
        holder = await company.hold(lyon)
        await lyon.advance(LEASE_S + 10.0)
        assert (holder.is_valid, company.leased()) == (False, 0)
        assert (await company.admin.sites.remove("lyon")).site == "lyon"


async def test_only_an_empty_pool_becomes_a_site_and_it_takes_no_license_of_its_own():
    async with Company() as company:
        lyon, other = await company.add_site(), await company.start_pool()
        await other.install({"sim": 1})
        file = lyon.parent_link.file
        assert "must be a new pool" in (await other.server("alpha").admin.sites.join(file)).detail
        assert "parent pool itself" in (await company.admin.sites.join(file)).detail
        admin = lyon.server("alpha").admin
        denial = await admin.change_handlers.install_license(lyon.license_text({"sim": 1}))
        assert "install the license in the parent pool" in denial.detail
        assert "cannot have sites" in (await admin.sites.add("nice", SiteSettings())).detail
