"""Every server lists the waiting requests in pool order, and can move a request to the front."""

import asyncio

import pytest
from support.virtual.scenario_helpers import must_checkout
from support.virtual.waiting_clients import WaitingClients

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

POLICY = "number: 1\nrules:\n- priority: cad\n  for: boss\n  place: 5\n"


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(3, threshold=1.0, ttl_s=600.0)


async def fill_and_queue(pool: InProcessPool) -> tuple[WaitingClients, list[tuple[str, str]]]:
    """Check out all seats, and start four waiting clients at different servers."""
    await pool.install({"cad": 3})
    await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(POLICY))
    taken = [(name, await must_checkout(pool, name)) for name in pool.names]
    crowd = WaitingClients(pool)
    for name, server in (("ann", "gamma"), ("bob", "alpha"), ("eve", "gamma"), ("boss", "beta")):
        await crowd.join(name, server, user=name)
    await pool.advance(1.0)
    return crowd, taken


async def names(pool: InProcessPool, at: str, feature: str = "", id: str = "") -> list[str]:
    found = await pool.server(at).admin.queue.list_waiting(feature, id)
    assert found.total == len(found.waiting)
    return [f"{one.place} {one.client.user} {one.server}" for one in found.waiting]


async def test_every_server_lists_waiting_requests_in_pool_order(pool):
    async with pool:
        await fill_and_queue(pool)
        for at in pool.names:
            line = await names(pool, at)
            assert line == ["1 boss beta", "2 ann gamma", "3 bob alpha", "4 eve gamma"]
            assert await names(pool, at, id="c-bob") == ["3 bob alpha"]
            assert await names(pool, at, "sim") == []
        priorities = [
            one.priority for one in (await pool.server("alpha").admin.queue.list_waiting()).waiting
        ]
        assert priorities == [5, 100, 100, 100]


async def test_listing_names_servers_that_did_not_respond(pool):
    async with pool:
        await fill_and_queue(pool)
        pool.pause("gamma")
        await pool.advance(1.0)
        found = await pool.server("alpha").admin.queue.list_waiting()
        assert found.silent == ["gamma"]
        assert [one.client.user for one in found.waiting] == ["boss", "bob"]


async def test_prioritized_request_is_served_first_even_after_a_failover(pool):
    async with pool:
        crowd, taken = await fill_and_queue(pool)
        assert await pool.server("alpha").admin.queue.move_to_front("c-eve") is None
        await pool.advance(1.0)
        assert (await names(pool, "beta"))[:2] == ["1 eve gamma", "2 boss beta"]
        crowd.waiters["eve"].servers = ["alpha"]
        pool.crash("gamma")
        await pool.advance(2.0)
        assert (await names(pool, "beta"))[:2] == ["1 eve alpha", "2 boss beta"]
        await pool.checkin(*taken[1])
        await pool.advance(1.0)
        assert crowd.served == ["eve"]
        another = CheckoutRequest("cad", wait=40.0, client=ClientInfo("c-eve", "eve", "ws1", 1))
        asking = asyncio.create_task(pool.checkout("alpha", another))
        await pool.advance(1.0)
        assert await names(pool, "beta") == ["1 boss beta", "2 bob alpha", "3 eve alpha"]
        asking.cancel()


async def test_prioritizing_an_unknown_request_is_rejected(pool):
    async with pool:
        await fill_and_queue(pool)
        problem = await pool.server("alpha").admin.queue.move_to_front("c-dan")
        assert isinstance(problem, Problem)
        assert problem.code == "not_found"
        assert "run `licraft queue` to list the waiting requests" in problem.detail


@pytest.mark.gate
async def test_listing_reports_the_typical_recent_wait(pool):
    async with pool:
        crowd, taken = await fill_and_queue(pool)
        assert (await pool.server("beta").admin.queue.list_waiting()).usual == {}
        for server, token in taken:
            await pool.checkin(server, token)
            await pool.advance(10.0)
        assert crowd.served == ["boss", "ann", "bob"]
        usual = (await pool.server("beta").admin.queue.list_waiting()).usual["cad"]
        assert 13 < usual < 16  # `boss` waited for 2 s, `ann` for 15 s, `bob` for 24 s.


async def served_each_ten_seconds(pool: InProcessPool) -> None:
    """Serve three of the four waiting clients, one every ten seconds."""
    _, taken = await fill_and_queue(pool)
    for server, token in taken:
        assert (await pool.server("beta").admin.queue.list_waiting("cad")).pace is None
        await pool.advance(10.0)
        await pool.checkin(server, token)
    await pool.advance(1.0)


@pytest.mark.gate
async def test_listing_reports_the_pace_of_the_queue_until_the_queue_stalls(pool):
    async with pool:
        await served_each_ten_seconds(pool)
        found = await pool.server("beta").admin.queue.list_waiting("cad")
        assert found.pace == pytest.approx(11, abs=1)
        # Includes the time to set up the queue.
        assert found.held == pytest.approx([15, 25, 35], abs=2)
        assert (await pool.server("beta").admin.queue.list_waiting("sim")).held == []
        await pool.advance(120.0)
        later = await pool.server("beta").admin.queue.list_waiting("cad")
        assert (later.total, later.pace, later.held) == (1, None, found.held)


@pytest.mark.gate
async def test_a_restart_forgets_neither_the_waits_nor_the_checkouts(pool):
    async with pool:
        await served_each_ten_seconds(pool)
        before = await pool.server("beta").admin.queue.list_waiting("cad")
        await pool.stop("beta")
        pool.start("beta")
        await pool.advance(5.0)
        after = await pool.server("beta").admin.queue.list_waiting("cad")
        assert before.usual
        assert (after.usual, after.pace, after.held) == (before.usual, before.pace, before.held)


async def test_waiting_event_includes_the_queue_position(pool):
    async with pool:
        await fill_and_queue(pool)
        told = [event.event for event in pool.server("alpha").events.events_after(0)]
        waiting = {e.client.user: e.place for e in told if e.kind is EventKind.WAITING}
        assert waiting == {"ann": 1, "bob": 2, "eve": 3, "boss": 1}


async def test_requests_in_quick_succession_get_their_own_positions(pool):
    async with pool:
        await pool.install({"cad": 3})
        for name in pool.names:
            await must_checkout(pool, name)
        requests = []
        for user in ("ann", "bob", "eve"):
            request = CheckoutRequest("cad", wait=5.0, client=ClientInfo(user, user))
            requests.append(asyncio.ensure_future(pool.server("alpha").checkout(request)))
            await pool.advance(0.1)
        await pool.advance(6.0)
        await asyncio.gather(*requests)
        told = [event.event for event in pool.server("alpha").events.events_after(0)]
        assert [e.place for e in told if e.kind is EventKind.WAITING] == [1, 2, 3]
