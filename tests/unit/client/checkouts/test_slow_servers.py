"""A client gets the last free seats however slow the first server or the network is."""

import asyncio
from contextlib import contextmanager
from unittest.mock import AsyncMock, patch

import pytest
from unit.client.whole_pool import CAD, TTL_S, WholePool

from licraft.client import NoSeatsAvailable, PoolUnavailable
from licraft.client.checkouts.checkout_hedging import WATCH_S
from licraft.client.checkouts.crash_recovery import CrashRecovery
from licraft.client.checkouts.server_watch import find_period_s
from licraft.offline.checkout_records import CheckoutRecord, RecordedSeat
from licraft.server.checkout.retries import RetryResolver
from licraft.testing import run_virtual


def last_seats(wait_s: float, takes_s: float = 0.0, way_s: float = 0.001) -> float:
    """Check out all seats of a pool, and return the seconds that it took."""

    async def run() -> float:
        async with WholePool() as pool, pool.client() as client:
            pool.line.takes_s, pool.line.way_s = takes_s, way_s
            began_s = pool.now()
            async with client.checkout("cad", CAD, wait_s) as seat:
                took_s = pool.now() - began_s
                await pool.advance(5)
                assert pool.in_use() == {seat.id}
                assert seat.valid
            return took_s

    return run_virtual(run())


@pytest.mark.parametrize("wait_s", [0, 8, 300])
@pytest.mark.parametrize("takes_s", [0.4, 0.8, 3.0])
def test_slow_server_does_not_cause_a_denial_of_the_last_seats(takes_s, wait_s):
    """The other one says that none are left: the slow one has just granted them to this program."""
    assert last_seats(wait_s, takes_s) < takes_s + 0.1


@pytest.mark.parametrize("wait_s", [0, 8])
@pytest.mark.parametrize("round_trip_s", [0.3, 0.4, 0.8, 1.6])
def test_distant_pool_grants_its_last_seats(round_trip_s, wait_s):
    assert last_seats(wait_s, way_s=round_trip_s / 2) < 2.1 * round_trip_s


@pytest.mark.parametrize("round_trip_s", [0.1, 0.64, 1.4])
def test_distant_pool_grants_while_its_first_server_is_drained(round_trip_s):
    """The other one was not connected yet when the first one was."""

    async def run():
        async with WholePool() as pool, pool.client() as client:
            pool.line.way_s = round_trip_s / 2
            await pool.server("alpha").admin.change_handlers.drain("alpha", on=True)
            await pool.advance(2)
            assert (await client.checkout("cad")).server == "beta"

    run_virtual(run())


def test_a_server_that_hangs_delays_a_denial_by_one_read_timeout():
    """The client asks it last from then on."""

    async def run():
        async with WholePool() as pool, pool.client() as holder, pool.client() as client:
            seat = await holder.checkout("cad", CAD)
            pool.line.takes_s = 1000.0
            for count, wait_s, least_s, most_s in ((CAD + 1, 60, 4.0, 6.0), (1, 0, 0.0, 0.1)):
                began_s = pool.now()
                with pytest.raises(NoSeatsAvailable, match="of 4 seats are in use") as denied:
                    await client.checkout("cad", count, wait_s)
                assert least_s <= pool.now() - began_s <= most_s
                assert (denied.value.feature, denied.value.count) == ("cad", count)
                assert denied.value.deployed == CAD
            pool.line.takes_s = 0.0
            await seat.checkin()

    run_virtual(run())


def test_a_slow_server_gets_its_seats_back_though_it_is_away_for_a_while():
    async def run():
        async with WholePool() as pool, pool.client() as client:
            pool.line.takes_s = 1.5
            seat = await client.checkout("cad")
            assert seat.server == "beta"
            pool.line.takes_s, pool.line.cut = 0.0, True
            await pool.advance(3)
            assert len(pool.in_use()) == 2
            pool.line.cut = False
            await pool.advance(2)
            assert pool.in_use() == {seat.id}

    run_virtual(run())


