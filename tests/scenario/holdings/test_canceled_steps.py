"""A job step whose client disconnects during its request leaves the booked seats to other steps."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count

import pytest

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutsRequest, ClientInfo
from licraft.testing import InProcessPool

ANN = ClientInfo(id="ann's secret", user="ann")
SEATS = {"cad": 1, "sim": 1}


@asynccontextmanager
async def booked_pool():
    async with InProcessPool() as pool:
        await pool.install(SEATS)
        await pool.server("alpha").book(BookingRequest("4711", SEATS, 3600, client=ANN))
        await pool.advance(1.0)
        yield pool


def start_step(pool, server, id):
    request = CheckoutsRequest(SEATS, id=id, client=ANN, booking="4711")
    return asyncio.ensure_future(pool.checkout_all(server, request))


@pytest.mark.gate
@pytest.mark.parametrize("successor", ["another step", "a repetition", "a simultaneous repetition"])
async def test_a_step_can_be_canceled_at_any_moment(successor):
    async with booked_pool() as pool:
        for moment in count():
            id = f"step-{moment}"
            canceled = start_step(pool, "beta", id)
            if successor == "a simultaneous repetition":
                following = start_step(pool, "beta", id)
            await asyncio.sleep(moment * 0.0005)
            if not canceled.cancel():
                break
            if successor == "a repetition":
                following = start_step(pool, "beta", id)
            await pool.advance(0.5)
            if successor == "another step":
                following = start_step(pool, "gamma", f"after-{id}")
            status, answer = await following
            assert status in (200, 201), (moment, answer)
            tokens = [each.token for each in answer.authorizations]
            assert [each.status for each in await pool.heartbeat("beta", *tokens)] == [
                "renewed"
            ] * 2
            await pool.checkin("beta", *tokens)
            await pool.advance(0.5)
        assert moment > 2, "it was canceled during both commits"
