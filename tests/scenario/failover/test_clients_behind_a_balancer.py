"""The Python client works when each of its requests may reach any server."""

import asyncio
import json
import random
from contextlib import aclosing, asynccontextmanager, nullcontext

import pytest
from support.virtual.virtual_balancer import URL, VirtualBalancer

from licraft.errors import NoSeatsAvailable, PoolUnavailable
from licraft.testing import InProcessPool, PriceCode

pytestmark = pytest.mark.gate

NAMES = ("alpha", "beta", "gamma")
CHECKOUT, HEARTBEAT, CHECKIN = "/v1/authorizations", "/v1/heartbeats", "/v1/checkins"
TTL_S = 30.0

any_balancing = pytest.mark.parametrize("tcp", [False, True], ids=["http", "tcp"])
any_listing = pytest.mark.parametrize("is_public", [False, True], ids=["unlisted", "public_url"])


@pytest.fixture(autouse=True)
def _new_machine(tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path))
    monkeypatch.setattr("licraft.offline.saved_seats.machine_fingerprint", lambda: ["aaaaaa"] * 3)
    random.seed(0)  # for the client's jitter


@asynccontextmanager
async def balanced_pool(seats=6, *, is_public=True, **options):
    async with InProcessPool(3, ttl_s=TTL_S, tick_s=0.25) as pool:
        await pool.install({"cad": seats})
        for name in NAMES if is_public else ():
            pool.server(name).set_public_url(URL)
        await pool.advance(2)
        yield VirtualBalancer(pool, **options)


def in_use(front, names=NAMES):
    return sum(seat.count for name in names for seat in front.pool.server(name).grants.ledger)


async def queue(front):
    """Return the users in the pool's queue, in order."""
    async with VirtualBalancer(front.pool).client() as observer:
        return [each.client.user for each in (await observer.queue("cad")).waiting]


async def drain(front, name):
    await front.pool.server("alpha").admin.change_handlers.drain(name, on=True)
    await front.pool.until(lambda: front.pool.server(name).status() == "draining")


def lose_next_response(front, path):
    def loses(forwarded):
        if forwarded.path.endswith(path):
            front.loses_response = lambda _: False
        return forwarded.path.endswith(path)

    front.loses_response = loses


def refuse_retries():
    body = {"status": 400, "code": "invalid_request", "detail": "has ended", "field": "retry"}
    response = 400, json.dumps(body).encode()
    return lambda sent: response if "retry" in sent.body else None


# -- checkouts --------------------------------------------------------------------------------


@any_balancing
@any_listing
async def test_checkout_gets_past_a_drained_server_without_becoming_a_retry(tcp, is_public):
    async with balanced_pool(tcp=tcp, is_public=is_public) as front, front.client() as client:
        await drain(front, "gamma")
        front.route = ["gamma", "gamma", "beta"]
        assert (await client.checkout("cad")).server == "beta"
        sent = front.requests(CHECKOUT)
        assert [each.status for each in sent] == [503, 503, 201]
        assert not any("retry" in each.body for each in sent)


@any_balancing
@pytest.mark.parametrize("wait", [0, 100])
async def test_checkout_gets_past_a_hung_server_within_seconds(tcp, wait):
    async with balanced_pool(tcp=tcp) as front, front.client() as client:
        front.hang("gamma")
        front.route = ["gamma", "gamma", "gamma", "beta"]  # One asks for the server list.
        began_s = front.pool.now()
        async with client.checkout("cad", wait=wait) as seat:
            assert seat.server == "beta"
            assert front.pool.now() - began_s < 3


@any_balancing
async def test_newcomer_gets_the_last_seat_after_its_server_has_failed(tcp):
    async with balanced_pool(1, tcp=tcp) as front, front.client() as client:
        front.route = ["beta"] * 2  # One asks for the server list.
        async with client.checkout("cad") as seat:
            assert seat.server == "beta"
        await front.pool.advance(10)
        front.pool.crash("beta")
        front.route = ["beta"]
        began_s = front.pool.now()
        async with client.checkout("cad"):
            assert front.pool.now() - began_s < 5


@pytest.mark.parametrize("features", [{"cad": 6}, None], ids=["all", "one"])
async def test_checkout_whose_response_is_lost_counts_once(features):
    async with balanced_pool() as front, front.client() as client:
        lose_next_response(front, "/v1/checkouts" if features else CHECKOUT)
        async with client.checkout_all(features) if features else client.checkout("cad", 6):
            responses = [(each.server, each.status) for each in front.log]
            assert responses == [("alpha", 201), ("beta", 200)]
            await front.pool.advance(2 * TTL_S)
            assert in_use(front) == 6
        assert in_use(front) == 0


