"""A pool and shorthands for tests in which clients move between servers."""

from collections.abc import Mapping
from unittest import mock

from licraft.schema.checkouts import HeartbeatResult
from licraft.schema.problems import Problem
from licraft.server.checkout.heartbeat_forwarding import HeartbeatForwarder
from licraft.testing import InProcessPool
from support.virtual.scenario_helpers import allocated, must_checkout, send_one_heartbeat

LEASE_S, TTL_S, DRIFT = 3.0, 12.0, 0.1


def make_failover_pool(servers: int = 3, rates: Mapping[str, float] | None = None) -> InProcessPool:
    return InProcessPool(
        servers,
        lease_s=LEASE_S,
        ttl_s=TTL_S,
        drift=DRIFT,
        threshold=1.0,
        rates=rates,
        leader_handback=False,
    )


def _never(self, server):
    return False


def heartbeats_not_forwarded():
    """Return a context manager in which a heartbeat at another server always moves its checkout.

    Servers behave like this toward a peer that is silent, draining or of an earlier release.
    """
    return mock.patch.object(HeartbeatForwarder, "should_forward_to", _never)


async def wait_until_marked_down(pool: InProcessPool, server: str) -> int:
    """Wait until a server is marked down, and return the log index of the ServerDown command."""

    def index() -> int:
        return pool.server(pool.leader).state.servers[server].down_index

    await pool.until(lambda: index() > 0, f"{server} is down")
    return index()


async def confirm_at_other_server(pool: InProcessPool, server: str, token: str) -> HeartbeatResult:
    """Send a heartbeat to a server that did not issue the token, then send the requested
    confirmation.
    """
    asked = await send_one_heartbeat(pool, server, token)
    assert asked.status == "confirm"
    assert asked.down_index is not None
    answer = await pool.heartbeat(server, token, confirm={asked.id: asked.down_index})
    assert not isinstance(answer, Problem)
    return answer[0]


def in_use(pool: InProcessPool, server: str) -> int:
    return pool.server(server).grants.ledger.in_use.get("cad", 0)


async def wait_for_allocations(pool: InProcessPool, expected: dict[str, int]):
    """Wait up to 3 s until every running server reports the `expected` allocations."""
    await pool.until(
        lambda: all(allocated(pool, name) == expected for name in pool.running),
        f"the seats are {expected}",
        within_s=3.0,
    )


async def checkout_all_seats(pool: InProcessPool, seats: int = 6) -> dict[str, str]:
    """Install a license and check out all of its seats. Return one token for each server."""
    await pool.install({"cad": seats})
    return {name: await must_checkout(pool, name, seats // len(pool.names)) for name in pool.names}
