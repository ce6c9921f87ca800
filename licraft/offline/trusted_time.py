"""Tamper-resistant time for offline seats: setting the clock back does not extend a checkout.

While the machine runs, time is measured on its monotonic clock, which cannot be set. After a
reboot, the wall clock determines how long the machine was off. The result is wrong only if the wall
clock was changed across the reboot; if it is earlier than a time already seen, `TrustedTime.unsure`
is set.
"""

from __future__ import annotations

from msgspec import Struct

from licraft.util.clock import Clock
from licraft.util.portable.uptime import read_boot_id, read_boot_session

_TOLERANCE_S = 600.0
"""How far the wall clock may be behind after a reboot, before a time server corrects it."""
_COUNTERS_DIFFER_S = 60.0
"""How far the uptime may go back without a reboot, on systems without Linux's boot ID.

On Windows with Python 3.13 or later, earlier releases saved another counter.
"""


class TrustedTime(Struct, frozen=True):
    """A time that never moves backward, together with the clock readings that it was derived from.

    `seen_s` is the time as a Unix timestamp, and `ahead_s` is how far it is ahead of the wall
    clock. `steady_s` is the monotonic clock. `boot` is Linux's boot ID, and `session` identifies
    the boot elsewhere. Earlier releases would mistake a session in `boot` for a reboot.
    """

    seen_s: float
    steady_s: float
    boot: str = ""
    ahead_s: float = 0.0
    unsure: bool = False
    session: str = ""

    @staticmethod
    def from_wall_clock(clock: Clock) -> TrustedTime:
        """Return the first `TrustedTime` of an offline checkout, taken from the wall clock."""
        return TrustedTime(clock.wall(), clock.now(), read_boot_id(), session=read_boot_session())

    def advance(self, clock: Clock) -> TrustedTime:
        """Return a `TrustedTime` for the present moment, never earlier than this one."""
        now = TrustedTime.from_wall_clock(clock)
        wall_s = now.seen_s
        passed_s = now.steady_s - self.steady_s
        has_same_id = now.boot == self.boot != "" or now.session == self.session != ""
        if has_same_id and passed_s >= 0:
            seen_s = self.seen_s + passed_s
            unsure = False
        else:
            earliest_s = self.seen_s - _TOLERANCE_S
            told_s = wall_s + self.ahead_s
            if told_s < earliest_s:  # A wall clock that was ahead may have been corrected.
                told_s = max(told_s, wall_s)
            least_s = now.steady_s if self._has_rebooted(now) else max(0.0, passed_s)
            seen_s = max(self.seen_s + least_s, told_s)
            has_other_session = "" != self.session != now.session != ""
            may_have_rebooted = passed_s < 0 or now.boot != self.boot or has_other_session
            unsure = may_have_rebooted and told_s < earliest_s
        # A negative offset extends the seat if the clock is corrected just before a reboot. On
        # Linux, seats that were taken while the clock was behind depend on it.
        ahead_s = seen_s - wall_s if now.boot else max(0.0, seen_s - wall_s)
        return TrustedTime(seen_s, now.steady_s, now.boot, ahead_s, unsure, now.session)

    def _has_rebooted(self, now: TrustedTime) -> bool:
        """Return whether a reboot is certain, so that the whole uptime has passed since."""
        if self.boot and now.boot:
            return now.boot != self.boot or now.steady_s < self.steady_s
        return now.steady_s < self.steady_s - _COUNTERS_DIFFER_S
