"""When many clients fail over at once, their moves share log entries, and all keep their seats."""

import asyncio

import pytest
from support.virtual.failover_helpers import in_use, make_failover_pool, wait_until_marked_down
from support.virtual.scenario_helpers import (
    expect_denial,
    fate_of,
    heartbeat_and_confirm,
    must_checkout,
)

from licraft.core.log.commands import Adopt
from licraft.testing import InProcessPool, late

CLIENTS = 600


async def fail_over_within(pool: InProcessPool, tokens: list[str], seconds: float):
    """Send each token's heartbeats to beta until beta has its seat."""

    async def fail_over(number: int, token: str):
        await asyncio.sleep(seconds * number / len(tokens))
        result = await heartbeat_and_confirm(pool, "beta", token)
        while result.status == "pending":
            await asyncio.sleep(result.retry_after)
            result = await heartbeat_and_confirm(pool, "beta", token)
        assert result.status == "adopted"

    await asyncio.gather(*(fail_over(*each) for each in enumerate(tokens)))


async def fill_gamma(pool: InProcessPool) -> list[str]:
    pool.log.latency_s = (0.0005, 0.001)
    await pool.install({"cad": CLIENTS})
    return [await must_checkout(pool, "gamma") for _ in range(CLIENTS)]


@pytest.mark.gate
@pytest.mark.parametrize("state", ["marked down", "not yet marked down", "draining"])
async def test_moves_in_a_burst_share_log_entries(state):
    async with make_failover_pool() as pool:
        tokens = await fill_gamma(pool)
        if state == "draining":
            await pool.server("gamma").admin.change_handlers.drain("gamma", on=True)
            await pool.advance(1.0)
        else:
            pool.crash("gamma")
        if state == "marked down":
            await wait_until_marked_down(pool, "gamma")
        before = pool.log.index
        await fail_over_within(pool, tokens, 2.0 if state == "marked down" else 0.5)
        assert pool.log.index - before < CLIENTS / 2
        assert in_use(pool, "beta") == CLIENTS
        assert (await expect_denial(pool, "alpha")).code == "no_seats"


async def test_slow_commits_do_not_hold_up_a_thousand_adoptions_per_second():
    async with make_failover_pool() as pool:
        tokens = await fill_gamma(pool)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        pool.log.fate = fate_of(Adopt, late(0.2))
        began_s = pool.now()
        await fail_over_within(pool, tokens, CLIENTS / 1000)
        assert pool.now() - began_s < CLIENTS / 1000 + 0.5
