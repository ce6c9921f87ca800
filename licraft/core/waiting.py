"""The pool's memory of waiting clients, which outlasts the servers that they ask.

The requests themselves are in memory, each at its server (see `server.seats.places`).
"""

from __future__ import annotations

from dataclasses import dataclass, field

MAX_QUOTAS = 20_000
MAX_OFFERS = 100_000
"""The most entries of `ServerState.quota_turns` and `ServerState.offers`; more are ignored."""

QuotaTurns = tuple[tuple[int, tuple[int, ...]], ...]
"""The requests at one server that need a quota: for each size of request, some of their turns.

`server.seats.quota_claims` says which turns.
"""

WaitCounts = dict[str, tuple[int, int]]
"""The requests that wait for one feature, by their reason: their number, and their seats."""


@dataclass(slots=True)
class Waiting:
    """The times of log indexes, and the clients that an administrator has put first."""

    moments: tuple[tuple[int, int], ...] = ()
    """Times by the pool clock with their log indexes: close together of late, and far before."""
    first: dict[str, int] = field(default_factory=dict)
    """Clients that are served first, if they have waited since before this log index."""
