"""Incremental copying of a site's usage log: to its parent, and between the parent's servers.

The receiver stores its `CopyProgress`, and the sender reads the next batch from there. While the
sender stays the same process, that is an offset in one of its files. Other servers have the same
events in another order, so a new sender goes back a day and skips the events that the receiver
has. It recognizes them by their IDs, which number the events of each server process.

These structures are a released format, because a site and its parent are upgraded separately.
"""

import errno
import re
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from licraft.reports.log.log_events import UsageEvent
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.usage.log_files import read_blocks, read_names_mark, select_files
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

BATCH_BYTES = 128 * 1024
MAX_LINE_BYTES = 16 * 1024
MAX_PROCESSES = 200
TIME_PATTERN = re.compile(r"2[0-9]{3}-[0-9]{2}-[0-9]{2}T[0-9:]{8}(\.[0-9]{1,6})?Z")
COPIED_KINDS = frozenset(
    {
        *(EventKind.GRANTED, EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED),
        *(EventKind.REPRICED, EventKind.MOVED, EventKind.ADOPTED, EventKind.OFFLINE),
        *(EventKind.DENIED, EventKind.SUMMED, EventKind.SERVER, EventKind.RECLAIMED),
        *(EventKind.MISSED, EventKind.OVERDUE),
    }
)
"""The events that reports need. A site's `license` events say nothing about the real license."""

_SCAN_BYTES = 2 * 1024 * 1024
"""A batch ends after this much of the log, even if all its events were skipped."""
_LOOK_BACK_S = 86_400
_ID = re.compile(r"[!-~]{1,100}\.[0-9]{1,12}")
_BACKUP_ID_PREFIX = "saved."

_Text = Annotated[str, Meta(max_length=128)]
_Number = Annotated[int, Meta(ge=0, lt=2**53)]
_Marks = Annotated[dict[_Text, _Number], Meta(max_length=MAX_PROCESSES)]

_decode_event = msgspec.json.Decoder(PoolEvent).decode
_decode_for_report = msgspec.json.Decoder(UsageEvent).decode


class LogPosition(Struct, frozen=True, omit_defaults=True):
    """A place in the log of the server process `sender`.

    `skip` has the receiver's `CopyProgress.marks` from when this sender took over. Until it reaches
    the end of its log, it also skips the events of other processes from before `since`.
    """

    sender: _Text = ""
    file: _Text = ""
    offset: _Number = 0
    skip: _Marks = {}
    since: _Text = ""


class CopyProgress(Struct, frozen=True, omit_defaults=True):
    """How much of a log has been copied: all events before the Unix time `until_s`, if not 0.

    `marks` has the number of the last event of each recent server process.
    """

    position: LogPosition = LogPosition()
    marks: _Marks = {}
    until_s: _Number = 0


class LogBatch(Struct, frozen=True):
    """The events up to `position`, as compressed lines, and the time that they reach."""

    lines: bytes
    position: LogPosition
    until_s: _Number
    is_last: bool


def read_batch(directory: Path, sender: str, progress: CopyProgress, until_s: int) -> LogBatch:
    """Read the next events of a log that is complete up to `until_s`. Raises OSError."""
    files = {file.name: file.path for file in select_files(directory, "", "")}
    position = progress.position
    lines = list[bytes]()
    # Removing names moves the lines of a file, so a position also has the file's mark.
    start, _, mark = position.file.partition(" ")
    if position.sender != sender or (start and (start not in files or mark != _mark(files[start]))):
        since = format_timestamp(progress.until_s - _LOOK_BACK_S)
        start = next((file.name for file in select_files(directory, since, "")), "")
        position = LogPosition(sender, start, 0, progress.marks, since)
        lines.append(_encode_missing_start(files.values(), progress))
    names = list(files)
    file = start
    offset = position.offset
    size = scanned = invalid = 0
    reached_s = progress.until_s
    is_last = True
    for file in names[names.index(start) if start else 0 :]:
        offset = position.offset if file == start else 0
        mark = mark if offset else _mark(files[file])
        for line in _read_lines(files[file], offset):
            if size >= BATCH_BYTES or scanned >= _SCAN_BYTES:
                is_last = False
                break
            offset = offset + len(line or b"")
            scanned = scanned + len(line or b"")
            if line is None:
                text = f"{files[file].name} cannot be read"
                lines.append(_encode_gap(format_timestamp(reached_s or until_s), text))
            elif (event := _try_decode(line)) is None:
                invalid += not position.since  # The previous sender may have had this event.
            elif _is_wanted(event, position, progress):
                lines.append(line)
                size = size + len(line)
                reached_s = int(event_time_s(event))
        if mark != _mark(files[file]):
            raise OSError(errno.EAGAIN, "names are being removed from the usage log")
        if not is_last:
            break
    if invalid:
        text = f"{format_count(invalid, 'line')} of the usage log cannot be read"
        lines.append(_encode_gap(format_timestamp(reached_s or until_s), text, invalid))
    return LogBatch(
        zlib.compress(b"".join(lines)),
        LogPosition(
            sender,
            f"{file} {mark}".strip(),
            offset,
            position.skip,
            "" if is_last else position.since,
        ),
        until_s if is_last else min(reached_s, until_s),
        is_last,
    )


