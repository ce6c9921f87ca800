"""The usage log, which stores the whole pool's events on this server's disk.

Usage reports are computed from the log, and the event stream is reloaded from it after a restart.

A thread writes events shortly after they happen. Grants never wait for the log: if the disk is full
or slow, events are dropped, and the log records how many are missing.
"""

import asyncio
import errno
import logging
import re
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from datetime import date
from pathlib import Path

import msgspec

from licraft.alerts.alerts import make_alert
from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.quota import QuotaClaim
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.pool import Concern
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import is_public_id, with_public_id
from licraft.server.events.retention import RetentionPeriod, first_retained_day
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.usage.anonymize import EventAnonymizer, decode_event, hide_names
from licraft.server.usage.limit_holders import LimitHolderTracker
from licraft.server.usage.log_files import (
    UsageFiles,
    read_time_range,
    select_files,
)
from licraft.server.usage.repeated_checkouts import RepeatedCheckoutSummarizer
from licraft.server.usage.simulated_usage import SIMULATED, read_simulated_usage
from licraft.server.usage.site_log_files import SITES
from licraft.server.usage.summary_files import export_summaries
from licraft.system.task_error_logging import log_task_failure

log = logging.getLogger(__name__)

MAX_READERS = 2
REPLAYED_EVENTS = 10_000
"""The number of events that are loaded from the log into the event stream at startup."""
PAUSE_S, SOON_S = 2.0, 0.2
"""The maximum delay before an event is written: in general, and for a `waiting` event."""
FLUSH_THRESHOLD = 5_000
"""The number of unwritten events that triggers an immediate write, before the stream drops them."""
_RETRY_S = 10.0
_DAY = re.compile("[0-9]{4}-[0-9]{2}-[0-9]{2}T")


