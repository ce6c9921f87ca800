"""The pool-wide order of waiting requests: by priority, then by arrival time.

Both are packed into one integer, the *queue key*, and the lowest key is served first. Arrival time
is measured as the Raft log index at which the client started waiting.

After a failover or a server restart, a client reports only how many seconds it has waited. To
convert that to a log index, each server records the current index once a second. For periods that
it missed, it uses the coarser records in the replicated state.
"""

from bisect import bisect_right

from licraft.core.pool.state import PoolState
from licraft.policies.rule import DEFAULT_PRIORITY

TOP_PRIORITY = 0
"""For former holders, and clients that an administrator has put first. No policy can assign it."""
_RETAINED_SAMPLES = 10_000
_MAX_SAMPLE_GAP_S = 10.0
_INDEX_RANGE = 1 << 40
"""An upper bound on any log index."""


def make_queue_key(priority: int, index: int) -> int:
    """Return the integer that orders a waiting request among all others in the pool.

    It combines `priority` with `index`, the Raft log index at which the wait began. At the default
    priority the result is just `index`, for compatibility with servers that do not support
    priorities.
    """
    return (priority - DEFAULT_PRIORITY) * _INDEX_RANGE + index


FORMER_HOLDER_KEY = make_queue_key(TOP_PRIORITY, 0)


def make_moved_key(index: int) -> int:
    """Return the key of a request that was moved to the front at a log index.

    It comes after former holders, and before the requests that were moved earlier.
    """
    return make_queue_key(TOP_PRIORITY, _INDEX_RANGE - 1 - index)


def split_queue_key(queue_key: int) -> tuple[int, int]:
    """Split a waiting request's sort key into its priority and its arrival log index."""
    priority, index = divmod(queue_key, _INDEX_RANGE)
    return priority + DEFAULT_PRIORITY, index


class LogIndexTimeline:
    """Maps times on this server's monotonic clock to the Raft log index that was current then."""

    def __init__(self) -> None:
        self._times: list[float] = []
        self._indexes: list[int] = []

    def record_sample(self, now: float, state: PoolState) -> None:
        """Record the applied log index, at most once a second.

        Call this only while in contact with the pool.
        """
        last_s = self._times[-1] if self._times else float("-inf")
        if now < last_s + 1.0:
            return
        if now > last_s + _MAX_SAMPLE_GAP_S:
            moments = state.waiting.moments
            self._times = [now - (state.clock_s - at_s) for at_s, _ in moments]
            self._indexes = [index for _, index in moments]
        self._times.append(now)
        self._indexes.append(state.index)
        if len(self._times) > 2 * _RETAINED_SAMPLES:
            del self._times[:_RETAINED_SAMPLES], self._indexes[:_RETAINED_SAMPLES]

    def index_at(self, time_s: float) -> int:
        """Estimate the log index at `time_s` by interpolating, within the range of the samples."""
        after = bisect_right(self._times, time_s)
        if not 0 < after < len(self._times):
            return self._indexes[max(0, after - 1)] if self._times else 0
        begin_s = self._times[after - 1]
        begin = self._indexes[after - 1]
        part = (time_s - begin_s) / (self._times[after] - begin_s)
        return begin + int(part * (self._indexes[after] - begin))
