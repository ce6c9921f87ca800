"""Waiting requests are served in one order across the whole pool: by priority, then by arrival
time.
"""

import asyncio

import pytest
from support.virtual.scenario_helpers import must_checkout
from support.virtual.waiting_clients import WaitingClients

from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyInstalled, PolicyRequest
from licraft.testing import InProcessPool

POLICY = """
number: 1
rules:
- priority: cad
  for: boss
  place: 5
- priority: cad
  for: student
  place: 900
"""


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(3, threshold=1.0, ttl_s=600.0)


async def checkout_every_seat(pool: InProcessPool, seats: int = 6) -> list[tuple[str, str]]:
    """Check out all seats, spread over the servers. Return (server, token) for each seat."""
    await pool.install({"cad": seats})
    installed = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(POLICY)
    )
    assert isinstance(installed, PolicyInstalled)
    await pool.advance(1.0)
    names = [pool.names[number % len(pool.names)] for number in range(seats)]
    return [(name, await must_checkout(pool, name)) for name in names]


async def checkin_each(pool: InProcessPool, taken: list[tuple[str, str]]):
    """Check seats in, one by one."""
    for server, token in taken:
        await pool.checkin(server, token)
        await pool.advance(0.5)


async def test_requests_are_served_by_priority_and_then_by_wait_time_at_any_server(pool):
    async with pool:
        taken = await checkout_every_seat(pool)
        crowd = WaitingClients(pool)
        await crowd.join("student", "alpha", user="student")
        await crowd.join("ann", "beta", user="ann")
        await crowd.join("bob", "gamma", user="bob")
        await crowd.join("eve", "beta", user="eve")
        await crowd.join("boss", "gamma", user="boss")
        await crowd.join("carl", "alpha", user="carl", after_s=0.1)
        await checkin_each(pool, taken)
        assert crowd.served == ["boss", "ann", "bob", "eve", "carl", "student"]


@pytest.mark.gate
@pytest.mark.parametrize("seats_free_at", ["alpha", "beta", "gamma"])
async def test_a_large_request_is_served_while_single_seats_are_asked_for_everywhere(
    pool, seats_free_at
):
    async with pool:
        taken = await checkout_every_seat(pool, 12)
        crowd = WaitingClients(pool)
        await crowd.join("large", "alpha", count=10, after_s=0.2)
        got_in = 0

        async def ask_all_the_time(server: str):
            nonlocal got_in
            while not crowd.served:
                client = ClientInfo(f"{server}", "eve", "ws2", 2)
                status, _ = await pool.checkout(server, CheckoutRequest("cad", client=client))
                got_in += status == 201
                await asyncio.sleep(0.003)

        asking = [asyncio.create_task(ask_all_the_time(name)) for name in pool.names for _ in "12"]
        taken.sort(key=lambda seat: seat[0] != seats_free_at)
        for server, token in taken[:10]:
            await pool.checkin(server, token)
            await pool.advance(0.2)
        await pool.until(lambda: bool(crowd.served), "the large request is served", 5.0)
        for task in asking:
            task.cancel()
        assert got_in == 0


@pytest.mark.gate
@pytest.mark.parametrize("free_at", ["alpha", "beta"])
async def test_seat_freed_between_two_polls_is_held_for_the_first_client_in_the_queue(
    pool, free_at
):
    async with pool:
        taken = dict(await checkout_every_seat(pool, 3))
        first = CheckoutRequest("cad", wait=40.0, id="first")
        asking = asyncio.create_task(pool.checkout("alpha", first))
        await pool.advance(1.0)
        crowd = WaitingClients(pool)
        await crowd.join("later", "alpha")
        await crowd.join("last", "beta")
        assert (await asking)[1].code == "no_seats"
        await pool.checkin(free_at, taken.pop(free_at))
        await pool.advance(0.5)
        assert not crowd.served
        again = CheckoutRequest("cad", wait=40.0, id="first", waited=40.5)
        assert (await pool.checkout("alpha", again))[0] == 201
        await checkin_each(pool, list(taken.items()))
        assert crowd.served == ["later", "last"]


@pytest.mark.gate
async def test_client_that_stops_polling_blocks_the_queue_only_briefly(pool):
    async with pool:
        taken = await checkout_every_seat(pool, 3)
        asking = asyncio.create_task(pool.checkout("alpha", CheckoutRequest("cad", wait=40.0)))
        await pool.advance(1.0)
        crowd = WaitingClients(pool)
        await crowd.join("later", "alpha")
        await asking
        await pool.checkin(*taken[0])
        await pool.advance(2.5)
        assert crowd.served == ["later"]


@pytest.mark.gate
@pytest.mark.parametrize("lost", ["alpha", "beta", "gamma"])
async def test_the_loss_of_a_server_changes_nothing_in_the_order(pool, lost):
    async with pool:
        taken = await checkout_every_seat(pool)
        crowd = WaitingClients(pool)
        await pool.advance(60.0)
        for name, server in zip("abcdef", ["gamma", "beta", "alpha"] * 2, strict=True):
            await crowd.join(name, server, after_s=5.0)
        pool.crash(lost)
        await pool.advance(1.0)
        pool.start(lost)
        await pool.until(pool.serving, "all serve again")
        await pool.advance(50.0)
        await checkin_each(pool, taken)
        assert crowd.served == list("abcdef")


@pytest.mark.gate
async def test_multi_feature_request_keeps_its_position_between_polls(pool):
    async with pool:
        await pool.install({"cad": 1, "sim": 1})
        token = await must_checkout(pool, "alpha")
        both = CheckoutsRequest({"cad": 1, "sim": 1}, wait=40.0, id="both")
        asking = asyncio.create_task(pool.checkout_all("alpha", both))
        await pool.advance(1.0)
        crowd = WaitingClients(pool)
        await crowd.join("later", "alpha")
        assert (await asking)[1].code == "no_seats"
        await pool.checkin("alpha", token)
        await pool.advance(0.5)
        both = CheckoutsRequest({"cad": 1, "sim": 1}, wait=40.0, id="both", waited=40.5)
        assert (await pool.checkout_all("alpha", both))[0] == 201
        assert not crowd.served


async def test_a_waiting_request_that_may_overtake_gets_the_seat_that_a_larger_one_cannot_use():
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await pool.install({"cad": 2})
        policy = PolicyRequest("number: 1\nrules:\n- overtake: cad\n  for: everyone\n  seats: 1\n")
        installed = await pool.server("alpha").admin.change_handlers.install_policy(policy)
        assert isinstance(installed, PolicyInstalled)
        await pool.advance(1.0)
        first, _ = [await must_checkout(pool, "alpha") for _ in range(2)]
        large = asyncio.ensure_future(must_checkout(pool, "alpha", 2, wait=20.0))
        await pool.advance(1.0)
        small = asyncio.ensure_future(must_checkout(pool, "alpha", 1, wait=20.0))
        await pool.advance(1.0)
        await pool.checkin("alpha", first)
        await pool.until(small.done, within_s=1.0)
        assert small.result()
        assert not large.done()
        large.cancel()
