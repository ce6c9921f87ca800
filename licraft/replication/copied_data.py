"""Notices that a server's data was copied since its last start, as from a backup.

Then the server may have forgotten much: seats that are offline, a license, a policy. A file in the
data directory contains its own inode. The inode stays when the folder is moved or gets another
owner; a copy has another one.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from pathlib import Path

PLACE_NAME = "place"
_FS_IOC_GETVERSION = 0x80087601
"""Tells files apart that have had the same inode, one after the other (ioctl_fs(2))."""


def was_copied(directory: Path) -> bool:
    """Whether a data directory is a copy, and note that it belongs here now."""
    file = os.open(directory / PLACE_NAME, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        version = bytearray(8)
        with suppress(OSError):  # Not all file systems have it.
            fcntl.ioctl(file, _FS_IOC_GETVERSION, version)
        here = f"{os.fstat(file).st_ino} {version.hex()}\n".encode()
        before = os.pread(file, 100, 0)
        if before != here:
            os.pwrite(file, here, 0)
            os.ftruncate(file, len(here))
        return before not in (b"", here)
    finally:
        os.close(file)
