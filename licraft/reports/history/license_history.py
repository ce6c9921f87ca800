"""Reconstruction of the number of licensed seats over time from license change events."""

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Mapping
from operator import itemgetter

from licraft.schema.events import SeatChange

type LicensedSeatHistory = list[tuple[float, int | None]]
"""A feature's (start time, licensed seats) pairs, newest first.

The seats are None if unknown, and `UNCOUNTED_SEATS` while the feature was uncounted.
"""
_CORRECTION_MS = 7 * 86_400_000
"""A file that is replaced by a larger one within this time is taken for a mistake."""


class LicenseChangeLog:
    """The changes to the licensed seats of all features over time. Times are in milliseconds."""

    def __init__(self) -> None:
        self._changes: list[tuple[int, Mapping[str, SeatChange] | None]] = []
        self.installations: set[int] = set()
        """The times of the changes that a new file caused, rather than a code's dates."""

    def record_change(self, time: int, changed: Mapping[str, SeatChange] | None) -> None:
        """Record an event that changed the number of licensed seats.

        `changed` is None if the event comes from an older release, which did not log the numbers.
        """
        self._changes.append((time, changed))

    @property
    def features(self) -> set[str]:
        """The features whose licensed seats have changed."""
        return {feature for _, changed in self._changes for feature in changed or ()}

    def history_for(
        self, feature: str, today: int | None, *, strict: bool = False
    ) -> LicensedSeatHistory:
        """Return how the number of licensed seats of a feature changed over time.

        The history is reconstructed backward from `today`, the current number of seats, if known.
        With `strict`, the seats are unknown between two changes that contradict each other, which
        means that the log is missing a change.
        """
        found: LicensedSeatHistory = []
        seats = today
        for time, changed in sorted(self._changes, key=lambda change: change[0], reverse=True):
            if changed is None:
                found.append((time, seats))
                seats = None
            elif (change := changed.get(feature)) is not None:
                is_doubtful = strict and seats not in (None, change.after)
                found.append((time, None if is_doubtful else change.after))
                seats = change.before
        return [*found, (-math.inf, seats)]

    def correct_history(self, history: LicensedSeatHistory) -> LicensedSeatHistory:
        """Return a history without the reductions that one file made and another soon undid."""
        steps = history[::-1]
        for first in range(1, len(steps)):
            began = steps[first][0]
            before = steps[first - 1][1]
            if began not in self.installations or not before:
                continue
            end = bisect_right(steps, began + _CORRECTION_MS, key=itemgetter(0))
            restored = 0
            for index in reversed(range(first, end)):
                since, seats = steps[index]
                if seats is None or since not in self.installations:
                    restored = 0
                else:
                    restored = max(restored, min(before, seats))
                    steps[index] = since, max(seats, restored)
        return steps[::-1]


def prevailing_seat_count(history: LicensedSeatHistory, begin: int, end: int) -> int | None:
    """Return the licensed seat count that lasted longest between `begin` and `end`.

    Times without any licensed seats are ignored, so the result is 0 only if the whole range had
    none. Return None if the count is unknown.
    """
    lasted: Counter[int] = Counter()
    until: float = end
    for since, seats in history:
        length = until - max(since, begin)
        if length > 0 and seats is not None:
            lasted[seats] += int(length)
        until = min(until, since)
    return max(lasted, key=lambda seats: (seats > 0, lasted[seats]), default=None)


def find_highest_count(history: LicensedSeatHistory, begin: int, end: int) -> int:
    """Return the highest count that is known to have applied between `begin` and `end`."""
    highest = 0
    until = math.inf
    for since, count in history:
        if since < end and until > begin:
            highest = max(highest, count or 0)
        until = since
    return highest
