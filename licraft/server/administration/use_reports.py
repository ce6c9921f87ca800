"""Answers with usage reports, which a child process counts, one at a time.

A year takes up to a minute of processor time. In this process that would delay checkouts and
leases, also in a thread. The thread here only waits for the lines of the child.
"""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec

from licraft.core.outcomes import Code
from licraft.errors import ProposalError
from licraft.monitoring.events import EventKind
from licraft.monitoring.use_sheet import Counting
from licraft.offline.bodies import OfflineList
from licraft.reports.spans import OLDEST, usual_first
from licraft.server.administration import use_counting
from licraft.server.administration.use_counting import Days, Job
from licraft.server.administration.views import Views
from licraft.server.events.stream import Events, Told
from licraft.server.events.usage_log import UsageLog
from licraft.server.log.here import Here
from licraft.wire import AuthorizationList, Problem

log = logging.getLogger(__name__)

ANSWER_S = 2.0
"""A request waits so long for its report. Then the answer says that it is being counted."""
WITHIN_S = 900.0
MOST_OPEN, MOST_KEPT = 4, 8
KEPT_S, KEPT_TIMES = 30.0, 30
"""A report is kept 30 times as long as counting took, so that asking again costs little."""
COMMAND = (sys.executable, "-m", use_counting.__name__)
_PACKAGES = Path(__file__).parents[3]
"""In this folder the child finds the same licraft, also one that is not installed."""
_LICENSES = 10
_INSTEAD = "ask for fewer days, or run `licraft report usage` on another machine"

Answer = msgspec.Raw | Problem


@dataclass(slots=True)
class _Report:
    """A report that waits, is being counted, or is kept."""

    task: asyncio.Task[Answer]
    kept_until_s: float = float("inf")


class _Child:
    """The process that counts one report."""

    def __init__(self) -> None:
        self.done = 0.0
        self._process: subprocess.Popen[bytes] | None = None
        self._ended = False

    def run(self, job: bytes) -> tuple[int, bytes]:
        """Have the job done; returns the exit status and the last line. Raises OSError."""
        pipe, last = subprocess.PIPE, b""
        with subprocess.Popen(
            COMMAND, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, cwd=_PACKAGES
        ) as process:
            self._process = process
            if self._ended:
                process.kill()
            assert process.stdin is not None
            assert process.stdout is not None
            with suppress(BrokenPipeError), process.stdin:
                process.stdin.write(job)
            for last in process.stdout:
                with suppress(ValueError):
                    self.done = float(last[:8])
        return process.returncode, last.rstrip()

    def end(self) -> None:
        """End the process, also one that is just being started."""
        self._ended = True
        if self._process is not None:
            self._process.kill()


