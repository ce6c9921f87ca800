"""The data in listings and events is not enough to take over another client's checkout.

A checkout's id and client are public, and retries are also matched by id and client. These tests
guard against one identifier being used as both a public name and a secret.
"""

import asyncio
import json

import msgspec
import pytest
from support.virtual.scenario_helpers import heartbeat_and_confirm, must_checkout

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

SECRET = "0d5c8a52-4f7e-4a3f-9c67-6a5a0e6f8b1d"
ANN = ClientInfo(SECRET, "ann", "ws1", 7, "cad.exe")


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(3, threshold=1.0)


async def get(pool: InProcessPool, server: str, **wish) -> Authorization:
    status, seat = await pool.checkout(server, CheckoutRequest("cad", **wish))
    assert isinstance(seat, Authorization), seat
    assert status in (200, 201)
    return seat


async def listed(pool: InProcessPool, server: str, id: str):
    """Return a checkout as it appears in a server's public listing."""
    found = await pool.server(server).admin.views.list_checkouts(None, None, None)
    return next(each for each in found.authorizations if each.id == id)


@pytest.mark.parametrize("at", ["alpha", "beta"])
@pytest.mark.parametrize("ann", [None, ANN, msgspec.structs.replace(ANN, id="")])
@pytest.mark.parametrize("id", [None, "job-7", SECRET])
async def test_request_with_the_listed_id_and_client_never_gets_the_original_token(
    pool, at, ann, id
):
    async with pool:
        await pool.install({"cad": 30})
        seat = await get(pool, "alpha", id=id, client=ann)
        shown = await listed(pool, at, seat.id)
        for client in (None, shown.client, ClientInfo(seat.id, "ann", "ws1", 7, "cad.exe")):
            wish = CheckoutRequest("cad", id=seat.id, client=client)
            _, other = await pool.checkout(at, wish)
            if isinstance(other, Authorization):
                assert other.token != seat.token
                # The new token is not valid for the other checkout with this id, at any server.
                for server in pool.names:
                    await pool.heartbeat(server, other.token)
                    await pool.checkin(server, other.token)
        assert (await pool.heartbeat("alpha", seat.token))[0].status in ("renewed", "adopted")


async def test_original_client_gets_the_same_token_when_it_retries(pool):
    async with pool:
        await pool.install({"cad": 3})
        seat = await get(pool, "alpha", id="job-7", client=ANN)
        assert seat.id == "job-7"
        assert (await get(pool, "alpha", id="job-7", client=ANN)).token == seat.token
        both = CheckoutsRequest({"cad": 1}, id="two", client=ANN)
        (_, first), (_, again) = [await pool.checkout_all("alpha", both) for _ in "12"]
        assert first.authorizations[0].token == again.authorizations[0].token


async def test_checkout_id_that_equals_the_client_id_stays_secret(pool):
    """Released versions of `licraft exec` send the same value for both ids."""
    async with pool:
        await pool.install({"cad": 3})
        seat = await get(pool, "alpha", id=SECRET, client=ANN)
        assert (await get(pool, "alpha", id=SECRET, client=ANN)).token == seat.token
        assert SECRET not in seat.id


async def test_retry_without_a_client_id_gets_a_new_seat(pool):
    async with pool:
        await pool.install({"cad": 2})
        first, second = [await get(pool, "alpha", id="nightly") for _ in "12"]
        assert first.id == "nightly"
        assert first.token != second.token
        _, denied = await pool.checkout("alpha", CheckoutRequest("cad", id="nightly"))
        assert isinstance(denied, Problem)
        assert denied.code == "no_seats"


async def test_a_request_that_waits_gets_no_seat_of_another_one_with_its_id(pool):
    async with pool:
        await pool.install({"cad": 2})
        held = [await must_checkout(pool, "alpha") for _ in "12"]
        wishes = [CheckoutRequest("cad", 1, 30.0, id="nightly") for _ in "12"]
        asking = [asyncio.create_task(pool.checkout("alpha", wish)) for wish in wishes]
        await pool.advance(1.0)
        for token in held:
            await pool.checkin("alpha", token)
        assert len({seat.token for _, seat in await asyncio.gather(*asking)}) == 2


