"""Helpers for tests that run servers on loopback: free addresses, connections and polling."""

import asyncio
import socket
import time
from collections.abc import Callable, Iterable


def free_addresses(names: Iterable[str]) -> dict[str, str]:
    """Return an unused `host:port` address for each name."""
    held = {name: socket.create_server(("127.0.0.1", 0)) for name in names}
    addresses = {name: f"127.0.0.1:{sock.getsockname()[1]}" for name, sock in held.items()}
    for sock in held.values():
        sock.close()
    return addresses


async def until(condition: Callable[[], object], timeout_s: float = 30.0):
    """Wait until `condition` is true. Raise AssertionError on timeout."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true in time"
        await asyncio.sleep(0.005)


_closers: set[asyncio.Task] = set()


async def open_connection(host: str, port: int, **options):
    """Like `asyncio.open_connection`, but the connection is closed when the test's loop ends."""
    reader, writer = await asyncio.open_connection(host, port, **options)
    closer = asyncio.create_task(asyncio.Event().wait())  # The loop cancels its tasks at its end.
    _closers.add(closer)
    closer.add_done_callback(_closers.discard)
    closer.add_done_callback(lambda _: writer.transport.abort())
    return reader, writer
