"""Choosing the server for a request: connections are hedged, but requests are not."""

import asyncio
import gc
import socket
import time
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from licraft.client.network.hedging import HEDGE_S, HedgedResult, HedgedSender, wait_for_any_task
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import NoResponse, ReceivedResponse, SingleServerLatch
from licraft.testing import run_virtual

A, B, C = (f"http://{name}:7700" for name in "abc")
NEVER = 1e6


@dataclass
class Servers:
    """Servers with a time to connect and a time to answer; None refuses the connection at once."""

    connect_s: dict[str, float | None]
    answer_s: dict[str, float] = field(default_factory=dict)
    unresponsive_after_s: float = NEVER
    sent: list[tuple[str, float]] = field(default_factory=list)
    cancelled: list[str] = field(default_factory=list)

    def send(
        self, url: str, gate: SingleServerLatch
    ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
        return self._send(url, gate)

    async def _send(self, url: str, gate: SingleServerLatch) -> ReceivedResponse | NoResponse:
        connect_s = self.connect_s[url]
        try:
            if connect_s is None:
                return NoResponse(url, 0.0, "refused", may_have_arrived=False)
            await asyncio.sleep(connect_s)
            if not gate.try_claim(url):
                return NoResponse(url, 0.0, "too late", may_have_arrived=False)
            self.sent.append((url, asyncio.get_running_loop().time()))
            await asyncio.sleep(self.answer_s.get(url, 0.0))
            return ReceivedResponse(url, 0.0, 200, b"{}")
        except asyncio.CancelledError:
            self.cancelled.append(url)
            raise

    def is_host_unresponsive(self, url: str) -> bool:
        return asyncio.get_running_loop().time() >= self.unresponsive_after_s


def reach(servers: Servers, routes: ServerSelector | None = None) -> tuple[HedgedResult, float]:
    """Send a request to one of the servers; return the outcome and the elapsed seconds."""

    async def run() -> tuple[HedgedResult, float]:
        loop = asyncio.get_running_loop()
        known = routes or ServerSelector([A, B, C])
        contact = HedgedSender(servers, known, loop.time)
        reached = await contact.send_to_first_reachable(
            known.iter_servers(loop.time), SingleServerLatch(), servers.send
        )
        return reached, loop.time()

    return run_virtual(run())


def test_responsive_first_server_is_the_only_one_contacted():
    servers = Servers({A: HEDGE_S - 0.01, B: 0.0, C: 0.0}, {A: 5.0})
    reached, took_s = reach(servers)
    assert isinstance(reached.outcome, ReceivedResponse)
    assert servers.sent == [(A, HEDGE_S - 0.01)]
    assert took_s == pytest.approx(HEDGE_S + 4.99)
    assert reached.passed_over == ()


def test_next_server_is_connected_while_the_first_hangs():
    servers = Servers({A: NEVER, B: 0.01, C: 0.0})
    routes = ServerSelector([A, B, C])
    reached, took_s = reach(servers, routes)
    assert [url for url, _ in servers.sent] == [B]
    assert took_s == pytest.approx(HEDGE_S + 0.01)
    assert took_s < 0.5
    assert [passed.url for passed in reached.passed_over] == [A]
    assert servers.cancelled == [A]
    assert routes.failover_order(0.0) == (B, C, A)


@pytest.mark.parametrize("answers_s", [0.0, 3.0])
def test_two_simultaneous_connections_do_not_both_get_the_request(answers_s):
    servers = Servers({A: HEDGE_S, B: 0.0, C: 0.0}, {A: answers_s, B: answers_s})
    reached, _ = reach(servers)
    assert len(servers.sent) == 1
    assert reached.outcome is not None
    assert reached.outcome.url == servers.sent[0][0]


def test_refused_connection_is_skipped_immediately():
    servers = Servers({A: None, B: None, C: 0.0})
    reached, took_s = reach(servers)
    assert servers.sent == [(C, 0.0)]
    assert took_s == 0.0
    assert [passed.url for passed in reached.passed_over] == [A, B]


def test_a_slow_connection_is_better_than_none():
    servers = Servers({A: 0.9, B: None, C: NEVER})
    reached, took_s = reach(servers)
    assert servers.sent == [(A, 0.9)]
    assert took_s == pytest.approx(0.9)
    assert {passed.url for passed in reached.passed_over} == {B, C}


def test_no_server_is_reachable():
    reached, _ = reach(Servers({A: None, B: None, C: None}))
    assert reached.outcome is None
    assert [passed.url for passed in reached.passed_over] == [A, B, C]


def test_unresponsive_host_is_not_waited_for():
    servers = Servers({A: 0.0, B: 0.0, C: 0.0}, {A: NEVER}, unresponsive_after_s=0.2)
    reached, took_s = reach(servers)
    assert isinstance(reached.outcome, NoResponse)
    assert reached.outcome.may_have_arrived
    assert took_s < 0.5
    assert servers.cancelled == [A]


def test_cancelled_caller_knows_which_servers_may_have_got_the_request():
    servers = Servers({A: NEVER, B: 0.0, C: 0.0}, {B: NEVER})
    gate = []

    async def run():
        loop = asyncio.get_running_loop()
        routes = ServerSelector([A, B, C])
        gate.append(SingleServerLatch())
        contact = HedgedSender(servers, routes, loop.time)
        async with asyncio.timeout(2.0):
            await contact.send_to_first_reachable(
                routes.iter_servers(loop.time), gate[0], servers.send
            )

    with pytest.raises(TimeoutError):
        run_virtual(run())
    assert gate[0].owner == B
    assert sorted(servers.cancelled) == [A, B]


def test_slower_connection_is_used_when_the_first_server_refuses():
    servers = Servers({A: HEDGE_S + 0.1, B: HEDGE_S + 0.1})

    async def run():
        loop = asyncio.get_running_loop()
        contact = HedgedSender(servers, ServerSelector([A, B]), loop.time)
        heard = {A: None, B: "yes"}
        return await contact.send_with_failover(
            iter([A, B]), servers.send, lambda outcome: heard[outcome.url], [], None
        )

    assert run_virtual(run()) == "yes"


def test_a_denial_that_arrives_as_the_caller_is_canceled_is_not_logged():
    servers, logged = Servers({A: 0.0}), []

    async def request():
        caller = asyncio.current_task()

        def deny(_):
            caller.cancel()
            raise LookupError

        sender = HedgedSender(servers, ServerSelector([A]), asyncio.get_running_loop().time)
        with suppress(asyncio.CancelledError):
            await sender.send_with_failover(iter([A]), servers.send, deny, [], None)

    async def run():
        asyncio.get_running_loop().set_exception_handler(lambda _, event: logged.append(event))
        await asyncio.create_task(request())
        gc.collect()

    run_virtual(run())
    assert logged == []


class Busy:
    """Block the event loop for a while."""

    def __init__(self, for_s: float):
        self.for_s = for_s

    def __call__(self):
        time.sleep(self.for_s)


async def passed_up(reader: asyncio.StreamReader, layers: int) -> bytes:
    """Read a byte, and return it through tasks that wait for each other."""
    if not layers:
        return await reader.read(1)
    return await asyncio.create_task(passed_up(reader, layers - 1))


def test_blocked_event_loop_is_not_blamed_on_the_server():
    """The answer arrived in time, but the blocked event loop could not read it."""

    async def run() -> bool:
        loop = asyncio.get_running_loop()
        reader, writer = await asyncio.open_connection(*server.getsockname())
        other, _ = server.accept()
        reading = asyncio.create_task(passed_up(reader, 5))
        await asyncio.sleep(0.05)
        other.sendall(b"x")
        loop.call_soon(Busy(0.3))
        try:
            return await wait_for_any_task([reading], 0.1)
        finally:
            writer.close()
            other.close()

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert asyncio.run(run())


def test_elapsed_timeout_expires():
    async def run() -> float:
        loop = asyncio.get_running_loop()
        never = loop.create_future()
        assert not await wait_for_any_task([never], 0.5)
        return loop.time()

    assert run_virtual(run()) == 0.5
