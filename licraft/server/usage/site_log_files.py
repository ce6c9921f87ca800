"""A parent's copy of one site's usage log, in the directory `usage/sites/NAME`.

The copy has the same files as a server's own log, with a size limit of its own. Reports replay it
separately, so a site's events cannot affect anyone else's checkouts, or the licensed numbers.

Nothing is synced to disk, which would delay the Raft journal. `status.json` records the size of the
newest file instead. If that is wrong after a crash, the progress is recomputed from the events.
"""

import errno
import hashlib
import os
import re
import shutil
import zlib
from collections.abc import Iterator, Mapping
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from licraft.reports.log.log_events import CurrentCheckouts, LoggedClient
from licraft.schema.events import PoolEvent
from licraft.schema.sites import SITE_NAME_PATTERN
from licraft.schema.usage_report import SiteUsageLog
from licraft.server.events.retention import RetentionPeriod
from licraft.server.usage.anonymize import EventAnonymizer
from licraft.server.usage.log_files import (
    RESERVE_BYTES,
    UsageFiles,
    first_event_time,
    list_usage_files,
)
from licraft.server.usage.log_transfer import (
    COPIED_KINDS,
    TIME_PATTERN,
    CopyProgress,
    LogBatch,
    advance_marks,
    decode_batch,
    decompress,
    event_time_s,
    make_gap_event,
    read_events,
    split_event_id,
)
from licraft.util.clock import format_timestamp

SITES = "sites"
SITE_FILE_BYTES = 4 * 1024 * 1024
MAX_SITE_BYTES = 256 * 1024 * 1024
SITE_RESERVE_BYTES = 2 * RESERVE_BYTES
"""Uploads stop at this much free disk space, well before the server's own log does."""
MAX_CHECKOUT_LIST_BYTES = 3 * 1024 * 1024
LATE_S = 900
"""A site is late if it has not uploaded for this long. Even an idle one does so more often."""

_STATUS = "status.json"
_CHECKOUTS = "checkouts.z"
_DISK_BLOCK_BYTES = 4096
_MAX_CLOCK_ERROR_S = 86_400
_MAX_PSEUDONYMS = 20_000


class CopyStatus(Struct, frozen=True):
    """The state of a copy. The versions are in milliseconds, and rise with each upload."""

    progress: CopyProgress = CopyProgress()
    version: int = 0
    checkouts_version: int = 0
    """The version at which the site last listed its open checkouts."""
    newest_file: tuple[str, int] = ("", 0)
    """The name and size of the newest log file."""

    @property
    def token(self) -> str:
        """A text that is the same for copies with the same events, and changes with each upload."""
        content = self.version, sorted(self.progress.marks.items())
        return hashlib.sha256(msgspec.json.encode(content)).hexdigest()[:32]


class CopyUpdate(Struct, frozen=True):
    """A batch for a copy, with the copy's next versions.

    `checkouts` replaces the list of open checkouts, unless it is None. `marks` are a peer's.
    """

    batch: LogBatch
    version: int
    checkouts: bytes | None
    checkouts_version: int
    marks: dict[str, int] = {}


class SiteLogCopy:
    """Writes the copy of one site's log. All methods block, and raise OSError on failure."""

    def __init__(self, directory: Path, *, names: bool, daily: bool) -> None:
        self.directory = directory
        self._names = names
        self._daily = daily
        self._anonymizer = EventAnonymizer()
        self._anonymized = 0
        self._files = self._open_files()
        self.status = _read_status(directory)
        self._recover()

    def store(self, update: CopyUpdate, now_s: float, first_day: date) -> bool:
        """Append a batch, without its events from before `first_day`.

        Return False if the batch does not fit, because the files have changed unexpectedly. Raises
        ValueError, and stores nothing, if it is malformed.
        """
        batch = update.batch
        checkouts = update.checkouts
        events = [event for event in decode_batch(batch) if event.kind in COPIED_KINDS]
        if checkouts:
            checkouts = encode_checkouts(decode_checkouts(checkouts), names=self._names)
        if self._recover():
            return False
        if not self.directory.is_dir():
            for directory in (self.directory.parent.parent, self.directory.parent, self.directory):
                directory.mkdir(mode=0o700, exist_ok=True)
        if shutil.disk_usage(self.directory).free < SITE_RESERVE_BYTES:
            raise OSError(errno.ENOSPC, f"less than {SITE_RESERVE_BYTES >> 20} MB are free")
        # An event from the future would be exempt from the retention period.
        latest = format_timestamp(now_s + _MAX_CLOCK_ERROR_S)
        earliest = first_day.isoformat()
        retained = [event for event in events if earliest <= event.time < latest]
        if dropped := sum(event.time >= latest for event in events):
            text = f"{dropped} events were dated in the future"
            gap = make_gap_event(format_timestamp(now_s), text, dropped)
            events = [*events, gap]
            retained = [*retained, gap]
        if retained:
            self._files.append([msgspec.json.encode(self._anonymize(event)) for event in retained])
        if checkouts is not None:
            _replace_file(self.directory / _CHECKOUTS, checkouts)
        before = self.status.progress
        marks = advance_marks(before.marks, [*map(split_event_id, events), *update.marks.items()])
        until_s = max(before.until_s, min(batch.until_s, int(now_s)))
        progress = CopyProgress(batch.position, marks, until_s)
        self._save(CopyStatus(progress, update.version, update.checkouts_version))
        return True

    def remove_before(self, day: date) -> None:
        """Delete the events from before `day`, and a list of checkouts that is as old."""
        self._recover()
        if list_usage_files(self.directory):
            self._files.remove_before(day.isoformat())
            self._save(self.status)
        if format_timestamp(self.status.progress.until_s) < day.isoformat():
            (self.directory / _CHECKOUTS).unlink(missing_ok=True)

    def finish_file(self, period: RetentionPeriod) -> None:
        """Prepare for removing the names outside `period`, and clear an old list of checkouts."""
        self._recover()
        if self._files.finish_newest(period):
            self._save(self.status)
        held = read_checkout_list(self.directory)
        if held and format_timestamp(self.status.progress.until_s) < period.first_day:
            _replace_file(self.directory / _CHECKOUTS, _hide_holders(held))

    def _anonymize(self, event: PoolEvent) -> PoolEvent:
        if self._names:
            return event
        self._anonymized += 1
        if self._anonymized % _MAX_PSEUDONYMS == 0:  # This bounds the memory that a site can use.
            self._anonymizer = EventAnonymizer()
        return self._anonymizer.anonymize(event)

    def _open_files(self) -> UsageFiles:
        return UsageFiles(
            self.directory,
            SITE_FILE_BYTES,
            MAX_SITE_BYTES,
            daily=self._daily,
            min_file_bytes=_DISK_BLOCK_BYTES,
        )

    def _describe_newest_file(self) -> tuple[str, int]:
        files = list_usage_files(self.directory)
        return (files[-1].name, files[-1].stat().st_size) if files else ("", 0)

    def _save(self, status: CopyStatus) -> None:
        self.status = replace(status, newest_file=self._describe_newest_file())
        _replace_file(self.directory / _STATUS, msgspec.json.encode(self.status))

    def _recover(self) -> bool:
        """Recompute the progress if the status does not match the files. Return whether it did."""
        newest = self._describe_newest_file()
        if newest == self.status.newest_file:
            return False
        marks = dict[str, int]()
        until_s = 0
        for path in list_usage_files(self.directory):
            events = list(read_events(path))
            marks = advance_marks(marks, map(split_event_id, events))
            until_s = int(event_time_s(events[-1])) if events else until_s
        self._files = self._open_files()
        self.status = CopyStatus(CopyProgress(marks=marks, until_s=until_s), newest_file=newest)
        return True


