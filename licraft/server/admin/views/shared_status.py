"""The pool's status, built once for all callers who ask for it at about the same time."""

from collections.abc import Callable

from licraft.schema.pool import PoolView
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager

MAX_AGE_S = 0.2


class SharedPoolStatus:
    """Caches the unredacted status. Each request then removes what its caller may not see.

    A log entry, or a change in this server's state or in its seats in use, ends the cache at once.
    """

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        grants: GrantManager,
        build: Callable[[], PoolView],
    ) -> None:
        self._context = context
        self._lease = lease
        self._ledger = grants.ledger
        self._build = build
        self._view: PoolView | None = None
        self._basis: object = None
        self._built_s = 0.0

    def get(self) -> PoolView:
        """Return the status. Callers must not modify it."""
        now = self._context.now()
        in_use = sum(self._ledger.in_use.values())
        basis = self._context.state.index, self._lease.state_name(), in_use
        if self._view is None or basis != self._basis or now - self._built_s >= MAX_AGE_S:
            self._view = self._build()
            self._basis = basis
            self._built_s = now
        return self._view

    def invalidate(self) -> None:
        """End the cache after an administrator's change, which may affect only this server."""
        self._view = None
