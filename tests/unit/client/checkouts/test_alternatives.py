"""Checkouts that name several features, and checkouts of products, on a pool of real servers."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from unit.client.whole_pool import SETTLED_S, TTL_S, WholePool, new_machine

from licraft.client import (
    FeatureCount,
    InvalidRequest,
    NoSeatsAvailable,
    PoolUnavailable,
    UnknownFeature,
)
from licraft.client.checkouts.checkout_requests import is_valid_grant
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import public_text
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.servers import ServerList
from licraft.testing import PriceCode

CHOICES = {"feature": "pro", "alternatives": ["gone", "lite"]}
SIM = PriceCode("sim", "units", 25)


@asynccontextmanager
async def open_pool(seats=None, prices=()):
    """A pool that records the checkout requests in `sent`."""
    async with WholePool() as pool:
        await pool.install(seats or {"pro": 1, "lite": 1}, prices=prices)
        send, pool.sent = pool.line.request, []

        async def request(method, url, path, content=None, **arguments):
            if path == "/v1/authorizations" and method == "POST":
                pool.sent.append(json.loads(content))
            return await send(method, url, path, content, **arguments)

        pool.line.request = request
        yield pool


async def test_first_available_feature_is_granted():
    async with open_pool() as pool, pool.client() as client:
        seats = [await client.checkout(**CHOICES) for _ in range(2)]
        assert [(seat.feature, seat.paid) for seat in seats] == [("pro", None), ("lite", None)]
        with pytest.raises(NoSeatsAvailable, match="pro"):
            await client.checkout("gone", alternatives=["pro", "lite"])
        with pytest.raises(UnknownFeature, match="gone"):
            await client.checkout("gone", alternatives=["lost"], wait=60)
        await pool.advance(2 * TTL_S)
        assert all(seat.valid for seat in seats)


@pytest.mark.parametrize("freed", ["pro", "lite"])
async def test_waiting_request_gets_whichever_feature_becomes_free(freed):
    async with open_pool() as pool, pool.client() as holder, pool.client() as client:
        held, places = await holder.checkout_all({"pro": 1, "lite": 1}), []
        waiting = asyncio.create_task(
            client.checkout(**CHOICES, wait=600, on_waiting=lambda place, _: places.append(place))
        )
        await pool.advance(55)
        await held[freed].checkin()
        await pool.advance(2)
        assert (waiting.result().feature, places) == (freed, [1])
        assert len(pool.in_use()) == 2


async def test_wait_ends_on_time_without_a_flood_of_requests():
    async with open_pool() as pool, pool.client() as client:
        held, began_s = await client.checkout_all({"pro": 1, "lite": 1}), pool.now()
        with pytest.raises(NoSeatsAvailable) as denial:
            await client.checkout(**CHOICES, wait=25)
        assert 25 <= pool.now() - began_s < 28
        assert denial.value.feature == "pro"
        assert len(pool.sent) < 20
        assert held.valid


async def test_alternative_that_a_slow_server_granted_too_is_checked_in():
    async with open_pool(seats={"lite": 2}) as pool, pool.client() as client:
        pool.line.takes_s = 0.9
        seat = await client.checkout(**CHOICES)
        await pool.advance(SETTLED_S)
        assert (seat.feature, seat.server, pool.in_use()) == ("lite", "beta", {seat.id})


async def test_repeated_id_returns_the_same_alternative():
    async with open_pool() as pool, pool.client() as client:
        pro = await client.checkout("pro")
        first = await client.checkout(**CHOICES, id="job")
        await pro.checkin()
        again = await client.checkout(**CHOICES, id="job")
        assert (again.feature, again.token) == ("lite", first.token)


async def test_reacquired_seat_keeps_its_feature():
    async with open_pool() as pool, pool.client() as client:
        pro = await client.checkout("pro")
        seat = await client.checkout(**CHOICES, grace=120)
        await pro.checkin()
        await outlast_ttl(pool, seat)
        assert (seat.valid, seat.feature) == (True, "lite")
        assert pool.server("alpha").feature("pro").in_use == 0


async def outlast_ttl(pool, seat):
    pool.line.cut = True
    await pool.advance(3 * TTL_S)
    assert not seat.valid
    pool.line.cut = False
    await pool.advance(TTL_S)


async def test_shared_checkouts_are_shared_only_with_the_same_alternatives():
    async with open_pool() as pool, pool.client() as client, client.checkout("pro"):
        seats = [await client.checkout(**CHOICES, shared=True) for _ in range(2)]
        assert seats[0].id == seats[1].id
        with pytest.raises(NoSeatsAvailable):
            await client.checkout("pro", shared=True)


async def test_decorator_takes_alternatives():
    async with open_pool() as pool, pool.client() as client:

        @client.licensed("gone", alternatives=["lite"])
        async def list_holders():
            return [each.feature for each in (await client.authorizations()).authorizations]

        assert await list_holders() == ["lite"]


@pytest.mark.parametrize("bad", ["lite", 3, [3], {"lite"}, [f"f{n}" for n in range(16)], [""]])
async def test_invalid_alternatives_are_named(bad):
    async with open_pool() as pool, pool.client() as client:
        with pytest.raises(InvalidRequest, match="alternatives"):
            await client.checkout("pro", alternatives=bad)
        assert not pool.sent


@pytest.mark.parametrize(
    ("feature", "count", "is_valid"),
    [("pro", 2, True), ("lite", 2, True), ("lite", 1, False), ("basic", 2, False)],
)
def test_grant_must_be_for_a_requested_feature(feature, count, is_valid):
    granted = Authorization("a", "t", feature, count, "alpha", 60, 20, "", ServerList(1, []))
    assert is_valid_grant([granted], CheckoutRequest("pro", 2, alternatives=["lite"])) is is_valid


async def test_offline_seat_is_used_unless_the_pool_has_a_better_feature():
    with new_machine():
        async with open_pool() as pool, pool.client() as client:
            await client.take_offline("lite")
            async with client.checkout("lite", alternatives=["pro"]) as seat:
                assert (seat.feature, seat.offline) == ("lite", True)
            async with client.checkout(**CHOICES) as pro:
                assert (pro.feature, pro.offline) == ("pro", False)
                began_s = pool.now()
                async with client.checkout(**CHOICES, wait=60) as seat:
                    assert (seat.feature, seat.offline) == ("lite", True)
                    assert pool.now() < began_s + 5
            pool.line.cut = True
            async with client.checkout(**CHOICES) as seat:
                assert seat.offline
                with pytest.raises(PoolUnavailable, match="of lite cannot be used"):
                    await client.checkout(**CHOICES)


# Products


async def test_price_is_kept_through_heartbeats_and_failover():
    async with WholePool(3) as pool, pool.client() as client:
        await pool.install({"units": 100}, prices=[SIM])
        seat = await client.checkout("sim", 2)
        assert (seat.feature, seat.count, seat.paid) == ("sim", 2, FeatureCount("units", 50))
        pool.crash(home := seat.server)
        await pool.advance(2 * TTL_S)
        assert (seat.valid, seat.paid) == (True, FeatureCount("units", 50))
        assert seat.server != home


async def test_reacquired_seat_shows_what_it_has_paid_now():
    seats = {"sim": 1, "units": 25}
    async with open_pool(seats=seats, prices=[SIM]) as pool, pool.client() as client:
        own = await client.checkout("sim")
        seat = await client.checkout("sim", grace=120)
        assert (own.paid, seat.paid) == (None, FeatureCount("units", 25))
        await own.checkin()
        await outlast_ttl(pool, seat)
        assert (seat.valid, seat.paid) == (True, None)


async def test_offline_seats_and_bookings_show_their_price():
    with new_machine():
        async with open_pool(seats={"units": 100}, prices=[SIM]) as pool, pool.client() as client:
            paid = FeatureCount("units", 50)
            assert (await client.book("job", {"sim": 2}, 600)).features[0].paid == paid
            assert (await client.take_offline("sim", count=2)).paid == paid
            assert (await client.renew_offline("sim")).paid == paid
            pool.line.cut = True
            async with client.checkout("sim") as seat:
                assert (seat.offline, seat.feature, seat.paid) == (True, "sim", paid)


async def test_requests_for_a_product_and_for_its_units_have_their_own_positions():
    async with open_pool(seats={"units": 25}, prices=[SIM]) as pool, pool.client() as client:
        seat, places, waiting = await client.checkout("sim"), [], []
        for feature in ("sim", "units", "sim"):
            checkout = client.checkout(feature, wait=30, on_waiting=lambda at, _: places.append(at))
            waiting.append(asyncio.create_task(checkout))
            await pool.advance(0.2)
        await pool.advance(12)
        assert places[-1] == 3
        assert sorted(set(places)) == [1, 2, 3]
        await seat.checkin()
        await asyncio.gather(*waiting, return_exceptions=True)


async def test_proof_is_for_the_alternative_that_was_granted():
    async with open_pool() as pool:
        bound = {"pool_key": pool.server("alpha").state.pool_key}
        codes = [
            make_code(pool.key, feature="pro", count=1, options={"tier": "1"}, **bound),
            make_code(pool.key, feature="units", count=25, **bound),
            make_code(
                pool.key, feature="lite", paid_with="units", price=5, options={"tier": "2"}, **bound
            ),
        ]
        text = write_license_file(None, 9, [read_code(code, [pool.key.public]) for code in codes])
        async with pool.client(vendor_key=public_text(pool.key.public)) as client:
            await client.install_license(text)
            await pool.advance(2)
            seats = [await client.checkout(**CHOICES) for _ in range(2)]
            await pool.advance(2 * TTL_S)
            assert [(seat.valid, seat.feature, seat.options, seat.paid) for seat in seats] == [
                (True, "pro", {"tier": "1"}, None),
                (True, "lite", {"tier": "2"}, FeatureCount("units", 5)),
            ]
