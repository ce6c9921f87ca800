"""The HTTP server's listening ports: accepting connections in batches, and sharing a port."""

import asyncio
import contextlib
import socket

import pytest
import uvloop
from integration.helpers.api_fakes import FakeLicenseServer, serving
from support.network.loopback import free_ports

pytestmark = pytest.mark.real_time

WAITING = 24


def connected(port: int) -> socket.socket:
    """Open a connection that the kernel has accepted but the server has not yet."""
    return socket.create_connection(("127.0.0.1", port))


async def count_loop_iterations(condition) -> int:
    """Return the number of event-loop iterations until `condition()` is true."""
    count = 0
    while not condition():
        await asyncio.sleep(0)
        count += 1
        assert count < 1000
    return count


def test_one_loop_iteration_accepts_several_connections():
    async def accepting() -> int:
        async with serving(FakeLicenseServer()) as server:
            with contextlib.ExitStack() as opened:
                for _ in range(WAITING):
                    opened.enter_context(connected(server.port))
                return await count_loop_iterations(
                    lambda: len(server._open_connections()) == WAITING
                )

    assert uvloop.run(accepting()) <= WAITING / 2


async def test_servers_share_a_port_until_one_leaves():
    async with serving(FakeLicenseServer()) as first, serving(FakeLicenseServer()) as second:
        (port,) = free_ports(1)
        for server in (first, second):
            await server.listen_on_shared_port("127.0.0.1", port)
        with contextlib.ExitStack() as opened:
            for _ in range(40):
                opened.enter_context(connected(port))
            await count_loop_iterations(
                lambda: len(first._open_connections()) + len(second._open_connections()) == 40
            )
            assert min(len(first._open_connections()), len(second._open_connections())) >= 5
            await first.leave_shared_port()
            await asyncio.wait_for(first._wait_until_closed(3600), 20)
            assert not first._open_connections()
            before = len(second._open_connections())
            for _ in range(10):
                opened.enter_context(connected(port))
            await count_loop_iterations(lambda: len(second._open_connections()) == before + 10)
