"""Queue tests beyond `tests/property/checkouts/test_queue_model.py`: job steps, versions, size and
fairness.
"""

import asyncio

import pytest

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    ClientInfo,
)
from licraft.schema.policies import PolicyRequest
from licraft.schema.servers import ServerRequest
from licraft.server.checkout.acquisition.wait_evaluator import WaitEvaluator
from licraft.server.seats import wait_queue
from licraft.testing import InProcessPool
from licraft.util.clock import format_timestamp


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=600.0)


def start_checkout(pool, server, user, wait=0.0, feature="cad", **more) -> asyncio.Future:
    async def answer():
        request = CheckoutRequest(feature, wait=wait, client=ClientInfo(user=user), **more)
        return (await pool.checkout(server, request))[1]

    return asyncio.ensure_future(answer())


def start_multi_checkout(pool, server, user) -> asyncio.Future:
    request = CheckoutsRequest({"cad": 1, "sim": 1}, 30.0, client=ClientInfo(user=user))
    return asyncio.ensure_future(pool.checkout_all(server, request))


async def install(pool, *rules):
    text = "number: 1\nrules:\n" + "\n".join(f"- {{{rule}}}" for rule in rules)
    assert (
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(text))
    ).number == 1
    await pool.advance(1.0)


async def listed(pool, server="alpha"):
    await pool.advance(1.1)
    return [
        (row.client.user, row.reason)
        for row in (await pool.server(server).admin.queue.list_waiting()).waiting
    ]


async def test_the_steps_of_a_job_wait_in_order_for_its_booking(pool):
    async with pool:
        await pool.install({"cad": 5})
        await pool.server("alpha").book(
            BookingRequest("7", {"cad": 1}, client=ClientInfo(user="ann"))
        )
        step = await start_checkout(pool, "alpha", "ann", booking="7")
        waiting = []
        for server in ("gamma", "beta", "alpha"):
            waiting.append(start_checkout(pool, server, "ann", 30.0, booking="7"))
            await pool.advance(1.1)
        assert await listed(pool) == [("ann", "booking")] * 3
        assert isinstance(await start_checkout(pool, "gamma", "bob"), Authorization), (
            "they hold up nobody"
        )
        for each in waiting:
            await pool.checkin(step.server, step.token)
            step = await asyncio.wait_for(each, 1.0)


async def test_booking_goes_before_requests_that_arrived_after_it_was_made(pool):
    async with pool:
        await pool.install({"cad": 1})
        seat, server = await start_checkout(pool, "beta", "carl"), pool.server("gamma")
        begins = format_timestamp(server.state.time_s + 10)
        await server.book(
            BookingRequest("7", {"cad": 1}, begins=begins, client=ClientInfo(user="bob"))
        )
        await pool.advance(1.1)
        later = start_checkout(pool, "beta", "ann", 30.0)
        await pool.advance(13.0)
        assert await listed(pool) == [("bob", "seats"), ("ann", "seats")]
        await pool.checkin("beta", seat.token)
        await pool.advance(1.0)
        assert server.state.bookings["7"].is_held
        later.cancel()


async def test_a_loop_of_checkouts_does_not_starve_a_request_that_waits_for_the_same_limit(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool, "limit: cad, for: everyone, together: 1")
        seat = await start_checkout(pool, "alpha", "ann")
        waiting = start_checkout(pool, "gamma", "bob", 30.0)
        assert await listed(pool) == [("bob", "limit")]
        await pool.checkin("alpha", seat.token)
        assert not isinstance(await start_checkout(pool, "alpha", "ann"), Authorization)
        assert isinstance(await asyncio.wait_for(waiting, 1.0), Authorization)


