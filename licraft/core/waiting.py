"""The pool's memory of waiting clients, which outlasts the servers that they ask.

The requests themselves are in memory, each at its server (see `server.seats.places`).
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Waiting:
    """The times of log indexes, and the clients that an administrator has put first."""

    moments: tuple[tuple[int, int], ...] = ()
    """Times by the pool clock with their log indexes: close together of late, and far before."""
    first: dict[str, int] = field(default_factory=dict)
    """Clients that are served first, if they have waited since before this log index."""
