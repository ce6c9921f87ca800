"""The record of how much of a trial a machine has used, which is at least its uptime.

There are two copies, the user's and the machine's, and the one with more time used counts.
`docs/sell/local-licenses.rst` has the rules, and `docs/reference/license-formats.rst` the
format. The C client shares both.
"""

from __future__ import annotations

import math
import os
import re
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256

from msgspec import Struct
from msgspec.structs import replace

from licraft.offline.license_files import read_regular_file
from licraft.offline.storage_directory import state_directory
from licraft.util.portable.uptime import boottime, read_boot_id, read_boot_session

DAY_S = 86_400
UNKNOWN_BOOT = "-"
FAR_AHEAD_S = 180 * DAY_S
"""A clock that jumps this far past the end of a trial or license may be wrong."""
CLOCK_IS_SET_S = 1_735_689_600
"""2025-01-01. No trial is older, so a clock that shows an earlier time has not been set yet."""
_FALLBACK = ".fallback"
"""The suffix of the record that applies if the clock turns out to have been ahead."""
_LAST_BOOT = ".boot"
"""The suffix of the record that follows only the uptime, from a boot's first check onward.

A check with a clock that is set back does not count.
"""
_MAX_RECORD_BYTES = 128
_RECORD = re.compile(rb"1 (\d{1,15}) (\d{1,15}) (\d{1,15}) ([!-~]{1,64})\n")
_MODE = 0o644


class ClockReading(Struct, frozen=True):
    """The wall clock and the monotonic clock in whole seconds, and the boot ID.

    Without a boot ID, an equal `session` proves the same boot.
    """

    wall_s: int
    steady_s: int
    boot: str
    session: str = ""


class TrialRecord(Struct, frozen=True):
    """When a trial started, and how much of it was used at `steady_s` of the boot `boot`."""

    start_s: int
    used_s: int
    steady_s: int
    boot: str

    def used_at(self, now: ClockReading) -> int:
        """Return the time used at `now`, counting only the uptime that has passed."""
        if now.boot == self.boot:
            passed_s = max(0, now.steady_s - self.steady_s)
        else:
            passed_s = 0 if UNKNOWN_BOOT in (now.boot, self.boot) else now.steady_s
        return self.used_s + passed_s

    def is_clock_set_back(self, now: ClockReading) -> bool:
        """Return whether the wall clock is more than a day behind this up-to-date record."""
        return now.wall_s < self.start_s + self.used_s - DAY_S

    def encode(self) -> bytes:
        """Return the content of a record file."""
        return f"1 {self.start_s} {self.used_s} {self.steady_s} {self.boot}\n".encode()


def parse_record(content: bytes) -> TrialRecord | None:
    """Return the record in a file's content, or None if it is damaged."""
    found = _RECORD.fullmatch(content)
    if found is None:
        return None
    return TrialRecord(int(found[1]), int(found[2]), int(found[3]), found[4].decode())


def merge_records(copies: Sequence[TrialRecord], now: ClockReading) -> TrialRecord:
    """Return the record for `now`: by the wall clock, but with at least the uptime that passed."""
    record = count_uptime(copies, now)
    if now.wall_s < CLOCK_IS_SET_S:
        return record
    return replace(record, used_s=max(record.used_s, now.wall_s - record.start_s))


def count_uptime(copies: Sequence[TrialRecord], now: ClockReading) -> TrialRecord:
    """Return the record for `now` by the uptime alone. Without any copies, the trial starts now."""
    return TrialRecord(
        min((copy.start_s for copy in copies), default=now.wall_s),
        max((copy.used_at(now) for copy in copies), default=0),
        now.steady_s,
        now.boot,
    )


def read_clocks() -> ClockReading:
    """Read the system's clocks. Other programs share the record, so they cannot be replaced."""
    boot = read_boot_id()
    session = "" if boot else read_boot_session()
    return ClockReading(max(0, int(time.time())), int(boottime()), boot or UNKNOWN_BOOT, session)


def read_clock_shift_s() -> int:
    """Return how far this process's clock is ahead of the kernel's, as under `faketime`."""
    with suppress(OSError), open("/proc/stat", "rb") as file:
        if booted := re.search(rb"\nbtime (\d+)", file.read()):
            shift_s = int(time.time() - boottime()) - int(booted[1])
            return shift_s if abs(shift_s) > DAY_S else 0
    return 0


def record_name(key_fingerprint: str, code_id: str, machine_id: str) -> str:
    """Return the name of a trial's record. Machines that share a home directory get their own."""
    text = f"licraft trial {key_fingerprint} {code_id} {machine_id.split('-')[1]}"
    return sha256(text.encode()).hexdigest()[:32]


def record_paths(name: str) -> list[str]:
    """Return the paths of the user's and the machine's copy of a record."""
    return [os.path.join(state_directory(), "trials", name), _machine_record_prefix() + name]


def _machine_record_prefix() -> str:
    """Return the start of the machine-wide copy's path, which no variable may redirect."""
    if sys.platform == "win32":
        import ctypes

        csidl_common_appdata = 0x23
        path = ctypes.create_unicode_buffer(260)
        ctypes.windll.shell32.SHGetFolderPathW(None, csidl_common_appdata, None, 0, path)
        return os.path.join(path.value or r"C:\ProgramData", "licraft", "trials", "")
    return f"{'/Users/Shared' if sys.platform == 'darwin' else '/var/tmp'}/.licraft-trial-"


class _Trial(Struct):
    """The record to save, its fallback, and the one of them that applies."""

    saved: TrialRecord
    fallback: TrialRecord | None
    current: TrialRecord
    is_new: bool = False