@pytest.mark.parametrize("has_asked", [False, True])
def test_hanging_first_server_delays_neither_checkout_nor_checkin(has_asked):
    """The command line may have asked it before the client does: then nobody waits for it again."""

    async def run():
        async with WholePool() as pool:
            client = pool.client()
            pool.line.takes_s = 1000.0
            if has_asked:
                client._requester.already_sent_to.append(pool.urls[0])
            began_s = pool.now()
            seat = await client.checkout("cad")
            assert seat.server == "beta"
            assert pool.now() - began_s < (0.1 if has_asked else 0.8)
            began_s = pool.now()
            await client.aclose()
            assert pool.now() - began_s < 0.8
            assert not pool.server("beta").grants.ledger.in_use["cad"]

    run_virtual(run())


async def test_a_grant_that_arrives_after_a_failed_health_check_is_used():
    """Otherwise the client would wait at the next server until its own seats have expired."""
    async with WholePool(ttl_s=60.0) as pool, pool.client() as holder, pool.client() as client:
        held = await holder.checkout("cad", CAD)
        waiting = asyncio.create_task(client.checkout("cad", CAD, wait=300))
        await asyncio.sleep(WATCH_S - 1)
        pool.line.takes_s = 9.0
        checkin = asyncio.create_task(held.checkin())
        await asyncio.sleep(5.0)
        pool.line.takes_s = 0.0
        async with asyncio.timeout(10):
            seat = await waiting
        await checkin
        await pool.advance(5)
        assert pool.in_use() == {seat.id}


@pytest.mark.parametrize("id", [None, "job-7"])
def test_a_duplicate_at_a_stalled_server_costs_no_seat_in_a_later_failover(id):
    """Checking in a duplicate with the same ID would record that the checkout has ended."""

    async def run():
        async with WholePool(3, ttl_s=60.0, lease_s=3.0) as pool, pool.client() as client:
            pool.line.takes_s = 1.5
            with patch.object(RetryResolver, "_ask_peers", AsyncMock(return_value=[])):
                seat = await client.checkout("cad", id=id)
                pool.line.takes_s = 0.0
                await pool.advance(8)
            assert seat.server == "beta"
            assert [len(pool.server(name).grants.ledger) for name in pool.running] == [0, 1, 0]
            pool.crash("beta")
            await pool.advance(70)
            assert seat.valid
            assert sum(len(pool.server(name).grants.ledger) for name in pool.running) == 1

    run_virtual(run())


@contextmanager
def stall_first_server(pool):
    """Have alpha read its requests only afterward, although their clients have hung up."""
    resumed, run = asyncio.Event(), pool.line._run

    async def run_later(method, url, *arguments):
        if url == pool.urls[0]:
            await resumed.wait()
        await run(method, url, *arguments)

    pool.pause("alpha")
    with patch.object(pool.line, "_run", run_later):
        yield
    pool.resume("alpha")
    resumed.set()


async def run_job_during_stall(pool, **settings):
    with stall_first_server(pool):
        async with pool.client(**settings) as client:
            await (await client.checkout("cad", id="job-7")).checkin()
            await pool.advance(2)
    await asyncio.sleep(0.1)
    assert len(pool.server("alpha").grants.ledger) == 1


async def test_a_job_with_its_own_id_that_ends_during_a_stall_leaves_no_duplicate():
    async with WholePool(3, ttl_s=60.0, lease_s=20.0) as pool:
        await run_job_during_stall(pool)
        await pool.advance(9)
        assert not pool.in_use()


async def test_the_next_job_with_the_same_id_and_client_id_keeps_its_seat():
    """It gets the duplicate itself."""
    async with WholePool(3, ttl_s=60.0, lease_s=20.0) as pool:
        await run_job_during_stall(pool, client_id="shared")
        async with pool.client(client_id="shared") as client:
            seat = await client.checkout("cad", id="job-7")
            await pool.advance(9)
            assert [each.token for each in pool.server("alpha").grants.ledger] == [seat.token]


