"""Client for the pool's server-sent event stream, with failover and deduplication."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

import msgspec

from licraft.client.clock import Clock
from licraft.client.network.answers import RetryableFailure, build_unavailable_error
from licraft.client.network.hedging import HedgedSender
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import NoResponse, Transport
from licraft.client.tasks import end, wait_for_any_task
from licraft.errors import LicraftError
from licraft.schema.events import PoolEvent

QUIET_S = 40.0
"""A stream that is silent for this long is considered dead. Servers send a keepalive every 15 s."""
PAUSE_S = 1.0
_MAX_BUFFERED_EVENTS = 1000
_MAX_SEEN_IDS = 1000

_decode_event = msgspec.json.Decoder(PoolEvent).decode


class EventReader:
    """Incremental parser that turns the chunks of a server-sent event stream into events."""

    def __init__(self) -> None:
        self._rest = b""
        self.last_event_id = ""
        """The value of the last `id:` line, from which any server can resume the stream."""

    def feed(self, part: bytes) -> list[PoolEvent]:
        """Parse the next chunk, and return the events that it completes."""
        *whole, self._rest = (self._rest + part).split(b"\n")
        for line in whole:
            if line.startswith(b"id:"):
                self.last_event_id = line[3:].strip().decode("latin-1")
        return [event for line in whole if (event := _parse_event_line(line)) is not None]


def _parse_event_line(line: bytes) -> PoolEvent | None:
    """Parse the event in a `data:` line. Servers always send an event's data on a single line."""
    if not line.startswith(b"data:"):
        return None
    try:
        return _decode_event(line[5:])
    except msgspec.MsgspecError:
        return None


class EventSubscription:
    """Subscription to the pool's events that resumes on another server when a stream ends."""

    def __init__(
        self,
        transport: Transport,
        sender: HedgedSender,
        server_selector: ServerSelector,
        clock: Clock,
        path: str,
        check_open: Callable[[], None],
        unless_closed: Callable[
            [Coroutine[Any, Any, list[RetryableFailure]]], Awaitable[list[RetryableFailure] | None]
        ],
    ) -> None:
        """Prepare to stream the events at `path`.

        Two functions from the client stop the stream when the client is closed: `check_open` then
        raises ClientError, and `run_unless_closed` cancels the coroutine that was passed to it.
        """
        self._transport = transport
        self._sender = sender
        self._server_selector = server_selector
        self._clock = clock
        self._path = path
        self._check_open = check_open
        self._unless_closed = unless_closed
        self._seen_ids: deque[str] = deque(maxlen=_MAX_SEEN_IDS)
        self._queue: asyncio.Queue[PoolEvent | LicraftError] = asyncio.Queue(_MAX_BUFFERED_EVENTS)
        self._connected = False
        self._last_event_id = ""

    async def iter_events(self) -> AsyncIterator[PoolEvent]:
        """Yield each event of the pool's event stream once, even across reconnections.

        Raises an error if no server responds initially, or if a server rejects the request.
        """
        reading = asyncio.create_task(self._read_with_reconnect())
        try:
            while True:
                news = await self._next_event_or_error(reading)
                if isinstance(news, LicraftError):
                    raise news
                yield news
        finally:
            await end([reading])

    async def _next_event_or_error(self, reading: asyncio.Task[None]) -> PoolEvent | LicraftError:
        """Return the next queued event or error.

        If the task `reading` has crashed, raise its exception.
        """
        if not self._queue.empty():
            return self._queue.get_nowait()
        getting = asyncio.create_task(self._queue.get())
        try:
            await wait_for_any_task([getting, reading], None)
            if reading.done():
                reading.result()
            return await getting
        finally:
            await end([getting])

    async def _read_with_reconnect(self) -> None:
        try:
            while True:
                self._check_open()
                refusals = await self._unless_closed(self._read_from_each_server())
                if refusals is None:
                    continue
                if not self._connected:
                    raise build_unavailable_error(refusals)
                await asyncio.sleep(PAUSE_S)
        except LicraftError as error:
            await self._queue.put(error)

    async def _read_from_each_server(self) -> list[RetryableFailure]:
        """Read the event stream from one server after another, moving on when a stream ends.

        Return the servers' failures.
        """
        refusals = []
        walk = self._sender.start_walk(self._server_selector.iter_servers(self._clock))
        for url in walk:
            reader = EventReader()

            async def take(part: bytes, reader: EventReader = reader) -> None:
                self._connected = True
                for event in reader.feed(part):
                    if not event.id or event.id not in self._seen_ids:
                        self._seen_ids.append(event.id)
                        await self._queue.put(event)
                self._last_event_id = reader.last_event_id or self._last_event_id

            headers = {"last-event-id": self._last_event_id} if self._last_event_id else {}
            outcome = await self._transport.stream(url, self._path, headers, take, QUIET_S)
            response = self._sender.process_response(outcome, type(None))
            if isinstance(response, LicraftError):
                raise response
            if isinstance(response, RetryableFailure):
                refusals.append(response)
                is_silent = isinstance(outcome, NoResponse) and outcome.late
                if response.is_repeatable or is_silent:
                    walk.repeat(url)
            else:
                # The server is shutting down, so try the others first.
                self._server_selector.record_failure(url, self._clock())
        return refusals
