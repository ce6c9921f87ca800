"""An idle server ticks rarely, and wakes up immediately when something happens."""

from collections import Counter
from unittest.mock import patch

import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.schema.checkouts import CheckoutRequest
from licraft.testing import InProcessPool

SETTLE_S = 30.0
"""How long a new pool takes to finish its startup work."""


def count_ticks(pool: InProcessPool) -> Counter[str]:
    """Return a counter of each server's ticks from now on."""
    ticks: Counter[str] = Counter()

    def counted(name: str) -> None:
        server = pool.server(name)
        tick = server.tick

        def ticking() -> None:
            ticks[name] += 1
            tick()

        server.tick = ticking

    for name in pool.running:
        counted(name)
    return ticks


async def test_idle_servers_tick_once_or_twice_a_second():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await pool.advance(SETTLE_S)
        ticks = count_ticks(pool)
        await pool.advance(20.0)
        assert 0 < max(ticks.values()) <= 45


async def test_servers_with_seats_in_use_also_tick_rarely():
    async with InProcessPool(3, ttl_s=600.0) as pool:
        await pool.install({"cad": 30})
        await must_checkout(pool, "beta")
        await pool.advance(SETTLE_S)
        ticks = count_ticks(pool)
        await pool.advance(20.0)
        assert 0 < ticks["beta"] <= 100


@pytest.mark.plain
async def test_an_idle_server_visits_few_features_and_still_gives_up_seats_at_once():
    names = [f"f{number}" for number in range(150)]
    async with InProcessPool(1) as pool:
        await pool.install(dict.fromkeys(names, 4))
        server = pool.server("alpha")
        for name in names:
            server.grants.queue(name)
        await pool.advance(SETTLE_S)
        ticks, borrower = count_ticks(pool), server.seats.borrower
        with patch.object(borrower, "_process_queue", wraps=borrower._process_queue) as visits:
            await pool.advance(20.0)
        assert visits.call_count <= 10 * ticks["alpha"]
        assert {call.args[0].feature for call in visits.mock_calls} == set(names)
        await pool.install(dict.fromkeys(names, 1))
        await pool.advance(0.5)
        assert {server.grants.allocation(name) for name in names} == {1}


async def test_wait_at_an_idle_server_times_out_on_time():
    async with InProcessPool(3, ttl_s=600.0) as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "beta")
        await pool.advance(SETTLE_S)
        began_s = pool.now()
        status, _ = await pool.checkout("alpha", CheckoutRequest("cad", wait=0.3))
        assert status == 409
        assert pool.now() - began_s < 0.45


@pytest.mark.production_tick
async def test_denial_at_an_idle_server_reaches_its_peers_promptly():
    async with InProcessPool(3) as pool:
        await pool.advance(SETTLE_S)
        before = pool.server("alpha").events.count
        await pool.checkout("beta", CheckoutRequest("nosuch"))
        await pool.advance(0.11)
        assert pool.server("alpha").events.count == before + 1


@pytest.mark.production_tick
async def test_checkout_at_an_idle_server_emits_its_event_promptly():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await pool.advance(SETTLE_S)
        before = pool.server("beta").events.count
        await must_checkout(pool, "beta")
        await pool.advance(0.11)
        assert pool.server("beta").events.count == before + 1


@pytest.mark.production_tick
async def test_idle_pool_marks_a_silent_server_down_on_time():
    async with InProcessPool(3, lease_s=3.0) as pool:
        await pool.install({"cad": 30})
        for calm_s in (SETTLE_S, SETTLE_S + 0.3, SETTLE_S + 0.7):
            await pool.advance(calm_s)
            renewed_s = pool.now()
            pool.pause("gamma")
            await pool.until(lambda: not pool.server("alpha").state.servers["gamma"].is_active)
            assert pool.now() - renewed_s < 3.0 * 1.01 + 0.15
            pool.resume("gamma")
            await pool.until(pool.serving)


@pytest.mark.production_tick
async def test_idle_server_is_drained_immediately():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await pool.advance(SETTLE_S)
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        await pool.advance(0.06)
        assert not pool.server("gamma").may_grant()
