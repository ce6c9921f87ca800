"""Access to the machine's monotonic clock and wall clock.

Leases and seat validity are measured on the monotonic clock, which keeps running during suspend: a
seat that was valid when a laptop was closed must not appear valid when it is opened an hour later.
Users can change the wall clock, so it is used only for messages and for the pool clock.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Protocol

from licraft.util.portable.uptime import CLOCK_ID
from licraft.util.portable.uptime import boottime as boottime

_FIRST_S = -30_610_224_000
_LAST_S = 253_402_300_799


class Clock(Protocol):
    """The monotonic and wall clocks that a license server reads. Tests substitute their own."""

    def now(self) -> float:
        """Return the time in seconds on a monotonic clock that keeps running during suspend."""
        ...

    def wall(self) -> float:
        """Return this machine's wall-clock time as a Unix timestamp."""
        ...


class SystemClock:
    """The `Clock` implementation that reads the machine's real clocks."""

    # Every request reads the clock, and this is `boottime` without the cost of a Python call.
    now: Callable[[], float] = staticmethod(boottime)
    if sys.platform != "win32" and CLOCK_ID is not None:
        now = staticmethod(partial(time.clock_gettime, CLOCK_ID))
    wall = staticmethod(time.time)


class ServerClock(SystemClock):
    """The real clocks of a server, which needs precision but shares no times with the C client."""

    if sys.platform == "win32":
        # There, `boottime` ticks only every 16 ms, which could use up the margin of a lease. This
        # is QueryPerformanceCounter, which also counts the time since boot, including sleep.
        now = staticmethod(time.perf_counter)


def format_timestamp(wall_s: float) -> str:
    """Format a Unix timestamp in ISO 8601, such as `2026-11-21T12:00:00Z`.

    Times outside the years 1000 to 9999 are clamped to that range. Earlier releases stored such
    times, and a single one must not break a whole listing.
    """
    shown_s = min(max(_FIRST_S, wall_s), _LAST_S)
    return datetime.fromtimestamp(shown_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def format_known_time(wall_s: float) -> str | None:
    """Like `format_timestamp`, but return None for 0, which stands for an unknown time."""
    return format_timestamp(wall_s) if wall_s else None
