"""A monotonic clock that keeps running while the machine is suspended.

`licraft exec` reads this clock before it loads anything else, so keep the imports minimal.
"""

from __future__ import annotations

import time

# On Linux and macOS, `time.monotonic` stops while the machine is suspended. The clock that keeps
# running is CLOCK_BOOTTIME on Linux and the system's own CLOCK_MONOTONIC on macOS.
CLOCK_ID: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_BOOT_ID = "/proc/sys/kernel/random/boot_id"


def boottime() -> float:
    """Return the time in seconds on a monotonic clock that keeps running during suspend."""
    if CLOCK_ID is None:
        return time.monotonic()
    return time.clock_gettime(CLOCK_ID)


def read_boot_id() -> str:
    """Return the ID of the current boot, or "" if the system has none."""
    try:
        with open(_BOOT_ID, "rb") as file:
            return file.read().decode().strip()
    except (OSError, ValueError):
        return ""
