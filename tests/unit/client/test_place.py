"""The place in the queue that a program is told."""

import asyncio
from functools import partial

from whole_pool import CAD, WholePool

from licraft.testing import run_virtual


def test_each_checkout_of_a_client_has_a_place_of_its_own():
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
