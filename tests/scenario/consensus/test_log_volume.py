"""Many waiting requests, or many seats that expire at once, produce only a few log entries."""

import asyncio

import pytest

from licraft.core.client_identity import ClientIdentity
from licraft.core.log.commands import StartOfflineCheckout
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

LIMIT = "number: 1\nrules:\n- limit: cad\n  for: everyone\n  each: 1\n"
ANN = ClientIdentity("c", "ann", "lap7", 1, "cad")
HOUR_S = 3600


async def request_seat(pool, id, wait=0.0):
    request = CheckoutRequest("cad", 1, wait, id=id, client=ClientInfo(id=id, user="ann"))
    return await pool.checkout(pool.leader, request)


@pytest.mark.production_tick
async def test_requests_waiting_for_a_limit_produce_few_log_entries():
    async with InProcessPool() as pool:
        await pool.install({"cad": 90})
        server = pool.server(pool.leader)
        assert not isinstance(
            await server.admin.change_handlers.install_policy(PolicyRequest(LIMIT)), Problem
        )
        _, first = await request_seat(pool, "first")
        await pool.advance(1.0)
        before = pool.log.index
        await pool.advance(30.0)
        quiet = pool.log.index - before
        waiting = [asyncio.create_task(request_seat(pool, f"c{n}", wait=45.0)) for n in range(20)]
        await pool.advance(30.0)
        assert pool.log.index - before - 2 * quiet < 5
        await pool.checkin(pool.leader, first.token)
        answers = [status for status, _ in await asyncio.gather(*waiting)]
        assert answers.count(201) == 1


async def test_offline_seats_that_expire_together_produce_few_log_entries():
    async with InProcessPool(wall_believed_after_s=0.0) as pool:
        await pool.install({"cad": 3000}, distribution={"cad": "alpha:3000"})
        alpha = pool.server("alpha")
        until_s = alpha.state.time_s + HOUR_S
        await asyncio.gather(
            *(
                alpha.proposer.submit(
                    StartOfflineCheckout("alpha", f"l{n}", "cad", 1, ANN, until_s, "lap7")
                )
                for n in range(2000)
            )
        )
        for clock in pool.clocks.values():
            clock.set_wall(clock.wall() + 2 * HOUR_S)
        before = pool.log.index
        await pool.until(lambda: not alpha.state.pool_held, "all are free")
        assert pool.log.index - before < 30
