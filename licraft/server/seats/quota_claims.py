"""Keeps the order of the queue for quotas: limits, reservations, versions and bookings.

Borrows bring seats to the earliest request in the pool. A quota is not at any server, so the first
to commit would get it. Therefore a waiting request *claims* the quotas that it needs, and a later
request takes from one only if enough remains for the claims ahead of it.

Each server publishes a sample of its claims: the turns of the first eight, then of the 16th, the
32nd and so on. That bounds the number of requests before any turn from above, changes seldom, and
lets all servers grant at once when there is room for many.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence

from licraft.core.site_commands import NoteWaiters
from licraft.core.waiting import QuotaTurns
from licraft.server.log.replicated_state import ReplicatedState
from licraft.server.seats.waiters import Order, Waiter, insert, rank, remove

LOCAL = "+"
"""The prefix of quotas that concern only this server, and are not published."""
LIMIT = "<="
"""Separates the key of a limit's count from its maximum, in the name of its quota."""
_RANKS = (1, 2, 3, 4, 5, 6, 7, *(2**power for power in range(3, 21)))


class QuotaClaims:
    """The claims of waiting requests: this server's own, and those that others have published."""

    def __init__(self, server: str, replicated: ReplicatedState) -> None:
        self._server = server
        self._replicated = replicated
        self._claims: dict[str, dict[int, list[Waiter]]] = {}
        """By quota and by the size of the request."""
        self.changed: dict[str, None] = {}

    def add(self, waiter: Waiter) -> None:
        """Claim the quotas of a request's standing."""
        for quota in waiter.standing.quotas:
            insert(self._claims.setdefault(quota, {}).setdefault(waiter.count, []), waiter)
            self.changed[quota] = None

    def remove(self, waiter: Waiter) -> None:
        """Withdraw the claims that `add` has made."""
        for quota in waiter.standing.quotas:
            by_size = self._claims[quota]
            remove(by_size[waiter.count], waiter)
            if not by_size[waiter.count]:
                del by_size[waiter.count]
            if not by_size:
                del self._claims[quota]
            self.changed[quota] = None

    def ahead(self, quota: str, order: Order, fits: Callable[[int], bool] | None = None) -> int:
        """The most seats of a quota that requests before `order` claim, in the whole pool.

        With `fits`, only requests of a size for which it is true count.
        """
        sizes = [(size, rank(line, order)) for size, line in self._claims.get(quota, {}).items()]
        for server in self._replicated.state.servers.values():
            if server.name != self._server and server.may_grant:
                # Between equal turns the name of the server decides, as for borrows.
                turn = order[0] + (server.name < self._server)
                for size, turns in server.quota_turns.get(quota, ()):
                    sampled = min(bisect_left(turns, turn), len(_RANKS) - 1)
                    sizes.append((size, _RANKS[sampled] - 1))
        return sum(size * n for size, n in sizes if n and (fits is None or fits(size)))

    def all_keys(self) -> Iterable[str]:
        """The quotas that are claimed here, or were when they were last published."""
        return [*self._claims, *self._replicated.state.servers[self._server].quota_turns]

    def command(self, keys: Sequence[str]) -> NoteWaiters | None:
        """The command that publishes the claims on some quotas, if their samples have changed."""
        known = self._replicated.state.servers[self._server].quota_turns
        samples = ((quota, self._sample(quota)) for quota in keys if not quota.startswith(LOCAL))
        changed = tuple((quota, new) for quota, new in samples if new != known.get(quota, ()))
        return NoteWaiters(self._server, changed) if changed else None

    def _sample(self, quota: str) -> QuotaTurns:
        return tuple(
            (size, tuple(line[place - 1].turn for place in _RANKS if place <= len(line)))
            for size, line in sorted(self._claims.get(quota, {}).items())
        )
