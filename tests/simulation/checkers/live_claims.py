"""No checkout that a client relies on counts as released (see `support.virtual.live_claims`)."""

from collections.abc import Callable

from support.virtual.live_claims import find_released_checkout

from licraft.testing.pool import InProcessPool
from simulation.checkers.entry import Entry


class LiveClaims:
    """Checks the ledger of the server that has applied an entry."""

    def __init__(self, pool: InProcessPool, is_relied_on: Callable[[str], bool]):
        self._pool = pool
        self._is_relied_on = is_relied_on

    def check(self, entry: Entry) -> str:
        return find_released_checkout(self._pool, entry.server, self._is_relied_on)
