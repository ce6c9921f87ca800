"""How often a waiting checkout retries, in virtual time."""

import asyncio
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import msgspec
import pytest

from licraft.client.checkouts.checkout import CheckoutRequester
from licraft.client.checkouts.checkout_requests import build_single_feature_request
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import ReceivedResponse, SingleServerLatch
from licraft.errors import PoolUnavailable
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerEntry, ServerList
from licraft.testing import run_virtual

URLS = [f"http://{name}:7700" for name in ("alpha", "beta", "gamma", "delta", "epsilon")]
SERVERS = ServerList(1, [ServerEntry(f"s{i}", url, "follower", "up") for i, url in enumerate(URLS)])


@dataclass
class Refusing:
    """A fake `Transport` in which every server refuses every checkout."""

    has_proxy = False
    problem: Problem
    asked: list[tuple[float, str, str]] = field(default_factory=list)

    async def request(
        self, method: str, url: str, path: str, content: bytes, *, gate: SingleServerLatch, **_: Any
    ) -> ReceivedResponse:
        await asyncio.sleep(0.001)
        assert gate.try_claim(url)
        now = asyncio.get_running_loop().time()
        request = msgspec.json.decode(content, type=CheckoutRequest)
        self.asked.append((now, url, str(request.id)))
        return ReceivedResponse(url, now, self.problem.status, msgspec.json.encode(self.problem))

    def drop_idle_connections(self, url: str) -> None:
        """Do nothing: connections are not simulated."""

    def is_host_unresponsive(self, url: str) -> bool:
        return False


def refused(problem: Problem, wait_s: float, times: int) -> list[Refusing]:
    """Check out `times` times from servers that refuse."""

    async def run() -> list[Refusing]:
        loop = asyncio.get_running_loop()
        made = []
        for _ in range(times):
            refusing = Refusing(problem)
            wire, routes = refusing, ServerSelector(URLS)
            keeper = CheckoutManager(wire, routes, loop.time, client_id="", read_timeout_s=5.0)
            granter = CheckoutRequester(wire, routes, keeper, loop.time, read_timeout_s=5.0)
            request = build_single_feature_request("cad", 1, wait_s, None, None, ClientInfo())
            with pytest.raises(PoolUnavailable):
                await granter.check_out(request)
            made.append(refusing)
        return made

    return run_virtual(run())


@pytest.mark.gate
@pytest.mark.parametrize("told_s", [None, 1.0, 30.0])
def test_waiting_checkout_backs_off(told_s):
    """The intervals are those in the docstring of `licraft.client.checkouts.checkout`."""
    problem = Problem(503, "no_quorum", "", retry_after=told_s, servers=SERVERS)
    for refusing in refused(problem, 600.0, 20):
        times_s = [at for at, _, _ in refusing.asked]
        gaps = [after - before for before, after in pairwise(times_s)]
        assert sum(gaps[:4]) < 0.02
        assert min(gaps[4:]) >= (0.375 if told_s is None else 0.75)
        assert max(gaps) <= 4.4
        assert min(gaps[12:]) >= 2.6
        assert 120 < len(times_s) < 220
        # One after the other, each always by its own name.
        assert {url for _, url, _ in refusing.asked[5:10]} == set(URLS)
        assert len({(url, id) for _, url, id in refusing.asked}) == 5


def test_a_checkout_that_does_not_wait_asks_each_server_once():
    (refusing,) = refused(Problem(429, "overloaded", "", retry_after=1.0), 0.0, 1)
    assert sorted(url for _, url, _ in refusing.asked) == sorted(URLS)
