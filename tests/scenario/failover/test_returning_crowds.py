"""After an outage, a crowd of former holders gets its seats back without stalling the servers."""

import asyncio
from itertools import pairwise

import pytest
from support.virtual.scenario_helpers import list_committed, must_checkout

from licraft.core.log.commands import Release
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.features import BorrowingRequest
from licraft.testing import InProcessPool

SEATS = 240
TTL_S = 20.0


async def return_after_power_failure(pool):
    """Fill the pool, cut its power, and return the tasks in which the former holders wait."""
    await pool.install({"cad": SEATS})
    names = pool.running
    held = [(name, await must_checkout(pool, name)) for name in names * (SEATS // len(names))]
    for name in names:
        pool.crash(name)
    await pool.advance(2 * TTL_S)
    for name in names:
        pool.start(name, reboot=True)
    await pool.until(pool.serving)
    return [
        asyncio.create_task(pool.checkout(name, CheckoutRequest("cad", wait=40, instead_of=token)))
        for name, token in held
    ]


async def test_a_long_queue_is_served_over_several_iterations_of_the_event_loop():
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        waiting = await return_after_power_failure(pool)
        in_use = []
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        for _ in range(SEATS):
            in_use.append(pool.server("alpha").grants.ledger.in_use["cad"])
            await asyncio.sleep(0)
        assert {status for status, _ in await asyncio.gather(*waiting)} == {201}
        assert in_use[0] < SEATS == in_use[-1]
        assert max(after - before for before, after in pairwise(in_use)) <= 64


async def test_each_server_serves_its_own_former_holders_without_moving_seats():
    async with InProcessPool(3, ttl_s=TTL_S) as pool:
        waiting = await return_after_power_failure(pool)
        index = pool.server("alpha").state.index
        assert {status for status, _ in await asyncio.gather(*waiting)} == {201}
        assert sum(release.count for release in list_committed(pool, Release, index)) == 0


@pytest.mark.parametrize("limits", [{"enabled": False}, {"cap": 2}, {"floor": 2}])
async def test_borrowing_limits_do_not_keep_a_former_holder_from_its_seat(limits):
    async with InProcessPool(2, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 4}, distribution={"cad": "alpha:2^beta:2"})
        handlers = pool.server("alpha").admin.change_handlers
        await handlers.set_borrowing_limits("cad", BorrowingRequest(**limits))
        tokens = [await must_checkout(pool, name) for name in ("alpha", "alpha", "beta")]
        for name in pool.names:
            pool.crash(name)
        await pool.advance(2 * TTL_S)
        for name in pool.names:
            pool.start(name, reboot=True)
        await pool.until(pool.serving)
        requests = [CheckoutRequest("cad", wait=40, instead_of=token) for token in tokens]
        answers = await asyncio.gather(*(pool.checkout("alpha", each) for each in requests))
        assert [status for status, _ in answers] == [201] * 3
        assert pool.server("alpha").grants.ledger.in_use == {"cad": 3}
