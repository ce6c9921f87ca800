"""Booked seats are available only to the steps of the booking's job, even after failures."""

import asyncio

import pytest
from support.virtual.scenario_helpers import fate_of, is_recovering

from licraft.core.log.commands import StartBooking
from licraft.schema.bookings import BookingChange, BookingEnd, BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.server.seats import transfer
from licraft.testing import InProcessPool, late
from licraft.util.clock import format_timestamp

HOUR_S = 3600.0
TTL_S = 62.0
ANN = ClientInfo(id="prolog", user="ann", host="control")


@pytest.fixture(name="pool")
def pool_fixture():
    """A pool that trusts wall-clock jumps immediately."""
    return InProcessPool(wall_believed_after_s=0.0)


async def pass_hours(pool, hours):
    """Advance all wall clocks by `hours`, and give the servers time to react."""
    for clock in pool.clocks.values():
        clock.set_wall(clock.wall() + hours * HOUR_S)
    await pool.advance(12.0)


async def book(pool, server, features, job="4711", client=ANN, **options):
    request = BookingRequest(job, features, HOUR_S, client=client, **options)
    return await pool.server(server).book(request)


async def change_booking(pool, server, features=None, job="4711", client=ANN, **options):
    request = BookingChange(features or {}, client=client, **options)
    return await pool.server(server).change_booking(job, request)


async def checkout_step(
    pool, server, count=1, wait=0.0, feature="cad", job="4711", user="ann", id=None
):
    client = ClientInfo(id=f"step-{id}", user=user, host="node1")
    request = CheckoutRequest(feature, count, wait, id=id, client=client, booking=job)
    return await pool.checkout(server, request)


async def unbooked_checkout_status(pool, server, count=1):
    """Request seats outside the booking, and return the HTTP status."""
    status, _ = await pool.checkout(server, CheckoutRequest("cad", count))
    return status


def pool_held_count(pool, feature="cad"):
    return pool.server(pool.running[0]).state.table.features[feature].pool_held


async def test_all_features_are_booked_or_none(pool):
    async with pool:
        await pool.install({"cad": 3, "sim": 1})
        first, second = pool.running[:2]
        status, refused = await book(pool, first, {"cad": 2, "sim": 2})
        assert (status, refused.code) == (409, "no_seats")
        status, booking = await book(pool, first, {"cad": 2, "sim": 1})
        assert (status, booking.state) == (201, "booked")
        assert (pool_held_count(pool), pool_held_count(pool, "sim")) == (2, 1)
        status, refused = await book(pool, second, {"cad": 1, "sim": 1}, job="4712")
        assert status == 409
        await pool.advance(1.0)
        assert await unbooked_checkout_status(pool, second) == 201, "what it did not get is free"
        assert await unbooked_checkout_status(pool, second) == 409


async def test_booking_is_idempotent_and_a_conflicting_request_is_rejected(pool):
    async with pool:
        await pool.install({"cad": 5})
        first, second = pool.running[:2]
        assert (await book(pool, first, {"cad": 2}))[0] == 201
        await pool.advance(0.5)
        assert (await book(pool, second, {"cad": 2}))[0] == 200
        status, refused = await book(pool, second, {"cad": 3})
        assert (status, refused.code) == (400, "invalid_request")
        assert "end that booking first" in refused.detail
        at_once = [book(pool, name, {"cad": 1}, job="4712") for name in pool.running]
        statuses = sorted([status for status, _ in await asyncio.gather(*at_once)])
        assert statuses == [200, 200, 201]
        await pool.advance(1.0)
        assert pool_held_count(pool) == 3
        assert await unbooked_checkout_status(pool, first, 2) == 201, (
            "what was taken in vain is free again"
        )


async def test_idempotency_test_detects_a_missing_rollback(pool, monkeypatch):
    monkeypatch.setattr(transfer, "_roll_back_transfer", lambda *_: None)
    with pytest.raises(AssertionError, match="what was taken in vain"):
        await test_booking_is_idempotent_and_a_conflicting_request_is_rejected(pool)


