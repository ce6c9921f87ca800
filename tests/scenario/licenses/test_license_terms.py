"""A seat is granted under one license code, and has the terms that the vendor signed in it."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from support.virtual.proved_seats import CUSTOMER, DAY_S, Site

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import ClientInfo
from licraft.schema.offline import OfflineRenewal
from licraft.testing import InProcessPool

BASIC, PRO, TRIAL = ({"edition": name} for name in ("basic", "pro", "trial"))
ASK_PRO = ["edition=pro"]


@asynccontextmanager
async def open_site(**settings):
    async with InProcessPool(wall_believed_after_s=0.0, tick_s=0.1, **settings) as pool:
        yield Site(pool)


def editions(applications):
    return Counter(each.edition for each in applications if each.is_licensed)


def in_days(site, days):
    return site.state.pool_day + timedelta(days=days)


async def renew_twice(site, applications):
    """The first heartbeat may only count a seat under its new code; the second delivers that."""
    for _ in range(2):
        for each in applications:
            await each.heartbeat()
        await site.pool.advance(1.0)


@pytest.mark.parametrize("proof", [0, 2, 3])
async def test_one_pro_seat_does_not_make_the_basic_seats_pro(proof):
    async with open_site() as site:
        await site.install(site.code(5, options=BASIC), site.code(1, options=PRO))
        started = await asyncio.gather(*(site.start(proof=proof) for _ in range(9)))
        assert editions(started) == {"basic": 5, "pro": 1}


@pytest.mark.parametrize("proof", [0, 3])
async def test_a_request_for_an_option_waits_for_that_code_and_blocks_no_other(proof):
    async with open_site() as site:
        await site.install(site.code(2, options=BASIC), site.code(1, options=PRO))
        first = await site.start(proof=proof, options=ASK_PRO)
        refused = await site.start(proof=proof, options=ASK_PRO)
        assert refused.denial.detail == "cad: none left, 1 of 1 seat for edition=pro is in use"
        waiting = asyncio.ensure_future(site.start(proof=proof, options=ASK_PRO, wait=20))
        await site.pool.advance(2.0)
        assert (await site.start(proof=proof)).edition == "basic"
        assert not waiting.done()
        await first.stop()
        assert (await waiting).edition == "pro"


async def test_an_option_that_no_code_has_is_not_licensed():
    async with open_site() as site:
        await site.install(site.code(2, options=BASIC))
        denial = (await site.start(options=ASK_PRO, wait=20)).denial
        assert (denial.status, denial.detail) == (403, "cad: no license code has edition=pro")


async def test_a_trial_seat_leaves_the_perpetual_seats_alone():
    async with open_site() as site:
        end = in_days(site, 20)
        await site.install(site.code(3, options=PRO), site.code(1, options=TRIAL, expires=end))
        proved = await site.start_all(2)
        plain = await site.start_all(proof=0)
        assert [each.code.expires for each in proved] == [None, None]
        assert [(each.edition, each.seat.expires or None) for each in plain] == [
            ("pro", None),
            ("trial", str(end)),
        ]


async def test_codes_with_equal_terms_need_no_commit():
    async with open_site() as site:
        await site.install(site.code(30, options=PRO), site.code(30, options=PRO))
        assert editions(await site.start_all(6, options=ASK_PRO)) == {"pro": 6}
        assert not site.state.quotas.claims


async def test_a_checkout_across_codes_gets_only_what_they_have_in_common():
    async with open_site() as site:
        await site.install(
            site.code(2, options={"site": "x", **BASIC}), site.code(1, options={"site": "x", **PRO})
        )
        assert "one license proof cannot cover" in (await site.start(count=3)).denial.detail
        plain = await site.start(proof=0, count=3)
        assert plain.seat.options == {"site": "x"}
        await plain.stop()
        end = in_days(site, 90)
        await site.install(site.code(2, version="2026"), site.code(1, version="2025", expires=end))
        code = (await site.start(count=3)).code
        assert (code.version, code.expires) == ("2025", end)


async def test_the_customers_code_unlocks_no_version():
    async with open_site() as site:
        await site.install(
            site.code(2, version="2025"),
            site.code(1, version="2026"),
            site.code(50, CUSTOMER, version="2099"),
        )
        assert await site.start_all(version="2030") == []
        assert len(await site.start_all(version="2026")) == 1
        assert len(await site.start_all(version="2025")) == 2


async def test_the_customers_code_lets_no_proved_seat_be_shared():
    async with open_site() as site:
        own = site.code(1, CUSTOMER, options={"share": "user"}, replaces=["sold"])
        await site.install(site.code(1, id="sold"), own)
        first = await site.start("alpha", proof=0)
        assert await site.start_all(at="alpha") == await site.start_all(at="beta") == []
        await first.stop()
        assert len(await site.start_all(at="alpha")) == 1


async def test_only_the_seats_of_a_code_with_share_are_shared():
    async with open_site() as site:
        await site.install(
            site.code(2, options=BASIC), site.code(1, options={"share": "user", **PRO})
        )
        assert len(await site.start_all(options=["edition=basic"])) == 2
        assert len(await site.start_all(4, options=ASK_PRO)) == 4


async def test_the_customers_code_does_not_lift_the_ban_on_offline_seats():
    async with open_site() as site:
        sold = site.code(2, options={"offline": "0"})
        await site.install(sold, site.code(1, CUSTOMER, pool_key=None, options={"offline": "365d"}))
        ticket, code = await site.take_offline(300)
        assert (ticket.options, code) == ({"offline": "365d"}, None)
        denial, _ = await site.take_offline(1)
        assert denial.code == "no_seats"
        assert len(await site.start_all()) == 2


async def test_offline_seats_count_under_their_code_and_move_to_its_renewal():
    async with open_site() as site:
        basic, pro = (
            site.code(2, options=BASIC),
            site.code(1, id="pro", options=PRO, expires=in_days(site, 60)),
        )
        await site.install(basic, pro)
        ticket, code = await site.take_offline(5, options=ASK_PRO)
        assert code.id == "pro"
        await site.install(basic, site.code(1, id="next", options=PRO, expires=in_days(site, 400)))
        assert await site.start_all(options=ASK_PRO) == []
        assert site.read_ticket(await renew_offline(site, ticket))[1].id == "next"
        assert await site.start_all(options=ASK_PRO) == []


@pytest.mark.parametrize(("forbidden", "proved"), [(False, 2), (True, 0)])
async def test_a_code_can_forbid_write_offs(forbidden, proved):
    async with open_site() as site:
        await site.install(site.code(2, no_write_off=forbidden))
        ticket, _ = await site.take_offline(5, count=2)
        await site.install(site.code(2, CUSTOMER))  # Removing the code changes nothing.
        refusal = await site.pool.server("beta").admin.change_handlers.write_off_offline_seats(
            ticket.id
        )
        assert (refusal and refusal.status) == (403 if forbidden else None)
        await site.install(site.code(2, no_write_off=forbidden))
        assert len(await site.start_all()) == proved


@pytest.mark.parametrize("proof", [2, 3])
async def test_a_code_limits_the_time_to_live(proof):
    async with open_site(ttl_s=3600.0) as site:
        await site.install(site.code(1, max_ttl=60))
        application = await site.start(proof=proof)
        assert (application.seat.ttl, application.seat.heartbeat) == (60, 20)
        await site.install(site.code(1, CUSTOMER))
        await renew_twice(site, [application])
        assert application.is_licensed
        assert application.seat.ttl == 60


async def test_holders_move_to_a_renewal_without_a_commit():
    async with open_site() as site:
        old, new = (
            site.code(3, id="old", expires=in_days(site, 1)),
            site.code(3, id="new", starts=in_days(site, 2), replaces=["old"]),
        )
        await site.install(old, new)
        holders = await site.start_all()
        await site.pass_days(2)
        await renew_twice(site, holders)
        assert [each.code.id for each in holders] == ["new"] * 3
        assert not site.state.quotas.claims


async def test_no_more_holders_move_to_a_renewal_than_it_has_seats():
    async with open_site() as site:
        old, new = (
            site.code(5, id="old", expires=in_days(site, 1)),
            site.code(2, id="new", starts=in_days(site, 2), replaces=["old"]),
        )
        await site.install(old, new)
        holders = await site.start_all()
        await site.pass_days(2)
        await renew_twice(site, holders)
        assert Counter(each.code.id for each in holders if each.is_licensed) == {"old": 3, "new": 2}


@pytest.mark.gate
@pytest.mark.parametrize("proof", [0, 3])
@pytest.mark.parametrize("crash", [False, True])
async def test_seats_granted_before_a_second_code_count_under_their_own(proof, crash):
    async with open_site() as site:
        pro = site.code(2, options=PRO)
        await site.install(pro)
        other = next(name for name in site.pool.running if name != site.pool.leader)
        holders = await site.start_all(at=other, proof=proof)
        waiting = asyncio.ensure_future(
            site.start(site.pool.leader, proof, options=ASK_PRO, wait=30)
        )
        await site.pool.advance(1.0)
        if crash:
            site.pool.crash(other)
        await site.install(pro, site.code(5, options=BASIC))
        for _ in range(9):
            await site.pool.advance(9.0)
            await renew_twice(site, holders)
        assert editions([*holders, await waiting, *await site.start_all(proof=proof)]) == {
            "pro": 2,
            "basic": 5,
        }


async def test_job_steps_get_proofs_for_the_codes_of_their_booking():
    async with open_site() as site:
        await site.install(site.code(2, options=BASIC), site.code(1, options=PRO))
        request = BookingRequest("job", {"cad": 2}, client=ClientInfo(user="ann"))
        status, _ = await site.pool.server("alpha").book(request)
        assert status == 201
        steps = await site.start_all(booking="job")
        assert editions(steps) == {"basic": 2}
        assert editions(await site.start_all()) == {"pro": 1}
        await site.pool.server("alpha").clients.bookings.end("job")
        assert await site.start_all() == []
        await steps[0].stop()
        await site.pool.advance(1.0)
        assert editions(await site.start_all()) == {"basic": 1}


async def test_views_and_dry_runs_know_the_seats_of_each_code():
    async with open_site() as site:
        await site.install(site.code(2, options=BASIC), site.code(1, options=PRO))
        await site.start("alpha", options=ASK_PRO)
        server = site.pool.server("alpha")
        listed = [
            (each.options, each.in_use, each.seats) for each in server.feature("cad").by_options
        ]
        assert listed == [(["edition=basic"], 0, 2), (ASK_PRO, 1, 1)]
        checks = [
            await server.check("cad", 1, "", "bob", "ws2", options=f"edition={name}")
            for name in ("basic", "pro")
        ]
        assert [check.granted for check in checks] == [True, False]
        assert "1 of 1 seat for edition=pro" in checks[1].detail


async def renew_offline(site, ticket, days=9):
    offline = site.pool.server("alpha").clients.offline
    return await offline.renew(ticket.id, OfflineRenewal(ticket.key, ticket.machine, days * DAY_S))


async def test_an_offline_seat_keeps_its_proof_when_the_vendor_changes_an_option():
    async with open_site() as site:
        await site.install(site.code(1, options={"offline": "30d"}))
        ticket, _ = await site.take_offline(5)
        await site.install(site.code(1, id="longer", options={"offline": "60d"}))
        assert site.read_ticket(await renew_offline(site, ticket))[1].id == "longer"


async def test_an_offline_seat_does_not_move_to_the_customers_code():
    async with open_site() as site:
        await site.install(site.code(2, no_write_off=True))
        ticket, _ = await site.take_offline(5, count=2)
        await site.install(site.code(2, CUSTOMER))
        assert (await renew_offline(site, ticket)).code == "not_licensed"
        assert await site.pool.server("beta").admin.change_handlers.write_off_offline_seats(
            ticket.id
        )


async def test_an_offline_seat_prefers_a_code_that_lasts_and_never_outlives_its_code():
    async with open_site() as site:
        await site.install(
            site.code(1, version="2025", expires=in_days(site, 3)), site.code(1, version="2026")
        )
        tickets = [(await site.take_offline(30))[0] for _ in range(2)]
        days = [(each.version, (each.until - each.taken) // DAY_S) for each in tickets]
        assert days == [("2026", 30), ("2025", 3)]


async def test_a_user_gets_the_lingering_seat_that_has_the_option():
    async with open_site() as site:
        await site.install(
            *(site.code(1, options={"linger": "5m", **each}) for each in (BASIC, PRO))
        )
        for each in [await site.start("alpha", options=[f"edition={n}"]) for n in ("basic", "pro")]:
            await each.stop()
        await site.pool.advance(1.0)
        assert (await site.start("alpha", options=ASK_PRO)).edition == "pro"


async def test_held_seats_are_counted_even_if_the_total_stays_the_same():
    async with open_site() as site:
        sold = site.code(2)
        await site.install(sold)
        assert len(await site.start_all()) == 2
        await site.install(site.code(50, CUSTOMER))
        await site.install(sold, site.code(48, CUSTOMER))
        assert await site.start_all() == []


async def test_the_steps_of_a_booking_with_two_editions_get_one_of_each():
    async with open_site() as site:
        await site.install(site.code(2, options=BASIC), site.code(2, options=PRO))
        for edition in ("basic", "pro"):
            await site.start(options=[f"edition={edition}"])
        await site.pool.server("alpha").book(
            BookingRequest("job", {"cad": 2}, client=ClientInfo(user="ann"))
        )
        assert editions(await site.start_all(booking="job")) == {"basic": 1, "pro": 1}
