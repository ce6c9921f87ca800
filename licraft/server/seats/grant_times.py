"""A cache of when other servers granted their checkouts, for use after a failover.

A checkout that moves here should keep its original grant time. A running server sends that time
with the checkout, but a server that is down cannot, so grant times are collected from the event
stream in advance. To cover checkouts that predate this process, each peer is asked once for its
oldest checkouts. If the grant time is unknown, the time of the takeover is used instead.
"""

from __future__ import annotations

from collections import OrderedDict
from datetime import datetime

from licraft.core.pool.state import PoolState
from licraft.replication.engine import EngineStatus
from licraft.schema.events import EventKind
from licraft.server.consensus.background_tasks import BackgroundTasks
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.seats.ledger_messages import CheckoutQuery
from licraft.server.seats.ledger_sync import LedgerSync

MAX_ENTRIES = 100_000
"""The size limit of the cache. The oldest entry is evicted first."""
_END_EVENTS = frozenset((EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED))


class PeerGrantTimes:
    """The times at which other servers granted their current checkouts."""

    def __init__(self, events: EventStream) -> None:
        self._server = events.server
        self._queried_peers: set[str] = set()
        self._grant_times: OrderedDict[str, str | float] = OrderedDict()
        """Grant times by checkout id, as an event's ISO 8601 string or as Unix seconds."""
        events.listeners.append(self._on_event)

    def tick(
        self,
        status: EngineStatus,
        state: PoolState,
        ledger_sync: LedgerSync,
        tasks: BackgroundTasks,
    ) -> None:
        """Fetch the grant times from each newly connected peer, unless no license is installed."""
        for name in sorted(status.connected - self._queried_peers):
            self._queried_peers.add(name)
            if state.license.sequence:
                tasks.start(self._fetch_from_peer(name, ledger_sync))

    async def _fetch_from_peer(self, server: str, ledger_sync: LedgerSync) -> None:
        for checkout in (await ledger_sync.query_checkouts(CheckoutQuery(server))).checkouts:
            if checkout.id not in self._grant_times:
                self.remember(checkout.id, checkout.granted_at_s)

    def remember(self, id: str, moment: str | float) -> None:
        """Remember the grant time of another server's checkout."""
        self._grant_times[id] = moment
        if len(self._grant_times) > MAX_ENTRIES:
            self._grant_times.popitem(last=False)

    def pop(self, id: str) -> float:
        """Remove and return the Unix grant time of a checkout that moved here; 0 if unknown."""
        moment = self._grant_times.pop(id, 0.0)
        return datetime.fromisoformat(moment).timestamp() if isinstance(moment, str) else moment

    def _on_event(self, stored_event: StoredEvent) -> None:
        event = stored_event.event
        if event.server == self._server:
            return
        if event.kind is EventKind.GRANTED:
            self.remember(event.checkout, event.time)
        elif event.kind in _END_EVENTS:
            self._grant_times.pop(event.checkout, None)
