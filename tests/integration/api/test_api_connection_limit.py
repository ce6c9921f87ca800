"""At its connection limit, a server admits new clients by closing idle connections."""

import asyncio
import json
import socket
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from integration.helpers.api_fakes import (
    FakeLicenseServer,
    RawConnection,
    checkout,
    request,
    serving,
)
from support.polling import until
from support.real.processes import SHORT_LEASE_S, MakePool, wait_for

from licraft.api.protocol import ConnectionLimits
from licraft.client import Client
from licraft.daemon.child_processes import build_run_command
from licraft.schema.problems import Problem

pytestmark = pytest.mark.real_time
pytest_plugins = ["support.real.pool_fixtures"]

GONE = 404, Problem(404, "unknown_feature", "gone")


async def use(wire: RawConnection) -> RawConnection:
    await wire.send(checkout())
    assert (await wire.answer()).status == 201
    return wire


async def test_a_new_client_replaces_the_connection_that_has_been_idle_longest(caplog):
    limits = ConnectionLimits(connections=3, sweep_s=0.05)
    async with serving(FakeLicenseServer(), limits=limits) as server:
        first, second, third = [await use(await RawConnection.to(server.port)) for _ in range(3)]
        await use(first)
        fourth = await use(await RawConnection.to(server.port))
        assert await second.closed() == b""
        for wire in (first, third, fourth):
            await use(wire)
        await until(lambda: "has reached its limit of 3 connections" in caplog.text)
        assert "open files" not in caplog.text


async def test_clients_that_take_turns_do_not_all_lose_their_connections():
    limits = ConnectionLimits(connections=10, overflow_connections=2)
    async with serving(FakeLicenseServer(), limits=limits) as server:
        wires = [await use(await RawConnection.to(server.port)) for _ in range(12)]
        reconnects = 0
        for client in 3 * list(range(12)):
            try:
                await use(wires[client])
            except ConnectionError, asyncio.IncompleteReadError:
                reconnects += 1
                wires[client] = await use(await RawConnection.to(server.port))
        assert reconnects == 3 * 4  # The two excess clients, and the two that they displaced.


async def test_abandoned_connections_are_closed_before_those_of_excess_clients():
    limits = ConnectionLimits(connections=3, overflow_connections=1, abandoned_s=0, sweep_s=0.01)
    async with serving(FakeLicenseServer(), limits=limits) as server:
        old = [await use(await RawConnection.to(server.port)) for _ in range(3)]
        for wire in old:
            await until(lambda: all(c.is_abandoned() for c in server._open_connections()))
            await use(await RawConnection.to(server.port))
            assert await wire.closed() == b""


async def test_a_waiting_request_keeps_its_connection_until_it_is_answered():
    service = FakeLicenseServer()
    async with serving(service, limits=ConnectionLimits(connections=2)) as server:
        waiter = await RawConnection.to(server.port)
        await waiter.send(checkout("wait"))
        await until(lambda: service.waiting)
        for _ in range(3):
            await use(await RawConnection.to(server.port))
        service.waiting[0].set_result(GONE)
        assert (await waiter.answer()).status == 404
        for _ in range(2):
            await use(await RawConnection.to(server.port))
        assert await waiter.closed() == b""


async def test_incomplete_requests_do_not_keep_new_clients_out():
    limits = ConnectionLimits(connections=1, receive_s=3600)
    async with serving(FakeLicenseServer(), limits=limits) as server:
        slow = await RawConnection.to(server.port)
        await slow.send(checkout() + checkout()[:-1])
        assert (await slow.answer()).status == 201
        await use(await RawConnection.to(server.port))
        assert await slow.closed() == b""


@pytest.mark.parametrize(
    "waiting", [checkout("wait"), request("GET", "/v1/events")], ids=["checkout", "events"]
)
async def test_waiting_requests_leave_a_quarter_of_the_connections_to_others(waiting):
    service = FakeLicenseServer()
    async with serving(service, limits=ConnectionLimits(connections=4)) as server:
        *waiters, last = [await RawConnection.to(server.port) for _ in range(4)]
        for wire in waiters:
            await wire.send(checkout("wait"))
        await until(lambda: len(service.waiting) == 3)
        await last.send(waiting)
        answer = await last.answer()
        assert (answer.status, answer.headers["retry-after"]) == (503, "1")
        assert json.loads(answer.body)["code"] == "overloaded"
        await use(last)
        assert all(refused.cancelled() for refused in service.waiting[3:])
        for future in service.waiting[:3]:
            future.set_result(GONE)
        assert [(await wire.answer()).status for wire in waiters] == [404] * 3


async def test_connections_are_limited_even_if_none_is_idle():
    class Slow(FakeLicenseServer):
        def checkin(self, _):
            self.waiting.append(asyncio.get_running_loop().create_future())
            return self.waiting[-1]

    service = Slow()
    async with serving(service, limits=ConnectionLimits(connections=1, stop_s=0)) as server:
        wires = []
        for count in range(1, 66):
            wires.append(await RawConnection.to(server.port))
            await wires[-1].send(request("POST", "/v1/checkins", b'{"tokens":["t"]}'))
            await until(lambda count=count: len(service.waiting) == count)
        assert await (await RawConnection.to(server.port)).closed() == b""
        assert not any(future.done() for future in service.waiting)


def with_600_files(config: Path) -> list[str]:
    return ["sh", "-c", 'ulimit -n 600; exec "$@"', "sh", *build_run_command(config)]


@pytest.mark.gate
def test_more_clients_than_open_files_cost_no_seat_and_leave_files_spare(make_pool: MakePool):
    pool = make_pool({"cad": 1}, servers=1, lease_s=SHORT_LEASE_S)
    (name,) = pool.names
    pool.kill(name)
    pool.start(name, run=with_600_files)
    pool.wait_ready(name)
    address = "127.0.0.1", int(pool.urls[name].rpartition(":")[2])
    with Client([pool.urls[name]], pool.client) as client, ExitStack() as others:
        seat = client.checkout("cad")
        for _ in range(700):
            other = others.enter_context(socket.create_connection(address, timeout=60))
            other.sendall(request("GET", "/healthz"))
            assert other.recv(4096).startswith(b"HTTP/1.1 200")
        assert len(list(Path(f"/proc/{pool.processes[name].process.pid}/fd").iterdir())) < 300
        deadline = time.monotonic() + seat.remaining
        wait_for(lambda: time.monotonic() + seat.remaining > deadline + 1, 60, "the next heartbeat")
        assert not seat.lost
        assert len(pool.holders(name)) == 1
    assert "may open only 600 files, so it keeps at most 150 client connections" in pool.logs()
    wait_for(lambda: "limit on open files is the cause" in pool.logs(), 60, "the warning")
