"""Rewrites the usage log's files without their expired names. This runs in the report process.

Each file is replaced atomically, and says itself up to which day it has no names (see `log_files`).
The process can therefore be killed at any moment, and the next one continues.

A group or project with few users would identify them, so those become one, `SMALL_GROUPS`.
"""

import errno
import os
import shutil
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from licraft.schema.events import PoolEvent
from licraft.server.events.retention import RetentionPeriod
from licraft.server.usage.anonymize import EventAnonymizer, LargeGroups, decode_event
from licraft.server.usage.log_files import (
    NO_NAMES,
    RESERVE_BYTES,
    CorruptFile,
    describe_unreadable_file,
    line_timestamp,
    list_named_files,
    read_blocks,
    read_names_mark,
    summary_path,
    write_compressed,
)
from licraft.server.usage.site_log_files import list_site_directories
from licraft.util.atomic_files import fsync_directory
from licraft.util.portable.files import rename_over

_MAX_MONTHS = 13
"""The most work for one process, whose CPU time is limited."""
_TEMPORARY = ".nameless"


def remove_expired_names(usage: Path, period: RetentionPeriod) -> None:
    """Remove the names outside `period` from the finished files of a log and of its sites' copies.

    Raises OSError on failure, after it has rewritten all files that it can.
    """
    directories = [usage, *list_site_directories(usage)]
    for abandoned in usage.rglob(f"usage-*{_TEMPORARY}*"):
        abandoned.unlink(missing_ok=True)

    def list_files(before: str) -> dict[Path, str]:
        files = (each for path in directories for each in list_named_files(path, before).items())
        return {path: day for path, day in files if path.suffix == ".gz" or before == NO_NAMES}

    large = _find_large_groups(list_files(NO_NAMES))
    # One month at a time, so that a process that is interrupted has made progress.
    month_ends = {f"{day[:7]}-32" for day in list_files(period.first_day).values()}
    steps = sorted({min(end, period.first_day) for end in month_ends} | {period.first_day})
    failures = list[OSError]()
    for day in steps[:_MAX_MONTHS]:
        failures += _rewrite_files(list_files(day), RetentionPeriod(day, period.last_day), large)
    if failures:
        raise failures[0]


def _find_large_groups(files: Iterable[Path]) -> LargeGroups:
    large = LargeGroups()
    for event in _select_events(files, b'"groups":', b'"project":'):
        large.count(event)
    return large


def _select_events(files: Iterable[Path], one: bytes, other: bytes) -> Iterator[PoolEvent]:
    """Yield the events whose lines contain either text, as far as they can be read."""
    for path in files:
        with suppress(OSError):
            for block in read_blocks(path):
                lines = (line for line in block.splitlines() if one in line or other in line)
                yield from filter(None, map(decode_event, lines))


def _rewrite_files(
    files: Iterable[Path], period: RetentionPeriod, large: LargeGroups
) -> list[OSError]:
    """Replace the files at nearly the same moment, and return the errors of those that remain.

    Reports relate a denial to the other requests of its day, also to those that came earlier or
    went to a site's parent. All files therefore get the same pseudonyms.
    """
    anonymizers = defaultdict[str, EventAnonymizer](lambda: EventAnonymizer(large))
    for event in _select_events(files, b'"kind":"denied"', b'"key":'):
        anonymizers[event.time[:10]].anonymize(event)
    written = {}
    failures = []
    for path in files:
        try:
            written[path] = _write_nameless_copy(path, period, anonymizers)
        except FileNotFoundError:
            continue  # It has expired as a whole in the meantime.
        except OSError as error:
            failures.append(error)
    for path, copy in written.items():
        # These go first, because nothing would come back for them after a crash.
        summary_path(path).unlink(missing_ok=True)
        path.with_suffix("").unlink(missing_ok=True)
        if path.exists():
            rename_over(copy, path)
        copy.unlink(missing_ok=True)
    for directory in {path.parent for path in written}:
        fsync_directory(directory)
    return failures


def _write_nameless_copy(
    path: Path, period: RetentionPeriod, anonymizers: dict[str, EventAnonymizer]
) -> Path:
    if shutil.disk_usage(path).free < RESERVE_BYTES // 4:
        raise OSError(errno.ENOSPC, "the disk is nearly full", str(path))
    done_before = read_names_mark(path)
    named_from = NO_NAMES
    lines = []
    try:
        for block in read_blocks(path):
            for line in block.splitlines(keepends=True):
                day = line_timestamp(line)[:10]
                if day < done_before:
                    lines.append(line)
                elif period.includes(day):
                    lines.append(line)
                    named_from = min(named_from, day)
                else:
                    lines.append(anonymizers[day].anonymize_line(line))
    except CorruptFile as error:  # The rest has names, and nothing that a report could read.
        lines.append(describe_unreadable_file(path, error))
    # The child of a server that was killed may still be running.
    copy = path.with_name(f"{path.name}{_TEMPORARY}.{os.getpid()}")
    write_compressed(copy, [b"".join(lines)], named_from)
    return copy