@pytest.mark.parametrize("wait", [0, 100])
async def test_alternative_whose_response_is_lost_is_paid_once(wait):
    async with balanced_pool() as front, front.client() as client:
        await front.pool.install({"cad": 6, "units": 60}, prices=[PriceCode("sim", "units", 25)])
        async with client.checkout("cad", 6):
            lose_next_response(front, CHECKOUT)
            async with client.checkout("cad", wait=wait, alternatives=["sim"]) as seat:
                assert (seat.feature, seat.paid.count, in_use(front)) == ("sim", 25, 31)
                assert front.requests(CHECKOUT)[-1].body["retry"]
                await front.pool.advance(2 * TTL_S)
                assert (seat.valid, in_use(front)) == (True, 31)
        assert in_use(front) == 0


async def test_id_that_the_application_repeats_counts_once():
    async with balanced_pool() as front, front.client() as client:
        first = await client.checkout("cad", id="job-7")
        assert (await client.checkout("cad", id="job-7")).id == first.id
        assert in_use(front) == 1


async def test_checkout_gives_up_after_a_bounded_number_of_requests():
    async with balanced_pool() as front, front.client() as client:
        front.intercept = lambda _: (502, b"Bad Gateway")
        with pytest.raises(PoolUnavailable, match="502"):
            await client.checkout("cad", id="job-7")
        assert len(front.log) == 8
        front.log.clear()
        with pytest.raises(PoolUnavailable):
            await client.checkout("cad", wait=600, id="job-8")
        assert len(front.log) < 220  # as without a load balancer


async def test_checkout_gives_up_when_all_servers_hang():
    async with balanced_pool() as front, front.client() as client:
        for name in NAMES:
            front.hang(name)
        began_s = front.pool.now()
        with pytest.raises(PoolUnavailable, match="no answer in time"):
            await client.checkout("cad")
        assert front.pool.now() - began_s < 11


async def test_refused_retry_is_repeated_without_the_mark():
    async with balanced_pool() as front, front.client() as client:
        front.intercept = refuse_retries()
        lose_next_response(front, CHECKOUT)
        async with client.checkout("cad") as seat:
            assert ["retry" in each.body for each in front.log] == [False, True, False]
            assert in_use(front) == 2
            await front.pool.advance(2 * TTL_S)
            assert (seat.valid, in_use(front)) == (True, 1)
        checkins = [each for each in front.requests(CHECKIN) if each.body["tokens"]]
        assert len(checkins) == 1, "the duplicate has the same id, so it must not be checked in"


# -- waiting ----------------------------------------------------------------------------------


@pytest.mark.parametrize("timeout_s", [3600, 7], ids=["plain", "504"])
async def test_waiting_requests_are_listed_once_and_served_in_order(timeout_s):
    async with balanced_pool(1, seed=1) as front, front.client() as holder:
        front.timeout_s = timeout_s
        served = []

        async def work(user):
            async with front.client(user=user) as client, client.checkout("cad", wait=600):
                served.append(user)
                await asyncio.sleep(1)

        async with holder.checkout("cad"):
            jobs = []
            for user in ("ann", "bob", "cy"):
                jobs.append(asyncio.create_task(work(user)))
                await front.pool.advance(5.3)
            for _ in range(6):
                await front.pool.advance(16.7)
                assert await queue(front) == ["ann", "bob", "cy"]
        await asyncio.gather(*jobs)
        assert (served, in_use(front)) == (["ann", "bob", "cy"], 0)


async def test_request_leaves_a_server_that_hangs_while_it_waits():
    async with balanced_pool(1) as front, front.client() as holder, front.client() as client:
        front.route = ["alpha", "gamma", "gamma", "gamma"]
        async with holder.checkout("cad"):
            waiting = asyncio.create_task(client.checkout("cad", wait=600))
            await front.pool.advance(3)
            assert front.requests(CHECKOUT)[-1].server == "gamma"
            front.hang("gamma")
            front.route = ["alpha"] * 9
            await front.pool.advance(8)
            assert front.requests(CHECKOUT)[-1].server == "alpha"
        async with asyncio.timeout(5):
            assert await (await waiting).checkin()


async def test_request_is_denied_when_its_wait_is_over():
    async with balanced_pool(1) as front, front.client() as client, client.checkout("cad"):
        began_s = front.pool.now()
        with pytest.raises(NoSeatsAvailable):
            await client.checkout("cad", wait=100)
        assert 100 <= front.pool.now() - began_s < 102
        assert len(front.requests(CHECKOUT)) <= 14  # A retry every 9 s.