def list_site_directories(usage: Path) -> list[Path]:
    """List the copies of sites' logs in a server's `usage` directory, by name."""
    found = sorted((usage / SITES).glob("*"))
    return [path for path in found if re.match(SITE_NAME_PATTERN, path.name) and path.is_dir()]


def describe_site_logs(
    usage: Path,
    now_s: float,
    leased: Mapping[str, dict[str, int] | None] | None,
    names_from: str = "",
) -> Iterator[SiteUsageLog]:
    """Describe the copies in a server's `usage` directory.

    `leased` has the pool's sites, if they are known, and the seats of those that are in contact.
    """
    for name in sorted({*(path.name for path in list_site_directories(usage)), *(leased or ())}):
        directory = usage / SITES / name
        until_s = _read_status(directory).progress.until_s
        files = list_usage_files(directory)
        begin = first_event_time(directory)
        seats = None if leased is None else leased.get(name)
        held = read_checkout_list(directory)
        yield SiteUsageLog(
            name,
            begin if TIME_PATTERN.fullmatch(begin) else None,
            format_timestamp(until_s) if until_s else None,
            is_pruned=bool(files) and not files[0].name.startswith("usage-000001-"),
            is_removed=leased is not None and name not in leased,
            is_late=until_s < now_s - LATE_S or (leased is not None and seats is None),
            leased=seats,
            checkouts=_hide_holders(held) if format_timestamp(until_s) < names_from else held,
        )


def read_checkout_list(directory: Path) -> bytes:
    """Return a site's encoded list of open checkouts, or b"" if that is unknown."""
    try:
        return (directory / _CHECKOUTS).read_bytes()
    except OSError:
        return b""


def encode_checkouts(current_checkouts: CurrentCheckouts, *, names: bool) -> bytes:
    """Encode a site's open checkouts, with or without the names of their holders."""
    if not names:
        nameless = {
            id: replace(event, client=LoggedClient())
            for id, event in current_checkouts.checkouts.items()
        }
        current_checkouts = CurrentCheckouts(current_checkouts.as_of, nameless)
    return zlib.compress(msgspec.json.encode(current_checkouts))


def _hide_holders(checkouts: bytes) -> bytes:
    try:
        return encode_checkouts(decode_checkouts(checkouts), names=False)
    except ValueError:
        return b""


def decode_checkouts(data: bytes) -> CurrentCheckouts:
    """Decode a site's open checkouts. Raises ValueError if they are malformed or too many."""
    try:
        held = msgspec.json.decode(decompress(data, MAX_CHECKOUT_LIST_BYTES), type=CurrentCheckouts)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"the list of checkouts is malformed: {str(error)[:200]}") from None
    times = [*filter(None, held.as_of.values()), *(line.time for line in held.checkouts.values())]
    if not all(map(_is_plausible, times)):
        raise ValueError("the list of checkouts has an invalid time")
    return held


def _is_plausible(time: datetime) -> bool:
    return time.tzinfo == UTC and 1970 <= time.year < 3000


def _read_status(directory: Path) -> CopyStatus:
    try:
        return msgspec.json.decode((directory / _STATUS).read_bytes(), type=CopyStatus)
    except OSError, ValueError, msgspec.MsgspecError:
        return CopyStatus()


def _replace_file(path: Path, content: bytes) -> None:
    temporary = path.with_name(f"{path.name}.new")
    with open(temporary, "wb", opener=partial(os.open, mode=0o600)) as file:
        file.write(content)
    temporary.replace(path)
