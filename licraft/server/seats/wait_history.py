"""Starvation control for a request that needs several things that are never free at once.

A request's *needs* are the seats of each of its features, and each of its quotas. It waits for one
need at a time, and leaves the others to later requests, because the wait may last for days. Those
requests could take turns using up its needs forever. A request therefore escalates each time it
comes back to the same need as the first in line:

1. At first, it moves on as soon as something else blocks it.
2. The second time, it *stays* until the need has room for it.
3. From then on, the need is known to become free, and the request *keeps* its other needs while it
   waits.

It keeps them only for as long again as it has already waited, because the current holder may run
for days, or may itself be waiting for what is kept. That period at least doubles whenever it runs
out, so it eventually outlasts the holders.
"""

from __future__ import annotations

MIN_KEEP_S = 60.0
_STAYS_FROM_WAIT = 2
_KEEPS_FROM_WAIT = 3


class WaitHistory:
    """How often a request has been the first in line for each of its needs."""

    __slots__ = ("_is_counted", "_need", "_waits", "keeps_until_s")

    def __init__(self) -> None:
        self._need = ""
        self._is_counted = False
        self._waits: dict[str, int] = {}
        self.keeps_until_s = float("-inf")
        """Until when the request keeps its other needs from later requests."""

    @property
    def stays_for(self) -> str:
        """The need that the request must wait for until it has room, or ""."""
        stays = self._is_counted and self._waits[self._need] >= _STAYS_FROM_WAIT
        return self._need if stays else ""

    def record(self, need: str, now: float, age_s: float, *, is_first: bool) -> None:
        """Record what the request waits for, and whether no earlier request waits for the same."""
        if need != self._need:
            self._need = need
            self._is_counted = True
            self._waits[need] = self._waits.get(need, 0) + 1
            keeps = self._waits[need] >= _KEEPS_FROM_WAIT
            self.keeps_until_s = now + max(MIN_KEEP_S, age_s) if keeps else float("-inf")
        if self._is_counted and not is_first:
            # Giving way to an earlier request is not starvation.
            self._is_counted = False
            self._waits[need] -= 1
            self.keeps_until_s = float("-inf")
