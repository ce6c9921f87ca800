"""The queue position that is reported to an application."""

import asyncio
from functools import partial

from unit.client.whole_pool import CAD, WholePool

from licraft.schema.policies import PolicyRequest
from licraft.testing import run_virtual


def test_each_checkout_of_a_client_has_its_own_queue_position():
    """Another client is between the two; a checkout of another feature does not count."""

    async def run():
        async with WholePool() as pool, pool.client() as holder, pool.client() as client:
            seat = await holder.checkout("cad", CAD)
            other = await client.checkout("cam")
            told, waiting = [], []
            for who, asks in enumerate((client, holder, client)):
                tell = partial(lambda who, place, _: told.append((who, place)), who)
                checkout = asks.checkout("cad", wait=60, on_waiting=tell)
                waiting.append(asyncio.create_task(checkout))
                await pool.advance(0.5)
            await pool.advance(12)
            assert told == [(0, 1), (1, 2), (2, 3)]
            await other.checkin()
            await seat.checkin()
            await asyncio.gather(*waiting)

    run_virtual(run())


def test_client_is_notified_of_a_new_reason_at_the_same_position():
    async def run():
        async with WholePool() as pool, pool.client() as holder, pool.client() as client:
            seat = await holder.checkout("cad", CAD)
            told = []

            def tell(place, _):
                told.append((place, place.reason, place.ahead))

            waiting = asyncio.create_task(client.checkout("cad", wait=60, on_waiting=tell))
            await pool.advance(5)
            policy = f"number: 1\nrules:\n- limit: cad\n  for: everyone\n  together: {CAD}\n"
            await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(policy))
            await pool.advance(20)
            assert told == [(1, "seats", 0), (1, "limit", 0)]
            await seat.checkin()
            await waiting

    run_virtual(run())
