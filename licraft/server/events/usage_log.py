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

from licraft.machine.tasks import log_failure
from licraft.monitoring.alerts import alert
from licraft.monitoring.client_names import is_name, shown_info
from licraft.monitoring.events import EventKind, PoolEvent
from licraft.pool_bodies import Concern
from licraft.server.events.loops import Loops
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
        self._fault: Concern | None = None
        self._summed: dict[str, int] = {}
        """The number of the last event that the recalled sums stand for, by a server's start."""
        self._recall()
        self._loops = Loops()
        self._unwritten: list[PoolEvent] = []
        """The events of a write that has failed."""
        self._number = events.count
        """The number of the last event that is written."""
        self._writing: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self.lacks_room = False
        """Whether the log is not written because the disk is nearly full."""
        self._readers = asyncio.Semaphore(MAX_READERS)
        events.listeners.append(self._listen)

    @property
    def trouble(self) -> list[str]:
        """The problems of the log, as notes for a report."""
        return [each.text for each in self.alerts]

    @property
    def alerts(self) -> list[Concern]:
        """The alerts about the log."""
        return [self._fault] if self._fault else []

    def tick(self) -> None:
        """Begin to write new events, or to remove old ones."""
        if self._writing is not None:
            return
        loop = asyncio.get_running_loop()
        if self._keep_s is not None and (today := self._today()) > self._thinned:
            self._thinned = today
            self._writing = log_failure(loop.create_task(self._thin(today, self._keep_s)))
            return
        news = self._events.count - self._number
        if not (news or self._unwritten or self._loops.pending):
            return
        if loop.time() >= self._due_s or (news > MANY and not self._fault):
            self._due_s = loop.time() + PAUSE_S
            self._writing = log_failure(loop.create_task(self._write()))

    def _listen(self, told: Told) -> None:
        """Write soon that a client begins to wait: after a restart `Waits` needs to know it."""
        if told.event.kind is EventKind.WAITING and not self._fault:
            self._due_s = min(self._due_s, asyncio.get_running_loop().time() + SOON_S)

    async def close(self) -> None:
        """Write the remaining events."""
        if self._writing is not None:
            await asyncio.wait([self._writing])
        if self._unwritten:
            await self._write()
        await self._write(flush=True)

    async def read(self, begin: str, end: str) -> AsyncIterator[bytes]:
        """The lines of the events from one time to another, in batches.

        An empty time is no bound. Further readers wait until one of the first is done.
        """
        # Include the latest events. After a failed write, the retry keeps its own schedule.
        if self._writing is not None:
            await asyncio.wait([self._writing])
        if self._writing is None and not self._fault:
            self._writing = log_failure(asyncio.create_task(self._write(flush=True)))
            await asyncio.wait([self._writing])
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

    async def _write(self, *, flush: bool = False) -> None:
        try:
            self._unwritten = self._unwritten or self._take_news(flush=flush)
            if self._unwritten:
                await asyncio.to_thread(self._append, self._unwritten)
        except OSError as fault:
            self._due_s = asyncio.get_running_loop().time() + _RETRY_S
            self.lacks_room = fault.errno == errno.ENOSPC
            self._note("usage_log_unwritable", "written", fault)
        else:
            self._unwritten, self.lacks_room = [], False
            if self._fault:
                log.info("%s: the usage log is written again", self._folder)
            self._fault = None
        finally:
            self._writing = None

    def _take_news(self, *, flush: bool) -> list[PoolEvent]:
        """The events to append since the last call."""
        events = self._events
        if events.first > self._number + 1:
            missed = events.first - self._number  # The stream drops one more for the next line.
            text = f"{missed} events are missing in the usage log of {events.server}"
            events.tell(EventKind.MISSED, text, count=missed)
            self._number = events.first - 1
        news = [told.event for told in events.after(self._number) if self._is_new(told.event)]
        self._number = events.count
        return self._loops.take(news, asyncio.get_running_loop().time(), flush=flush)

    def _is_new(self, event: PoolEvent) -> bool:
        if event.kind is EventKind.REFUSED or event.id in self._recalled:
            return False
        start, _, number = event.id.rpartition(".")
        return start not in self._summed or int(number) > self._summed[start]

    def _append(self, events: list[PoolEvent]) -> None:
        if (nameless := self._nameless) is not None:
            events = [nameless.without_names(event) for event in events]
        self._files.append([msgspec.json.encode(event) for event in events])

    async def _thin(self, today: date, keep_s: float) -> None:
        """Remove the events that are too old."""
        try:
            day = today - timedelta(seconds=keep_s)
            await asyncio.to_thread(self._files.remove_before, day.isoformat())
        except OSError as fault:
            log.error("%s: old events cannot be removed: %s", self._folder, fault.strerror)
        finally:
            self._writing = None

    def _recall(self) -> None:
        try:
            lines = self._files.last(RECALLED)
        except OSError as fault:
            self._note("usage_log_unreadable", "read", fault)
            return
        for event, line in _read(lines):
            if event.kind is EventKind.SUMMED:
                start, _, number = event.id.rpartition(".")
                if number.isdecimal():
                    self._summed[start] = max(self._summed.get(start, 0), int(number))
                continue
            if event.client is not None and not is_name(event.client.id):
                # An older release wrote the event, with the id that the client had sent.
                event = msgspec.structs.replace(event, client=shown_info(event.client))
                line = msgspec.json.encode(event)
            self._events.add(event, line)
            self._recalled.add(event.id)

    def _note(self, code: str, verb: str, fault: OSError) -> None:
        """Raise an alert, and log it once."""
        detail = fault.strerror or str(fault)
        text = f"the usage log cannot be {verb}: {detail}"
        raised = alert(code, text, detail=detail)
        if raised != self._fault:
            log.error("%s: %s", self._folder, text)
        self._fault = raised


def _read(lines: list[bytes]) -> Iterator[tuple[PoolEvent, bytes]]:
    """Each line with its event, but for lines that were damaged on the disk."""
    for line in lines:
        try:
            yield _decode_event(line), line
        except msgspec.MsgspecError:
            continue