async def test_steps_get_the_booked_seats_and_no_more(pool):
    async with pool:
        await pool.install({"cad": 2})
        first, second = pool.running[:2]
        await book(pool, first, {"cad": 2})
        await pool.advance(0.5)
        assert await unbooked_checkout_status(pool, first) == 409
        status, one = await checkout_step(pool, first, id="one")
        assert status == 201
        assert (await checkout_step(pool, first, id="one"))[1].token == one.token
        assert (await checkout_step(pool, second, id="two"))[0] == 201
        status, refused = await checkout_step(pool, second)
        assert (status, refused.code) == (409, "no_seats")
        assert "2 of the 2 seats of job 4711 are in use" in refused.detail
        waiting = asyncio.ensure_future(checkout_step(pool, second, wait=30.0))
        other = asyncio.ensure_future(
            pool.checkout(first, CheckoutRequest("cad", wait=30.0, id="other"))
        )
        await pool.advance(1.0)
        await pool.checkin(first, one.token)
        await pool.advance(2.0)
        assert waiting.done(), "the seat came back to the booking"
        assert not other.done(), "and to nobody else"
        other.cancel()


async def test_step_gets_booked_and_unbooked_features_in_one_request(pool):
    async with pool:
        await pool.install({"cad": 1, "sim": 1, "post": 2})
        first = pool.running[0]
        await book(pool, first, {"cad": 1, "sim": 1})
        wish = {"cad": 1, "sim": 1, "post": 1}
        request = CheckoutsRequest(wish, client=ANN, booking="4711")
        status, granted = await pool.checkout_all(first, request)
        assert status == 201
        assert ["@" in each.id for each in granted.authorizations] == [True, False, True]
        wish = {"post": 1, "sim": 1}
        status, refused = await pool.checkout_all(first, CheckoutsRequest(wish, booking="4711"))
        assert (status, refused.code) == (403, "not_authorized")
        await pool.checkin(first, granted.authorizations[0].token)
        request = CheckoutsRequest({"cad": 1, "post": 2}, client=ANN, booking="4711")
        status, refused = await pool.checkout_all(first, request)
        assert (status, refused.code) == (409, "no_seats")
        await pool.advance(1.0)
        assert pool_held_count(pool) == 1, "it is back, since the others were not there"


async def test_a_step_that_waits_for_other_seats_holds_none_of_its_booking(pool):
    async with pool:
        await pool.install({"cad": 1, "post": 1})
        first = pool.running[0]
        await book(pool, first, {"cad": 1})
        _, others = await pool.checkout(first, CheckoutRequest("post"))
        request = CheckoutsRequest({"cad": 1, "post": 1}, 30.0, client=ANN, booking="4711")
        waiting = asyncio.ensure_future(pool.checkout_all(first, request))
        await pool.advance(1.0)
        status, held = await checkout_step(pool, first, id="two")
        assert status == 201
        await pool.checkin(first, others.token)
        await pool.advance(1.0)
        assert not waiting.done()
        await pool.checkin(first, held.token)
        status, granted = await waiting
        assert (status, len(granted.authorizations)) == (201, 2)


@pytest.mark.parametrize("user", ["bob", ""])
async def test_only_the_owner_can_use_or_end_a_booking(pool, user):
    async with pool:
        await pool.install({"cad": 2})
        await book(pool, pool.leader, {"cad": 2})
        status, refused = await checkout_step(pool, pool.leader, user=user)
        assert (status, refused.code) == (403, "not_authorized")
        server = pool.server(pool.leader)
        refused = await server.clients.bookings.end_as_owner(
            "4711", BookingEnd(ClientInfo(user=user))
        )
        assert refused.code == "not_authorized"
        assert pool_held_count(pool) == 2
        assert await server.clients.bookings.end_as_owner("4711", BookingEnd(ANN)) is None
        assert await server.clients.bookings.end_as_owner("4711", BookingEnd(ANN)) is None, (
            "asked again"
        )
        assert pool_held_count(pool) == 0


@pytest.mark.gate
async def test_expired_step_returns_its_seat_to_the_booking_and_can_reacquire_it(pool):
    async with pool:
        await pool.install({"cad": 1})
        first = pool.running[0]
        await book(pool, first, {"cad": 1})
        _, held = await checkout_step(pool, first, id="one")
        other = asyncio.ensure_future(pool.checkout(first, CheckoutRequest("cad", wait=200.0)))
        await pool.advance(TTL_S)
        assert pool_held_count(pool) == 1
        (renewed,) = await pool.heartbeat(pool.running[1], held.token)
        assert renewed.status == "converted"
        await pool.advance(1.0)
        assert pool_held_count(pool) == 0
        assert not other.done()
        other.cancel()


