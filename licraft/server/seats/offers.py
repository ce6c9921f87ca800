"""The directory of seats that a request can use without taking a free one.

Requests that may share a seat, or take up one that lingers for their user and machine, are a
*group*. A server *offers* its seats to their groups in the replicated state. So a request finds the
seat at whichever server it arrives. An offer is a hint: the server that made it decides.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from licraft.core.site_commands import OfferSeats
from licraft.server.log.replicated_state import ReplicatedState


class Offer(NamedTuple):
    """A server's offer to a group, and the log index at which it was made."""

    server: str
    group: str
    made_at: int


def group_name(*parts: object) -> str:
    """A short name for a group. It does not reveal the parts, which may be a client's secret."""
    return hashlib.blake2s(repr(parts).encode(), digest_size=8).hexdigest()


class Offers:
    """This server's offers, and those that the others have published."""

    def __init__(
        self, server: str, replicated: ReplicatedState, notify: Callable[[str], None]
    ) -> None:
        """`notify` is called with a group when this server has another seat for it."""
        self._server = server
        self._replicated = replicated
        self._notify = notify
        self._ids: dict[str, dict[str, None]] = {}
        self._expected: Counter[str] = Counter()
        self.changed: dict[str, None] = {}

    def ids(self, group: str) -> Collection[str]:
        """The checkouts that this server offers to a group, the oldest offer first."""
        return self._ids.get(group, ())

    def add(self, group: str, id: str) -> None:
        """Offer a checkout to a group, also again: requests that were refused may then retry."""
        self._ids.setdefault(group, {})[id] = None
        if group not in self._expected:  # Otherwise the offer has just been committed.
            self.changed[group] = None
        self._notify(group)

    def discard(self, group: str, id: str) -> None:
        """Withdraw a checkout from a group, if it is offered."""
        ids = self._ids.get(group, {})
        ids.pop(id, None)
        if not ids and self._ids.pop(group, None) is not None:
            self.changed[group] = None

    def expect(self, group: str) -> None:
        """Note that a request is about to get a seat for a group, until `settle` is called."""
        self._expected[group] += 1

    def settle(self, group: str) -> None:
        """Note that a request which was expected has its seat, or gets none."""
        self._expected[group] -= 1
        if not self._expected[group]:
            del self._expected[group]
        if (group in self._ids) != (group in self._published()):
            self.changed[group] = None

    def is_expected(self, group: str) -> bool:
        """Whether this server is about to have a seat for a group."""
        return group in self._expected

    def elsewhere(self, group: str) -> list[Offer]:
        """The offers of other servers to a group."""
        return [
            Offer(server.name, group, server.offers[group])
            for server in self._replicated.state.servers.values()
            if group in server.offers and server.name != self._server
        ]

    def all_keys(self) -> Iterable[str]:
        """The groups to which this server offers seats, or did when they were last published."""
        return [*self._ids, *self._published()]

    def command(self, keys: Sequence[str]) -> OfferSeats | None:
        """The command that publishes or withdraws the offers to some groups."""
        offered = tuple(group for group in keys if group in self._ids)
        withdrawn = tuple(
            group
            for group in keys
            if group in self._published() and group not in self._ids and group not in self._expected
        )
        return OfferSeats(self._server, offered, withdrawn) if offered or withdrawn else None

    def _published(self) -> Collection[str]:
        me = self._replicated.state.servers.get(self._server)
        return me.offers if me is not None else ()