async def test_a_process_that_repeats_a_crashed_ones_request_keeps_the_seat_that_it_gets():
    async with WholePool(3, ttl_s=60.0, lease_s=20.0) as pool:
        first, second = (pool.client(client_id="shared") for _ in range(2))
        async with first, second:
            with stall_first_server(pool):
                await first.checkout("cad", id="job-7")  # It sends nothing more for 20 s.
                await pool.advance(2)
            await asyncio.sleep(0.1)
            seat = await second.checkout("cad", id="job-7")
            await pool.advance(9)
            assert [each.token for each in pool.server("alpha").grants.ledger] == [seat.token]


async def test_a_client_that_uses_its_id_again_after_a_stall_keeps_that_seat():
    async with WholePool(3, ttl_s=60.0, lease_s=20.0) as pool, pool.client() as client:
        with stall_first_server(pool):
            await (await client.checkout("cad", id="job-7")).checkin()
        await asyncio.sleep(0.1)
        seat = await client.checkout("cad", id="job-7")
        for _ in range(15):
            await pool.advance(5)
            assert pool.server(seat.server).grants.ledger.get(seat.id).token == seat.token


@pytest.mark.parametrize(
    ("feature", "exchange_s", "wait_s"),
    [("cad", 0, 0), ("cad", 0, 30), ("cam", 600, 0), ("cad", 600, 30)],
)
async def test_an_unconfirmed_checkin_does_not_delay_the_failure_at_a_silent_server(
    feature, exchange_s, wait_s, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    async def time_failure():
        async with pool.client() as client:
            (link,) = client._links
            link.crash_recovery = CrashRecovery(link.requester, link.manager, link.selector)
            began_s = pool.now()
            with pytest.raises(PoolUnavailable):
                await client.checkout("cad", wait=wait_s)
            return pool.now() - began_s

    async with WholePool(1) as pool:
        pool.line.takes_s = 1000.0
        usual_s = await time_failure()
        left = RecordedSeat(feature=feature, count=1, url=pool.urls[0], token="old")
        CheckoutRecord(pool.urls).leave_returned([left], exchange_s)
        assert await time_failure() <= usual_s + 0.1


async def test_a_slow_servers_grant_is_found_for_an_applications_id():
    async with WholePool() as pool, pool.client() as client:
        pool.line.takes_s = 1.5
        seat = await client.checkout("cad", id="job-7")
        assert (seat.server, len(pool.server("beta").grants.ledger)) == ("alpha", 0)


async def test_another_client_with_the_same_id_neither_gets_nor_ends_a_seat():
    async with WholePool() as pool, pool.client() as first, pool.client() as second:
        kept = await first.checkout("cad", id="job-7")
        pool.line.takes_s = 1.5
        other = await second.checkout("cad", id="job-7")
        pool.line.takes_s = 0.0
        assert other.token != kept.token
        await other.checkin()
        await pool.advance(2 * TTL_S)
        assert (kept.valid, pool.in_use()) == (True, {kept.id})


@pytest.mark.parametrize(("queue", "period_s"), [(0, 3), (150, 3), (500, 10), (10_000, 20)])
def test_a_long_queue_asks_the_pool_less_often(queue, period_s):
    assert find_period_s(queue) == period_s


async def test_a_waiter_asks_the_pool_later_after_an_outage():
    async with WholePool(ttl_s=600.0) as pool, pool.client() as holder, pool.client() as client:
        held = await holder.checkout("cad", CAD)
        pool.line.cut = True
        waiting = asyncio.create_task(client.checkout("cad", wait=300))
        await asyncio.sleep(5)
        pool.line.cut = False
        await asyncio.sleep(5)
        with patch.object(pool.line, "request", wraps=pool.line.request) as request:
            counts = []
            for _ in range(2):
                await asyncio.sleep(35)
                counts.append(sum(call.args[2] == "/v1/heartbeats" for call in request.mock_calls))
                request.reset_mock()
        assert counts[0] <= 3 < 8 <= counts[1]
        await held.checkin()
        await waiting