async def test_steps_of_a_killed_server_fail_over_and_expired_ones_return_to_the_booking(pool):
    async with pool:
        await pool.install({"cad": 2})
        lost = next(name for name in pool.running if name != pool.leader)
        await book(pool, lost, {"cad": 2})
        _, one = await checkout_step(pool, lost, id="one")
        await checkout_step(pool, lost, id="two")
        pool.crash(lost)
        await pool.advance(10.0)
        (answer,) = await pool.heartbeat(pool.leader, one.token)
        assert answer.status == "confirm"
        (answer,) = await pool.heartbeat(
            pool.leader, one.token, confirm={answer.id: answer.down_index}
        )
        assert answer.status == "adopted"
        for _ in range(4):
            await pool.advance(20.0)
            (answer,) = await pool.heartbeat(pool.leader, answer.token or one.token)
            assert answer.status in ("renewed", "adopted", "converted")
        assert pool_held_count(pool) == 1, "the seat of the other step"
        assert (await checkout_step(pool, pool.leader, id="three"))[0] == 201
        assert (await checkout_step(pool, pool.leader, id="four"))[0] == 409
        pool.start(lost)
        await pool.until(pool.serving)
        assert await unbooked_checkout_status(pool, lost) == 409


async def test_server_that_lost_its_ledger_restores_its_job_steps(pool):
    async with pool:
        await pool.install({"cad": 1})
        server = pool.leader
        await book(pool, server, {"cad": 1})
        _, held = await checkout_step(pool, server, id="one")
        pool.crash(server)
        pool.start(server, reboot=True)
        await pool.until(lambda: is_recovering(pool, server))
        (answer,) = await pool.heartbeat(server, held.token)
        assert answer.status == "converted"
        for _ in range(4):
            await pool.advance(20.0)
            await pool.heartbeat(server, answer.token)
        assert await unbooked_checkout_status(pool, server) == 409
        await pool.checkin(server, answer.token)
        await pool.advance(1.0)
        assert pool_held_count(pool) == 1


async def test_steps_keep_their_seats_when_the_booking_ends_and_nothing_is_left_behind(pool):
    async with pool:
        await pool.install({"cad": 2})
        first = pool.running[0]
        await book(pool, first, {"cad": 2})
        _, held = await checkout_step(pool, first, id="one")
        await pass_hours(pool, 1)
        assert pool.server(first).clients.bookings.list_bookings().bookings == []
        assert (await pool.heartbeat(first, held.token))[0].status == "renewed"
        status, late = await checkout_step(pool, first)
        assert (status, "@" in late.id) == (201, False), "a checkout as any other"
        assert await unbooked_checkout_status(pool, first) == 409
        await pool.checkin(first, held.token, late.token)
        await pool.advance(1.0)
        assert await unbooked_checkout_status(pool, first, 2) == 201
        state = pool.server(first).state
        assert not state.pool_held
        assert not state.bookings


async def test_planned_booking_gets_its_seats_at_its_start_time_ahead_of_waiting_requests(pool):
    async with pool:
        await pool.install({"cad": 2, "sim": 1})
        server = pool.server(pool.leader)
        begins = format_timestamp(server.state.time_s + 2 * HOUR_S)
        status, planned = await book(pool, pool.leader, {"cad": 2, "sim": 1}, begins=begins)
        assert (status, planned.state, planned.begins) == (201, "planned", begins)
        assert (await book(pool, pool.running[0], {"cad": 2, "sim": 1}, begins=begins))[0] == 200
        assert (await book(pool, pool.running[0], {"cad": 2, "sim": 1}))[0] == 400
        _, held = await pool.checkout(pool.running[1], CheckoutRequest("cad", 2))
        waiting = asyncio.ensure_future(
            pool.checkout(pool.running[1], CheckoutRequest("cad", wait=3600.0))
        )
        await pass_hours(pool, 2)
        await pool.heartbeat(pool.running[1], held.token)
        assert server.clients.bookings.list_bookings().bookings[0].state == "waiting"
        assert pool_held_count(pool, "sim") == 0, "it holds nothing until all is there"
        await pool.checkin(pool.running[1], held.token)
        await pool.advance(5.0)
        assert (pool_held_count(pool), pool_held_count(pool, "sim")) == (2, 1)
        assert server.clients.bookings.list_bookings().bookings[0].state == "booked"
        assert not waiting.done()
        waiting.cancel()


