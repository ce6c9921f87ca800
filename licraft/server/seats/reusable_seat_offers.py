"""The pool-wide directory of shared and lingering seats that requests can reuse.

Requests that may share the same seat, or reuse a seat that lingers for their user and machine, form
a *group*. Each server publishes *offers* to such groups in the replicated state, so a request can
find the seat whichever server it arrives at. An offer is only a hint; the server that made it has
the final say.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from hashlib import blake2s
from typing import NamedTuple

from licraft.core.log.commands import OfferSeats
from licraft.server.consensus.replicated_state import ReplicatedState

UNADVERTISED = -1
"""The `SeatOffer.log_index` of a seat that a request knows of without an announcement."""


class SeatOffer(NamedTuple):
    """A server's announcement that it has a seat that certain clients may share or reuse.

    `group` names those clients. The offer also holds the Raft log index at which it was committed.
    """

    server: str
    group: str
    log_index: int
    is_at_limit: bool = False
    """Whether the requester has reached a limit. It tries the offer again when that changes."""


def make_group_name(*parts: object) -> str:
    """Hash `parts` into a short name for the clients that may share or reuse one seat.

    The parts may include a client's secret, which the name must not reveal. All servers of a
    pool must compute the same name, also during an upgrade.
    """
    return blake2s(repr(parts).encode(), digest_size=8).hexdigest()


class OfferDirectory:
    """The shared and lingering seats that this server offers, and its peers' offers."""

    def __init__(
        self, server: str, replicated: ReplicatedState, notify: Callable[[str], None]
    ) -> None:
        """Create the directory of seats that clients may share or reuse.

        `notify` is called with the name of a group of clients whenever this server offers that
        group a seat.
        """
        self._server = server
        self._replicated = replicated
        self._notify = notify
        self._ids: dict[str, dict[str, None]] = {}
        self._expected: Counter[str] = Counter()
        self.changed: dict[str, None] = {}

    def offered_checkout_ids(self, group: str) -> Collection[str]:
        """Return the ids of the local checkouts that `group` may share or reuse, oldest first."""
        return self._ids.get(group, ())

    def add(self, group: str, id: str) -> None:
        """Advertise that the clients in a group may share or reuse a checkout's seats.

        Calling this again for the same seats lets requests that failed to get them try again.
        """
        self._ids.setdefault(group, {})[id] = None
        if group not in self._expected:  # Otherwise the offer has just been committed.
            self.changed[group] = None
        self._notify(group)

    def discard(self, group: str, id: str) -> None:
        """Stop advertising a checkout's seats to a group of clients, if they are advertised."""
        ids = self._ids.get(group, {})
        ids.pop(id, None)
        if not ids and self._ids.pop(group, None) is not None:
            self.changed[group] = None

    def expect_seat(self, group: str) -> None:
        """Record that a request is about to get a seat that the clients in `group` can share.

        Pair each call with `stop_expecting_seat`.
        """
        self._expected[group] += 1

    def stop_expecting_seat(self, group: str) -> None:
        """Record that the request announced by `expect_seat` has been granted or has failed."""
        self._expected[group] -= 1
        if not self._expected[group]:
            del self._expected[group]
        if (group in self._ids) != (group in self._published_groups()):
            self.changed[group] = None

    def is_seat_expected(self, group: str) -> bool:
        """Return whether this server is about to get a seat that `group`'s clients can share."""
        return group in self._expected

    def peer_offers(self, group: str) -> list[SeatOffer]:
        """Return other servers' offers of seats that `group`'s clients may share or reuse."""
        return [
            SeatOffer(server.name, group, server.offers[group])
            for server in self._replicated.state.servers.values()
            if group in server.offers and server.name != self._server
        ]

    def all_keys(self) -> Iterable[str]:
        """Return the client groups for which this server has, or has published, a seat offer."""
        return [*self._ids, *self._published_groups()]

    def build_publish_command(self, keys: Sequence[str]) -> OfferSeats | None:
        """Build the Raft command that tells peers which seats here can be shared or reused.

        Seats are advertised per group of clients that may use them, and `keys` names the groups to
        update. Return None if no command is needed.
        """
        offered = tuple(group for group in keys if group in self._ids)
        withdrawn = tuple(
            group
            for group in keys
            if group in self._published_groups()
            and group not in self._ids
            and group not in self._expected
        )
        return OfferSeats(self._server, offered, withdrawn) if offered or withdrawn else None

    def _published_groups(self) -> Collection[str]:
        me = self._replicated.state.servers.get(self._server)
        return me.offers if me is not None else ()
