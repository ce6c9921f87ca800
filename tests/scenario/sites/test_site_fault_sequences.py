"""Sequences of faults in which the simulation of sites has found a bug."""

import asyncio

import pytest
from support.virtual.named_users import install, sign
from support.virtual.site_steps import DELAY_S, enqueue, set_policy
from support.virtual.sites import LEASE_S, Company, ask, back_up, restore

from licraft.core.log.commands import Borrow, InstallLicense
from licraft.core.seats.borrow_types import BorrowReason
from licraft.licensing.license_file import parse_license_file
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.problems import Problem

pytestmark = pytest.mark.gate


async def test_an_offline_request_that_waits_at_one_server_ends_if_its_retry_succeeds_at_another():
    async with Company({}) as company:
        codes = {"count": 3}, {"count": 3, "options": {"gpu": "yes"}}
        await install(company.parent, *(sign(company.parent, **fields) for fields in codes))
        lyon = await company.add_site(servers=3, floor=4)
        request = OfflineRequest("cad", "trip", ["id.1234", "board.5678"], seconds=60.0)
        lyon.engine("gamma").lag_s = 0.5
        retry = asyncio.ensure_future(lyon.server("alpha").take_offline(request))
        await lyon.advance(0.1)
        status, seat = await lyon.server("gamma").take_offline(request)
        assert (status, seat.id) == (200, (await retry)[1].id)


async def test_a_step_is_told_to_retry_if_its_booking_ends_while_it_takes_the_seats():
    async with Company() as company:
        parent, ann = company.parent, ClientInfo(user="ann")
        await parent.server("alpha").book(BookingRequest("job", {"cad": 1}, client=ann))
        await parent.advance(1.0)
        parent.engine("beta").lag_s = 0.5
        await parent.server("alpha").clients.bookings.end("job")
        step = CheckoutRequest("cad", client=ann, booking="job")
        assert (await parent.checkout("beta", step))[0] in (201, 503)


async def test_a_booking_that_has_waited_for_its_seats_does_not_outlast_the_lease():
    async with Company() as company:
        lyon = await company.add_site(floor=1, cap=1)
        holder, server = await company.hold(lyon), lyon.server("alpha")
        lyon.parent_link.is_cut = True
        request = BookingRequest("job", {"cad": 1}, LEASE_S - 30.0, wait=60.0)
        booking = asyncio.ensure_future(server.book(request))
        await lyon.advance(40.0)
        await holder.check_in()
        assert (await booking)[0] == 403
        await company.hold(lyon)


async def test_the_leader_does_not_keep_trying_to_lend_while_too_many_seats_are_in_use():
    async with Company({"cad": 4}, servers=3) as company:
        parent = company.parent
        await company.hold(parent, 2)
        await company.hold(parent, 2, server="beta")
        await parent.advance(1.0)
        borrow = Borrow("beta:1:99", "cad", "beta", 1, 1, BorrowReason.REQUEST, since=0, hold=True)
        smaller = parse_license_file(parent.license_text({"cad": 3}), [parent.key.public])
        index = parent.log.index
        parent.engine("beta").lag_s = 1.5  # It withdraws the borrow, for which no request waits.
        parent.engine("alpha").lag_s = 0.2  # The leader lends only after the license has shrunk.
        borrowing = parent.server("beta").proposer.submit(borrow)
        await parent.advance(0.05)
        await parent.server("gamma").proposer.submit(InstallLicense(smaller))
        parent.engine("alpha").lag_s = 0.0
        await borrowing
        assert parent.log.index < index + 20


async def test_a_site_whose_floor_is_its_cap_exchanges_seats_for_those_that_a_request_needs():
    async with Company({}) as company:
        codes = {"count": 5}, {"count": 2, "options": {"gpu": "yes"}}
        await install(company.parent, *(sign(company.parent, **fields) for fields in codes))
        lyon = await company.add_site(floor=2, cap=2)
        await lyon.advance(5.0)
        for user in ("ann", "bob"):
            await company.hold(lyon, user=user, options=["gpu=yes"], wait=10.0)


