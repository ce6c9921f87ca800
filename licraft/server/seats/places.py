"""The order in which the whole pool serves waiting clients: by their place, then by time.

Both are in one number, the *turn*, and the lowest is served first. Time is a log index, that at
which a client began to wait. A client that waits at another server now, or again after a restart,
does not know it, and says for how long it has waited. So each server remembers the log index of
every second. It takes the seconds that it has missed from the replicated state, which has some
moments of the past.
"""

from __future__ import annotations

from bisect import bisect_right

from licraft.core.state import PoolState
from licraft.policies.rule import USUAL_PLACE

FIRST = 0
"""The place of those whom an administrator has put first: no policy has it."""
_REMEMBERED = 10_000
_AWAY_S = 10.0
_INDEXES = 1 << 40
"""More than a log ever has."""


def turn(place: int, index: int) -> int:
    """The turn of a client that has a place by the policy, and has waited since a log index.

    At the usual place it is the log index alone, as for servers that know no places.
    """
    return (place - USUAL_PLACE) * _INDEXES + index


def parts(turn: int) -> tuple[int, int]:
    """The place and the log index that are in a turn."""
    place, index = divmod(turn, _INDEXES)
    return place + USUAL_PLACE, index


class Places:
    """Finds the log index of a moment; times are on the server's monotonic clock."""

    def __init__(self) -> None:
        self._times: list[float] = []
        self._indexes: list[int] = []

    def note(self, now: float, state: PoolState) -> None:
        """Remember the log index that is applied now, once a second; only while in touch."""
        last_s = self._times[-1] if self._times else float("-inf")
        if now < last_s + 1.0:
            return
        if now > last_s + _AWAY_S:
            moments = state.waiting.moments
            self._times = [now - (state.clock_s - at_s) for at_s, _ in moments]
            self._indexes = [index for _, index in moments]
        self._times.append(now)
        self._indexes.append(state.index)
        if len(self._times) > 2 * _REMEMBERED:
            del self._times[:_REMEMBERED], self._indexes[:_REMEMBERED]

    def at(self, time_s: float) -> int:
        """The log index at a moment, or about that; the oldest one known for all before it."""
        after = bisect_right(self._times, time_s)
        if not 0 < after < len(self._times):
            return self._indexes[max(0, after - 1)] if self._times else 0
        begin_s, begin = self._times[after - 1], self._indexes[after - 1]
        part = (time_s - begin_s) / (self._times[after] - begin_s)
        return begin + int(part * (self._indexes[after] - begin))
