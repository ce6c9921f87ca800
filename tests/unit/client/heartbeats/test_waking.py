"""A laptop wakes before its network does. Real servers, in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from unit.client.whole_pool import CAD, TTL_S, WholePool

from licraft.client.checkouts import absence

NIGHT_S = 36_000


class Laptop:
    """A client whose clock runs on during sleep, unlike that of its event loop."""

    def __init__(self, pool):
        self.pool, self.lost, self.client = pool, [], pool.client()

    def check_out(self, **arguments):
        return self.client.checkout("cad", on_lost=self.lost.append, **arguments)

    def sleep(self, seconds=NIGHT_S, network="unreachable"):
        self.pool.line.slept_s += seconds
        self.set_network(network)

    def set_network(self, network):
        """Through a `hanging` network, requests arrive, but their responses do not."""
        self.pool.line.cut = network == "unreachable"
        self.pool.line.takes_s = 3600 if network == "hanging" else 0.0

    async def assert_suspended(self, seat, seconds):
        for _ in range(seconds):
            await asyncio.sleep(1)
            assert (seat.valid, seat.state, self.lost) == (False, "suspended", [])


@asynccontextmanager
async def start_laptop(servers=1):
    async with WholePool(servers) as pool, (laptop := Laptop(pool)).client:
        yield laptop


@pytest.mark.parametrize("network", ["unreachable", "hanging"])
@pytest.mark.parametrize("grace", [0, 20, 3600])
@pytest.mark.parametrize("late_s", [4, 58])
async def test_the_seat_is_kept_even_if_it_is_the_last(network, grace, late_s):
    async with start_laptop() as laptop, laptop.check_out(count=CAD, grace=grace) as seat:
        await asyncio.sleep(1)
        laptop.sleep(network=network)
        await laptop.assert_suspended(seat, late_s)
        laptop.set_network("up")
        await asyncio.wait_for(seat.wait_until_valid(), 60)
        await asyncio.sleep(3 * TTL_S)
        assert (seat.valid, laptop.lost, laptop.pool.in_use()) == (True, [], {seat.id})


@pytest.mark.parametrize("network", ["unreachable", "hanging"])
@pytest.mark.parametrize("second_sleep_s", [0, 10, NIGHT_S])
async def test_the_loss_is_reported_a_minute_after_the_last_sleep(network, second_sleep_s):
    async with start_laptop() as laptop, laptop.check_out() as seat:
        await asyncio.sleep(1)
        laptop.sleep(network=network)
        if second_sleep_s:
            await laptop.assert_suspended(seat, 55)
            laptop.sleep(second_sleep_s, network)
        await laptop.assert_suspended(seat, 60)
        await asyncio.sleep(15)
        assert laptop.lost == [seat]
        assert seat.lost_detail.startswith("this machine slept for")


async def test_a_seat_that_expires_just_after_a_short_sleep_gets_the_minute_too():
    async with start_laptop() as laptop, laptop.check_out() as seat:
        await asyncio.sleep(0.5)
        laptop.sleep(3)
        await asyncio.sleep(TTL_S)
        await laptop.assert_suspended(seat, 40)
        laptop.set_network("up")
        await asyncio.wait_for(seat.wait_until_valid(), 10)


async def test_a_denial_ends_the_wait():
    async with start_laptop() as laptop, laptop.check_out() as seat:
        await asyncio.sleep(1)
        laptop.sleep()
        await laptop.assert_suspended(seat, 20)
        laptop.set_network("up")
        async with laptop.pool.client() as other, other.checkout("cad", CAD):
            await asyncio.sleep(5)
            assert laptop.lost == [seat]
            assert "could not be reacquired" in seat.lost_detail


@pytest.mark.parametrize("network", ["unreachable", "hanging"])
@pytest.mark.parametrize("ending", ["checkin", "close"])
async def test_the_application_can_end_the_wait(network, ending):
    async with start_laptop() as laptop:
        seat = await laptop.check_out()
        await asyncio.sleep(1)
        laptop.sleep(network=network)
        await laptop.assert_suspended(seat, 20)
        async with asyncio.timeout(3.5):
            await (seat.checkin() if ending == "checkin" else laptop.client.aclose())
        laptop.set_network("up")
        await asyncio.sleep(3 * TTL_S)
        assert (seat.valid, laptop.lost, laptop.pool.in_use()) == (False, [], set())


async def test_all_features_of_a_checkout_are_kept():
    async with start_laptop(3) as laptop, laptop.client.checkout_all({"cad": 1, "cam": 2}) as seats:
        await asyncio.sleep(1)
        laptop.sleep()
        await laptop.assert_suspended(seats["cam"], 30)
        laptop.set_network("up")
        await asyncio.wait_for(seats.wait_until_valid(), 10)
        assert laptop.pool.in_use() == {seat.id for seat in seats.values()}


@pytest.mark.parametrize("has_slept_before", [False, True])
async def test_an_outage_without_sleep_is_reported_at_expiry(has_slept_before):
    async with start_laptop() as laptop, laptop.check_out() as seat:
        await asyncio.sleep(1)
        laptop.sleep(NIGHT_S * has_slept_before, "up")
        await asyncio.sleep(5)
        laptop.set_network("unreachable")
        await asyncio.sleep(TTL_S + 0.1)
        assert laptop.lost == [seat]


@pytest.mark.parametrize("is_windows", [False, True])
async def test_a_stopped_process_gets_no_minute_where_it_can_be_told_from_sleep(
    is_windows, monkeypatch
):
    if is_windows:
        monkeypatch.setattr(absence, "_ALWAYS_SLEEP_S", 30.0)
    async with start_laptop() as laptop, laptop.check_out() as seat:
        await asyncio.sleep(1)
        laptop.set_network("unreachable")
        asyncio.get_running_loop().now_s += 100
        await asyncio.sleep(3)
        assert seat.lost != is_windows
