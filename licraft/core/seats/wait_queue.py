"""Replicated state about waiting clients, which survives the failure of their server.

The waiting requests themselves exist only in the memory of the server that received them.
"""

from dataclasses import dataclass, field

MAX_QUOTAS = 20_000
MAX_OFFERS = 100_000
"""Size limits of `ServerState.quota_turns` and `ServerState.offers`. Extra entries are ignored."""

QuotaWaiters = tuple[tuple[int, tuple[int, ...]], ...]
"""The requests waiting for a quota at one server: for each request size, some queue keys.

The server selects which queue keys to report.
"""

WaitCounts = dict[str, tuple[int, int]]
"""The requests waiting for one feature, by reason, as (number of requests, number of seats)."""
WAIT_OPTIONS_SINCE = 9
"""The state version from which the reason `seats` is followed by options and limits."""
LAST_MOVED_FIRST_SINCE = 9
"""The state version from which a client that is moved to the front passes those moved earlier."""


@dataclass(slots=True)
class WaitQueueState:
    """The replicated data that determines the order of waiting requests.

    `moments` holds sample pairs of a time and a Raft log index, for converting between the two.
    `first` holds the clients that an administrator moved to the front of the queue.
    """

    moments: tuple[tuple[int, int], ...] = ()
    """Samples of (pool clock time, log index), dense for the recent past and sparse before."""
    first: dict[str, int] = field(default_factory=dict)
    """Clients that are served first, if they started waiting before the given log index."""
