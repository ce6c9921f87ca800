"""Keeps the events of the whole pool on this server's disk, for reports and for the next start.

A thread writes them some moments after they have happened. A grant never waits for
that: if the disk is full or slow, events are missing in the log, and it says how many.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import re
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import date, timedelta
from pathlib import Path

import msgspec

from licraft.monitoring.client_names import is_name, shown_info
from licraft.monitoring.events import EventKind, PoolEvent
from licraft.server.events.nameless import Nameless
from licraft.server.events.stream import Events, Told
from licraft.server.events.usage_files import UsageFiles, between

log = logging.getLogger(__name__)

MAX_READERS = 2
RECALLED = 10_000
"""How many events of earlier starts the stream begins with."""
PAUSE_S, SOON_S = 2.0, 0.2
"""How long an event may wait to be written, and how long one that says that a client waits."""
MANY = 5_000
"""So many events are written at once, before the stream forgets them."""
_RETRY_S = 10.0
_DAY = re.compile("[0-9]{4}-[0-9]{2}-[0-9]{2}T")

_decode_event = msgspec.json.Decoder(PoolEvent).decode


class UsageLog:
    """The usage log of one server, in the folder `folder`."""

    def __init__(
        self,
        folder: Path,
        events: Events,
        *,
        today: Callable[[], date] = lambda: date.min,
        keep_s: float | None = None,
        names: bool = True,
    ) -> None:
        """Begin the stream `events` with the last events of the log.

        Events are removed after `keep_s`, by the pool's day `today`: a server's own clock may
        have jumped. Without `names` the log has no users and no machines.
        """
        self._folder = folder
        self._events = events
        self._today = today
        self._keep_s = keep_s
        self._thinned = date.min
        """The day on which old events were last removed."""
        self._nameless = None if names else Nameless()
        self._files = UsageFiles(folder, daily=keep_s is not None)
        self._recalled: set[str] = set()
        """The ids of the events that the stream began with: other servers may tell them again."""
        self._recall()
        self._number = events.count
        """The number of the last event that is written."""
        self._writing: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self._fault = ""
        self.lacks_room = False
        """Whether the log is not written because the disk is nearly full."""
        self._readers = asyncio.Semaphore(MAX_READERS)
        events.listeners.append(self._listen)

    @property
    def trouble(self) -> list[str]:
        """The faults of the log, in lines for administrators."""
        return [self._fault] if self._fault else []

    def tick(self) -> None:
        """Begin to write new events, or to remove old ones."""
        if self._writing is not None:
            return
        loop = asyncio.get_running_loop()
        if self._keep_s is not None and (today := self._today()) > self._thinned:
            self._thinned = today
            self._writing = loop.create_task(self._thin(today - timedelta(seconds=self._keep_s)))
            return
        news = self._events.count - self._number
        if not news:
            return
        if loop.time() >= self._due_s or (news > MANY and not self._fault):
            self._due_s = loop.time() + PAUSE_S
            self._writing = loop.create_task(self._write())

    def _listen(self, told: Told) -> None:
        """Write soon that a client begins to wait: after a restart `Waits` needs to know it."""
        if told.event.kind is EventKind.WAITING and not self._fault:
            self._due_s = min(self._due_s, asyncio.get_running_loop().time() + SOON_S)

    async def close(self) -> None:
        """Write the remaining events."""
        if self._writing is not None:
            await asyncio.wait([self._writing])
        await self._write()

    async def read(self, begin: str, end: str) -> AsyncIterator[bytes]:
        """The lines of the events from one time to another, in batches.

        An empty time is no bound. Further readers wait until one of the first is done.
        """
        async with self._readers:
            batches = between(self._folder, begin, end)
            while (batch := await asyncio.to_thread(next, batches, None)) is not None:
                if batch:
                    yield batch

    def writer(self, folder: Path) -> Callable[[list[bytes]], None]:
        """A function for a thread that keeps lines of another log in a folder, as this one does."""
        files, nameless = UsageFiles(folder, daily=self._keep_s is not None), Nameless()

        def append(lines: list[bytes]) -> None:
            # The day of an event becomes a part of a file's name.
            events = [event for event, _ in _read(lines) if _DAY.match(event.time)]
            if self._nameless is not None:
                events = [nameless.without_names(event) for event in events]
            lines = [msgspec.json.encode(event) for event in events]
            if lines:
                files.append(lines)

        return append

    async def _write(self) -> None:
        events = self._events
        if events.first > self._number + 1:
            missed = events.first - self._number  # The stream drops one more for the next line.
            text = f"{missed} events are missing in the usage log of {events.server}"
            events.tell(EventKind.MISSED, text, count=missed)
            self._number = events.first - 1
        number = events.count
        news = [
            told
            for told in events.after(self._number)
            if told.event.kind is not EventKind.REFUSED and told.event.id not in self._recalled
        ]
        try:
            if news:
                await asyncio.to_thread(self._append, news)
        except OSError as fault:
            self._due_s = asyncio.get_running_loop().time() + _RETRY_S
            self.lacks_room = fault.errno == errno.ENOSPC
            self._note(f"the usage log cannot be written: {fault.strerror}")
        else:
            self._number, self.lacks_room = number, False
            self._note("")
        finally:
            self._writing = None

    def _append(self, news: list[Told]) -> None:
        lines = [told.line for told in news]
        if (nameless := self._nameless) is not None:
            lines = [msgspec.json.encode(nameless.without_names(told.event)) for told in news]
        self._files.append(lines)

    async def _thin(self, day: date) -> None:
        """Remove the events from before a day."""
        try:
            await asyncio.to_thread(self._files.remove_before, day.isoformat())
        except OSError as fault:
            log.error("%s: old events cannot be removed: %s", self._folder, fault.strerror)
        finally:
            self._writing = None

    def _recall(self) -> None:
        try:
            lines = self._files.last(RECALLED)
        except OSError as fault:
            self._note(f"the usage log cannot be read: {fault.strerror}")
            return
        for event, line in _read(lines):
            if event.client is not None and not is_name(event.client.id):
                # An older release wrote the event, with the id that the client had sent.
                event = msgspec.structs.replace(event, client=shown_info(event.client))
                line = msgspec.json.encode(event)
            self._events.add(event, line)
            self._recalled.add(event.id)

    def _note(self, fault: str) -> None:
        """Log trouble when it begins and when it is over."""
        if fault and fault != self._fault:
            log.error("%s: %s", self._folder, fault)
        elif self._fault and not fault:
            log.info("%s: the usage log is written again", self._folder)
        self._fault = fault


def _read(lines: list[bytes]) -> Iterator[tuple[PoolEvent, bytes]]:
    """Each line with its event, but for lines that were damaged on the disk."""
    for line in lines:
        try:
            yield _decode_event(line), line
        except msgspec.MsgspecError:
            continue
