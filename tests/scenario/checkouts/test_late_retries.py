"""An attempt of a checkout request that arrives after the checkin takes no seats."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace
from support.virtual.failover_helpers import TTL_S, make_failover_pool
from support.virtual.virtual_balancer import VirtualBalancer

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.events import LINGERING
from licraft.server.events.stream import BUSY
from licraft.testing import PriceCode

ANN = ClientInfo(id="ann's secret", user="ann", host="ws1")
PLAIN = CheckoutRequest("cad", id="job-1", client=ANN)
REQUESTS = {
    "plain": PLAIN,
    "waiting": replace(PLAIN, wait=30.0),
    "several": CheckoutsRequest({"cad": 1, "sim": 1}, id="job-1", client=ANN),
    "alternative": replace(PLAIN, feature="unlicensed", alternatives=["cad"]),
    "product": replace(PLAIN, feature="flow"),
    "leveled": replace(PLAIN, feature="mesh"),
    "shared": PLAIN,
    "lingering": PLAIN,
    "step": replace(PLAIN, booking="4711"),
}
OPTIONS = {"shared": {"share": "user"}, "lingering": {"linger": "1m"}}
PRICES = [PriceCode("flow", "cad", 1, count=1), PriceCode("mesh", "cad", 1, level="user")]
REFUSED = 400, "retry"

every_kind = pytest.mark.parametrize("kind", REQUESTS)
any_server = pytest.mark.parametrize("server", ["alpha", "beta"])


@asynccontextmanager
async def licensed_pool(kind="plain"):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 1, "sim": 1}, options=OPTIONS.get(kind), prices=PRICES)
        if kind == "step":
            await pool.server("alpha").book(BookingRequest("4711", {"cad": 1}, 3600, client=ANN))
        await pool.advance(1.0)
        yield pool


async def send(pool, server, request=PLAIN, **changes):
    """Return the status, and the tokens of a grant or the field or code of a refusal."""
    checkout = pool.checkout if isinstance(request, CheckoutRequest) else pool.checkout_all
    status, body = await checkout(server, replace(request, **changes))
    if status >= 400:
        return status, body.field or body.code
    return status, [each.token for each in getattr(body, "authorizations", [body])]


async def use_briefly(pool, request=PLAIN, **changes):
    status, tokens = await send(pool, "alpha", request, **changes)
    assert status == 201
    await pool.checkin("alpha", *tokens)


async def held(pool):
    await pool.advance(1.0)
    ids = [seat.id for name in pool.running for seat in pool.server(name).grants.ledger]
    return [id for id in ids if not id.startswith(LINGERING)]


@every_kind
@any_server
async def test_a_retry_after_the_checkin_is_refused(kind, server):
    async with licensed_pool(kind) as pool:
        await use_briefly(pool, REQUESTS[kind])
        for _ in ("before the checkin is an event", "afterward"):
            assert await send(pool, server, REQUESTS[kind], retry=True) == REFUSED
            assert await held(pool) == []
        assert (await send(pool, server, REQUESTS[kind]))[0] == 201, "the ID can be used again"


@every_kind
@any_server
async def test_a_first_attempt_after_the_checkin_of_its_retry_is_refused(kind, server):
    async with licensed_pool(kind) as pool:
        await use_briefly(pool, REQUESTS[kind], retry=True)
        assert await send(pool, server, REQUESTS[kind]) == (409, "superseded")
        assert await held(pool) == []
        assert (await send(pool, "gamma", REQUESTS[kind]))[0] == 201, "the ID can be used again"


@any_server
async def test_a_first_attempt_gets_the_checkout_of_its_retry(server):
    async with licensed_pool() as pool:
        _, tokens = await send(pool, "alpha", retry=True)
        assert await send(pool, server) == (200, tokens)


@any_server
async def test_a_first_attempt_does_not_queue_behind_its_retry(server):
    async with licensed_pool() as pool:
        _, tokens = await send(pool, "gamma", CheckoutRequest("cad"))
        retry = asyncio.ensure_future(send(pool, "alpha", wait=30.0, retry=True))
        await pool.advance(1.0)
        assert await send(pool, server, wait=30.0) == (409, "superseded")
        await pool.checkin("gamma", *tokens)
        assert (await retry)[0] == 201


@any_server
@pytest.mark.parametrize("other_at", ["alpha", "gamma"])
@pytest.mark.parametrize("joins", [False, True], ids=["first client", "later client"])
@pytest.mark.parametrize("end", ["leaves first", "leaves last", "revoked"])
async def test_retries_add_no_client_to_a_shared_seat(server, other_at, joins, end):
    other = replace(PLAIN, id="job-2", client=replace(ANN, id="her other program"))
    async with licensed_pool("shared") as pool:
        attempts = [("alpha", PLAIN), (other_at, other)][:: -1 if joins else 1]
        tokens = {request.id: (await send(pool, at, request))[1] for at, request in attempts}
        assert await send(pool, server, retry=True) == (200, tokens[PLAIN.id])
        if end == "revoked":
            at, first = attempts[0]
            assert pool.server(at).grants.revoke(first.id)
        else:
            await pool.checkin("alpha", *(tokens[other.id] if end == "leaves last" else ()))
            await pool.checkin("alpha", *tokens[PLAIN.id])
        assert await send(pool, server, retry=True) == REFUSED
        await pool.checkin("alpha", *tokens[other.id])
        assert await held(pool) == []


async def test_a_retry_that_missed_the_grant_does_not_get_the_seat_at_its_checkin():
    async with licensed_pool() as pool:
        _, tokens = await send(pool, "gamma")
        pool.pause("gamma")
        retry = asyncio.ensure_future(send(pool, "beta", wait=30.0, retry=True))
        await pool.advance(0.6)
        pool.resume("gamma")
        await pool.advance(1.0)
        await pool.checkin("gamma", *tokens)
        assert await retry == REFUSED
        assert await held(pool) == []


async def test_a_retry_does_not_take_back_the_one_feature_that_was_checked_in():
    async with licensed_pool() as pool:
        _, (cad, _) = await send(pool, "alpha", REQUESTS["several"])
        await pool.checkin("beta", cad)
        assert await send(pool, "alpha", REQUESTS["several"], retry=True) == REFUSED
        assert await held(pool) == ["job-1.2"]


async def test_a_retry_of_a_step_takes_no_seat_after_its_booking_has_ended():
    async with licensed_pool("step") as pool:
        await use_briefly(pool, REQUESTS["step"])
        await pool.server("alpha").clients.bookings.end("4711")
        await pool.advance(1.0)
        assert not pool.server("beta").state.bookings
        assert await send(pool, "beta", REQUESTS["step"], retry=True) == REFUSED


@any_server
async def test_a_retry_of_a_revoked_checkout_is_refused(server):
    async with licensed_pool() as pool:
        await send(pool, "alpha")
        assert pool.server("alpha").grants.revoke(PLAIN.id)
        assert await send(pool, server, retry=True) == REFUSED


async def test_a_retry_is_refused_after_the_granting_server_has_failed():
    async with licensed_pool() as pool:
        await use_briefly(pool)
        await pool.advance(1.0)
        pool.crash("alpha")
        await pool.advance(2 * TTL_S)
        assert await send(pool, "beta", retry=True) == REFUSED


async def test_a_retry_is_refused_by_a_server_that_is_too_busy_for_events():
    async with licensed_pool() as pool:
        for _ in range(BUSY):
            await use_briefly(pool, id=None)
        skipped = pool.server("alpha").activity.events.skipped_brief
        await use_briefly(pool)
        assert pool.server("alpha").activity.events.skipped_brief > skipped
        assert await send(pool, "beta", retry=True) == REFUSED


async def test_a_retry_of_an_expired_checkout_is_granted():
    async with licensed_pool() as pool:
        await send(pool, "alpha")
        await pool.advance(2 * TTL_S)
        assert (await send(pool, "beta", retry=True))[0] == 201


@pytest.mark.parametrize("retry", [False, True])
async def test_another_client_may_use_the_same_id(retry):
    async with licensed_pool() as pool:
        await use_briefly(pool, retry=True)
        assert (await send(pool, "beta", client=ClientInfo(id="bob's"), retry=retry))[0] == 201


@pytest.mark.parametrize("wait", [0, 100])
async def test_an_application_behind_a_load_balancer_may_reuse_its_id(wait):
    async with licensed_pool() as pool, VirtualBalancer(pool).client() as client:
        for _ in range(4):
            async with client.checkout("cad", id="job-1", wait=wait):
                assert await held(pool) == ["job-1"]
        assert await held(pool) == []
