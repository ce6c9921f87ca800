"""Limits the memory that all connections of a server hold for requests and unsent responses."""

from collections import OrderedDict
from typing import Protocol

ALLOWANCE_BYTES = 16 * 1024
"""A connection that holds no more than this is not counted, so heartbeats are never affected."""
_MIN_CONNECTIONS = 4
"""This many connections always fit, so that a backup can be larger than the whole budget."""


class BufferHolder(Protocol):
    """A connection, as the budget sees it."""

    def count_buffered_bytes(self) -> int:
        """Return how much memory the connection's requests and unsent responses take."""

    def abort(self) -> None:
        """Close the connection at once, and free its buffers."""


class BufferBudget:
    """Closes the connections that have been inactive longest when all together hold too much.

    Refusing new requests instead would let clients that never read lock out all others.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._charges: OrderedDict[BufferHolder, int] = OrderedDict()
        self.used_bytes = 0
        self.evictions = 0

    def charge(self, holder: BufferHolder, buffered_bytes: int) -> None:
        """Record what an active connection holds now, and close others to make room for it."""
        self.release(holder)
        if buffered_bytes <= ALLOWANCE_BYTES:
            return
        self._charges[holder] = charge = min(buffered_bytes, self._limit_bytes // _MIN_CONNECTIONS)
        self.used_bytes += charge
        while self.used_bytes > self._limit_bytes:
            oldest = next(iter(self._charges))
            self.release(oldest)
            if oldest.count_buffered_bytes() > ALLOWANCE_BYTES:  # It may have drained since.
                self.evictions += 1
                oldest.abort()

    def release(self, holder: BufferHolder) -> None:
        """Stop counting a connection."""
        self.used_bytes -= self._charges.pop(holder, 0)
