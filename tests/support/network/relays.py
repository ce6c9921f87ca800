"""TCP relays between servers, with which a test can cut each direction of each link.

A cut direction buffers its data and delivers the data once the link is healed, as TCP does. A new
connection is made only when both directions are up. The relays run on an event loop in their own
thread.
"""

import asyncio
import contextlib
import functools
import threading
from collections.abc import Callable, Coroutine
from typing import Any

CHUNK_BYTES = 64 * 1024
MAX_RECORDED_BYTES = 4 * 1024 * 1024
CALL_S = 30.0

Route = tuple[str, str]
"""A direction of a link: (source, target)."""

DialerOf = Callable[[int], str | None]
"""Maps a local port to the server that connected from that port, or to None if the connection is
gone.
"""


class Network:
    """A set of relays on loopback. Use it as a context manager, which closes all relays on exit."""

    def __init__(self, *names: str, round_trip_s: float = 0.0):
        """Create a fully connected network between the named servers."""
        self._round_trip_s = round_trip_s
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._whole = {(a, b): asyncio.Event() for a in names for b in names if a != b}
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._recorded: dict[Route, list[list[bytes]]] = {}

    def __enter__(self) -> Network:
        self._thread.start()
        self.mend_all()
        return self

    def __exit__(self, *_: object):
        self._call(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(CALL_S)
        self._loop.close()

    def relay(self, target: str, port: int, dialer_of: DialerOf) -> int:
        """Start a relay to `target`, which listens on `port`. Return the port that other servers
        connect to.
        """
        return self._call(self._listen(target, port, dialer_of))

    def recording(self, dialer: str, target: str) -> list[bytes]:
        """Return the chunks that `dialer` sent to `target`, on the connection that carried the most
        data.
        """
        return max(self._recorded[dialer, target], key=lambda said: sum(map(len, said)))

    def cut(self, source: str, target: str):
        """Block all data from `source` to `target`, whichever of them opened the connection."""
        self._loop.call_soon_threadsafe(self._whole[source, target].clear)

    def mend(self, source: str, target: str):
        """Unblock data from `source` to `target`. Buffered data is delivered first."""
        self._loop.call_soon_threadsafe(self._whole[source, target].set)

    def isolate(self, server: str):
        """Cut a server off from all others, in both directions."""
        for source, target in self._whole:
            if server in (source, target):
                self.cut(source, target)

    def mend_all(self):
        """Heal all links."""
        for source, target in self._whole:
            self.mend(source, target)

    # The coroutines below run on the relays' event loop.

    def _call[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(CALL_S)

    async def _listen(self, target: str, port: int, dialer_of: DialerOf) -> int:
        async def come(reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
            task = asyncio.current_task()
            assert task is not None
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            with contextlib.suppress(OSError, asyncio.CancelledError):
                dialer = await asyncio.to_thread(dialer_of, writer.get_extra_info("peername")[1])
                if dialer is not None:
                    await self._relay_connection(dialer, target, port, reader, writer)
            writer.transport.abort()

        server = await asyncio.start_server(come, "127.0.0.1", 0)
        self._servers.append(server)
        found: int = server.sockets[0].getsockname()[1]
        return found

    async def _relay_connection(
        self,
        dialer: str,
        target: str,
        port: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ):
        """Connect to the target, and forward data until either side closes the connection."""
        forth, back = self._whole[dialer, target], self._whole[target, dialer]
        await forth.wait()
        await back.wait()
        await asyncio.sleep(self._round_trip_s)  # The TCP handshake.
        forward = functools.partial(_forward_data, delay_s=self._round_trip_s / 2)
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        said: list[bytes] = []
        self._recorded.setdefault((dialer, target), []).append(said)
        try:
            async with asyncio.TaskGroup() as moves:
                moves.create_task(forward(reader, far_writer, forth, _record_into(said)))
                moves.create_task(forward(far_reader, writer, back, _discard_data))
        except* OSError:
            pass
        finally:
            far_writer.transport.abort()

    async def _close(self):
        for server in self._servers:
            server.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def _forward_data(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    whole: asyncio.Event,
    keep: Callable[[bytes], None],
    delay_s: float,
):
    """Forward data and then EOF, waiting while the direction is cut. Raise OSError at EOF."""
    while data := await reader.read(CHUNK_BYTES):
        await asyncio.sleep(delay_s)
        await whole.wait()
        keep(data)
        writer.write(data)
        await writer.drain()
    await asyncio.sleep(delay_s)
    await whole.wait()
    raise ConnectionResetError("one side has ended the connection")


def _record_into(said: list[bytes]) -> Callable[[bytes], None]:
    """Return a callback that appends data to `said`, up to a size limit."""

    def keep(data: bytes):
        if sum(map(len, said)) < MAX_RECORDED_BYTES:
            said.append(data)

    return keep


def _discard_data(data: bytes):
    """Ignore the data."""
