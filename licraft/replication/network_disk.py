"""Finds the disk of a data directory, and notices if two machines share it.

On a network file system a lock may bind its own machine only (nfs(5), `local_lock` and `nolock`).
But a server that works writes to its journal all the time, and other machines see that.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

WATCH_S = 3.0
"""A server of a working pool writes several times in this time, unless its `lease` is long."""
_LOOK_S = 0.1
_KINDS = (
    *("nfs", "cifs", "smb", "9p", "ceph", "lustre", "afs", "ocfs2", "gfs2"),
    *("fuse.sshfs", "fuse.glusterfs", "fuse.ceph"),
)


def network_kind(directory: Path) -> str:
    """Return the kind of network file system that a directory is on; empty for a local disk."""
    return next((kind for kind, _ in _mounts(directory) if kind.startswith(_KINDS)), "")


def device_of(directory: Path) -> str:
    """Return the device or network share that a directory is on; empty if that is unknown."""
    return next((source for _, source in _mounts(directory)), "")


def _mounts(directory: Path) -> Iterator[tuple[str, str]]:
    """Yield the file system type and the source of each mount of a directory's device."""
    try:
        device = os.stat(directory).st_dev
        lines = Path("/proc/self/mountinfo").read_text("utf-8", "replace").splitlines()
    except OSError:
        return
    for line in lines:
        mount, _, rest = line.partition(" - ")
        if mount.split(" ")[2] == f"{os.major(device)}:{os.minor(device)}":
            kind, _, source = rest.partition(" ")
            yield kind, source.partition(" ")[0]


def is_written(file: Path) -> bool:
    """Watch a file for `WATCH_S`; return whether somebody writes to it."""
    before = _look(file)
    until_s = time.monotonic() + WATCH_S
    while before is not None and time.monotonic() < until_s:
        time.sleep(_LOOK_S)
        if _look(file) != before:
            return True
    return False


def _look(file: Path) -> tuple[int, int, int] | None:
    """Return values that change with each write; None without the file."""
    try:
        # Opening it asks the file server; a name alone may be answered from memory.
        with file.open("rb") as opened:
            seen = os.fstat(opened.fileno())
    except FileNotFoundError:
        return None
    return seen.st_ino, seen.st_size, seen.st_mtime_ns
