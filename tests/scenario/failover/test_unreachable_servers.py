"""Clients cannot reach the servers that grant seats, although the pool itself is fully
connected.
"""

import asyncio
import random

import pytest
from simulation.actors.real_clients import SimulatedTransport, create_client
from simulation.injection.network import Network

from licraft.schema.servers import ServerAnswer
from licraft.testing import InProcessPool
from licraft.testing.clock import ManualClock

TTL_S = 12.0
SEATS = 20


@pytest.mark.gate
@pytest.mark.parametrize("cut", [("gamma",), ("gamma", "alpha")])
@pytest.mark.parametrize("forwards", [True, False])
async def test_drained_servers_take_clients_that_reach_no_other_and_send_them_back_later(
    cut, forwards, request
):
    """All seats are in use, so no new seat could be granted. Each checkout must stay where it is
    or, if heartbeats cannot be forwarded, move with its own seat.
    """
    if not forwards:
        request.getfixturevalue("handovers")
    clock = ManualClock(source=asyncio.get_running_loop().time)
    async with InProcessPool(3, lease_s=3.0, ttl_s=TTL_S) as pool:
        await pool.install({"cad": SEATS})
        network = Network(pool, random.Random(1))
        urls = [f"http://{name}.invalid:7700" for name in pool.names]
        clients = [
            create_client(SimulatedTransport(f"c{n}", network, clock, lambda: None), urls)
            for n in range(SEATS)
        ]
        seats = [await client.checkout("cad") for client in clients]

        def held_at(*names: str) -> int:
            return sum(pool.server(name).grants.ledger.in_use.get("cad", 0) for name in names)

        for name in ("alpha", "beta"):
            assert isinstance(
                await pool.server("gamma").admin.change_handlers.drain(name, on=True), ServerAnswer
            )
        await pool.until(lambda: held_at("gamma") == SEATS, "it has all", within_s=TTL_S)

        network.unreachable.update(cut)
        for _ in range(40):
            await pool.advance(TTL_S / 10)
            assert all(seat.valid for seat in seats)
        assert held_at("gamma") == (SEATS if forwards else 0)
        network.unreachable.clear()
        await pool.until(lambda: held_at("gamma") == SEATS, "it has all again", 2 * TTL_S)
        assert all(seat.valid for seat in seats)
        for client in clients:
            await client.aclose()
