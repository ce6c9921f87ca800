"""The record that keeps an expired local license from being revived by setting the clock back.

The clock that showed the expiry may itself have been wrong, so its reading is not kept. What is
kept is a time that has certainly come: the last check before the expiry, plus the uptime since. A
corrected clock is never behind that. Within one boot, a clock that is faster than the uptime is not
believed either. Each time is stored like a trial that started in 1970.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from licraft.offline import trial_clock
from licraft.offline.trial_clock import (
    CLOCK_IS_SET_S,
    DAY_S,
    FAR_AHEAD_S,
    ClockReading,
    TrialRecord,
)

_LAST_VALID = ".valid"
_EARLIEST = ".expired"


def is_revived(paths: Sequence[str], ends_s: int, now: ClockReading) -> bool:
    """Return whether a license that ends at `ends_s` looks valid only by a clock set back."""
    earliest_s = _read_earliest(paths, ends_s, now)
    if earliest_s is None or now.wall_s >= ends_s:
        return False
    kernel_s = now.wall_s - trial_clock.read_clock_shift_s()
    return max(earliest_s, kernel_s) >= ends_s or now.wall_s < earliest_s - DAY_S


def record_check(paths: Sequence[str], ends_s: int, now: ClockReading) -> None:
    """Record that a license was checked. A license works even if that cannot be saved."""
    earliest_s = _read_earliest(paths, ends_s, now)
    if now.wall_s >= ends_s:
        reached_s = _read_time(paths, _LAST_VALID, now)
        if reached_s is None:
            past_end_s = now.wall_s - trial_clock.read_clock_shift_s() - ends_s
            reached_s = ends_s if 0 <= past_end_s < FAR_AHEAD_S else 0
        earliest_s = max(earliest_s or 0, reached_s)
    else:
        _write_time(paths, _LAST_VALID, _find_proven_time(paths, now), now)
    if earliest_s is not None:
        _write_time(paths, _EARLIEST, earliest_s, now)


def _find_proven_time(paths: Sequence[str], now: ClockReading) -> int:
    """Return the time without the clock's forward jumps in this boot, and record it if needed."""
    proven = trial_clock.read_boot_record(paths, now)
    if proven and proven.used_s <= now.wall_s:
        return proven.used_s
    if now.wall_s >= CLOCK_IS_SET_S:
        trial_clock.write_boot_record(
            paths, TrialRecord(0, now.wall_s, now.steady_s, now.boot), now
        )
    return now.wall_s


def _read_earliest(paths: Sequence[str], ends_s: int, now: ClockReading) -> int | None:
    earliest_s = _read_time(paths, _EARLIEST, now)
    is_far_from_end = now.wall_s < ends_s - FAR_AHEAD_S
    if earliest_s and is_far_from_end and _read_time(paths, _LAST_VALID, now) is None:
        return 0  # The clock may have shown the wrong year at the very first check.
    return earliest_s


def _read_time(paths: Sequence[str], suffix: str, now: ClockReading) -> int | None:
    trusted = [paths[0], *(path for path in paths[1:] if _is_trusted(path + suffix))]
    copies = trial_clock.read_copies(trusted, suffix)
    return trial_clock.count_uptime(copies, now).used_s if copies else None


def _is_trusted(path: str) -> bool:
    """Return False for a shared copy with which another user could block a paid license."""
    try:
        return sys.platform != "win32" and os.lstat(path).st_uid in (0, os.geteuid())
    except OSError:
        return False


def _write_time(paths: Sequence[str], suffix: str, time_s: int, now: ClockReading) -> None:
    trial_clock.write_copies(paths, suffix, TrialRecord(0, time_s, now.steady_s, now.boot))
