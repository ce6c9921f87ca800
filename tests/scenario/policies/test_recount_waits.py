"""A limit is installed while a server recovers its ledger, and so cannot count its checkouts."""

import asyncio

from support.virtual.scenario_helpers import expect_denial, is_recovering, must_checkout

from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

TTL_S = 30.0
LIMIT = "number: 1\nrules:\n- limit: cad\n  for: everyone\n  each: 1\n"


def make_pool():
    return InProcessPool(3, lease_s=3.0, ttl_s=TTL_S)


async def install_limit_during_recovery(pool):
    await pool.install({"cad": 9})
    await must_checkout(pool, "gamma")
    pool.crash("gamma")
    pool.start("gamma", reboot=True)
    await pool.until(lambda: is_recovering(pool, "gamma"))
    answer = await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(LIMIT))
    assert not isinstance(answer, Problem), answer
    await pool.until(lambda: all(pool.server(name).state.policy.number for name in pool.names))


async def test_a_waiting_request_is_granted_once_the_lost_checkout_has_expired():
    async with make_pool() as pool:
        began_s = pool.now()
        await install_limit_during_recovery(pool)
        waiting = asyncio.create_task(must_checkout(pool, "alpha", wait=2 * TTL_S))
        await pool.until(lambda: waiting.done() or not is_recovering(pool, "gamma"), within_s=60)
        assert pool.now() >= began_s + TTL_S
        await asyncio.wait_for(waiting, 2.0)


async def test_a_request_gets_a_retryable_error_when_its_wait_is_over():
    async with make_pool() as pool:
        await install_limit_during_recovery(pool)
        for wait_s, expected_s in ((0.0, 4.0), (10.0, 10.0)):
            began_s = pool.now()
            problem = await expect_denial(pool, "alpha", wait=wait_s)
            assert (problem.status, problem.code) == (503, "no_quorum")
            assert "still counting" in problem.detail
            assert expected_s <= pool.now() - began_s < expected_s + 0.2


async def test_a_request_does_not_repeat_its_claim_during_a_recount():
    async with make_pool() as pool:
        await install_limit_during_recovery(pool)
        index = pool.log.index
        await pool.advance(10.0)
        idle_entries = pool.log.index - index
        waiting = asyncio.create_task(expect_denial(pool, "alpha", wait=15.0))
        index = pool.log.index
        await pool.advance(10.0)
        assert pool.log.index - index - idle_entries < 5
        await waiting


async def test_a_waiting_request_is_sent_elsewhere_when_its_server_loses_the_quorum():
    async with make_pool() as pool:
        await install_limit_during_recovery(pool)
        waiting = asyncio.create_task(expect_denial(pool, "beta", wait=2 * TTL_S))
        await pool.advance(6.0)
        assert not waiting.done()
        pool.log.isolate("beta")
        assert (await asyncio.wait_for(waiting, 10.0)).status == 503