async def test_no_list_or_event_shows_the_id_that_a_client_has_sent(pool):
    async with pool:
        await pool.install({"cad": 3, "sim": 1})
        server = pool.server("beta")
        await get(pool, "alpha", client=ANN)
        await pool.checkout("beta", CheckoutRequest("sim", 5, client=ANN))
        away = OfflineRequest("cad", "lap", ["1234"], client=ANN)
        assert (await pool.server("alpha").take_offline(away))[0] == 201
        await pool.advance(1.0)
        assert (await server.book(BookingRequest("4711", {"cad": 1}, client=ANN)))[0] == 201
        waiting = [
            asyncio.create_task(pool.checkout(name, CheckoutRequest("cad", 1, 30.0, client=ANN)))
            for name in ("alpha", "gamma")
        ]
        await pool.advance(8.0)
        said = [
            await server.admin.views.list_checkouts(None, None, None),
            await server.admin.queue.list_waiting(),
            server.activity.denials.list_recent("", ""),
            server.clients.bookings.list_bookings(),
            server.clients.offline.list_seats(),
            await server.check("cad", 1, "", "ann", "ws1"),
            [told.event for told in server.events.events_after(0)],
        ]
        for task in waiting:
            task.cancel()
        shown = [msgspec.json.encode(each).decode() for each in said]
        assert all("ann" in text for text in shown)
        assert not [text for text in shown if SECRET in text]
        names = {json.loads(shown[0])["authorizations"][0]["client"]["id"]}
        assert names == {each["client"]["id"] for each in json.loads(shown[1])["waiting"]}


async def test_ids_in_the_queue_listing_can_be_used_to_find_and_prioritize_requests(pool):
    async with pool:
        await pool.install({"cad": 1})
        token = await must_checkout(pool, "alpha")
        await pool.advance(1.0)
        wishes = [CheckoutRequest("cad", 1, 60.0, client=ClientInfo(id)) for id in "ab"]
        wishes.append(CheckoutRequest("cad", 1, 60.0, id="script"))
        asking = []
        for server, wish in zip(pool.names, wishes, strict=True):
            asking.append(asyncio.create_task(pool.checkout(server, wish)))
            await pool.advance(1.5)
        names = [each.id for each in (await pool.server("beta").admin.queue.list_waiting()).waiting]
        for place, (name, sent) in enumerate(zip(names, ["a", "b", "script"], strict=True), 1):
            for id in (name, sent):
                found = await pool.server("gamma").admin.queue.list_waiting("", id)
                assert [each.place for each in found.waiting] == [place]
        assert await pool.server("alpha").admin.queue.move_to_front(names[2]) is None
        await pool.advance(1.0)
        await pool.checkin("alpha", token)
        status, _ = await asyncio.wait_for(asking[2], 5.0)
        assert status == 201
        for task in asking:
            task.cancel()


async def test_offline_request_cannot_take_over_a_checkout(pool):
    async with pool:
        await pool.install({"cad": 30})
        seat = await get(pool, "alpha", id="job-7", client=ANN)
        for client in (None, ClientInfo("", "ann", "ws1"), ClientInfo("job-7", "ann")):
            away = OfflineRequest("cad", "job-7", ["1234"], client=client)
            await pool.server("alpha").take_offline(away)
        assert (await pool.heartbeat("alpha", seat.token))[0].status in ("renewed", "adopted")


async def test_checkout_keeps_its_owner_when_it_moves_to_a_server_that_has_the_same_id(pool):
    async with pool:
        await pool.install({"cad": 30})
        seat = await get(pool, "alpha", id="job-7", client=ANN)
        other = await get(pool, "beta", id="job-7", client=ClientInfo("other"))
        pool.crash("alpha")
        await pool.advance(5.0)
        (asked,) = await pool.heartbeat("beta", seat.token)
        confirm = {asked.id: asked.down_index} if asked.status == "confirm" else {}
        (moved,) = await pool.heartbeat("beta", seat.token, confirm=confirm)
        assert moved.token not in (None, other.token)
        assert (await pool.heartbeat("beta", moved.token))[0].status == "renewed"
        await pool.checkin("beta", other.token)
        assert (await pool.heartbeat("beta", moved.token))[0].status == "renewed"


@pytest.mark.parametrize("revoked", [False, True])
@pytest.mark.parametrize("client", [None, ClientInfo("other", "ann", "ws1", 7, "cad.exe")])
async def test_ending_one_checkout_does_not_end_another_with_the_same_id(pool, client, revoked):
    async with pool:
        await pool.install({"cad": 30})
        seat = await get(pool, "gamma", id="job-7", client=ANN)
        other = await get(pool, "beta", id="job-7", client=client)
        if revoked:
            pool.server("beta").grants.revoke(other.id)
        else:
            await pool.checkin("beta", other.token)
        await pool.advance(2.0)
        pool.crash("gamma")
        await pool.advance(5.0)
        assert (await heartbeat_and_confirm(pool, "beta", seat.token)).status == "adopted"
