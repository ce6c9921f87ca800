"""Raises an alert before the disk of the data directory, or that of the backups, is full."""

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from licraft.alerts.alerts import make_alert
from licraft.schema.pool import Concern
from licraft.server.usage.log_files import RESERVE_BYTES
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.system.timer_coalescing import seconds_until_next_period

CRITICAL_BYTES = RESERVE_BYTES // 2
"""Less than the usage log leaves free, so that the usage log alone never raises the alert."""
SHORTAGE_FILE = "backup-space.json"
"""Setup's daily job writes this into the data directory, since the server cannot see backups."""
_CHECK_INTERVAL_S = 2.0


class BackupShortage(msgspec.Struct):
    """The daily job's forecast that its backups will not fit on their disk."""

    directory: str
    needed_mb: int
    available_mb: int

    def describe(self) -> str:
        """Return the problem and its remedy."""
        return (
            f"the daily backups in {self.directory} are running out of space: they need about "
            f"{self.needed_mb} MB, and may take {self.available_mb} MB before older ones are "
            "deleted early. Free some space, or run `licraft setup` with `--backup-dir` on a "
            "larger disk or with fewer `--keep-days`"
        )


class DiskSpaceMonitor:
    """Polls the free space in a thread, because a failing disk can block any call."""

    def __init__(self, server: str, directory: Path) -> None:
        self._server = server
        self._directory = directory
        self._is_low = False
        self._shortage: BackupShortage | None = None

    async def run(self) -> None:
        """Check the free space until the task is canceled."""
        while True:
            with suppress(OSError):
                self._is_low, self._shortage = await run_in_daemon_thread(self._read_disk)
            await asyncio.sleep(seconds_until_next_period(_CHECK_INTERVAL_S))

    def _read_disk(self) -> tuple[bool, BackupShortage | None]:
        shortage = None
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            note = (self._directory / SHORTAGE_FILE).read_bytes()
            shortage = msgspec.json.decode(note, type=BackupShortage)
        return shutil.disk_usage(self._directory).free < CRITICAL_BYTES, shortage

    def current_alerts(self) -> Iterator[Concern]:
        """Yield an alert if little space is left for the server, or for its backups."""
        if shortage := self._shortage:
            params = msgspec.structs.asdict(shortage)
            yield make_alert("backup_space_low", shortage.describe(), self._server, **params)
        if self._is_low:
            text = (
                f"the disk of server {self._server} is almost full: less than "
                f"{CRITICAL_BYTES >> 20} MB are free for {self._directory}. Free some space now, "
                "or the server will stop"
            )
            yield make_alert("disk_full", text, self._server, directory=str(self._directory))
