"""Applies `usage_names: AGE` to the events that this server has in memory and on disk.

Removing names from files cannot be undone, so it follows the pool's agreed date, and takes time.
Whatever the server sends in the meantime has them removed on the way (`UsageLog.read`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

import msgspec

from licraft.alerts.alerts import make_alert
from licraft.schema.events import PoolEvent
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.events.denials import DenialTracker
from licraft.server.events.retention import RetentionPeriod
from licraft.server.events.stream import EventStream
from licraft.server.usage.anonymize import hide_names
from licraft.server.usage.log_files import list_named_files
from licraft.server.usage.report_jobs import NameRemovalJob
from licraft.server.usage.site_log_files import list_site_directories
from licraft.server.usage.site_logs import SiteLogs
from licraft.server.usage.usage_log import UsageLog

log = logging.getLogger(__name__)

_FULL_CHECK_S = 3600.0
_EVENTS_PER_STEP = 200


class NameExpiry:
    """Removes expired names from recent events and denials, and has the files rewritten."""

    def __init__(
        self,
        context: ServerContext,
        events: EventStream,
        denials: DenialTracker,
        usage_log: UsageLog,
        site_logs: SiteLogs,
    ) -> None:
        self._context = context
        self._keep_s = context.config.usage_names_s
        self._events = events
        self._denials = denials
        self._usage_log = usage_log
        self._site_logs = site_logs
        self._directory = (context.config.data_dir / "usage").absolute()
        self._hidden_before = self._removed_before = ""
        self._memory_timer = IntervalTimer(1.0)
        self._full_check_timer = IntervalTimer(_FULL_CHECK_S)

    def tick(self) -> None:
        """Start to remove names from the events in memory, once a day."""
        if self._keep_s is None or not self._memory_timer.start_if_due(self._context.now()):
            return
        if (day := self._usage_log.names_from()) != self._hidden_before:
            self._hidden_before = day
            self._context.tasks.start(self._hide_in_memory(day))

    async def _hide_in_memory(self, day: str) -> None:
        def hide(event: PoolEvent) -> PoolEvent:
            return hide_names(event) if event.time < day else event

        recent = self._denials.recent
        recent.extend([hide(recent.popleft()) for _ in range(len(recent))])
        # A wrong clock must not reach the files through the events that are still to be written.
        await self._usage_log.flush()
        old = [each for each in self._events.events_after(0) if each.event.time < day]
        for count, stored in enumerate(old):
            if self._usage_log.has_written(stored):
                self._events.replace_event(stored.number, hide(stored.event))
            if count % _EVENTS_PER_STEP == 0:
                await asyncio.sleep(0)

    async def rewrite_files(self, run: Callable[[bytes], Awaitable[str]]) -> None:
        """Have expired names removed from the files, if there are any.

        `run` runs a job in the report process, and returns why it has failed, or "".
        """
        if self._keep_s is None:
            return
        period = RetentionPeriod.agreed(self._context, self._keep_s)
        is_new_day = period.first_day != self._removed_before
        # There may be hundreds of sites, and a failure usually lasts.
        is_full = self._full_check_timer.start_if_due(self._context.now()) or is_new_day
        if self._usage_log.name_alerts and not is_full:
            return
        self._removed_before = period.first_day
        failure = ""
        try:
            if is_new_day or await asyncio.to_thread(self._has_work, period, with_sites=is_full):
                await self._usage_log.finish_file(period)
                await self._site_logs.finish_files(period)
                if await asyncio.to_thread(self._has_work, period, with_sites=True):
                    job = NameRemovalJob(str(self._directory), period)
                    failure = await run(msgspec.json.encode(job))
        except OSError as error:
            failure = error.strerror or str(error)
        self._usage_log.name_alerts = []
        if failure:
            text = f"expired names cannot be removed from the usage log: {failure}"
            log.error("%s: %s", self._directory, text)
            self._usage_log.name_alerts = [make_alert("usage_names_kept", text, detail=failure)]

    def _has_work(self, period: RetentionPeriod, *, with_sites: bool) -> bool:
        sites = list_site_directories(self._directory) if with_sites else []
        return any(list_named_files(each, period.first_day) for each in [self._directory, *sites])
