"""Follow the events of the pool: read their stream, and go on after a lost server."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

import msgspec

from licraft.client.answers import Elsewhere, unavailable
from licraft.client.clock import Clock
from licraft.client.hedging import Contact
from licraft.client.servers import Routes
from licraft.client.tasks import any_within, end
from licraft.client.transport import Transport
from licraft.errors import LicraftError
from licraft.monitoring.events import PoolEvent

QUIET_S = 40.0
"""A stream that is silent for so long is lost: a server says each 15 s that it is there."""
PAUSE_S = 1.0
_READ_AHEAD = 1000
_REMEMBERED = 1000

_decode = msgspec.json.Decoder(PoolEvent).decode


class EventReader:
    """Reads events from the parts in which a stream comes."""

    def __init__(self) -> None:
        self._rest = b""
        self.place = ""
        """Where another stream goes on, at any server: the last `id:` line."""

    def read(self, part: bytes) -> list[PoolEvent]:
        """The events that this part completes."""
        *whole, self._rest = (self._rest + part).split(b"\n")
        for line in whole:
            if line.startswith(b"id:"):
                self.place = line[3:].strip().decode("latin-1")
        return [event for line in whole if (event := _event(line)) is not None]


def _event(line: bytes) -> PoolEvent | None:
    """The event in one line; each has its data on a single one."""
    if not line.startswith(b"data:"):
        return None
    try:
        return _decode(line[5:])
    except msgspec.MsgspecError:
        return None


class Follower:
    """Follows the events of a pool, at one server after another."""

    def __init__(
        self,
        transport: Transport,
        contact: Contact,
        routes: Routes,
        clock: Clock,
        path: str,
        check_open: Callable[[], None],
        unless_closed: Callable[
            [Coroutine[Any, Any, list[Elsewhere]]], Awaitable[list[Elsewhere] | None]
        ],
    ) -> None:
        """`check_open` raises ClientError once the client is closed; `unless_closed` ends then."""
        self._transport = transport
        self._contact = contact
        self._routes = routes
        self._clock = clock
        self._path = path
        self._check_open = check_open
        self._unless_closed = unless_closed
        self._known: deque[str] = deque(maxlen=_REMEMBERED)
        self._news: asyncio.Queue[PoolEvent | LicraftError] = asyncio.Queue(_READ_AHEAD)
        self._connected = False
        self._place = ""

    async def events(self) -> AsyncIterator[PoolEvent]:
        """Yield each event once; raises if no server answers at first, or if one refuses."""
        reading = asyncio.create_task(self._read())
        try:
            while True:
                news = await self._next(reading)
                if isinstance(news, LicraftError):
                    raise news
                yield news
        finally:
            await end([reading])

    async def _next(self, reading: asyncio.Task[None]) -> PoolEvent | LicraftError:
        """The next event, or the next problem; raises the error of `reading` if that has failed."""
        if not self._news.empty():
            return self._news.get_nowait()
        getting = asyncio.create_task(self._news.get())
        try:
            await any_within([getting, reading], None)
            if reading.done():
                reading.result()
            return await getting
        finally:
            await end([getting])

    async def _read(self) -> None:
        try:
            while True:
                self._check_open()
                refusals = await self._unless_closed(self._read_each())
                if refusals is None:
                    continue
                if not self._connected:
                    raise unavailable(refusals)
                await asyncio.sleep(PAUSE_S)
        except LicraftError as error:
            await self._news.put(error)

    async def _read_each(self) -> list[Elsewhere]:
        """Read at each server until it stops; returns why those did not help that refused."""
        refusals = []
        for url in self._routes.walk(self._clock):
            reader = EventReader()

            async def take(part: bytes, reader: EventReader = reader) -> None:
                self._connected = True
                for event in reader.read(part):
                    if not event.id or event.id not in self._known:
                        self._known.append(event.id)
                        await self._news.put(event)
                self._place = reader.place or self._place

            headers = {"last-event-id": self._place} if self._place else {}
            outcome = await self._transport.stream(url, self._path, headers, take, QUIET_S)
            answer = self._contact.heed(outcome, type(None))
            if isinstance(answer, LicraftError):
                raise answer
            if isinstance(answer, Elsewhere):
                refusals.append(answer)
            else:
                self._routes.failed(url, self._clock())  # It stops, and others go on.
        return refusals
