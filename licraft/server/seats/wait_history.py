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

A load balancer may send each long poll to another server. The history is therefore published with
the request's quotas, as one more name, and the next server continues it.
"""

import hashlib
import json
import math

HISTORY_PREFIX = "/history "
MIN_KEEP_S = 60.0
_STAYS_FROM_WAIT = 2
_KEEPS_FROM_WAIT = 3


def name_history(request_id: str, rank: int) -> str:
    """Return the start of the name under which one way of a request publishes its history."""
    return f"{HISTORY_PREFIX}{hashlib.sha256(request_id.encode()).hexdigest()[:16]} {rank} "


class WaitHistory:
    """How often a request has been the first in line for each of its needs."""

    __slots__ = (
        "_is_counted",
        "_keeps_until_age_s",
        "_need",
        "_waits",
        "has_moved",
        "resumed_at_age_s",
    )

    def __init__(self) -> None:
        self._need = ""
        self._is_counted = False
        self._waits: dict[str, int] = {}
        self._keeps_until_age_s = 0
        self.has_moved = False
        """Whether the seats that it keeps may still be at the server where it waited before."""
        self.resumed_at_age_s = -math.inf

    @property
    def stays_for(self) -> str:
        """The need that the request must wait for until it has room, or ""."""
        stays = self._is_counted and self._waits[self._need] >= _STAYS_FROM_WAIT
        return self._need if stays else ""

    def is_keeping(self, age_s: float) -> bool:
        """Return whether a request of this age keeps its other needs from later requests."""
        return age_s < self._keeps_until_age_s

    def record(self, need: str, age_s: float, *, is_first: bool) -> None:
        """Record what the request waits for, and whether no earlier request waits for the same."""
        if self.has_moved and need != self._need and self.is_keeping(age_s):
            return  # Fetching its seats is no new wait, which would prolong the period.
        self.has_moved = False
        if need != self._need:
            self._need = need
            self._is_counted = True
            self._waits[need] = self._waits.get(need, 0) + 1
            keeps = self._waits[need] >= _KEEPS_FROM_WAIT
            self._keeps_until_age_s = math.ceil(age_s + max(MIN_KEEP_S, age_s)) if keeps else 0
        if self._is_counted and not is_first:
            # Giving way to an earlier request is not starvation.
            self._is_counted = False
            self._waits[need] -= 1
            self._keeps_until_age_s = 0

    def encode(self) -> str:
        """Return the history as text, or "" if the request has yet to lose a turn."""
        if sum(self._waits.values()) < _STAYS_FROM_WAIT:
            return ""
        fields = [self._need, self._is_counted, self._waits, self._keeps_until_age_s]
        return json.dumps(fields).encode().hex()  # It must not look like the quotas in it.

    def resume(self, encoded: str, age_s: float) -> None:
        """Continue the history that `encode` returned for the request's previous long poll."""
        fields = json.loads(bytes.fromhex(encoded))
        self._need, self._is_counted, self._waits, self._keeps_until_age_s = fields
        self.has_moved = True
        self.resumed_at_age_s = age_s
