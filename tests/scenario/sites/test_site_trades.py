"""A booked, lingering or replaced seat changes its code at a site that can lease no more."""

import asyncio
from contextlib import asynccontextmanager
from datetime import date

import pytest
from support.virtual.site_steps import enqueue, license, set_policy
from support.virtual.sites import Company, ask

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo

BASIC = {"options": ["edition=basic"]}
PRO = {"options": ["edition=pro"]}
NEWER = {"version": "2"}


def versions(**options):
    return [
        {"count": 5, "version": "1", "options": options},
        {"count": 3, "version": "2", "options": options},
    ]


def editions(**options):
    return [
        {"count": 5, "options": {"edition": "basic", **options}},
        {"count": 3, "options": {"edition": "pro", **options}},
    ]


@asynccontextmanager
async def site_with(codes, **limits):
    async with Company({}, servers=1) as company:
        await license(company, *codes)
        yield company, await company.add_site(lease=7200, **limits)


async def book(site, count=1):
    request = BookingRequest("job", {"cad": count}, 3600.0, client=ClientInfo("job", "ann", "ws1"))
    status, answer = await site.server("alpha").book(request)
    assert status == 201, answer
    await site.advance(1.0)


async def reserve_the_rest(company):
    await set_policy(company, "reserve: cad, for: bob, seats: 7")


@pytest.mark.parametrize(("codes", "asked"), [(versions, NEWER), (editions, PRO)])
@pytest.mark.parametrize("limits", [{"cap": 3}, {"cap": 3, "floor": 3, "servers": 2}])
async def test_steps_get_their_booked_seats_at_the_cap(codes, asked, limits):
    async with site_with(codes(), **limits) as (company, lyon):
        await book(lyon, 3)
        await asyncio.gather(*(company.hold(lyon, n, booking="job", **asked) for n in (2, 1)))
        assert (await ask(lyon)).code == "no_seats"
        assert company.leased() == 3
        assert (await ask(company.parent, **asked)).code == "no_seats"
        await company.hold(company.parent, 5)


@pytest.mark.parametrize(("codes", "asked"), [(versions, NEWER), (editions, PRO)])
@pytest.mark.parametrize("lingers", [False, True])
async def test_a_lingering_or_replaced_seat_changes_its_code_at_the_cap(codes, asked, lingers):
    async with site_with(codes(linger="1h") if lingers else codes(), cap=1) as (company, lyon):
        old = await company.hold(lyon)
        if lingers:
            await old.check_in()
        await company.hold(lyon, instead_of=None if lingers else old.token, **asked)
        await lyon.advance(2.0)
        assert company.leased() == 1


@pytest.mark.parametrize("rest", ["in use", "awaited", "reserved"])
async def test_a_step_gets_a_newer_version_though_the_parent_has_no_seat_to_lease(rest):
    async with site_with(versions()) as (company, lyon):
        await book(lyon)
        if rest == "reserved":
            await set_policy(company, "reserve: cad, for: bob, seats: 7")
        else:
            await company.hold(company.parent, 7)
        if rest == "awaited":
            await enqueue(company, company.parent)
        await company.hold(lyon, booking="job", **NEWER)
        assert company.leased() == 1


@pytest.mark.parametrize(("codes", "asked"), [(versions, NEWER), (editions, PRO)])
async def test_a_step_waits_for_a_sold_out_code(codes, asked):
    async with site_with(codes(), cap=1) as (company, lyon):
        await book(lyon)
        holder = await company.hold(company.parent, 3, **asked)
        step = await enqueue(company, lyon, booking="job", **asked)
        await lyon.advance(8.0)
        assert not step.done()
        await holder.check_in()
        await asyncio.wait_for(step, 2.0)


@pytest.mark.parametrize("rest", ["reserved", "awaited"])
@pytest.mark.parametrize("limits", [{}, {"cap": 1, "servers": 2}])
async def test_steps_change_their_edition_though_all_other_seats_are_reserved(rest, limits):
    async with site_with(editions(), **limits) as (company, lyon):
        await book(lyon)
        await reserve_the_rest(company)
        if rest == "awaited":
            await enqueue(company, company.parent)
        for asked in (PRO, BASIC):
            step = await company.hold(lyon, booking="job", **asked)
            assert company.leased() == 1
            await step.check_in()
            await lyon.advance(1.0)


@pytest.mark.parametrize("lingers", [False, True])
async def test_an_idle_seat_changes_its_edition_beside_a_running_program(lingers):
    async with site_with(editions(linger="1h"), cap=2, servers=2) as (company, lyon):
        await company.hold(lyon, user="cy", **BASIC)
        if lingers:
            await (await company.hold(lyon, **BASIC)).check_in()
        else:
            await book(lyon)
        await set_policy(company, "reserve: cad, for: bob, seats: 6")
        await company.hold(lyon, booking=None if lingers else "job", **PRO)
        assert (await ask(company.parent, 5, user="bob", **BASIC)).code == "no_seats"
        await company.hold(company.parent, 4, user="bob", **BASIC)


