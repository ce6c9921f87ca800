"""A burst of requests does not starve the server's other work."""

import asyncio
import itertools
import socket
from contextlib import ExitStack
from functools import partial

import pytest
from integration.helpers.api_fakes import FakeLicenseServer, checkout, run, serving
from support.polling import until

pytestmark = pytest.mark.real_time

CLIENTS = 1000


async def count_most_calls_per_iteration(service, total):
    calls = [0]
    while service.calls < total:
        await asyncio.sleep(0)
        calls.append(service.calls)
    return max(after - before for before, after in itertools.pairwise(calls))


def test_burst_is_spread_over_several_loop_iterations():
    async def storm():
        service = FakeLicenseServer()
        async with serving(service) as server:
            clients = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(CLIENTS)]
            try:
                await until(lambda: len(server._open_connections()) == CLIENTS)
                for client in clients:
                    client.sendall(checkout())  # The loop is blocked until all are sent.
                assert await count_most_calls_per_iteration(service, CLIENTS) <= CLIENTS / 2
                await asyncio.sleep(0.05)
                assert all(client.recv(12) == b"HTTP/1.1 201" for client in clients)
            finally:
                for client in clients:
                    client.close()

    run(storm())


def test_few_requests_that_have_to_wait_start_in_one_iteration():
    async def storm():
        service = FakeLicenseServer()
        async with serving(service) as server:
            with ExitStack() as stack:
                connect = partial(socket.create_connection, ("127.0.0.1", server.port))
                clients = [stack.enter_context(connect()) for _ in range(200)]
                await until(lambda: len(server._open_connections()) == len(clients))
                for client in clients:
                    client.sendall(checkout("wait"))
                assert await count_most_calls_per_iteration(service, len(clients)) <= 64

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