@pytest.mark.parametrize("servers", [1, 3])
@pytest.mark.parametrize("floor", [0, 10])
@pytest.mark.parametrize("is_contested", [False, True])
async def test_a_site_at_its_cap_exchanges_seats_for_all_waiting_requests_at_once(
    servers, floor, is_contested
):
    async with Company({}) as company:
        counts = {"no": 300, "yes": 30, "large": 1}
        codes = (sign(company.parent, count=n, options={"gpu": gpu}) for gpu, n in counts.items())
        await install(company.parent, *codes)
        await company.hold(company.parent, options=["gpu=large"])
        lyon = await company.add_site(servers=servers, floor=floor, cap=30)
        holder = await company.hold(lyon, count=30, options=["gpu=no"], wait=10.0)
        await holder.check_in()
        if is_contested:
            await enqueue(company, company.parent, options=["gpu=large"])
        await lyon.advance(2.0)
        await asyncio.gather(
            *(
                company.hold(lyon, server=server, options=["gpu=yes"], wait=5.0)
                for server in lyon.names * (30 // servers)
            )
        )


@pytest.mark.sweep(6)
@pytest.mark.parametrize("floor", [0, 2, 6])
@pytest.mark.parametrize(("servers", "cap", "count"), [(1, 6, 1), (3, 6, 1), (1, 6, 2), (1, 20, 5)])
@pytest.mark.parametrize("is_contested", [False, True])
async def test_requests_for_a_sold_out_edition_do_not_hold_up_others(
    floor, servers, cap, count, is_contested
):
    async with Company({}) as company:
        codes = (sign(company.parent, count=10, options={"gpu": gpu}) for gpu in ("no", "yes"))
        await install(company.parent, *codes)
        await company.hold(company.parent, count=10, options=["gpu=yes"])
        lyon = await company.add_site(servers=servers, floor=floor, cap=cap)
        holder = await company.hold(lyon, count=6, options=["gpu=no"], wait=10.0)
        await holder.check_in()
        if is_contested:
            await enqueue(company, company.parent, options=["gpu=yes"])
        for server in lyon.names * (6 // servers):
            await enqueue(company, lyon, server=server, count=count, options=["gpu=yes"])
        await company.hold(lyon, count=4, options=["gpu=no"])


@pytest.mark.parametrize("where", ["parent", "site", "site without a link"])
async def test_of_two_sold_out_editions_the_one_that_is_checked_in_is_served(where):
    async with Company({}) as company:
        codes = (sign(company.parent, count=2, options={"gpu": gpu}) for gpu in ("no", "yes"))
        await install(company.parent, *codes)
        lyon = await company.add_site()
        await company.hold(company.parent, count=2, options=["gpu=yes"])
        await company.hold(company.parent, options=["gpu=no"])
        holder = await company.hold(
            company.parent if where == "parent" else lyon, options=["gpu=no"]
        )
        await enqueue(company, lyon, count=2, options=["gpu=yes"])
        later = await enqueue(company, lyon, options=["gpu=no"])
        await lyon.advance(10.0)
        lyon.parent_link.is_cut = where == "site without a link"
        await holder.check_in()
        await lyon.advance(7.0 if lyon.parent_link.is_cut else DELAY_S)
        assert later.result().seat.count == 1


@pytest.mark.parametrize("obstacle", ["cap", "reservation"])
async def test_a_floor_of_two_editions_is_exchanged_for_a_proof_of_two_seats(obstacle):
    async with Company({}) as company:
        parent = company.parent
        await install(
            parent,
            *(sign(parent, count=3, options={"gpu": gpu}) for gpu in ("no", "yes")),
        )
        if obstacle == "reservation":
            await set_policy(company, "reserve: cad, for: boss, seats: 4")
        lyon = await company.add_site(floor=2, cap=2 if obstacle == "cap" else 6)
        await lyon.advance(5.0)
        holder = await company.hold(lyon, count=2, nonce="3.1")
        assert holder.seat.proof


async def test_idle_seats_at_another_site_are_recalled_for_a_proof_of_two_seats():
    async with Company({}, servers=1) as company:
        codes = (sign(company.parent, count=2, options={"gpu": gpu}) for gpu in ("no", "yes"))
        await install(company.parent, *codes)
        oslo = await company.add_site("oslo", cap=2)
        for holder in [await company.hold(oslo, options=[f"gpu={gpu}"]) for gpu in ("no", "yes")]:
            await holder.check_in()
        lyon = await company.add_site(cap=2)
        assert (await company.hold(lyon, count=2, nonce="3.1", wait=10.0)).seat.proof


@pytest.mark.parametrize("freed", ["no", "yes"])
async def test_a_proof_of_two_seats_gets_whichever_code_is_free_first(freed):
    async with Company({}, servers=1) as company:
        parent = company.parent
        await install(parent, *(sign(parent, count=2, options={"gpu": g}) for g in ("no", "yes")))
        busy = {gpu: await company.hold(parent, options=[f"gpu={gpu}"]) for gpu in ("no", "yes")}
        lyon = await company.add_site()
        for holder in [await company.hold(lyon, options=[f"gpu={gpu}"], wait=10.0) for gpu in busy]:
            await holder.check_in()
        request = asyncio.ensure_future(company.hold(lyon, count=2, nonce="3.1", wait=10.0))
        await parent.advance(4)
        await busy[freed].check_in()
        assert (await request).seat.proof


async def test_a_leveled_product_does_not_count_toward_a_new_cap_after_its_sites_lease():
    async with Company({}, servers=1) as company:
        parent = company.parent
        price = {"price": 5, "level": "user"}
        units = sign(parent, count=20)
        post = sign(parent, feature="post", paid_with="cad", price=8, level="user")
        await install(parent, units, post, sign(parent, feature="mesh", paid_with="cad", **price))
        lyon = await company.add_site()
        for feature in ("post", "mesh"):
            await company.hold(lyon, feature=feature, wait=10.0)
        await parent.advance(60)
        lyon.parent_link.is_cut = True
        await parent.advance(400)
        capped = sign(parent, feature="mesh", paid_with="cad", count=1, **price)
        await install(parent, units, post, capped)
        assert (await company.hold(parent, user="bob", feature="mesh", wait=10.0)).is_valid


@pytest.mark.parametrize(("cap", "is_announced"), [(2, True), (3, False)])
async def test_a_floor_that_fills_the_cap_is_announced(cap, is_announced):
    async with Company({}) as company:
        codes = (sign(company.parent, count=2, options={"gpu": gpu}) for gpu in ("no", "yes"))
        await install(company.parent, *codes)
        await company.add_site(floor=2, cap=cap)
        view = await company.admin.site_views.get_site_with_exceptions("lyon")
        assert ("if the floor equals the cap" in str(view.exceptions)) == is_announced
        assert "need more seats than the cap" in str(view.exceptions)


@pytest.mark.parametrize("has_rebooted", [False, True])
async def test_a_clock_that_is_set_back_without_a_quorum_does_not_extend_the_lease(has_rebooted):
    async with Company() as company:
        lyon = await company.add_site(servers=2, floor=2)
        lyon.parent_link.is_cut = True
        lyon.crash("beta")
        if has_rebooted:
            lyon.crash("alpha")
            lyon.start("alpha", reboot=True)
        await lyon.advance(LEASE_S + 20.0)
        assert company.leased() == 0
        lyon.clocks["alpha"].set_wall(lyon.clocks["alpha"].wall() - LEASE_S)
        await lyon.advance(2.0)
        lyon.crash("alpha")
        for name in lyon.names:
            lyon.start(name, reboot=True)
        await lyon.until(lyon.serving)
        await lyon.advance(1.0)
        assert (await ask(lyon)).code == "not_licensed"


@pytest.mark.parametrize("has_lapsed", [False, True])
async def test_a_restored_parent_does_not_offer_seats_that_have_since_moved_to_another_site(
    has_lapsed,
):
    async with Company({"cad": 4}) as company:
        lyon, oslo = await company.add_site(), await company.add_site("oslo")
        holder = await company.hold(lyon, 4)
        backup = back_up(company.parent)
        lyon.parent_link.is_cut = has_lapsed
        await holder.check_in()
        await lyon.advance(LEASE_S + 20.0)
        holder = await company.hold(oslo, 4)
        await oslo.advance(1.0)
        lyon.parent_link.is_cut = oslo.parent_link.is_cut = True
        company.parent = await restore(company, company.parent, backup)
        asking = asyncio.ensure_future(ask(lyon, 4, wait=30.0))
        await lyon.advance(1.0)
        lyon.parent_link.parent, lyon.parent_link.is_cut = company.parent, False
        assert isinstance(await asking, Problem)
        await lyon.advance(20.0)
        assert isinstance(await ask(lyon), Problem)
        assert holder.is_valid