class UsageLog:
    """Writer and reader of one server's usage log directory."""

    def __init__(
        self,
        directory: Path,
        events: EventStream,
        *,
        today: Callable[[], date] = lambda: date.min,
        keep_s: float | None = None,
        names: bool = True,
        names_from: Callable[[], str] = str,
        list_claims: Callable[[], Mapping[str, QuotaClaim]] = dict,
    ) -> None:
        """Open the usage log, and load its most recent events into the event stream `events`.

        Events are deleted after `keep_s` seconds. Their age is measured against `today`, the date
        on which the pool's servers agree, because this server's own clock may have jumped. If
        `names` is false, user and host names are not logged. Those from before the day `names_from`
        are never read. `list_claims` returns the pool's quota claims.
        """
        self._directory = directory
        self._events = events
        self._today = today
        self._keep_s = keep_s
        self._last_pruned = date.min
        """The day on which old events were last deleted."""
        self._anonymizer = None if names else EventAnonymizer()
        self.names_from = names_from
        self.name_alerts: list[Concern] = []
        """Set by `NameExpiry`. Unlike `alerts`, they do not mean that events are missing."""
        self._is_daily = keep_s is not None or bool(names_from())
        self._files = UsageFiles(directory, daily=self._is_daily)
        self._replayed_ids: set[str] = set()
        """The IDs of the events loaded at startup, which peers may send again."""
        self._alert: Concern | None = None
        self._summed: dict[str, int] = {}
        """For each server process, the number of the last event covered by the summaries loaded at
        startup.
        """
        self._replay_recent_events()
        self._summarizer = RepeatedCheckoutSummarizer()
        self._limit_holders = LimitHolderTracker(events.server, list_claims)
        self._unwritten: list[PoolEvent] = []
        """The events from a failed write, which will be retried."""
        self._number = events.count
        """The sequence number of the last event that was written."""
        self._writing: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self.is_disk_full = False
        """Whether writing has stopped because the disk is nearly full."""
        self._readers = asyncio.Semaphore(MAX_READERS)
        events.listeners.append(self._schedule_early_write)

    @property
    def problem_notes(self) -> list[str]:
        """The log's current problems, as notes for a usage report."""
        return [each.text for each in self.alerts]

    @property
    def alerts(self) -> list[Concern]:
        """The current alerts about the usage log."""
        return [self._alert] if self._alert else []

    def tick(self) -> None:
        """Start writing new events or deleting expired ones, if either is due."""
        if self._writing is not None:
            return
        loop = asyncio.get_running_loop()
        if self._keep_s is not None and (today := self._today()) > self._last_pruned:
            self._last_pruned = today
            self._writing = log_task_failure(
                loop.create_task(self._delete_expired(today, self._keep_s))
            )
            return
        news = self._events.count - self._number
        if not (news or self._unwritten or self._summarizer.has_pending):
            return
        if loop.time() >= self._due_s or (news > FLUSH_THRESHOLD and not self._alert):
            self._due_s = loop.time() + PAUSE_S
            self._writing = log_task_failure(loop.create_task(self._write_new_events()))

    def _schedule_early_write(self, stored_event: StoredEvent) -> None:
        """Schedule an early write to disk for an event that a crash should not lose.

        If this server restarts, it needs the `waiting` event to verify how long the client has
        waited. Without the end of an offline checkout, reports could count its seats for days.
        """
        event = stored_event.event
        if event.kind is EventKind.WAITING and not self._alert:
            self._due_s = min(self._due_s, asyncio.get_running_loop().time() + SOON_S)
        elif event.kind is EventKind.OFFLINE and event.reason and not self._alert:
            self._due_s = 0.0
            self.tick()

    async def close(self) -> None:
        """Write the remaining events."""
        if self._schedule_early_write in self._events.listeners:
            self._events.listeners.remove(self._schedule_early_write)
        if self._writing is not None:
            await asyncio.wait([self._writing])
        if self._unwritten:
            await self._write_new_events()
        await self._write_new_events(flush=True)

    def read(self, begin: str, end: str, site: str = "") -> AsyncGenerator[bytes]:
        """Yield the lines of the events from `begin` up to `end`, in batches.

        An empty timestamp means no bound. If `MAX_READERS` reads are in progress, this waits for
        one of them to finish. With a `site`, this reads the copy of that site's log.
        """
        directory = self._find_directory(site)
        return self._stream(read_time_range(directory, begin, end, self.names_from()))

    def read_summaries(self, begin: str, site: str = "") -> AsyncGenerator[bytes]:
        """Yield a `UsageLogFile` as a line of JSON for each file with events from `begin` on."""
        directory = self._find_directory(site)
        prefix = f"{self._events.server}/"
        return self._stream(export_summaries(directory, begin, prefix, self.names_from()))

    def read_file(
        self, name: str, begin: str, end: str, site: str = ""
    ) -> AsyncGenerator[bytes] | Problem:
        """Like `read`, but only for one of the files that `read_summaries` has listed.

        A demo's simulated history is not listed, and can only be read here, by its name.
        """
        server, _, name = name.partition("/")
        if server != self._events.server:  # A load balancer may have picked another server.
            detail = (
                f"the file belongs to the usage log of {server}: send the request to that server"
            )
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="file")
        if name == SIMULATED:
            return self._stream(read_simulated_usage(self._find_directory(site), begin, end))
        files = select_files(self._find_directory(site), begin, end, self.names_from())
        return self._stream(block for file in files if file.name == name for block in file.read())

    def _find_directory(self, site: str) -> Path:
        return self._directory / SITES / site if site else self._directory

    async def flush(self) -> None:
        """Write the latest events now."""
        # After a failed write, the retry keeps its own schedule.
        if self._writing is not None:
            await asyncio.wait([self._writing])
        if self._writing is None and not self._alert:
            self._writing = log_task_failure(
                asyncio.create_task(self._write_new_events(flush=True))
            )
            await asyncio.wait([self._writing])

    def has_written(self, stored_event: StoredEvent) -> bool:
        """Return whether the log has taken an event from the stream."""
        return stored_event.number <= self._number

    async def finish_file(self, period: RetentionPeriod) -> None:
        """Call `UsageFiles.finish_newest` between two writes. Raises OSError on failure."""

        async def finish() -> None:
            try:
                await asyncio.to_thread(self._files.finish_newest, period)
            finally:
                self._writing = None

        while self._writing is not None:
            await asyncio.wait([self._writing])
        self._writing = asyncio.create_task(finish())
        await asyncio.shield(self._writing)

    async def _stream(self, batches: Iterator[bytes]) -> AsyncGenerator[bytes]:
        """Write the latest events, then yield `batches`, which are read in a thread."""
        await self.flush()
        async with self._readers:
            while (batch := await asyncio.to_thread(next, batches, None)) is not None:
                if batch:
                    yield batch

    def make_appender(self, directory: Path) -> Callable[[list[bytes]], None]:
        """Return a function that appends lines from another usage log to `directory`.

        The function blocks, and writes the lines in this log's format.
        """
        files = UsageFiles(directory, daily=self._is_daily)
        nameless = EventAnonymizer()

        def append(lines: list[bytes]) -> None:
            # Validate the date, because it becomes part of a file name.
            events = [event for event, _ in _decode_lines(lines) if _DAY.match(event.time)]
            if self._anonymizer is not None:
                events = [nameless.anonymize(event) for event in events]
            lines = [msgspec.json.encode(event) for event in events]
            if lines:
                files.append(lines)

        return append

    async def _write_new_events(self, *, flush: bool = False) -> None:
        try:
            self._unwritten = self._unwritten or self._collect_new_events(flush=flush)
            if self._unwritten:
                await asyncio.to_thread(self._append_events, self._unwritten)
        except OSError as error:
            self._due_s = asyncio.get_running_loop().time() + _RETRY_S
            self.is_disk_full = error.errno == errno.ENOSPC
            self._raise_alert("usage_log_unwritable", "written", error)
        else:
            self._unwritten = []
            self.is_disk_full = False
            if self._alert:
                log.info("%s: the usage log is writable again", self._directory)
            self._alert = None
        finally:
            self._writing = None

    def _collect_new_events(self, *, flush: bool) -> list[PoolEvent]:
        """Return the events to append that have arrived since the last call."""
        events = self._events
        if events.oldest_sequence_number > self._number + 1:
            missed = (
                events.oldest_sequence_number - self._number
            )  # Emitting the `missed` event drops one more.
            text = f"{missed} events are missing in the usage log of {events.server}"
            events.emit(EventKind.MISSED, text, count=missed)
            self._number = events.oldest_sequence_number - 1
        news = [
            stored.event
            for stored in events.events_after(self._number)
            if self._should_log(stored.event)
        ]
        self._number = events.count
        due = self._summarizer.process_events(news, asyncio.get_running_loop().time(), flush=flush)
        return list(map(self._limit_holders.process_event, due))

    def _should_log(self, event: PoolEvent) -> bool:
        if event.kind is EventKind.REFUSED or event.id in self._replayed_ids:
            return False
        start, _, number = event.id.rpartition(".")
        return start not in self._summed or int(number) > self._summed[start]

    def _append_events(self, events: list[PoolEvent]) -> None:
        if (nameless := self._anonymizer) is not None:
            events = [nameless.anonymize(event) for event in events]
        self._files.append([msgspec.json.encode(event) for event in events])

    async def _delete_expired(self, today: date, keep_s: float) -> None:
        """Delete the events that are older than the retention period."""
        try:
            day = first_retained_day(today, keep_s)
            await asyncio.to_thread(self._files.remove_before, day.isoformat())
        except OSError as error:
            log.error("%s: old events cannot be removed: %s", self._directory, error.strerror)
        finally:
            self._writing = None

    def _replay_recent_events(self) -> None:
        try:
            lines = self._files.read_last_lines(REPLAYED_EVENTS)
        except OSError as error:
            self._raise_alert("usage_log_unreadable", "read", error)
            return
        names_from = self.names_from()
        for event, line in _decode_lines(lines):
            if event.kind is EventKind.SUMMED:
                start, _, number = event.id.rpartition(".")
                if number.isdecimal():
                    self._summed[start] = max(self._summed.get(start, 0), int(number))
                continue
            if event.client is not None and not is_public_id(event.client.id):
                # An older release wrote this event with the client's secret ID.
                event = msgspec.structs.replace(event, client=with_public_id(event.client))
                line = msgspec.json.encode(event)
            if self._anonymizer is not None:
                self._anonymizer.seen_groups.recall(event)
            if event.time < names_from:
                event = hide_names(event)
                line = msgspec.json.encode(event)
            self._events.append(event, line)
            self._replayed_ids.add(event.id)

    def _raise_alert(self, code: str, verb: str, error: OSError) -> None:
        """Raise an alert about the usage log, and log it unless it is a repeat."""
        detail = error.strerror or str(error)
        text = f"the usage log cannot be {verb}: {detail}"
        raised = make_alert(code, text, detail=detail)
        if raised != self._alert:
            log.error("%s: %s", self._directory, text)
        self._alert = raised


def _decode_lines(lines: list[bytes]) -> Iterator[tuple[PoolEvent, bytes]]:
    """Yield each line with its decoded event, skipping lines that are corrupt."""
    return ((event, line) for line in lines if (event := decode_event(line)))