@pytest.mark.gate
async def test_waiting_planned_booking_survives_a_leader_crash(pool):
    async with pool:
        await pool.install({"cad": 1})
        begins = format_timestamp(pool.server(pool.leader).state.time_s + HOUR_S)
        await book(pool, pool.leader, {"cad": 1}, begins=begins)
        _, held = await pool.checkout(pool.leader, CheckoutRequest("cad"))
        await pass_hours(pool, 1)
        lost = pool.leader
        pool.crash(lost)
        await pool.advance(90.0)
        assert held.server == lost
        assert pool_held_count(pool) == 1


async def test_ending_a_planned_booking_removes_it_from_the_queue(pool):
    async with pool:
        await pool.install({"cad": 1})
        server = pool.server(pool.leader)
        begins = format_timestamp(server.state.time_s + HOUR_S)
        await book(pool, pool.leader, {"cad": 1}, begins=begins)
        _, held = await pool.checkout(pool.leader, CheckoutRequest("cad"))
        await pass_hours(pool, 1)
        await server.clients.bookings.end_as_owner("4711", BookingEnd(ANN))
        await pool.advance(2.0)
        waiting = asyncio.ensure_future(
            pool.checkout(pool.leader, CheckoutRequest("cad", wait=30.0))
        )
        await pool.checkin(pool.leader, held.token)
        await pool.advance(2.0)
        assert waiting.done()


@pytest.mark.parametrize("begins", ["2020-01-01T00:00:00Z", "2020-99-01T00:00:00Z"])
async def test_past_or_invalid_start_time_is_rejected(pool, begins):
    async with pool:
        await pool.install({"cad": 1})
        status, refused = await book(pool, pool.leader, {"cad": 1}, begins=begins)
        assert (status, refused.field) == (400, "from")


async def test_dry_run_reports_booked_seats_and_their_end_time(pool):
    async with pool:
        await pool.install({"cad": 3})
        server = pool.server(pool.leader)
        await book(pool, pool.leader, {"cad": 2})
        await checkout_step(pool, pool.leader, id="one")
        await unbooked_checkout_status(pool, pool.leader)
        await pool.advance(3.0)
        check = await server.check("cad", 1, "", "bob", "desk")
        until = server.clients.bookings.list_bookings().bookings[0].until[:16].replace("T", " ")
        assert check.detail == (
            "cad: none left, 3 of 3 seats are in use, "
            f"of which 1 is booked until {until} UTC for job 4711"
        )
        view = server.admin.views.get_feature("cad")
        assert (view.in_use, view.booked, view.commuters) == (2, 1, 1)


async def test_a_booking_that_may_still_commit_is_not_reported_as_failed(pool):
    async with pool:
        await pool.install({"cad": 9})
        pool.log.fate = fate_of(StartBooking, late(6.0))
        assert (await book(pool, "alpha", {"cad": 2}))[1].code == "outcome_unknown"
        await pool.advance(10.0)
        assert pool_held_count(pool) == 2
        pool.log.isolate("gamma")
        bookings = pool.server("gamma").clients.bookings
        assert (await bookings.end("4711")).code == "outcome_unknown"
        retry = await bookings.end("4711")
        assert (retry.code, "may still take effect" in retry.detail) == ("no_quorum", True)


async def test_events_report_the_checkouts_of_job_steps(pool):
    async with pool:
        await pool.install({"cad": 3})
        server = pool.server(pool.leader)
        await book(pool, pool.leader, {"cad": 2})
        await pool.advance(0.5)
        _, held = await checkout_step(pool, pool.leader, id="one")
        await pool.checkin(pool.leader, held.token)
        await pool.advance(0.5)
        told = [told.event for told in server.events.events_after(0)]
        steps = [event.kind for event in told if event.checkout == held.id]
        assert steps == ["granted", "returned"]
        others = [e.kind for e in told if e.feature == "cad" and e.checkout != held.id]
        assert others.count("granted") == others.count("returned")


