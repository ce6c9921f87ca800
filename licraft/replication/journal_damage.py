"""Distinguishes a damaged journal from a torn write, and keeps the file in both cases.

Unreadable bytes at the end of the journal look the same either way. No write is torn after a clean
shutdown, though, so that shutdown is recorded in a separate file.
"""

import logging
import os
import struct
from contextlib import suppress
from pathlib import Path

from crc32c import crc32c

from licraft.errors import DataError
from licraft.replication.data_directory import JOURNAL_NAME, data_error_from_os_error
from licraft.replication.journal import REPLACE_SERVER_ADVICE, count_intact_bytes
from licraft.util.atomic_files import fsync_directory, write_atomically
from licraft.util.portable.data_files import remove_data_file

log = logging.getLogger(__name__)

CLOSED_NAME = f"{JOURNAL_NAME}.closed"
_COPY_PREFIX = f"{JOURNAL_NAME}.damaged-"
_MAX_COPIES = 3
_CLOSED = struct.Struct(">Q16s")
"""The journal's size, and the header of its first frame, which changes with each compaction."""


def record_clean_shutdown(directory: Path) -> None:
    """Record that the journal is synced and closed."""
    try:
        with (directory / JOURNAL_NAME).open("rb") as file:
            record = _CLOSED.pack(os.fstat(file.fileno()).st_size, file.read(_CLOSED.size))
        write_atomically(directory / CLOSED_NAME, record)
    except OSError as error:
        log.warning("the clean shutdown was not recorded in %s: %s", directory, error.strerror)


def check_journal(directory: Path) -> bool:
    """Return whether the journal has no unreadable bytes. This changes nothing.

    Raise DataError if it was damaged after a clean shutdown.
    """
    path = directory / JOURNAL_NAME
    closed = directory / CLOSED_NAME
    try:
        if not path.exists():
            if closed.exists():
                raise DataError(f"{path}: missing after a clean shutdown: {REPLACE_SERVER_ADVICE}")
            return True
        content = path.read_bytes()
        intact = count_intact_bytes(content)
        if closed.exists() and _is_damaged_since(closed.read_bytes(), content, intact):
            raise DataError(
                f"{path}: damaged at offset {intact} after a clean shutdown, and left as it "
                f"is: {REPLACE_SERVER_ADVICE}. As a last resort, delete {closed} to start "
                "without the journal's end: seats that it recorded may be granted twice"
            )
    except OSError as error:
        raise data_error_from_os_error(path, error) from error
    return intact == len(content)


def inspect_journal(directory: Path) -> Path | None:
    """Check the journal before it is opened, which discards a torn write.

    If it has unreadable bytes, keep a copy and return its path. Raise DataError if it was damaged
    after a clean shutdown.
    """
    path = directory / JOURNAL_NAME
    is_whole = check_journal(directory)
    try:
        if (directory / CLOSED_NAME).exists():
            remove_data_file(directory / CLOSED_NAME)
            fsync_directory(directory)
        return None if is_whole else _keep_copy(path, path.read_bytes())
    except OSError as error:
        raise data_error_from_os_error(path, error) from error


def _is_damaged_since(record: bytes, content: bytes, intact: int) -> bool:
    """Return whether the journal has been damaged since the shutdown that `record` describes."""
    if len(record) != _CLOSED.size:
        return intact < len(content)
    size, header = _CLOSED.unpack(record)
    if intact > size or (intact and not content.startswith(header)):
        return False  # An earlier release has run since, and has left the record in place.
    return not intact == size == len(content)


def _keep_copy(path: Path, content: bytes) -> Path:
    copy = path.with_name(f"{_COPY_PREFIX}{crc32c(content):08x}")
    try:
        with suppress(FileExistsError):
            os.link(path, copy)  # Opening the journal replaces the file, so a link is enough.
    except OSError:
        write_atomically(copy, content)
    others = set(path.parent.glob(f"{_COPY_PREFIX}*")) - {copy}
    for old in sorted(others, key=os.path.getmtime, reverse=True)[_MAX_COPIES - 1 :]:
        remove_data_file(old)
    log.warning("%s has unreadable bytes: the file is kept as %s", path, copy.name)
    return copy
