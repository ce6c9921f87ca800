"""A follower catches up even if its backlog exceeds the connection's send buffer limit."""

import asyncio

import pytest
from support.real.loopback_engines import Pool

from licraft.replication import peer_connection, pysyncobj_engine, pysyncobj_guards

pytestmark = [pytest.mark.gate, pytest.mark.real_time]


async def test_a_long_log_reaches_a_follower_in_parts(tmp_path, monkeypatch):
    """PySyncObj sends a follower's whole backlog at once, which used to overflow every
    connection.
    """
    monkeypatch.setattr(peer_connection, "MAX_UNSENT_BYTES", 1_000_000)
    monkeypatch.setattr(pysyncobj_guards, "WINDOW_BYTES", 250_000)
    monkeypatch.setattr(pysyncobj_engine, "BATCH_BYTES", 100_000)

    async with Pool(tmp_path) as pool:
        leader = await pool.elected()
        term = pool.engines[leader].status().term
        await pool.stop("gamma")
        for _ in range(30):
            await asyncio.gather(
                *(pool.engines[leader].propose(bytes(10_000), 20.0) for _ in range(10))
            )
        await pool.start("gamma")
        await pool.same_everywhere()
        assert pool.machines["gamma"].count == 300
        # By the log itself, not by a snapshot of it.
        assert pool.machines["gamma"].restored_at == 0
        assert pool.engines[leader].status().term == term
