"""Flushing of files to permanent storage, so that they survive a power failure."""

from __future__ import annotations

import errno
import os
import sys

_NOT_SUPPORTED = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)


def sync_file(descriptor: int) -> None:
    """Make an open file or directory durable. Raise OSError on failure."""
    if not _flush_drive_cache(descriptor):
        os.fsync(descriptor)


def sync_file_data(descriptor: int) -> None:
    """Make a file's content and size durable, which on Linux is faster than `sync_file`."""
    if sys.platform == "linux":
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def _flush_drive_cache(descriptor: int) -> bool:
    """Use F_FULLFSYNC on macOS, where fsync(2) leaves the data in the drive's cache.

    Return False if the system or the file system does not support it. Other errors are raised,
    because a second attempt could succeed although the data is lost.
    """
    if sys.platform == "darwin":
        import fcntl

        if hasattr(fcntl, "F_FULLFSYNC"):
            try:
                fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
                return True
            except OSError as error:
                if error.errno not in _NOT_SUPPORTED:
                    raise
    return False
