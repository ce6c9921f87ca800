"""The machine's clocks: one that goes on while the machine is suspended, and the wall's.

Leases and the validity of seats are measured on the first. A seat that was valid when a laptop
was closed must not look valid when it is opened an hour later. Wall time can be set by people: it
is for messages, and for the pool clock.
"""

from __future__ import annotations

import time
from datetime import datetime, timezone
from typing import Protocol

from licraft.boottime import boottime as boottime

_FIRST_S, _LAST_S = -30_610_224_000, 253_402_300_799


class Clock(Protocol):
    """The two clocks of a license server; tests give their own."""

    def now(self) -> float:
        """Seconds on a monotonic clock that also counts while the machine is suspended."""
        ...

    def wall(self) -> float:
        """Seconds since 1970, as this machine believes."""
        ...


class SystemClock:
    """The machine's own clocks."""

    now = staticmethod(boottime)
    wall = staticmethod(time.time)


def iso(wall_s: float) -> str:
    """Wall-clock seconds as `2026-11-21T12:00:00Z`.

    A time outside the years 1000 to 9999 is shown as the nearest one inside. Earlier releases have
    stored such times, and one of them must not break a whole list.
    """
    shown_s = min(max(_FIRST_S, wall_s), _LAST_S)
    return datetime.fromtimestamp(shown_s, timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