@pytest.mark.parametrize("lingers", [False, True])
@pytest.mark.parametrize("lost", ["suspension", "move"])
async def test_a_lost_response_to_a_trade_costs_no_reserved_seat_and_no_edition(lost, lingers):
    async with site_with(editions(linger="1h") if lingers else editions(), cap=1) as (
        company,
        lyon,
    ):
        own = {} if lingers else {"booking": "job"}
        if lingers:
            await (await company.hold(lyon, **BASIC)).check_in()
        else:
            await book(lyon)
        await reserve_the_rest(company)
        leases = company.parent.server("alpha").state.sites["lyon"].leases
        (old,) = leases
        lyon.parent_link.delay_s = 0.3
        request = asyncio.ensure_future(ask(lyon, wait=10.0, **own, **PRO))
        await lyon.until(lambda: old not in leases if lost == "move" else not leases[old].offered)
        lyon.parent_link.is_cut = True
        request.cancel()
        await lyon.advance(2.0)
        basic = 5 if lost == "move" else 4
        await company.hold(company.parent, basic, user="bob", **BASIC)
        await company.hold(company.parent, 7 - basic, user="bob", **PRO)
        assert not isinstance(await ask(lyon, **own, **PRO), Authorization)
        assert isinstance(await ask(lyon, **own, **BASIC), Authorization) == (lost == "suspension")
        if lost == "move":
            lyon.parent_link.is_cut = False
            await lyon.advance(20.0)
            assert not isinstance(await ask(lyon, **own, **BASIC), Authorization)
            await company.hold(lyon, **own)


@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("limits", [{}, {"cap": 1}])
async def test_a_booking_gets_its_seat_back_if_the_step_gives_up_during_a_trade(limits, is_moved):
    async with site_with(editions(), **limits) as (company, lyon):
        await book(lyon)
        await reserve_the_rest(company)
        leases = company.parent.server("alpha").state.sites["lyon"].leases
        (old,) = leases
        lyon.parent_link.delay_s = 0.3
        step = asyncio.ensure_future(ask(lyon, booking="job", wait=10.0, **PRO))
        await lyon.until(lambda: old not in leases if is_moved else not leases[old].offered)
        step.cancel()
        lyon.parent_link.delay_s = 0.0
        await lyon.advance(5.0)
        await company.hold(lyon, booking="job", **BASIC)
        await company.hold(company.parent, 7, user="bob")


@pytest.mark.parametrize("id", ["first", "lingering.first"])
async def test_the_seat_of_a_running_program_is_not_suspended_for_a_trade(id):
    async with site_with(editions(), cap=1) as (company, lyon):
        request = CheckoutRequest("cad", id=id, client=ClientInfo("app", "ann", "ws1"), **BASIC)
        _, old = await lyon.checkout("alpha", request)
        await reserve_the_rest(company)
        assert not isinstance(await ask(lyon, instead_of=old.token, **PRO), Authorization)
        assert (await ask(company.parent, 5, user="bob", **BASIC)).code == "no_seats"


async def test_a_trade_leaves_a_reserved_version_alone():
    async with site_with(versions(), cap=1) as (company, lyon):
        await book(lyon)
        await set_policy(company, "reserve: cad, for: bob, seats: 3, version: '2'")
        assert not isinstance(await ask(lyon, booking="job", **NEWER), Authorization)


@pytest.mark.parametrize("is_answer_lost", [False, True])
async def test_an_unused_trade_exceeds_no_edition_and_is_undone(is_answer_lost):
    async with site_with(editions(), cap=1) as (company, lyon):
        await book(lyon)
        lyon.parent_link.delay_s = 0.3
        step = asyncio.ensure_future(ask(lyon, booking="job", wait=10.0, **PRO))
        await lyon.until(lambda: company.leased() == 2)
        step.cancel()
        if is_answer_lost:
            lyon.parent_link.is_cut = True
            await company.hold(lyon, booking="job", **BASIC)
            assert (await ask(company.parent, 5, **BASIC)).code == "no_seats"
            lyon.parent_link.is_cut = False
        await lyon.until(lambda: company.leased() == 1)
        await company.hold(company.parent, 3, **PRO)


@pytest.mark.parametrize("floor", [1, 2])
async def test_a_site_at_its_cap_collects_units_that_one_proof_can_cover(floor):
    codes = [
        {"count": 4, "expires": date(2100, 1, 1)},
        {"count": 4, "max_ttl": 30},
        {"feature": "flow", "paid_with": "cad", "price": 2, "level": ["user"]},
    ]
    async with site_with(codes, floor=floor, cap=2) as (company, lyon):
        nonce = f"4.1.{company.parent.key.public.fingerprint}"
        await company.hold(lyon, feature="flow", nonce=nonce)


async def test_a_site_does_not_exchange_the_renewed_seat_of_a_running_edition():
    async with site_with(editions(), floor=3) as (company, lyon):
        await company.hold(lyon, **PRO)
        await license(company, *editions(offline="60d"))
        await company.hold(company.parent, 2, wait=5.0, **PRO)
        assert (await ask(company.parent, wait=5.0, **PRO)).code == "no_seats"
