"""Statistics on how long it takes to fsync the Raft journal to disk."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""The upper bounds of the histogram."""
_RECENT = 5
_OVERDUE_S = 1.0


class FsyncLatencyTracker:
    """Tracks how long a server takes to fsync its Raft journal to disk.

    The disk thread records the durations, and the event loop reads them.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._began_s: float | None = None
        self._recent = deque([0.0] * _RECENT, maxlen=_RECENT)
        self._median_s = 0.0
        self.counts = [0] * (len(BUCKETS_S) + 1)
        """The number of syncs in each bucket. The last element counts those above all bounds."""
        self.total_s = 0.0

    def begin(self) -> None:
        """Record the start of a journal fsync."""
        self._began_s = self._clock()

    def end(self) -> None:
        """Record the end of a journal fsync, and add its duration to the statistics."""
        took_s = self.pending_s
        self._began_s = None
        self._recent.append(took_s)
        self._median_s = sorted(self._recent)[_RECENT // 2]
        self.counts[bisect_left(BUCKETS_S, took_s)] += 1
        self.total_s += took_s

    @property
    def pending_s(self) -> float:
        """How many seconds the current journal fsync has taken so far; 0 if there is none."""
        began_s = self._began_s
        return 0.0 if began_s is None else self._clock() - began_s

    @property
    def latency_s(self) -> float:
        """The median duration of recent fsyncs, or the age of the current one if it is stuck."""
        pending_s = self.pending_s
        return max(self._median_s, pending_s if pending_s > _OVERDUE_S else 0.0)
