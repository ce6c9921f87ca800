"""What this server knows of its peers' checkouts, for use after a failover.

A server that is down cannot say which checkouts it had, or when it granted them, so both are
collected in advance from the event stream and the Raft log. Each peer is also asked for its
checkouts: once at the start, and again after some of its events were lost.

No grant depends on this copy. It misses the events that a server had not sent when it failed.
"""

import asyncio
import math
from collections import OrderedDict
from datetime import datetime
from enum import Enum, auto
from sys import intern

import msgspec

from licraft.core.log.events import CheckoutMoved
from licraft.core.prices import requested_feature
from licraft.core.site_records.sites import SITE_ID_PREFIX
from licraft.replication.engine import EngineStatus
from licraft.schema.events import BOOKING_PREFIX, LINGERING, EventKind, PoolEvent
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.seats.ledger_messages import CheckoutQuery
from licraft.server.seats.ledger_sync import LedgerSync

MAX_ENTRIES = 100_000
"""The size limit of the copy. The oldest entry is evicted first."""
_REFETCH_S = 60.0
"""How long to wait before asking a peer again, after lost events or a failed attempt."""
_EVENT_DELAY_S = 2.0
"""How long the event that ends a checkout may take to arrive."""
_END_EVENTS = frozenset((EventKind.RETURNED, EventKind.REVOKED, EventKind.OFFLINE))
_WITHOUT_HOLDER = (LINGERING, BOOKING_PREFIX, SITE_ID_PREFIX)


class Outcome(Enum):
    """How a checkout left a server."""

    MOVED = auto()
    ENDED = auto()
    EXPIRED = auto()


class PeerCheckout(msgspec.Struct, gc=False):
    """One checkout, for as long as it is on one server."""

    server: str
    feature: str
    user: str
    host: str
    granted: str | float
    """The grant time, as an event's ISO 8601 string or as Unix seconds; 0 if it is unknown."""
    is_checked_in: bool = False
    """Whether a client has checked it in while its server was unreachable."""
    outcome: Outcome | None = None


