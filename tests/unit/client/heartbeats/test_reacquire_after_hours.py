"""A holder reacquires its seat after sleep or an outage, even if the feature has closed since."""

import pytest
from unit.client.whole_pool import CAD, TTL_S, WholePool

from licraft.client import LimitReached
from licraft.schema.policies import PolicyRequest
from licraft.testing import run_virtual

CLOSED = "number: 1\nrules:\n- deny: cad\n  for: everyone\n"


async def close(pool):
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(CLOSED, anyway=True)
    )
    assert answer.number == 1
    await pool.advance(2)


def test_seat_is_reacquired_after_an_outage_although_its_feature_has_closed():
    async def run():
        async with WholePool() as pool, pool.client() as client, pool.client() as other:
            seat = await client.checkout("cad", 2, grace=600)
            pool.line.cut = True
            await pool.advance(3 * TTL_S)
            assert not seat.valid
            await close(pool)
            pool.line.cut = False
            await pool.advance(10)
            assert seat.valid
            assert pool.in_use() == {seat.id}
            with pytest.raises(LimitReached):
                await other.checkout("cad")
            await pool.advance(2 * TTL_S)
            assert seat.valid
            await seat.checkin()
            assert not pool.in_use()

    run_virtual(run())


def test_client_waits_for_a_seat_that_others_took_meanwhile():
    async def run():
        async with WholePool() as pool, pool.client() as client:
            seat = await client.checkout("cad", grace=600)
            pool.line.cut = True
            await pool.advance(2 * TTL_S)
            pool.line.cut = False
            async with pool.client() as other:
                others = await other.checkout("cad", CAD)
                await pool.advance(10)
                assert not seat.valid
                await others.checkin()
                await pool.advance(10)
                assert seat.valid

    run_virtual(run())
