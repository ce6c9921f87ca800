"""Scenarios in which a client gets one late response and then loses its network (rule 10).

Each raises AssertionError if the client still relies on its seat when another client has it.
"""

import asyncio
import random

from licraft.client.async_client import AsyncClient
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.testing import InProcessPool, run_virtual
from licraft.testing.clock import ManualClock
from simulation.actors.real_clients import SimulatedTransport, create_client
from simulation.injection.network import Network

LATE_S = 3.5
TTL_S = 12.0


def a_late_grant_gives_no_more_time():
    """The response to a checkout is late."""
    run_virtual(_late("/v1/authorizations"))


def a_late_renewal_gives_no_more_time():
    """The response to a heartbeat is late."""
    run_virtual(_late("/v1/heartbeats"))


async def _late(path: str):
    async with InProcessPool(1, lease_s=3.0, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 1})
        network = Network(pool, random.Random(1))
        heard = asyncio.Event()
        async with _client(network, path, heard) as client:
            seat = await client.checkout("cad")
            await heard.wait()
            network.offline.add("c")
            _, answer = await pool.checkout("alpha", CheckoutRequest("cad", wait=2 * TTL_S))
            assert isinstance(answer, Authorization), answer
            assert not seat.valid, f"relied on for {seat.remaining:.1f} s more"


def _client(network: Network, path: str, heard: asyncio.Event) -> AsyncClient:
    """Return a client whose first response from `path` is delayed by `LATE_S`."""
    way = SimulatedTransport(
        "c", network, ManualClock(source=asyncio.get_running_loop().time), lambda: None
    )
    ask = way.request

    async def ask_late(method: str, url: str, asked: str, *rest: object, **named: object) -> object:
        answer = await ask(method, url, asked, *rest, **named)  # passed on
        if asked == path and not heard.is_set():
            await asyncio.sleep(LATE_S)
            heard.set()
        return answer

    way.request = ask_late  # it stands in its place
    return create_client(way, ["http://alpha.invalid:7700"])
