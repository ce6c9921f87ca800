"""The rule for when to trust a wall clock that is ahead of the pool's shared clock.

Such a gap means either that the wall clock is wrong, or that the pool was shut down for a while.
The wall clock is trusted once it has been ahead for several hours of uptime, summed over all runs
of the server. If its offset varied during those hours, the smallest offset is used.

A clock that is briefly wrong after each boot therefore has no effect. Nor can an expired license be
kept alive by running the server only briefly, or with a different wrong clock each time.
"""

from typing import Annotated

import msgspec

SKEW_TOLERANCE_S = 60.0
"""How far a wall clock may jump, or be ahead of the pool clock, and still be trusted."""

_Seconds = Annotated[float, msgspec.Meta(ge=0)]


class ClockOffsetSample(msgspec.Struct, array_like=True):
    """The offset between the wall clock and this server's accumulated uptime.

    The offset stays constant unless the wall clock jumps or the server is stopped. `until_s` is the
    uptime (`SkewTracker.ran_s`) at which this offset was last seen.
    """

    offset_s: float
    until_s: _Seconds


class SkewTracker(msgspec.Struct, omit_defaults=True):
    """Tracks how long this server's wall clock has been ahead of the pool clock.

    It is saved to a file.
    """

    ran_s: _Seconds = 0.0
    """The server's total uptime while its wall clock was ahead."""
    agreed_s: _Seconds = 0.0
    """How long the two clocks have agreed since the wall clock was ahead."""
    shown: list[ClockOffsetSample] = []
    """The wall clock's offsets during the last hours of `ran_s`, in increasing order.

    A new, smaller offset removes the larger ones before it, because the earliest time is used.
    """

    @property
    def change_marker(self) -> tuple[int, float]:
        """A value that changes whenever the tracker needs to be saved to its file."""
        return len(self.shown), self.ran_s + self.agreed_s

    def record_reading(
        self, wall_s: float, ahead_s: float, stalled_s: float, believed_after_s: float
    ) -> None:
        """Record that the wall clock reads `wall_s`, which is `ahead_s` ahead of the pool clock.

        `stalled_s` is how long the wall clock has run steadily since the previous reading: 0 if it
        jumped. A wall clock that is behind the pool clock must be wrong, so such readings are
        ignored.
        """
        if ahead_s < -SKEW_TOLERANCE_S:
            return
        if ahead_s <= SKEW_TOLERANCE_S:
            self.agreed_s += stalled_s
            if self.agreed_s >= self.ran_s or self.ran_s >= believed_after_s:
                self.ran_s = 0.0
                self.agreed_s = 0.0
                self.shown = []
            return
        self.ran_s += stalled_s
        offset_s = wall_s - self.ran_s
        shown = self.shown
        while shown and offset_s <= shown[-1].offset_s + SKEW_TOLERANCE_S:
            shown.pop()
        shown.append(ClockOffsetSample(offset_s, self.ran_s))
        while len(shown) > 1 and shown[0].until_s <= self.ran_s - believed_after_s:
            del shown[0]

    def trusted_time_s(self, believed_after_s: float) -> float:
        """Return the current Unix time, or 0 if the wall clock is not yet trusted.

        If the wall clock has jumped, its past readings imply different values for the current time.
        The earliest value is returned.
        """
        if not self.shown or self.ran_s < believed_after_s:
            return 0.0
        return self.ran_s + self.shown[0].offset_s

    def seconds_until_trusted(self, believed_after_s: float) -> float:
        """Return how much longer the wall clock must run steadily before it is trusted."""
        others_s = self.shown[-2].until_s if len(self.shown) > 1 else 0.0
        return max(0.0, others_s + believed_after_s - self.ran_s)
