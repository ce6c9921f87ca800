"""The stored summaries of the usage log's files, which are a cache for reports.

Each finished log file has its own summary beside it, such as `usage-000012-2026-11-21.summary`. A
summary depends on nothing but that file, so late events, backfill and restores never outdate it. It
contains the file's size and checksum, and is ignored unless both match.

It has no names that are not in its file, and is deleted with the file or when names expire in it.
A report reads the events of a file without a summary, which takes about 6 s per million.

The server imports this module, so it must not import NumPy. `log_parts` computes summaries.
"""

import os
import re
import shutil
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from crc32c import crc32c

from licraft.reports.log.log_summary import SUMMARY_VERSION, LogSummary
from licraft.schema.usage_report import UsageLogFile
from licraft.server.usage.log_files import (
    BLOCK_BYTES,
    EARLIER,
    RESERVE_BYTES,
    STEM_PATTERN,
    SUMMARY_SUFFIX,
    SelectedFile,
    list_usage_files,
    select_files,
    summary_path,
)
from licraft.util.atomic_files import atomic_write
from licraft.util.portable.files import copy_permissions

_MAGIC = b"licraft summary\n"
_HEADER = struct.Struct("<16sIQIQI")
_NAME = re.compile(rf"{STEM_PATTERN}{re.escape(SUMMARY_SUFFIX)}(\.[0-9]+\.new)?")
"""The name of a summary or its temporary file. `--dir` may contain a user's own files too."""
_ABANDONED_S = 3600.0
"""The age at which a temporary file is taken to be left over from a process that was killed."""


class _Header(NamedTuple):
    magic: bytes
    version: int
    log_bytes: int
    log_checksum: int
    body_bytes: int
    body_checksum: int


class FileSummary(msgspec.Struct, array_like=True):
    """The summary of one log file, with the lowest and highest timestamp of the file's lines."""

    first_timestamp: str
    last_timestamp: str
    damaged: int
    """The number of lines that could not be decoded."""
    summary: LogSummary

    def applies_to(self, file: SelectedFile) -> bool:
        """Return whether all lines of the file are selected."""
        return file.includes(self.first_timestamp) and file.includes(self.last_timestamp)


class Fingerprint(NamedTuple):
    """The size and checksum of a log file."""

    size: int
    checksum: int


_decode_body = msgspec.msgpack.Decoder(FileSummary).decode


def compute_fingerprint(log: Path) -> Fingerprint:
    """Read a log file, without decompressing it. Raises OSError on failure."""
    size = checksum = 0
    with log.open("rb", buffering=0) as file:
        while block := file.read(BLOCK_BYTES):
            size = size + len(block)
            checksum = crc32c(block, checksum)
    return Fingerprint(size, checksum)


def encode_summary(summary: FileSummary, log: Fingerprint) -> bytes:
    """Return the content of a summary file."""
    body = msgspec.msgpack.encode(summary)
    return _HEADER.pack(_MAGIC, SUMMARY_VERSION, *log, len(body), crc32c(body)) + body


def decode_summary(content: bytes) -> FileSummary | None:
    """Decode the content of a summary file. Return None if it is damaged or of another version."""
    header = _parse_header(content)
    body = memoryview(content)[_HEADER.size :]
    if header is None or (header.body_bytes, header.body_checksum) != (len(body), crc32c(body)):
        return None
    try:
        return _decode_body(body)
    except msgspec.MsgspecError:
        return None


def read_summary(log: Path) -> bytes:
    """Return the content of a log file's summary file, or b"" unless it was made from that file."""
    if not _has_plausible_summary(log):
        return b""
    try:
        content = summary_path(log).read_bytes()
        fingerprint = compute_fingerprint(log)
    except OSError:
        return b""
    header = _parse_header(content)
    return content if header and (header.log_bytes, header.log_checksum) == fingerprint else b""


def write_summary(log: Path, content: bytes) -> None:
    """Store a summary with the owner and permissions of its log file. Raises OSError on failure.

    Nothing is stored while the disk is nearly full.
    """
    if is_disk_nearly_full(log.parent):
        return
    path = summary_path(log)
    model = log.stat()
    with atomic_write(path, suffix=f".{os.getpid()}.new") as file:
        copy_permissions(model, file.fileno())
        file.write(content)
    if not log.exists():  # It was deleted meanwhile, and its names must not outlive it.
        path.unlink(missing_ok=True)


def is_disk_nearly_full(directory: Path) -> bool:
    """Return whether there is no room for summaries. Raises OSError on failure."""
    return shutil.disk_usage(directory).free < RESERVE_BYTES


def list_unsummarized_files(directory: Path) -> list[Path]:
    """List the finished log files that need a summary, judging only by the summaries' headers."""
    return [log for log in list_usage_files(directory)[:-1] if not _has_plausible_summary(log)]


def remove_orphaned_summaries(directory: Path) -> None:
    """Delete the summaries whose log files an administrator or an earlier release has deleted."""
    found = [
        path
        for subdirectory in (directory, directory / EARLIER)
        for path in subdirectory.glob(f"usage-*{SUMMARY_SUFFIX}*")
        if _NAME.fullmatch(path.name)
    ]
    wanted = set(map(summary_path, list_usage_files(directory))) if found else set()
    for path in found:
        with suppress(OSError):  # The directory may be read-only.
            is_abandoned = (
                path.suffix == ".new" and time.time() - path.stat().st_mtime > _ABANDONED_S
            )
            if is_abandoned or summary_path(path) not in wanted:
                path.unlink()


def export_summaries(
    directory: Path, begin: str, prefix: str, names_from: str = ""
) -> Iterator[bytes]:
    """Yield a `UsageLogFile` as a line of JSON for each log file with events from `begin` on.

    The files' names start with `prefix`.
    """
    for file in select_files(directory, begin, "", names_from):
        content = read_summary(file.path)
        summary = decode_summary(content)
        if summary is None:
            with suppress(OSError):  # If the summary is invalid, this gets it rebuilt.
                summary_path(file.path).unlink()
        elif file.ends_before_selection(summary.last_timestamp):
            continue
        is_usable = summary is not None and summary.applies_to(file) and not file.names_from
        listed = UsageLogFile(prefix + file.name, content if is_usable else b"")
        yield msgspec.json.encode(listed) + b"\n"


def _parse_header(content: bytes) -> _Header | None:
    if len(content) < _HEADER.size:
        return None
    header = _Header._make(_HEADER.unpack_from(content))
    return header if (header.magic, header.version) == (_MAGIC, SUMMARY_VERSION) else None


def _has_plausible_summary(log: Path) -> bool:
    """Return whether a log file has a summary with the right version, sizes and permissions."""
    try:
        with summary_path(log).open("rb") as file:
            header = _parse_header(file.read(_HEADER.size))
            own = os.fstat(file.fileno())
            model = log.stat()
    except OSError:
        return False
    return (
        header is not None
        and header.log_bytes == model.st_size
        and header.body_bytes == own.st_size - _HEADER.size
        and own.st_mode == model.st_mode
    )
