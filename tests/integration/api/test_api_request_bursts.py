"""A burst of requests does not starve the server's other work."""

import asyncio
import itertools
import socket

import pytest
from integration.helpers.api_fakes import FakeLicenseServer, checkout, run, serving
from support.polling import until

pytestmark = pytest.mark.real_time

CLIENTS = 1000


def test_burst_is_spread_over_several_loop_iterations():
    async def storm():
        service = FakeLicenseServer()
        async with serving(service) as server:
            clients = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(CLIENTS)]
            try:
                await until(lambda: len(server._open_connections()) == CLIENTS)
                for client in clients:
                    client.sendall(checkout())  # The loop is blocked until all are sent.
                calls = [0]
                while service.calls < CLIENTS:
                    await asyncio.sleep(0)
                    calls.append(service.calls)
                most = max(after - before for before, after in itertools.pairwise(calls))
                assert most <= CLIENTS / 2
                await asyncio.sleep(0.05)
                assert all(client.recv(12) == b"HTTP/1.1 201" for client in clients)
            finally:
                for client in clients:
                    client.close()

    run(storm())


def test_request_is_processed_even_if_the_client_has_disconnected():
    """An application may check in its seats and exit without reading the response."""

    async def storm():
        service = FakeLicenseServer()
        async with serving(service) as server:
            clients = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(CLIENTS)]
            await until(lambda: len(server._open_connections()) == CLIENTS)
            for client in clients:
                client.sendall(checkout())
                client.close()
            await until(lambda: not server._open_connections())
            assert service.calls == CLIENTS

    run(storm())