async def test_booking_can_grow_and_keeps_its_seats_if_growing_is_denied(pool):
    async with pool:
        await pool.install({"cad": 4, "sim": 1})
        first, second = pool.running[:2]
        await book(pool, first, {"cad": 2})
        await pool.advance(0.5)
        status, refused = await change_booking(pool, second, {"cad": 3, "sim": 2})
        assert (status, refused.code) == (409, "no_seats")
        assert (pool_held_count(pool), pool_held_count(pool, "sim")) == (2, 0)
        status, booking = await change_booking(pool, second, {"cad": 3, "sim": 1})
        assert (status, [each.count for each in booking.features]) == (200, [3, 1])
        await pool.advance(0.5)
        assert (await change_booking(pool, first, {"cad": 3}))[0] == 200, "asked again"
        assert (pool_held_count(pool), pool_held_count(pool, "sim")) == (3, 1)
        assert (await checkout_step(pool, first, count=3, id="one"))[0] == 201
        assert await unbooked_checkout_status(pool, first) == 201
        assert await unbooked_checkout_status(pool, first) == 409


async def test_booking_can_shrink_unless_its_steps_use_the_seats(pool):
    async with pool:
        await pool.install({"cad": 3})
        await book(pool, pool.leader, {"cad": 3})
        _, held = await checkout_step(pool, pool.leader, count=2, id="one")
        status, refused = await change_booking(pool, pool.leader, {"cad": 1})
        assert (status, refused.in_use) == (409, 2)
        assert "its steps are using 2 seats" in refused.detail
        assert (await change_booking(pool, pool.leader, {"cad": 2}))[0] == 200
        assert await unbooked_checkout_status(pool, pool.leader) == 201
        status, refused = await change_booking(pool, pool.leader, {"cad": 0})
        assert status == 400, "the booking would have no seats left"
        assert (await pool.heartbeat(pool.leader, held.token))[0].status == "renewed"


async def test_a_step_that_waits_gets_the_seats_that_its_job_books_later(pool):
    async with pool:
        await pool.install({"cad": 2})
        await book(pool, pool.leader, {"cad": 1})
        await checkout_step(pool, pool.leader, id="one")
        waiting = asyncio.ensure_future(checkout_step(pool, pool.leader, wait=30.0, id="two"))
        await pool.advance(1.0)
        assert (await change_booking(pool, pool.running[1], {"cad": 2}))[0] == 200
        await pool.advance(1.0)
        status, granted = await waiting
        assert (status, granted.id.startswith("4711@")) == (201, True)


async def test_booking_can_be_extended_or_shortened(pool):
    async with pool:
        await pool.install({"cad": 1})
        server = pool.server(pool.leader)
        await book(pool, pool.leader, {"cad": 1})
        begins_s = server.state.time_s
        request = BookingRequest("4711", {"cad": 1}, 3 * HOUR_S, client=ANN)
        assert (await server.book(request))[0] == 200, "the same seats for longer"
        await pass_hours(pool, 2)
        assert pool_held_count(pool) == 1
        until = format_timestamp(begins_s + 9 * HOUR_S)
        assert (await change_booking(pool, pool.leader, until=until))[1].until == until
        await pass_hours(pool, 2)
        assert pool_held_count(pool) == 1
        for wrong in (
            format_timestamp(begins_s + HOUR_S),
            format_timestamp(begins_s + 9_999 * HOUR_S),
            "2027-99-99T00:00:00Z",
        ):
            status, refused = await change_booking(pool, pool.leader, until=wrong)
            assert (status, refused.field) == (400, "until")
        await change_booking(pool, pool.leader, until=format_timestamp(server.state.time_s + 60))
        await pass_hours(pool, 1)
        assert pool_held_count(pool) == 0
        assert (await change_booking(pool, pool.leader, until=until))[0] == 404


async def test_waiting_booking_change_does_not_undo_a_concurrent_change(pool):
    async with pool:
        await pool.install({"cad": 2, "sim": 2})
        server = pool.server(pool.leader)
        await book(pool, pool.leader, {"cad": 1, "sim": 1})
        _, held = await pool.checkout(pool.leader, CheckoutRequest("cad"))
        waiting = asyncio.ensure_future(change_booking(pool, pool.leader, {"cad": 2}, wait=30.0))
        await pool.advance(1.0)
        until = format_timestamp(server.state.time_s + 9 * HOUR_S)
        assert (await change_booking(pool, pool.running[1], {"sim": 2}, until=until))[0] == 200
        await pool.checkin(pool.leader, held.token)
        await pool.advance(1.0)
        status, booking = await waiting
        assert (status, booking.until) == (200, until)
        assert [(each.name, each.count) for each in booking.features] == [("cad", 2), ("sim", 2)]


