"""A client with the connection files of two pools, in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from support.runner.connection_files import install
from unit.client.whole_pool import TTL_S, WholePool, new_machine

from licraft.client import AsyncClient
from licraft.client.network.servers import RETURN_S
from licraft.errors import InvalidRequest, NoSeatsAvailable, PoolUnavailable, UnknownFeature
from licraft.offline.connection_file import PoolConnection


@asynccontextmanager
async def two_pools():
    """Yield two pools and a client. Both pools have cad, and only the second has sim."""
    async with WholePool(["one"], secret="11") as first, WholePool(["two"], secret="22") as second:
        await second.install({"cad": 4, "sim": 1})
        lines = {"a": first.line, "b": second.line}
        install(PoolConnection("a", tuple(first.urls)))
        install(PoolConnection("b", tuple(second.urls)))
        with patch("licraft.client.async_client.Transport", lambda *a: lines[a[-2].content.pool]):
            client = AsyncClient(clock=first.line.now)
        with new_machine():
            async with client:
                yield first, second, client


async def test_seats_of_both_pools_are_renewed_shared_and_returned():
    async with two_pools() as (first, second, client):
        cad = await client.checkout("cad")
        sim = await client.checkout("sim", shared=True)
        again = await client.checkout("sim", shared=True)
        await asyncio.sleep(3 * TTL_S)
        assert (cad.valid, sim.valid, again.id) == (True, True, sim.id)
        assert (first.in_use(), second.in_use()) == ({cad.id}, {sim.id})
        await client.aclose()
        assert not first.in_use() | second.in_use()


async def test_a_full_feature_is_final_and_an_unknown_one_names_all_files():
    async with two_pools() as (_, _, client), client.checkout("cad", 4):
        with pytest.raises(NoSeatsAvailable):
            await client.checkout("cad")
        with pytest.raises(UnknownFeature, match=r"a\.licraft.*b\.licraft"):
            await client.checkout("paint", wait=3600)


async def test_an_offline_seat_that_ends_during_a_sleep_waits_for_any_pool():
    async with two_pools() as (first, second, client):
        await client.take_offline("sim", days=1)
        async with client.checkout("sim") as seat:
            await asyncio.sleep(2)
            assert seat.offline
            first.line.cut = second.line.cut = True
            await second.install({"cad": 4, "sim": 2})
            first.line.slept_s = second.line.slept_s = 2 * 86400
            await asyncio.sleep(50)
            assert (seat.valid, seat.lost) == (False, False)
            first.line.cut = second.line.cut = False
            await asyncio.sleep(6)
            assert (seat.valid, seat.server) == (True, "two")


async def test_an_unreachable_pool_does_not_use_up_the_wait():
    async with two_pools() as (first, _, client):
        first.line.cut = True
        async with asyncio.timeout(1), client.checkout("sim", wait=3600):
            pass
        with pytest.raises(PoolUnavailable):
            await client.checkout("cam", wait=5)
        asyncio.get_running_loop().call_later(20, setattr, first.line, "cut", False)
        async with client.checkout("cam", wait=60) as seat:
            assert seat.server == "one"


async def test_a_request_that_may_have_been_granted_goes_to_no_other_pool():
    async with two_pools() as (first, second, client):
        first.line.takes_s = 60.0
        with pytest.raises(PoolUnavailable):
            await client.checkout("cad")
        assert not second.in_use()


async def test_queries_and_queue_positions_come_from_the_pool_with_the_feature():
    async with two_pools() as (_, second, client), second.client() as other:
        places = []
        async with other.checkout("sim") as seat:
            assert [each.checkout for each in await client.own_seats("sim")] == [seat.id]
            waiting = asyncio.create_task(
                client.checkout("sim", wait=60, on_waiting=lambda place, _: places.append(place))
            )
            await asyncio.sleep(3)
        assert await (await waiting).checkin()
        assert places == [1]
        with pytest.raises(InvalidRequest, match="LICRAFT_CONNECTION"):
            await client.drain_server("one")


async def test_an_expired_seat_is_reacquired_from_its_own_pool():
    async with two_pools() as (_, second, client), client.checkout("sim", grace=600) as seat:
        second.line.cut = True
        await asyncio.sleep(2 * TTL_S)
        assert not seat.valid
        second.line.cut = False
        await asyncio.sleep(3 * TTL_S)
        assert (seat.valid, second.in_use()) == (True, {seat.id})


@pytest.mark.parametrize("is_first_down", [False, True])
async def test_offline_seats_and_bookings_stay_with_their_pool(is_first_down):
    async with two_pools() as (first, second, client):
        first.line.cut = is_first_down
        taken = await client.take_offline("sim", 1)
        assert (await client.renew_offline("sim", 2)).until > taken.until
        await client.return_offline("sim")
        await client.book("job", {"sim": 1})
        await client.change_booking("job", {"cad": 1})
        assert second.kept()
        await client.end_booking("job")
        first.line.cut = False
        await client.end_booking("job")
        assert not first.kept() | second.kept()


async def test_checkouts_return_to_the_first_listed_pool_after_its_outage():
    async with WholePool(["one"], secret="11") as site, WholePool(["two"], secret="22") as parent:

        class Lines:
            def __getattr__(self, name):
                return getattr(site.line, name)

            def request(self, method, url, *arguments, **keywords):
                line = site.line if url in site.urls else parent.line
                return line.request(method, url, *arguments, **keywords)

        with patch("licraft.client.async_client.Transport", lambda *_: Lines()):
            client = AsyncClient(site.urls + parent.urls, clock=site.line.now)
        async with client:
            site.line.cut = True
            during = await client.checkout("cad")
            site.line.cut = False
            await asyncio.sleep(RETURN_S)
            after = await client.checkout("cad")
            await asyncio.sleep(3 * TTL_S)
            assert (site.in_use(), parent.in_use()) == ({after.id}, {during.id})