async def test_waiting_requests_of_a_crashed_server_block_nobody(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool, "limit: cad, for: everyone, together: 1")
        seat, lost = (
            await start_checkout(pool, "alpha", "ann"),
            start_checkout(pool, "gamma", "bob", 30.0),
        )
        await pool.advance(1.1)
        later = start_checkout(pool, "beta", "eve", 30.0)
        pool.crash("gamma")
        lost.cancel()
        await pool.checkin("alpha", seat.token)
        assert isinstance(await asyncio.wait_for(later, 6.0), Authorization)


@pytest.mark.parametrize("servers", [("alpha",) * 4, ("beta", "gamma", "alpha", "gamma")])
async def test_multi_feature_requests_for_the_same_features_are_served_in_order(pool, servers):
    async with pool:
        await pool.install({"cad": 1, "sim": 1})
        _, held = await start_multi_checkout(pool, "alpha", "first")
        waiting = []
        for server in servers:
            waiting.append(start_multi_checkout(pool, server, server))
            await pool.advance(1.1)
        for each in waiting:
            await pool.checkin("alpha", *(seat.token for seat in held.authorizations))
            _, held = await asyncio.wait_for(each, 3.0)
            assert isinstance(held, CheckoutsAnswer)


async def test_one_user_cannot_fill_the_queue(pool, monkeypatch):
    monkeypatch.setattr(wait_queue, "MAX_QUEUE", 40)
    monkeypatch.setattr(wait_queue, "MAX_PER_USER", 25)
    async with pool:
        await pool.install({"cad": 1, "sim": 1})
        await start_multi_checkout(pool, "alpha", "holder")

        async def accepted(user, feature="cad"):
            asking = [start_checkout(pool, "alpha", user, 30.0, feature) for _ in range(50)]
            await pool.advance(0.5)
            assert {each.result().code for each in asking if each.done()} == {"overloaded"}
            return [each for each in asking if not each.done()]

        farm = await accepted("farm")
        others = [await accepted("farm", "sim"), await accepted("ann"), await accepted("bob")]
        assert [len(each) for each in (farm, *others)] == [25, 0, 10, 5]
        for each in (*farm, *others[1], *others[2]):
            each.cancel()


@pytest.mark.gate
@pytest.mark.parametrize(
    "rules",
    [
        ["priority: cad, for: boss, place: 1"],
        ["limit: cad, for: everyone, together: 2"],
        ["reserve: cad, for: boss, seats: 1"],
        ["limit: cad, for: everyone, each: 1", "limit: cad, for: everyone, together: 1"],
    ],
)
async def test_a_grant_reviews_no_more_requests_in_a_long_queue_than_in_a_short_one(
    rules, monkeypatch
):
    reviews, ways = [], WaitEvaluator.plan_all
    monkeypatch.setattr(WaitEvaluator, "plan_all", lambda *given: reviews.append(1) or ways(*given))

    async def reviews_for_five_grants(length):
        async with InProcessPool(1, ttl_s=600.0) as pool:
            await pool.install({"cad": 3})
            await install(pool, *rules)
            waiting = [start_checkout(pool, "alpha", f"user{n % 2}", 30.0) for n in range(length)]
            await pool.advance(2.0)
            reviews.clear()
            for each in waiting[:5]:
                await pool.checkin("alpha", (await asyncio.wait_for(each, 1.0)).token)
                await pool.advance(0.5)
            for each in waiting:
                each.cancel()
            return len(reviews)

    assert await reviews_for_five_grants(500) <= await reviews_for_five_grants(100) + 10


@pytest.mark.gate
async def test_a_checkin_is_noticed_at_once_among_many_users_with_limits_of_their_own():
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await pool.install({"cad": 1000})
        await install(pool, "limit: cad, for: everyone, each: 1")
        held = await asyncio.gather(
            *(start_checkout(pool, "alpha", f"user{n}") for n in range(600))
        )
        waiting = [start_checkout(pool, "alpha", f"user{n}", 30.0) for n in range(600)]
        await pool.advance(1.0)
        for n in (599, 0, 300):
            await pool.checkin("alpha", held[n].token)
            assert isinstance(await asyncio.wait_for(waiting[n], 0.2), Authorization)
        for each in waiting:
            each.cancel()


