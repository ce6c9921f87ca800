"""Tamper-resistant time for offline seats: setting the clock back does not extend a checkout.

While the machine runs, time is measured on its monotonic clock, which cannot be set. After a
reboot, the wall clock determines how long the machine was off. The result is wrong only if the wall
clock was changed across the reboot; if it is earlier than a time already seen, `TrustedTime.unsure`
is set.
"""

from __future__ import annotations

from msgspec import Struct

from licraft.util.clock import Clock
from licraft.util.portable.uptime import read_boot_id

_TOLERANCE_S = 600.0
"""How far the wall clock may be behind after a reboot, before a time server corrects it."""


class TrustedTime(Struct, frozen=True):
    """A time that never moves backward, together with the clock readings that it was derived from.

    `seen_s` is the time as a Unix timestamp, and `ahead_s` is how far it is ahead of the wall
    clock. `steady_s` is the monotonic clock. `boot` is the boot ID, on systems that provide one.
    """

    seen_s: float
    steady_s: float
    boot: str = ""
    ahead_s: float = 0.0
    unsure: bool = False

    @staticmethod
    def from_wall_clock(clock: Clock) -> TrustedTime:
        """Return the first `TrustedTime` of an offline checkout, taken from the wall clock."""
        return TrustedTime(clock.wall(), clock.now(), read_boot_id())

    def advance(self, clock: Clock) -> TrustedTime:
        """Return a `TrustedTime` for the present moment, never earlier than this one."""
        wall_s, steady_s, boot = clock.wall(), clock.now(), read_boot_id()
        restarted = steady_s < self.steady_s or boot != self.boot
        least_s = self.seen_s + steady_s - (0.0 if restarted else self.steady_s)
        told_s = wall_s + self.ahead_s
        known = boot == self.boot != "" and not restarted
        seen_s = least_s if known else max(least_s, told_s)
        unsure = restarted and told_s < self.seen_s - _TOLERANCE_S
        return TrustedTime(seen_s, steady_s, boot, seen_s - wall_s, unsure)