@pytest.mark.parametrize("fault", ["none", "hung", "draining", "crashed"])
async def test_seats_granted_after_a_long_wait_are_renewed_through_any_server(fault, monkeypatch):
    # In a long queue, a request can wait for more than a heartbeat interval without a retry.
    monkeypatch.setattr("licraft.client.checkouts.checkout_state.find_period_s", lambda _: 20.0)
    async with balanced_pool(1) as front, front.client() as holder, front.client() as client:
        pool = front.pool
        front.route = ["beta"] * 99
        seat = await holder.checkout("cad")
        waiting = asyncio.create_task(client.checkout("cad", wait=600))
        await pool.advance(55)  # Its first slice ends after 40 s, and tells it the queue's length.

        def after_the_grant(forwarded):
            if (forwarded.path, forwarded.status) == (CHECKOUT, 201):
                front.route = ["gamma", "alpha"]
                if fault == "hung":
                    front.hang("gamma")
                elif fault == "draining":
                    draining.append(asyncio.create_task(drain(front, "beta")))
                elif fault == "crashed":
                    pool.crash("beta")
            return False

        draining, front.loses_response = [], after_the_grant
        await seat.checkin()
        async with await waiting as granted:
            assert granted.remaining > TTL_S - 2
            assert sum(each.status == 201 for each in front.requests(CHECKOUT)) == 2
            await pool.advance(2 * TTL_S)
            assert granted.valid


async def test_grant_whose_caller_was_canceled_is_checked_in():
    async with balanced_pool() as front, front.client() as client:

        def cancel(forwarded):
            checkout.cancel()
            return False

        front.loses_response = cancel
        checkout = asyncio.create_task(client.checkout("cad"))
        await front.pool.advance(3)
        assert [each.status for each in front.log] == [201, 200, 200]
        assert in_use(front) == 0


# -- holding and checking in ------------------------------------------------------------------


@any_balancing
@pytest.mark.parametrize("hung", ["beta", "gamma"], ids=["own", "other"])
async def test_seat_is_kept_although_many_heartbeats_reach_a_hung_server(tcp, hung):
    async with balanced_pool(tcp=tcp) as front, front.client() as client:
        front.route = ["beta"]
        async with client.checkout("cad") as seat:
            front.hang(hung)
            client._transport.drop_idle_connections(URL)
            front.route = [hung] * 6
            await front.pool.advance(3 * TTL_S)
            assert seat.valid
            assert not front.route


async def test_confirmation_that_reaches_a_hung_server_is_repeated():
    async with balanced_pool() as front, front.client() as client:
        front.route = ["beta"]
        async with client.checkout("cad") as seat:
            front.hang("beta")
            front.route = ["alpha", "beta"] * 100  # Every confirmation follows a response.
            await front.pool.advance(2 * TTL_S)
            assert (seat.valid, seat.server) == (True, "alpha")


@any_balancing
async def test_checkin_gets_past_a_hung_server_before_the_client_closes(tcp):
    async with balanced_pool(tcp=tcp) as front:
        async with front.client() as client:
            seat = await client.checkout("cad")
            front.hang("gamma")
            client._transport.drop_idle_connections(URL)
            front.route = ["gamma"] * 4 + ["beta"]
        assert (seat.valid, in_use(front)) == (False, 0)


async def test_reads_and_events_get_past_failed_servers():
    async with balanced_pool() as front, front.client() as client:
        front.hang("gamma")
        front.route = ["gamma", "gamma", "beta"]
        assert (await client.feature("cad")).deployed == 6
        front.resume("gamma")
        front.pool.crash("gamma")
        front.route = ["gamma", "gamma", "beta"]
        async with aclosing(client.events(["granted"])) as events:
            first = asyncio.ensure_future(anext(events))
            await front.pool.advance(1)
            async with client.checkout("cad"):
                assert (await first).kind == "granted"


# -- offline seats and bookings ---------------------------------------------------------------


async def test_offline_changes_whose_responses_are_lost_count_once():
    async with balanced_pool(1) as front, front.client() as client:
        front.pool.engine("beta").lag_s = front.pool.engine("gamma").lag_s = 0.2
        lose_next_response(front, "/v1/offline")
        seat = await client.take_offline("cad", 1)
        assert [each.id for each in await client.offline()] == [seat.id]
        lose_next_response(front, "/renewal")
        assert (await client.renew_offline("cad", 2)).until > seat.until
        lose_next_response(front, "/return")
        await client.return_offline("cad")
        assert await client.offline() == []


