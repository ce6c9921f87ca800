"""Detection of a data directory that two machines share over a network file system.

On a network file system, a lock may apply only to the local machine (see `local_lock` and `nolock`
in nfs(5)). However, a running server writes to its journal constantly, and other machines can
observe those writes.
"""

import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path

WATCH_S = 3.0
"""A server in a healthy pool writes several times in this interval, unless `lease` is long."""
_POLL_INTERVAL_S = 0.1
_NETWORK_FS_TYPES = (
    *("nfs", "cifs", "smb", "9p", "ceph", "lustre", "afs", "ocfs2", "gfs2"),
    *("fuse.sshfs", "fuse.glusterfs", "fuse.ceph"),
)


def network_filesystem_type(directory: Path) -> str:
    """Return the type of network file system that `directory` is on, or "" for a local disk."""
    return next(
        (kind for kind, _ in _iter_mounts(directory) if kind.startswith(_NETWORK_FS_TYPES)), ""
    )


def mount_source(directory: Path) -> str:
    """Return the device or network share that `directory` is on, or "" if unknown."""
    return next((source for _, source in _iter_mounts(directory)), "")


def _iter_mounts(directory: Path) -> Iterator[tuple[str, str]]:
    """Yield the file system type and the source of each mount of a directory's device."""
    if sys.platform == "win32":
        return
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


def is_being_written(file: Path) -> bool:
    """Watch a file for `WATCH_S` seconds, and return whether another process writes to it."""
    before = _file_signature(file)
    until_s = time.monotonic() + WATCH_S
    while before is not None and time.monotonic() < until_s:
        time.sleep(_POLL_INTERVAL_S)
        if _file_signature(file) != before:
            return True
    return False


def _file_signature(file: Path) -> tuple[int, int, int] | None:
    """Return the file's inode, size and modification time, or None if it does not exist."""
    try:
        # Opening the file contacts the file server, whereas a plain stat may be cached.
        with file.open("rb") as opened:
            seen = os.fstat(opened.fileno())
    except FileNotFoundError:
        return None
    return seen.st_ino, seen.st_size, seen.st_mtime_ns
