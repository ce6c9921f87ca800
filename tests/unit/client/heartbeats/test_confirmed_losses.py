"""The client confirms a loss at once, because the pool keeps the seat until then."""

import asyncio

import pytest
from unit.client.whole_pool import CAD, TTL_S, WholePool

from licraft.schema.policies import PolicyRequest

POLICY = "number: 1\nrules: [{idle: cad, for: everyone, time: 1s}]"


async def lose_all_seats(pool, client, **more):
    """Return as soon as the application knows of the loss."""
    await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(POLICY))
    await pool.advance(1.0)
    lost = asyncio.Event()
    seat = await client.checkout("cad", CAD, on_lost=lambda _: lost.set(), **more)
    seat.idle()
    await asyncio.wait_for(lost.wait(), TTL_S)
    assert seat.lost_reason == "idle"


async def test_the_seat_is_free_without_any_call_of_the_application():
    async with WholePool() as pool, pool.client() as client:
        await lose_all_seats(pool, client)
        await pool.advance(0.05)
        assert not pool.in_use()


async def test_closing_the_client_completes_the_confirmation():
    async with WholePool() as pool:
        async with pool.client() as client:
            await lose_all_seats(pool, client)
        assert not pool.in_use()


@pytest.mark.parametrize("id", [None, "mine"])
async def test_a_new_checkout_does_not_overtake_the_confirmation(id):
    async with WholePool(1) as pool, pool.client() as client:
        send = pool.line.request

        async def delay_checkins(method, url, path, *rest, **more):
            await asyncio.sleep(0.2 if path == "/v1/checkins" else 0.0)
            return await send(method, url, path, *rest, **more)

        pool.line.request = delay_checkins
        await lose_all_seats(pool, client, id=id)
        async with client.checkout("cad", CAD, id=id) as seat:
            await pool.advance(TTL_S)
            assert seat.valid


async def test_a_slow_confirmation_does_not_end_a_new_checkout_with_the_same_id():
    async with WholePool(1) as pool, pool.client() as client:
        send = pool.line.request

        async def delay_checkins(method, url, path, *rest, **more):
            await asyncio.sleep(0.8 if path == "/v1/checkins" else 0.0)
            return await send(method, url, path, *rest, **more)

        pool.line.request = delay_checkins
        lost = asyncio.Event()
        revoked = await client.checkout("cad", id="mine", on_lost=lambda _: lost.set())
        await pool.server(pool.leader).admin.change_handlers.revoke_checkout(revoked.id)
        await asyncio.wait_for(lost.wait(), TTL_S)
        async with client.checkout("cad", id="mine") as seat:
            await pool.advance(TTL_S)
            assert seat.valid