def drop_earlier_events(batch: LogBatch, progress: CopyProgress, since_s: int) -> LogBatch:
    """Remove the events from before a site took its current name and parent at `since_s`."""
    lines = zlib.decompress(batch.lines).splitlines(keepends=True)
    lines = [line for line in lines if event_time_s(_decode_event(line)) >= since_s]
    if progress.marks and progress.until_s < since_s <= batch.until_s:
        text = "the site's pool had another name or parent until this time"
        lines.insert(0, _encode_gap(format_timestamp(since_s), text))
    return msgspec.structs.replace(batch, lines=zlib.compress(b"".join(lines)))


def decode_batch(batch: LogBatch) -> list[PoolEvent]:
    """Return the events of a batch. Raises ValueError if it is malformed or too large."""
    return list(map(_decode_line, decompress(batch.lines, 2 * BATCH_BYTES).splitlines()))


def decompress(data: bytes, max_bytes: int) -> bytes:
    """Decompress untrusted data. Raises ValueError if it is malformed or too large."""
    stream = zlib.decompressobj()
    try:
        content = stream.decompress(data, max_bytes)
    except zlib.error as error:
        raise ValueError(f"the data cannot be decompressed: {error}") from None
    if not stream.eof:
        raise ValueError(f"the data is incomplete, or larger than {max_bytes} bytes")
    return content


def advance_marks(marks: Mapping[str, int], more: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return `marks` with further event numbers, for the most recently active processes."""
    found = dict(marks)
    for process, number in more:
        if number > found.get(process, -1):
            found.pop(process, None)
            found[process] = number
    return dict(list(found.items())[-MAX_PROCESSES:])


def split_event_id(event: PoolEvent) -> tuple[str, int]:
    """Return the server process of a valid event, and its number among that process's events."""
    process, _, number = event.id.rpartition(".")
    return process, int(number)


def event_time_s(event: PoolEvent) -> float:
    """Return the Unix time of a valid event."""
    return datetime.fromisoformat(event.time).timestamp()


def make_gap_event(time: str, text: str, count: int = 0) -> PoolEvent:
    """Return a `missed` event for `count` events, or an unknown number, that cannot be copied."""
    number = int(datetime.fromisoformat(time).timestamp())
    return PoolEvent(f"gap.{number}", time, EventKind.MISSED, "", text, count=count)


def read_events(path: Path) -> Iterator[PoolEvent]:
    """Yield the valid events of a log file, as far as it can be read."""
    return filter(None, (_try_decode(line) for line in _read_lines(path, 0) if line))


def _mark(path: Path) -> str:
    return read_names_mark(path) if path.suffix == ".gz" else ""


def _encode_missing_start(files: Iterable[Path], progress: CopyProgress) -> bytes:
    """Return a gap event if a log begins only after the part that has been copied, or else b""."""
    first = next((event for path in files for event in read_events(path)), None)
    if first is None or not progress.marks or event_time_s(first) <= progress.until_s:
        return b""
    process, number = split_event_id(first)
    if number <= progress.marks.get(process, -1):
        return b""
    since, until = map(format_timestamp, (progress.until_s, event_time_s(first)))
    return _encode_gap(until, f"the usage log has no events from {since} to {until}")


def _encode_gap(time: str, text: str, count: int = 0) -> bytes:
    with suppress(ValueError):  # The time may be from a damaged line, or from a wrong clock.
        line = msgspec.json.encode(make_gap_event(time, text, count)) + b"\n"
        _decode_line(line)
        return line
    return b""


def _read_lines(path: Path, offset: int) -> Iterator[bytes | None]:
    """Yield the lines of a file from `offset` on, and then None if the rest cannot be read."""
    try:
        for block in read_blocks(path, offset):
            yield from block.splitlines(keepends=True)
    except OSError:
        if path.suffix != ".gz":
            raise  # The file may still grow, so the reader must not move past it.
        yield None


def _decode_line(line: bytes) -> PoolEvent:
    if len(line) > MAX_LINE_BYTES:
        raise ValueError(f"an event is larger than {MAX_LINE_BYTES} bytes")
    try:
        _decode_for_report(line)
        event = _decode_event(line)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"an event is malformed: {str(error)[:200]}") from None
    if not (_ID.fullmatch(event.id) and TIME_PATTERN.fullmatch(event.time)):
        raise ValueError("an event has an invalid ID or time")
    event_time_s(event)  # The two decoders accept slightly different times.
    return event


def _try_decode(line: bytes) -> PoolEvent | None:
    try:
        return _decode_line(line)
    except ValueError:
        return None


def _is_wanted(event: PoolEvent, position: LogPosition, progress: CopyProgress) -> bool:
    process, number = split_event_id(event)
    if event.kind not in COPIED_KINDS:
        return False
    if process.startswith(_BACKUP_ID_PREFIX) and event_time_s(event) < progress.until_s:
        return False  # A backup ended this checkout, but the receiver knows what happened later.
    if process in position.skip:
        return number > position.skip[process]
    return event.time >= position.since
