"""Raises an alert before the disk of the data directory is full."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from licraft.alerts.alerts import make_alert
from licraft.schema.pool import Concern
from licraft.server.usage.log_files import RESERVE_BYTES
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.system.timer_coalescing import seconds_until_next_period

CRITICAL_BYTES = RESERVE_BYTES // 2
"""Less than the usage log leaves free, so that the usage log alone never raises the alert."""
_CHECK_INTERVAL_S = 2.0


class DiskSpaceMonitor:
    """Polls the free space in a thread, because a failing disk can block any call."""

    def __init__(self, server: str, directory: Path) -> None:
        self._server = server
        self._directory = directory
        self._is_low = False

    async def run(self) -> None:
        """Check the free space until the task is canceled."""
        while True:
            with suppress(OSError):
                usage = await run_in_daemon_thread(shutil.disk_usage, self._directory)
                self._is_low = usage.free < CRITICAL_BYTES
            await asyncio.sleep(seconds_until_next_period(_CHECK_INTERVAL_S))

    def current_alerts(self) -> Iterator[Concern]:
        """Yield the alert if little space is left."""
        if self._is_low:
            text = (
                f"the disk of server {self._server} is almost full: less than "
                f"{CRITICAL_BYTES >> 20} MB are free for {self._directory}. Free some space now, "
                "or the server will stop"
            )
            yield make_alert("disk_full", text, self._server, directory=str(self._directory))
