"""The network links of `licraft demo --sites`, which a user can cut by creating a file.

A link is a TCP relay on loopback from one site to each of the parent's servers. It runs in a
background thread.
"""

import asyncio
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

_HOST = "127.0.0.1"
_CHUNK_BYTES = 64 * 1024
_POLL_S = 0.1


@contextmanager
def run_link(ports: Sequence[int], cut_file: Path) -> Iterator[list[str]]:
    """Yield a URL for each of the loopback `ports`, which works unless `cut_file` exists."""
    stop = threading.Event()

    async def relay_until_stopped(listeners: Sequence[socket.socket]) -> None:
        servers = [
            await asyncio.start_server(partial(_relay, port, cut_file.exists), sock=listener)
            for listener, port in zip(listeners, ports, strict=True)
        ]
        await asyncio.to_thread(stop.wait)
        for server in servers:
            server.close()

    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((_HOST, 0))) for _ in ports]
        urls = [f"http://{_HOST}:{listener.getsockname()[1]}" for listener in listeners]
        thread = threading.Thread(
            target=lambda: asyncio.run(relay_until_stopped(listeners)), name="demo link"
        )
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        yield urls


async def _relay(
    port: int,
    is_cut: Callable[[], bool],
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Forward one connection until either side closes it, or the link is cut."""
    with suppress(OSError), ExitStack() as stack:
        stack.callback(writer.close)
        if is_cut():
            return
        far_reader, far_writer = await asyncio.open_connection(_HOST, port)
        stack.callback(far_writer.close)
        ways = (reader, far_writer), (far_reader, writer)
        copies = [asyncio.create_task(_copy(*way)) for way in ways]
        for copy in copies:
            stack.callback(copy.cancel)
        while not (is_cut() or any(copy.done() for copy in copies)):
            await asyncio.wait(copies, timeout=_POLL_S, return_when=asyncio.FIRST_COMPLETED)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(_CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
