"""Keeps a server that has had data from starting without it.

Such servers could otherwise form their pool a second time, and grant every seat again.
`licraft.provisioning.formed_marker` has the rule.
"""

import asyncio
import hashlib
import logging
import os
import shlex
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from licraft.alerts.alerts import make_alert
from licraft.config.settings import Settings
from licraft.daemon.waiting_api import respond_while_waiting
from licraft.offline.storage_directory import state_directory
from licraft.provisioning.formed_marker import (
    DATA_MISSING_NOTE,
    FormedMarker,
    build_marker,
    format_marker_name,
    may_start_empty,
    read_marker,
)
from licraft.replication.data_directory import make_directory_durably
from licraft.replication.journal import has_stored_log
from licraft.schema.pool import Concern
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.system.startup_retry import RETRY_S
from licraft.system.task_error_logging import log_task_failure
from licraft.util.atomic_files import atomic_write

log = logging.getLogger("licraft")

_REFRESH_S = 60.0


class DataGuard:
    """Reads and writes the marker of the server that the file `config` describes."""

    def __init__(self, config: Path, settings: Settings) -> None:
        self._settings = settings
        self._config_dir = config.parent.absolute()
        self._paths = _list_marker_paths(self._config_dir, settings)
        self._is_formed = asyncio.Event()

    def explain_wait(self) -> str:
        """Return why the server must not start now, or "" if it may."""
        settings = self._settings
        if has_stored_log(settings.data_dir):
            return ""
        missing = f"{settings.server} {DATA_MISSING_NOTE}: {settings.data_dir} has none"
        remedy = "Mount its disk, or correct `data_dir` and restart the server"
        if settings.join and len(settings.servers) == 1:
            return (
                f"{missing}, and `servers` lists no other server to join. {remedy}. To form a new "
                "pool, remove `join: true`"
            )
        stored = {path: marker for path in self._paths if (marker := read_marker(path))}
        if may_start_empty([*stored.values()], self._build_marker(), datetime.now(UTC)):
            return ""
        return (
            f"{missing}, but {next(iter(stored))} shows that the server ran in this pool before. "
            f"{remedy}. If the data is lost, replace the server or restore a backup "
            "(docs/operate/backup.rst). To start afresh, run "
            f"`licraft pool allow-empty --dir {shlex.quote(str(self._config_dir))}`"
        )

    async def wait_for_data(self, report_status: Callable[[str], None], *, respond: bool) -> bool:
        """Wait until the server may start, and return whether it had to wait.

        This writes no file. With `respond`, the API port gives the reason meanwhile.
        """
        reason = await run_in_daemon_thread(self.explain_wait)
        if not reason:
            return False
        log.error("%s", reason)
        report_status(f"STATUS={reason}")
        responders = [asyncio.create_task(respond_while_waiting(self._settings))] if respond else []
        for responder in responders:
            log_task_failure(responder)
        try:
            sizes: dict[str, int] = {}
            while True:
                await asyncio.sleep(RETRY_S)  # A mount causes no inotify event.
                before = sizes
                sizes = await run_in_daemon_thread(_measure_files, self._settings.data_dir)
                # Files that are moved here from another disk do not arrive all at once.
                if sizes == before and not await run_in_daemon_thread(self.explain_wait):
                    return True
        finally:
            for responder in responders:
                responder.cancel()
                await asyncio.wait([responder])

    def record_formed(self) -> None:
        """Write the marker. Call this once the server has its pool's data, before it serves."""
        self._write_marker()
        self._is_formed.set()

    async def maintain_marker(self, set_alerts: Callable[[list[Concern]], Awaitable[None]]) -> None:
        """Keep the marker current, so that a server with data uses up a permit. Runs forever."""
        await self._is_formed.wait()
        text = (
            f"{self._settings.server} cannot write {self._paths[0]}, so it could form a new pool "
            "if it started without its data: run `licraft deploy`, or create that file, empty"
        )
        was_marked = True
        while True:
            is_marked = await run_in_daemon_thread(self._write_marker)
            if is_marked != was_marked:
                await set_alerts([] if is_marked else [make_alert("marker_missing", text)])
            was_marked = is_marked
            await asyncio.sleep(_REFRESH_S if is_marked else RETRY_S)

    def _build_marker(self) -> FormedMarker:
        return build_marker(self._settings, self._config_dir, self._settings.pool_secret)

    def _write_marker(self) -> bool:
        """Update the first marker that is writable, and return whether any marker exists."""
        marker = self._build_marker()
        for path in self._paths:
            with suppress(OSError):
                if read_marker(path) != marker:
                    if not path.parent.exists():
                        make_directory_durably(path.parent)
                    with atomic_write(path, 0o644) as file:
                        file.write(marker.encode())
                return True
        return any(map(read_marker, self._paths))


def _list_marker_paths(config_dir: Path, settings: Settings) -> list[Path]:
    """Return where the marker may be: with the configuration, or in the user's state directory."""
    name = format_marker_name(settings)
    digest = hashlib.sha256(os.fsencode(os.path.realpath(config_dir))).hexdigest()[:16]
    fallback = Path(state_directory(), "servers", digest, name)
    # The home directory of a service's user is often its data directory.
    is_inside = Path(os.path.realpath(fallback)).is_relative_to(os.path.realpath(settings.data_dir))
    is_usable = fallback.is_absolute() and not is_inside
    return [config_dir / name, fallback] if is_usable else [config_dir / name]


def _measure_files(directory: Path) -> dict[str, int]:
    """Return the size of each file in a directory."""
    with suppress(OSError):
        return {path.name: path.lstat().st_size for path in directory.iterdir()}
    return {}