async def test_a_request_that_gives_up_another_feature_waits_its_turn_for_a_limit(pool):
    async with pool:
        await pool.install({"cad": 9, "sim": 9})
        await install(pool, "limit: cad, for: everyone, together: 1")
        seat, sim = (
            await start_checkout(pool, "alpha", "bob"),
            await start_checkout(pool, "alpha", "ann", feature="sim"),
        )
        first = start_checkout(pool, "alpha", "eve", 30.0)
        await pool.advance(1.1)
        second = start_checkout(pool, "alpha", "ann", 30.0, instead_of=sim.token)
        assert await listed(pool) == [("eve", "limit"), ("ann", "limit")]
        await pool.checkin("alpha", seat.token)
        assert isinstance(await asyncio.wait_for(first, 1.0), Authorization)
        second.cancel()


async def test_multi_feature_request_that_can_share_a_seat_skips_the_queue(pool):
    async with pool:
        await pool.install({"cad": 1, "sim": 50}, options={"share": "user"})
        await start_checkout(pool, "alpha", "ann")
        waiting = [start_multi_checkout(pool, "alpha", f"user{n}") for n in range(40)]
        await pool.advance(1.0)
        assert (await asyncio.wait_for(start_multi_checkout(pool, "alpha", "ann"), 1.0))[0] == 201
        for each in waiting:
            each.cancel()


async def test_a_step_without_a_client_id_may_use_its_request_id_again(pool):
    async with pool:
        await pool.install({"cad": 5})
        job = BookingRequest("7", {"cad": 1}, client=ClientInfo(user="ann"))
        await pool.server("alpha").book(job)
        for _ in range(2):
            step = await start_checkout(pool, "beta", "ann", 5.0, booking="7", id="step")
            await pool.checkin("beta", step.token)
            await pool.advance(0.5)


async def test_a_request_for_a_newer_version_is_listed_and_holds_up_nobody(pool):
    async with pool:
        codes = [make_code(pool.key, feature="cad", count=1, version=v) for v in ("2025", "2026")]
        text = write_license_file(None, 1, [read_code(code, [pool.key.public]) for code in codes])
        await pool.server("alpha").admin.change_handlers.install_license(text)
        await pool.advance(1.0)
        seat = await start_checkout(pool, "alpha", "ann", version="2026")
        waiting = start_checkout(pool, "beta", "bob", 30.0, version="2026")
        assert await listed(pool) == [("bob", "version")]
        assert isinstance(await start_checkout(pool, "gamma", "eve", version="2025"), Authorization)
        await pool.checkin("alpha", seat.token)
        assert isinstance(await asyncio.wait_for(waiting, 1.0), Authorization)


async def test_wait_that_ends_in_a_single_server_pool_blocks_nobody_later():
    async with InProcessPool(2, ttl_s=12.0, raft=True) as pool:
        await pool.install({"cad": 9})
        await install(pool, "limit: cad, for: everyone, together: 1")
        alpha, seat = pool.server("alpha"), await start_checkout(pool, "alpha", "ann")
        waiting = start_checkout(pool, "alpha", "bob", 200.0)
        await pool.advance(2.0)
        await alpha.admin.change_handlers.remove_server("beta")
        while "beta" in alpha.state.servers:
            await pool.heartbeat("alpha", seat.token)
            await pool.advance(2.0)
        pool.forget("beta")
        await pool.checkin("alpha", seat.token)
        await pool.checkin("alpha", (await waiting).token)
        await pool.advance(1.0)
        await alpha.admin.change_handlers.add_server(
            ServerRequest("gamma", "http://gamma.invalid:7700", "gamma.invalid:7800")
        )
        pool.join("gamma")
        await pool.until(pool.serving, "gamma serves", within_s=90)
        assert isinstance(await start_checkout(pool, "gamma", "carl", 5.0), Authorization)