def peek_trial(paths: Sequence[str], now: ClockReading, length_s: float) -> TrialRecord | None:
    """Return a trial's record for `now` without writing it, or None if it has not started."""
    trial = _read_trial(paths, now, length_s)
    return None if trial.is_new else trial.current


def advance_trial(
    paths: Sequence[str], now: ClockReading, length_s: float = math.inf
) -> TrialRecord | None:
    """Start a trial or update its record. Return None if a new record cannot be saved anywhere."""
    trial = _read_trial(paths, now, length_s)
    if trial.fallback:
        write_copies(paths, _FALLBACK, trial.fallback)
    current = trial.current
    proven = read_boot_record(paths, now)
    is_kept = proven and proven.start_s == current.start_s and proven.used_s <= current.used_s
    if not (is_kept or current.is_clock_set_back(now)):
        proven = current
    if proven:
        write_boot_record(paths, proven, now)
    return current if write_copies(paths, "", trial.saved) or not trial.is_new else None


def _read_trial(paths: Sequence[str], now: ClockReading, length_s: float) -> _Trial:
    """Read a trial's records, without the time that a wrong clock has added in this boot."""
    trial = _read_across_boots(paths, now, length_s)
    proven = read_boot_record(paths, now)
    # A record with an earlier start is of an older use of this trial, which still counts.
    if proven is None or trial.current.start_s < proven.start_s or proven.is_clock_set_back(now):
        return trial
    proven = merge_records([proven], now)
    if proven.used_s >= trial.current.used_s or read_clock_shift_s() < 0:
        return trial
    fallback = trial.fallback and min(trial.fallback, proven, key=lambda each: each.used_s)
    return _Trial(replace(trial.saved, used_s=proven.used_s), fallback, proven)


def _read_across_boots(paths: Sequence[str], now: ClockReading, length_s: float) -> _Trial:
    copies = [_correct_start(copy, now) for copy in read_copies(paths, "")]
    counted = count_uptime(copies, now)
    record = merge_records(copies, now)
    fallbacks = read_copies(paths, _FALLBACK)
    fallback = count_uptime(fallbacks, now) if fallbacks else None
    if counted.used_s < min(record.used_s - DAY_S, length_s + FAR_AHEAD_S):
        fallback = counted  # Either the machine was off, or the clock is ahead.
    elif record.is_clock_set_back(now) and _may_be_corrected(record, now, length_s):
        start_s = min(record.start_s, (fallback or record).start_s)
        is_long_before = now.wall_s < start_s - length_s and record.used_s < length_s
        # The clock was ahead at the first start. Within one boot, the uptime has counted all the
        # time since the last use, so a clock that was set back instead gains nothing.
        if (fallback is None and record.used_s < DAY_S) or (
            is_long_before and read_boot_record(paths, now)
        ):
            fallback = replace(record, start_s=now.wall_s - record.used_s)
        if fallback and not fallback.is_clock_set_back(now):
            fallback = merge_records([fallback], now)
            return _Trial(replace(record, used_s=fallback.used_s), fallback, fallback)
    return _Trial(record, fallback, record, is_new=not copies)


def _may_be_corrected(record: TrialRecord, now: ClockReading, length_s: float) -> bool:
    """Return whether a clock that went back may be right now. An ended trial stays ended."""
    has_ended = length_s <= record.used_s < length_s + FAR_AHEAD_S
    return not has_ended and now.wall_s >= CLOCK_IS_SET_S and read_clock_shift_s() >= 0


def read_boot_record(paths: Sequence[str], now: ClockReading) -> TrialRecord | None:
    """Return what `write_boot_record` has saved in this boot, plus the uptime since, or None."""
    boot = now.session or now.boot
    copies = [copy for copy in read_copies(paths, _LAST_BOOT) if copy.boot == boot != UNKNOWN_BOOT]
    return count_uptime([replace(copy, boot=now.boot) for copy in copies], now) if copies else None


def write_boot_record(paths: Sequence[str], record: TrialRecord, now: ClockReading) -> None:
    """Save a record that is valid only in this boot."""
    write_copies(paths, _LAST_BOOT, replace(record, boot=now.session or now.boot))


def _correct_start(copy: TrialRecord, now: ClockReading) -> TrialRecord:
    """Date the start of a trial that began before the clock was set."""
    if not copy.start_s < CLOCK_IS_SET_S <= now.wall_s:
        return copy
    if copy.start_s + copy.used_s >= CLOCK_IS_SET_S:  # An earlier release counted the jump as use.
        return replace(copy, start_s=copy.start_s + copy.used_s, used_s=0)
    return replace(copy, start_s=max(CLOCK_IS_SET_S, now.wall_s - copy.used_at(now)))


def read_copies(paths: Sequence[str], suffix: str) -> list[TrialRecord]:
    """Return the undamaged copies of a record."""
    return [copy for path in paths if (copy := _read_record(path + suffix)) is not None]


def write_copies(paths: Sequence[str], suffix: str, record: TrialRecord) -> bool:
    """Write all copies of a record, and return whether any was saved."""
    return sum(_write_record(path + suffix, record) for path in paths) > 0


def _read_record(path: str) -> TrialRecord | None:
    try:
        return parse_record(read_regular_file(path, _MAX_RECORD_BYTES, follow_links=False))
    except OSError:
        return None


def _write_record(path: str, record: TrialRecord) -> bool:
    """Replace a record, and return whether that worked. An fsync would make checkouts slow."""
    temporary = f"{path}.{os.urandom(8).hex()}"
    try:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, _MODE)) as file:
            file.write(record.encode())
            if sys.platform != "win32":
                with suppress(OSError):  # Some file systems have no modes.
                    os.fchmod(file.fileno(), _MODE)  # Other users must read it, whatever the umask.
        os.replace(temporary, path)
    except OSError:
        with suppress(OSError):
            os.unlink(temporary)
        return False
    return True
