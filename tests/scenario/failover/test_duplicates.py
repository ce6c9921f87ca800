"""A server ends the duplicate that a client reports, but never a seat that the client uses."""

import asyncio

import pytest
from support.virtual.failover_helpers import (
    confirm_at_other_server,
    in_use,
    make_failover_pool,
    wait_until_marked_down,
)
from support.virtual.scenario_helpers import send_one_heartbeat

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckinRequest, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.testing import InProcessPool

ANN = ClientInfo(id="c1", user="ann", host="ws1")
SETTLE_S = 5.0


async def grant(pool, server, id="job", client=ANN, **fields):
    request = CheckoutRequest("cad", id=id, client=client, **fields)
    status, granted = await pool.checkout(server, request)
    assert status == 201
    return granted.token


async def report(pool, server, *kept, abandoned=()):
    request = CheckinRequest([], keep=list(kept), abandoned=list(abandoned))
    status, answer = pool.server(server).checkin(request)
    assert (status, answer.released) == (200, [])
    await asyncio.sleep(SETTLE_S)


def count_seats(pool):
    return [in_use(pool, name) for name in pool.names]


@pytest.mark.parametrize("receiver", range(3))
async def test_the_kept_seat_survives_the_cleanup_and_a_later_failover(receiver):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 9})
        _, stalled, owner = pool.names
        kept = await grant(pool, owner)
        await grant(pool, stalled)
        await report(pool, pool.names[receiver], kept)
        assert count_seats(pool) == [0, 0, 1]
        assert (await send_one_heartbeat(pool, owner, kept)).status == "renewed"
        pool.crash(owner)
        await wait_until_marked_down(pool, owner)
        assert (await confirm_at_other_server(pool, stalled, kept)).status == "adopted"


@pytest.mark.parametrize("stall_s", [0.0, 1.0, 8.0])
async def test_a_request_that_is_read_after_the_report_is_ended_too(stall_s):
    async with InProcessPool(3, raft=True, lease_s=20.0) as pool:
        await pool.install({"cad": 9})
        _, stalled, owner = pool.names
        kept = await grant(pool, owner)
        pool.pause(stalled)
        pool.server(owner).checkin(CheckinRequest([], keep=[kept]))
        await asyncio.sleep(stall_s)
        pool.resume(stalled)
        await asyncio.sleep(0.2)
        await grant(pool, stalled)
        await asyncio.sleep(SETTLE_S)
        assert count_seats(pool) == [0, 0, 1]


@pytest.mark.parametrize("abandoned", [(), ("job",)])
async def test_a_duplicate_that_has_served_a_heartbeat_stays(abandoned):
    async with InProcessPool(3, raft=True) as pool:
        await pool.install({"cad": 9})
        _, stalled, owner = pool.names
        kept = await grant(pool, owner)
        duplicate = await grant(pool, stalled)
        pool.pause(owner)
        assert (await send_one_heartbeat(pool, stalled, kept)).token == duplicate
        pool.resume(owner)
        await report(pool, stalled, kept, abandoned=abandoned)
        assert (await send_one_heartbeat(pool, stalled, duplicate)).status == "renewed"


@pytest.mark.parametrize("delay_s", [0.0, 1.0])
async def test_a_late_report_spares_a_later_use_of_the_id(delay_s):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 9})
        _, other, owner = pool.names
        kept = await grant(pool, owner)
        await pool.checkin(owner, kept)
        await asyncio.sleep(delay_s)
        await grant(pool, other)
        await report(pool, other, kept)
        assert count_seats(pool) == [0, 1, 0]


async def test_abandoned_requests_end_after_the_job_whose_token_stays_useless():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 9})
        first, second, owner = pool.names
        kept = await grant(pool, owner)
        await pool.checkin(owner, kept)
        await grant(pool, first, "earlier")
        await grant(pool, second)
        await asyncio.sleep(1)
        await report(pool, owner, kept, abandoned=["earlier", "job"])
        assert count_seats(pool) == [0, 0, 0]
        for name in pool.names:
            assert (await send_one_heartbeat(pool, name, kept)).status == "lost"


@pytest.mark.parametrize("id", ["job", "earlier"])
async def test_all_parts_of_a_duplicate_end(id):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 9, "sim": 9})
        _, stalled, owner = pool.names
        features = {"cad": 1, "sim": 1}
        _, kept = await pool.checkout_all(owner, CheckoutsRequest(features, id="job", client=ANN))
        await pool.checkout_all(stalled, CheckoutsRequest(features, id=id, client=ANN))
        await report(pool, owner, *(each.token for each in kept.authorizations), abandoned=[id])
        assert [len(list(pool.server(name).grants.ledger)) for name in pool.names] == [0, 0, 2]


async def test_a_report_ends_nothing_of_another_client_or_without_a_valid_token():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 9})
        first, second, owner = pool.names
        kept = await grant(pool, owner)
        await grant(pool, first, client=ClientInfo(id="c2", user="ann", host="ws1"))
        await grant(pool, second, "earlier")
        await report(pool, owner, kept, abandoned=["job"])
        await report(pool, owner, kept[:-4] + "AAAA", abandoned=["earlier"])
        assert count_seats(pool) == [1, 1, 1]


async def book_two_seats(pool):
    await pool.install({"cad": 2})
    await pool.server(pool.leader).book(BookingRequest("4711", {"cad": 2}, 3600, client=ANN))
    await pool.advance(1.0)


@pytest.mark.parametrize("has_ended", [False, True])
async def test_the_duplicate_of_a_job_step_returns_to_its_booking(has_ended):
    async with make_failover_pool() as pool:
        await book_two_seats(pool)
        _, stalled, owner = pool.names
        kept = await grant(pool, owner, booking="4711")
        if has_ended:
            await pool.checkin(owner, kept)
            await pool.advance(1.0)
        await grant(pool, stalled, "earlier", booking="4711")
        await report(pool, owner, kept, abandoned=["earlier"])
        assert count_seats(pool) == [0, 0, not has_ended]
        (booked,) = pool.server(owner).state.pool_held.values()
        assert booked.idle_count == 1 + has_ended
        status = (await send_one_heartbeat(pool, owner, kept)).status
        assert status == ("lost" if has_ended else "renewed")


@pytest.mark.parametrize("has_failed_over", [False, True])
async def test_a_report_spares_the_job_step_that_is_kept(has_failed_over):
    async with make_failover_pool() as pool:
        await book_two_seats(pool)
        _, other, owner = pool.names
        kept = current = await grant(pool, owner, booking="4711")
        if has_failed_over:
            pool.crash(owner)
            await wait_until_marked_down(pool, owner)
            current = (await confirm_at_other_server(pool, other, kept)).token
        await report(pool, other, kept, abandoned=["job"])
        holder = other if has_failed_over else owner
        assert in_use(pool, holder) == 1
        assert (await send_one_heartbeat(pool, holder, current)).status == "renewed"