class PeerCheckouts:
    """A best-effort copy of the checkouts on the other servers."""

    def __init__(self, context: ServerContext, events: EventStream, ledgers: LedgerSync) -> None:
        self._context = context
        self._events = events
        self._ledgers = ledgers
        self._checkouts: OrderedDict[str, PeerCheckout] = OrderedDict()
        self._complete_since_s: dict[str, float] = {}
        """The wall-clock time of each peer's last fetch, unless events have been lost since."""
        self._fetch_due_s: dict[str, float] = {}
        self._removed_during_fetches: list[set[str]] = []
        events.listeners.append(self._on_event)

    def is_complete(self, server: str, since_s: float) -> bool:
        """Return whether the copy has followed a peer's checkouts since a wall-clock time."""
        return self._complete_since_s.get(server, math.inf) <= since_s

    def list_held(self, server: str) -> dict[str, PeerCheckout]:
        """Return a peer's checkouts that applications hold, by ID."""
        return {id: each for id, each in self._list_all(server).items() if has_holder(id)}

    def tick(self, status: EngineStatus) -> None:
        """Fetch the checkouts of each connected peer whose copy is incomplete."""
        now = self._context.now()
        for name in sorted(status.connected - self._complete_since_s.keys()):
            if not self._context.state.license.sequence:
                self._complete_since_s[name] = 0.0
            elif now >= self._fetch_due_s.get(name, now):
                self._fetch_due_s[name] = now + _REFETCH_S
                self._context.tasks.start(self.fetch(name))

    def invalidate(self, server: str, delay_s: float = _REFETCH_S) -> None:
        """Note that the copy of a peer's checkouts is wrong, and fetch them after `delay_s`."""
        self._complete_since_s.pop(server, None)
        self._fetch_due_s[server] = self._context.now() + delay_s

    async def fetch(self, server: str) -> None:
        """Bring the copy in line with a peer's ledger. What it lost there counts as expired."""
        known = self._list_all(server)
        due_s = self._fetch_due_s.get(server)
        removed: set[str] = set()
        self._removed_during_fetches.append(removed)
        try:
            listing = await self._ledgers.query_checkouts(CheckoutQuery(server))
        finally:
            self._removed_during_fetches = [
                each for each in self._removed_during_fetches if each is not removed
            ]
        for each in listing.checkouts:
            if known.pop(each.id, None) is None and each.id not in removed:
                name = requested_feature(each.feature, each.product)
                _, user, host, _, _ = each.client
                self._add(each.id, server, name, user, host, each.granted_at_s)
        if listing.as_of_s is None or listing.truncated:
            return
        if known:
            await asyncio.sleep(_EVENT_DELAY_S)
        self._expire(known)
        if self._fetch_due_s.get(server) == due_s:
            self._complete_since_s.setdefault(server, self._context.clock.wall())

    def expire_all(self, server: str) -> None:
        """Forget the checkouts that were left on a peer whose seats have been reclaimed."""
        self._expire(self._list_all(server))

    def record_move(self, move: CheckoutMoved) -> float:
        """Apply a committed move, and return the checkout's Unix grant time; 0 if unknown."""
        before = self._remove(move.id, Outcome.MOVED if move.server else Outcome.ENDED)
        granted = move.since_s or (before.granted if before else 0.0)
        if move.server not in ("", self._context.name):
            _, user, host, _, _ = move.client
            name = requested_feature(move.feature, move.product)
            self._add(move.id, move.server, name, user, host, granted)
        return datetime.fromisoformat(granted).timestamp() if isinstance(granted, str) else granted

    def report_undelivered_checkin(self, id: str) -> None:
        """Tell the pool that a client has finished, although its server could not be reached."""
        checkout = self._checkouts.get(id)
        if checkout is not None and not checkout.is_checked_in:
            self._events.emit(
                EventKind.UNDELIVERED, feature=checkout.feature, checkout=id, other=checkout.server
            )

    def _on_event(self, stored_event: StoredEvent) -> None:
        event = stored_event.event
        is_own = event.server == self._context.name
        if event.kind is EventKind.GRANTED:
            self._record_grant(event, is_own=is_own)
        elif event.kind in _END_EVENTS:
            self._remove(event.checkout, Outcome.ENDED)
        elif event.kind is EventKind.EXPIRED:
            # A server that was cut off also expires the checkouts that its peers have adopted.
            checkout = self._checkouts.get(event.checkout)
            if checkout is None or checkout.server == event.server:
                self._remove(event.checkout, Outcome.EXPIRED)
        elif event.kind is EventKind.UNDELIVERED:
            if checkout := self._checkouts.get(event.checkout):
                checkout.is_checked_in = True
        elif event.kind is EventKind.MISSED and is_own == bool(event.other):
            self.invalidate(event.other or event.server)

    def _record_grant(self, event: PoolEvent, *, is_own: bool) -> None:
        issuer = self._context.state.servers.get(event.server)
        if issuer is not None and event.checkout in issuer.moved_checkouts:
            return  # The event arrived after the move.
        before = self._checkouts.get(event.checkout)
        if before is not None and before.server == event.server:
            before.granted = event.time
            return
        if before is not None:  # Its holder got new seats at another server.
            self._remove(event.checkout, Outcome.MOVED)
        if not is_own:
            name = event.product.feature if event.product else event.feature
            user = event.client.user if event.client else ""
            host = event.client.host if event.client else ""
            self._add(event.checkout, event.server, name, user, host, event.time)

    def _add(
        self, id: str, server: str, feature: str, user: str, host: str, granted: str | float
    ) -> None:
        self._checkouts[id] = PeerCheckout(intern(server), intern(feature), user, host, granted)
        if len(self._checkouts) > MAX_ENTRIES:
            self.invalidate(self._checkouts.popitem(last=False)[1].server)

    def _remove(self, id: str, outcome: Outcome) -> PeerCheckout | None:
        for removed in self._removed_during_fetches:
            removed.add(id)
        checkout = self._checkouts.pop(id, None)
        if checkout is not None:
            checkout.outcome = outcome
        return checkout

    def _expire(self, checkouts: dict[str, PeerCheckout]) -> None:
        for id, checkout in checkouts.items():
            if self._checkouts.get(id) is checkout:
                self._remove(id, Outcome.EXPIRED)

    def _list_all(self, server: str) -> dict[str, PeerCheckout]:
        return {id: each for id, each in self._checkouts.items() if each.server == server}


def has_holder(id: str) -> bool:
    """Return False for the ID of a lingering seat, or of seats gathered for a booking or site."""
    return not id.startswith(_WITHOUT_HOLDER)
