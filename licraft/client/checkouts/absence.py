"""Detection of process pauses, during which the client could not renew its seats.

A pause happens when the machine sleeps, a signal stops the process, or the application blocks its
event loop or the interpreter. After a sleep, the network may need a while to come back, so expired
seats are not given up for a minute. `clients/c/src/client.c` has the same rule.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Callable
from contextvars import ContextVar

from msgspec import Struct

from licraft.client.clock import UNKNOWN_PAUSE_S, Clock

LATE_S = 1.0
"""A timer that fires up to this many seconds late does not indicate a pause."""
RECONNECT_S = 62.0
"""A machine may need a minute for its network after it wakes. That includes a try at its end."""

IS_RECONNECTING: ContextVar[Callable[[], bool]] = ContextVar("licraft_reconnecting", default=bool)
"""Returns whether the current checkout must retry unreachable servers after its wait has ended."""

_ALWAYS_SLEEP_S = 30.0 if sys.platform == "win32" else math.inf
"""A longer pause counts as a sleep, because no clock of Windows stops in every kind of sleep."""
_UNITS = ((86400, "days"), (3600, "h"), (60, "min"))


class ProcessPause(Struct, frozen=True):
    """A period during which the process was paused. `until` is its end, by the client's clock."""

    until: float
    length_s: float
    slept: bool

    def __str__(self) -> str:
        if self.length_s > UNKNOWN_PAUSE_S / 2:
            return "this program was restored from a checkpoint"
        who = "this machine slept" if self.slept else "the program was stopped or busy"
        return f"{who} for {format_rough_duration(self.length_s)}"


class PauseDetector:
    """Detects that the process was paused, by noticing that a timer fired late."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._due: tuple[float, float] | None = None
        self._woke_at = -math.inf
        self._reconnects_until_s = -math.inf  # by the event loop's clock
        self.last_pause: ProcessPause | None = None
        """The most recent pause, if any."""

    def expect_wakeup(self, after_s: float) -> None:
        """Record that the client's next timer should fire within `after_s` seconds.

        If it fires much later, the process must have been paused in between.
        """
        self._due = self._clock() + after_s, asyncio.get_running_loop().time() + after_s

    def record_wakeup(self) -> None:
        """Record that the client's timer has fired; if it is late, record a process pause."""
        self._detect_pause()
        self._due = None

    def is_reconnecting(self, renewed_at: float) -> bool:
        """Return whether the machine has slept since `renewed_at`, and woke within a minute."""
        self._detect_pause()  # The caller may run before the timer.
        now_s = asyncio.get_running_loop().time()
        return self._woke_at > renewed_at and now_s < self._reconnects_until_s

    def _detect_pause(self) -> None:
        if self._due is None:
            return
        now = self._clock()
        late_s = now - self._due[0]
        if late_s > LATE_S:
            # The event loop's clock stops while the machine sleeps.
            now_s = asyncio.get_running_loop().time()
            has_slept = now_s - self._due[1] < late_s / 2
            self.last_pause = ProcessPause(now, late_s, has_slept)
            if has_slept or late_s > _ALWAYS_SLEEP_S:
                self._woke_at = now
                self._reconnects_until_s = now_s + RECONNECT_S
            self._due = None


def format_rough_duration(seconds: float) -> str:
    """Format a duration with a single unit, such as `75 s` or `2 h`."""
    large = (f"{seconds / unit:.0f} {name}" for unit, name in _UNITS if seconds > 1.95 * unit)
    return next(large, f"{seconds:.0f} s")