async def test_offline_seat_is_not_used_after_a_refused_return_that_may_have_been_resent():
    async with balanced_pool(1) as front, front.client() as client:
        await client.take_offline("cad", 1)
        refusal = {"status": 503, "code": "no_quorum", "detail": "no leader"}
        front.intercept = lambda _: (503, json.dumps(refusal).encode())
        with pytest.raises(PoolUnavailable):
            await client.return_offline("cad")
        with pytest.raises(PoolUnavailable):
            await client.checkout("cad")


async def test_booking_changes_are_visible_at_once_at_a_follower_that_lags(monkeypatch):
    async with balanced_pool(2) as front, front.client() as client:
        front.pool.engine("gamma").lag_s = 0.3

        def route():
            front.route = ["alpha", "gamma"]

        route()
        await client.book("4711", {"cad": 1})
        assert [each.id for each in await client.bookings()] == ["4711"]
        route()
        await client.end_booking("4711")
        await client.book("4711", {"cad": 1})
        await front.pool.advance(1)
        assert "4711" in front.pool.server("alpha").state.bookings
        await client.end_booking("4711")
        await front.pool.advance(1)
        route()
        await client.book("4712", {"cad": 1})
        assert (await client.change_booking("4712", {"cad": 2})).features[0].count == 2
        await client.end_booking("4712")
        await front.pool.advance(1)
        route()
        await client.book("4713", {"cad": 2})
        monkeypatch.setenv("LICRAFT_BOOKING", "4713")
        async with client.checkout("cad"):
            assert (await client.bookings())[0].features[0].used == 1


@pytest.mark.parametrize("fault", ["lost", "hung"])
async def test_booking_changes_that_are_repeated_count_once(fault):
    async with balanced_pool(3) as front, front.client() as client:

        def fail_once(path):
            if fault == "lost":
                lose_next_response(front, path)
            else:
                front.route = ["gamma", "beta"]

        if fault == "hung":
            front.hang("gamma")
        fail_once("/v1/bookings")
        await client.book("4711", {"cad": 1})
        fail_once("/change")
        await client.change_booking("4711", {"cad": 2})
        assert [each.features[0].count for each in await client.bookings()] == [2]
        fail_once("/end")
        await client.end_booking("4711")
        assert await client.bookings() == []


# -- everything at once -----------------------------------------------------------------------


@pytest.mark.parametrize(("seed", "tcp"), [(0, False), (1, True)])
async def test_random_routing_hangs_and_lost_responses(seed, tcp):
    await run_with_random_faults(seed, tcp)


@pytest.mark.soak
@pytest.mark.parametrize("seed", [*range(2, 60), 188])
async def test_random_routing_hangs_and_lost_responses_with_many_seeds(seed):
    # A known fault: a seat is freed while a retry takes over its queue position.
    is_overtaken = seed == 188
    with pytest.raises(AssertionError, match="'e', 'd'") if is_overtaken else nullcontext():
        await run_with_random_faults(seed, tcp=seed % 2)


async def run_with_random_faults(seed, tcp):
    """Holders keep their seats, no seat is granted twice, and the queue keeps its order."""
    chance = random.Random(seed)
    async with balanced_pool(3, seed=seed, tcp=tcp) as front:
        pool, served, holding = front.pool, [], []
        front.loses_response = lambda _: chance.random() < 0.1
        front.timeout_s = chance.choice([15, 60])
        calm = asyncio.Event()

        async def work(user, is_waiter):
            async with front.client(user=user) as client, client.checkout("cad", wait=900) as seat:
                served.append(user)
                holding.append(seat)
                assert sum(each.valid for each in holding) <= 3
                await asyncio.sleep(5) if is_waiter else await calm.wait()
                if user in ("b", "c"):
                    await asyncio.sleep(400)
                assert seat.valid

        jobs = []
        for user in "abcdef":
            jobs.append(asyncio.create_task(work(user, is_waiter=user > "c")))
            await pool.advance(4)
        for _ in range(3):
            name = chance.choice(NAMES)
            front.hang(name)
            await pool.advance(chance.choice([1, 5, 20, 45]))
            front.resume(name)
            await pool.advance(chance.uniform(10, 20))
        await pool.advance(45)
        calm.set()
        await asyncio.gather(*jobs[3:])
        assert served == list("abcdef")
        assert all(seat.valid for seat in holding[1:3])
        for job in jobs:
            job.cancel()
        await asyncio.wait(jobs)
        assert jobs[0].exception() is None
        await pool.advance(3)
        assert in_use(front) == 0