async def test_ending_a_booking_with_a_waiting_change_leaks_no_seats(pool):
    async with pool:
        await pool.install({"cad": 2})
        await book(pool, pool.leader, {"cad": 1})
        _, held = await pool.checkout(pool.leader, CheckoutRequest("cad"))
        waiting = asyncio.ensure_future(change_booking(pool, pool.leader, {"cad": 2}, wait=30.0))
        await pool.advance(1.0)
        await pool.server(pool.leader).clients.bookings.end_as_owner("4711", BookingEnd(ANN))
        await pool.advance(1.0)
        assert (await waiting)[0] == 429
        assert (await change_booking(pool, pool.leader, {"cad": 2}))[0] == 404
        assert pool_held_count(pool) == 0
        assert await unbooked_checkout_status(pool, pool.leader) == 201
        assert (await pool.heartbeat(pool.leader, held.token))[0].status == "renewed"


async def test_waiting_planned_booking_uses_its_updated_seat_count(pool):
    async with pool:
        await pool.install({"cad": 3})
        server = pool.server(pool.leader)
        begins = format_timestamp(server.state.time_s + HOUR_S)
        await book(pool, pool.leader, {"cad": 3}, begins=begins)
        assert (await change_booking(pool, pool.leader, {"cad": 4}))[1].code == "no_seats"
        await pool.checkout(pool.leader, CheckoutRequest("cad", 1))
        await pass_hours(pool, 1)
        assert server.clients.bookings.list_bookings().bookings[0].state == "waiting"
        assert (await change_booking(pool, pool.running[1], {"cad": 2}))[0] == 200
        await pool.advance(5.0)
        assert (
            pool_held_count(pool),
            server.clients.bookings.list_bookings().bookings[0].state,
        ) == (
            2,
            "booked",
        )


async def test_booking_owner_is_recognized_under_any_spelling_of_the_name(pool):
    async with pool:
        await pool.install({"cad": 2})
        await book(pool, pool.leader, {"cad": 1})
        await pool.advance(0.5)
        for name in ("ANN", "ACME\\ann", "ann@acme.com"):
            who = ClientInfo(user=name)
            assert (await book(pool, pool.leader, {"cad": 1}, client=who))[0] == 200
            status, held = await checkout_step(pool, pool.leader, user=name, id=name.lower()[:3])
            assert (status, "@" in held.id) == (201, True)
            await pool.checkin(pool.leader, held.token)
            await pool.advance(0.5)
        status, refused = await change_booking(
            pool, pool.leader, {"cad": 2}, client=ClientInfo(user="bob")
        )
        assert (status, refused.code) == (403, "not_authorized")
        who = ClientInfo(user="ACME\\ann")
        assert (
            await pool.server(pool.leader).clients.bookings.end_as_owner("4711", BookingEnd(who))
            is None
        )
        assert pool_held_count(pool) == 0


def idle_jobs(pool):
    """Return the jobs in the alert about idle bookings, on which all servers must agree."""
    views = [pool.server(name).admin.health_checks.current_alerts() for name in pool.running]
    (jobs,) = {
        "".join(each.params["jobs"] for each in view if each.code == "bookings_idle")
        for view in views
    }
    return jobs


async def book_for_a_week(pool, *jobs):
    await pool.install({"cad": 5})
    for job in jobs:
        await pool.server(pool.leader).book(
            BookingRequest(job, {"cad": 1}, 168 * HOUR_S, client=ANN)
        )


async def test_a_booking_that_is_neither_used_nor_confirmed_for_a_day_raises_an_alert(pool):
    async with pool:
        await book_for_a_week(pool, "gone", "confirmed", "used")
        server = pool.running[0]
        _, step = await checkout_step(pool, server, job="used")
        await pass_hours(pool, 23)
        assert idle_jobs(pool) == ""
        _, view = await change_booking(pool, server, {"cad": 1}, job="confirmed")
        assert view.last_active > format_timestamp(pool.server(server).state.time_s - 60)
        await pass_hours(pool, 2)
        assert idle_jobs(pool) == "gone"
        await pool.server(server).clients.bookings.end("gone")
        await pool.checkin(server, step.token)
        await pool.advance(2.0)
        await pass_hours(pool, 23)
        assert idle_jobs(pool) == "confirmed"
        await pass_hours(pool, 2)
        assert idle_jobs(pool) == "confirmed,used"
