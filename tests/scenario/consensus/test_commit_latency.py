"""Commit latency depends on disks and the network, not on timers (see the engine's `has_work`)."""

from statistics import median

import pytest

from licraft.testing import InProcessPool, run_virtual


@pytest.mark.production_tick
def test_all_servers_apply_a_change_long_before_the_next_heartbeat_of_their_leader():
    """Disk writes take 1 ms of virtual time. A server that waited for a timer would take 100 ms."""
    took_s = []

    async def program():
        async with InProcessPool(3, lease_s=3.0, ttl_s=12.0, raft=True, seed=1) as pool:
            for seats in range(10, 40):
                begun_s = pool.now()
                await pool.install({"cad": seats})
                while min(e.applied for e in pool.log.engines.values()) < pool.log.index:
                    await pool.advance(0.001)
                took_s.append(pool.now() - begun_s)

    run_virtual(program())
    assert median(took_s) < 0.08