class UseReports:
    """The usage reports of one server."""

    def __init__(
        self,
        here: Here,
        views: Views,
        offline: Callable[[], OfflineList],
        events: Events,
        usage_log: UsageLog,
    ) -> None:
        self._here = here
        self._views = views
        self._offline = offline
        self._usage_log = usage_log
        self._reports: dict[tuple[Days, int], _Report] = {}
        """By days and by the number of the license file, in the order in which they were asked."""
        self._turn = asyncio.Lock()
        self._child = _Child()
        self._licenses: deque[bytes] = deque(maxlen=_LICENSES)
        events.listeners.append(self._listen)

    async def report(self, parameters: Mapping[str, str]) -> Answer | tuple[int, Counting]:
        """The report for `span`, or for the days `from` and `to`; 202 while it is being counted."""
        days = days_of(parameters, self._here.clock.wall())
        if isinstance(days, Problem):
            return days
        self._forget()
        key = days, self._here.state.license.sequence
        if key not in self._reports:
            if len(self._open()) >= MOST_OPEN:
                detail = f"{MOST_OPEN} other reports are being counted: ask again soon"
                return Problem(429, Code.OVERLOADED, detail, retry_after=10.0)
            self._reports[key] = _Report(asyncio.create_task(self._count(key)))
        task = self._reports[key].task
        await asyncio.wait([task], timeout=ANSWER_S)
        if task.cancelled():
            return Problem(503, Code.DRAINING, f"{self._here.name} stops: ask another server")
        if task.done():
            return task.result()
        behind = self._open().index(task)
        return 202, Counting(0.0 if behind else self._child.done, behind)

    def close(self) -> None:
        """Count nothing more."""
        for task in self._open():
            task.cancel()
        self._child.end()

    def _listen(self, told: Told) -> None:
        if told.event.kind is EventKind.LICENSE:
            self._licenses.append(told.line)

    def _open(self) -> list[asyncio.Task[Answer]]:
        return [report.task for report in self._reports.values() if not report.task.done()]

    def _forget(self) -> None:
        """Drop the reports that are old, and the first ones of too many."""
        kept = [key for key, report in self._reports.items() if report.task.done()]
        for key in kept:
            if key in kept[:-MOST_KEPT] or self._reports[key].kept_until_s <= self._here.now():
                del self._reports[key]

    async def _count(self, key: tuple[Days, int]) -> Answer:
        async with self._turn:
            begun_s = self._here.now()
            self._child = child = _Child()
            try:
                async with asyncio.timeout(WITHIN_S):
                    job = await self._job(key[0])
                    status, last = await asyncio.to_thread(child.run, msgspec.json.encode(job))
            except TimeoutError:
                return self._failed(f"it takes over {WITHIN_S / 60:g} minutes; {_INSTEAD}")
            except OSError as fault:
                return self._failed(f"no process can be started for it: {fault.strerror}")
            finally:
                child.end()
                self._reports[key].kept_until_s = self._here.now() + KEPT_S
        if status == use_counting.NO_MEMORY:
            return self._failed(f"it needs too much memory; {_INSTEAD}")
        if status < 0:
            return self._failed(f"its process was ended by signal {-status}; {_INSTEAD}")
        if status or not last.startswith(b"{"):
            return self._failed(last[:200].decode(errors="replace") or f"status {status}")
        self._reports[key].kept_until_s += min(3600, KEPT_TIMES * (self._here.now() - begun_s))
        return msgspec.Raw(last)

    async def _job(self, days: Days) -> Job:
        here, now_s = self._here, self._here.clock.wall()
        listed: AuthorizationList | Problem | None = None
        with suppress(ProposalError):  # Then the log alone tells which checkouts go on.
            listed = await self._views.authorizations(None, None, None)
        features = [seats for seats in here.state.table.features.values() if not seats.gone]
        return Job(
            days,
            here.name,
            str((here.config.data_dir / "usage").absolute()),
            now_s,
            {seats.feature: seats.deployed for seats in features},
            {seats.feature: seats.entitled for seats in features},
            listed if isinstance(listed, AuthorizationList) else None,
            self._offline().seats,
            list(self._licenses),
            self._usage_log.trouble,
        )

    def _failed(self, why: str) -> Problem:
        log.error("a usage report cannot be counted: %s", why)
        return Problem(500, Code.INTERNAL, f"{self._here.name} cannot count the report: {why}")


def days_of(parameters: Mapping[str, str], now_s: float) -> Days | Problem:
    """The days that a request asks for."""
    name = parameters.get("zone", "")
    try:
        zone = ZoneInfo(name) if name else None
    except (KeyError, ValueError, OSError):
        return _invalid("zone", f"this server does not know {name}; without it its own counts")
    now = datetime.fromtimestamp(now_s, zone)
    today, yesterday = now.date(), now.date() - timedelta(days=1)
    given: dict[str, date] = {}
    for field in parameters.keys() & {"from", "to"}:
        try:
            given[field] = max(date.fromisoformat(parameters[field]), OLDEST)
        except ValueError:
            return _invalid(field, f"there is no day {parameters[field]}")
    span = parameters.get("span")
    if span == "yesterday" and not given:
        return Days(yesterday, yesterday, name, None)
    if span == "7d" and not given:
        return Days(today - timedelta(days=7), today, name, None)
    if span == "18m" and not given:
        year, month = divmod(today.year * 12 + today.month - 18, 12)
        return Days(date(year, month + 1, 1), today, name, yesterday)
    if not given:
        return Days(usual_first(now, "month" if span == "12m" else ""), today, name, yesterday)
    if span:
        return _invalid("span", "give either a span, or days")
    last = min(given.get("to", today), today)
    first = given.get("from") or usual_first(datetime(last.year, last.month, last.day), "")
    if first > last:
        return _invalid("from", f"expected {last} or a day before")
    return Days(first, last, name, None)


def _invalid(field: str, detail: str) -> Problem:
    return Problem(400, Code.INVALID_REQUEST, f"{detail} (parameter `{field}`)", field=field)
