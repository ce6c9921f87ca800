"""Detection of changes to the files that a server reloads without a signal.

The files are polled, because inotify sees neither changes on a network file system nor the swap of
a symlink further up the path, which is how Kubernetes updates a secret. A thread does the polling,
so that the event loop neither waits for the file system nor wakes up while nothing changes.
"""

import asyncio
import hashlib
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from licraft.config.settings import Settings
from licraft.errors import TextError
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.util.text_input import read_bytes

POLL_INTERVAL_S = 1.0
_SETTLE_POLLS = 2
"""How many polls must find a changed file the same before it counts as completely written."""
_IMMEDIATE_SETTINGS = ("vendor_keys",)
"""Incomplete keys are always detected, and scripts install a license right after copying a key."""


@dataclass(frozen=True, slots=True)
class FileSnapshot:
    """A summary of the contents of one setting's files."""

    digest: bytes
    unfinished_pem: Path | None
    """A file that ends within a PEM block. Loading it would silently skip that block."""


def list_watched_files(settings: Settings) -> dict[str, Sequence[Path]]:
    """Return the files that are reloaded when they change, by setting."""
    tokens = settings.tokens
    tls = settings.api.tls
    peer = settings.peer_tls
    return {
        "tokens": (tokens.admin, tokens.client) if tokens else (),
        "api.tls": (tls.cert, tls.key) if tls else (),
        "peer_tls": (peer.ca, peer.cert, peer.key) if peer else (),
        "vendor_keys": settings.vendor_keys,
        "license_file": (settings.license_file,) if settings.license_file else (),
    }


def take_snapshot(paths: Iterable[Path]) -> FileSnapshot:
    """Read files, and summarize their contents. This blocks while the file system hangs."""
    digest = hashlib.sha256()
    unfinished = None
    for path in paths:
        try:
            data = read_bytes(path, MAX_LICENSE_BYTES)
        except TextError as error:
            data = str(error).encode(errors="replace")
        digest.update(hashlib.sha256(data).digest())
        if data.count(b"-----BEGIN") > data.count(b"-----END"):
            unfinished = path
    return FileSnapshot(digest.digest(), unfinished)


def take_snapshots(settings: Settings) -> dict[str, FileSnapshot]:
    """Summarize the contents of all watched files, by setting."""
    return {name: take_snapshot(paths) for name, paths in list_watched_files(settings).items()}


class FileWatcher:
    """Reports the settings whose files may have changed, once the files have stopped changing.

    Every setting is also reported once at the start.
    """

    def __init__(self, files: Mapping[str, Sequence[Path]]) -> None:
        self.files = files
        """The files to watch, by setting. The mapping may be replaced, but not modified."""
        self._changes: asyncio.Queue[list[str]] = asyncio.Queue()
        self._stopped = threading.Event()

    def __enter__(self) -> None:
        loop = asyncio.get_running_loop()
        threading.Thread(target=self._poll, args=(loop,), name="licraft-watch", daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    async def wait_for_changes(self, deadline_s: float | None) -> list[str]:
        """Return the next changed settings, or none at the event loop's time `deadline_s`."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                return await self._changes.get()
        return []

    def _poll(self, loop: asyncio.AbstractEventLoop) -> None:
        seen: dict[str, object] = {}
        polls_left: dict[str, int] = {}
        while not self._stopped.wait(POLL_INTERVAL_S):
            polls_left = {name: left - 1 for name, left in polls_left.items() if left}
            for name, paths in self.files.items():
                if (found := [*map(_read_metadata, paths)]) != seen.get(name):
                    seen[name] = found
                    polls_left[name] = 0 if name in _IMMEDIATE_SETTINGS else _SETTLE_POLLS
            if settled := [name for name, left in polls_left.items() if not left]:
                with suppress(RuntimeError):  # The event loop has been closed.
                    loop.call_soon_threadsafe(self._changes.put_nowait, settled)


def _read_metadata(path: Path) -> object:
    """Return a value that changes when a file is written, replaced or given another mode."""
    try:
        found = path.stat()
    except OSError as error:
        return error.errno
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
