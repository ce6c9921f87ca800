"""Gossip of this server's events to its peers, and receipt of their events.

As a result, every server has the events of the whole pool, and a subscriber can connect to any
server. At most `EVENTS_PER_BATCH` events are sent every `PAUSE_S`, so the events from a burst of
checkouts arrive late but cost little.
"""

import asyncio
from collections import defaultdict
from itertools import islice

import msgspec

from licraft.errors import PeerUnreachable
from licraft.replication.engine import EngineStatus
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream

EVENTS_RPC = Rpc(b"events:", msgpack_codec(list[bytes]), EMPTY)
"""Sends events to a peer, each encoded as JSON."""

EVENTS_PER_BATCH = 500
PAUSE_S = 0.25
_RETRY_S = 5.0
_RPC_TIMEOUT_S = 2.0
_FLUSH_TIMEOUT_S = 0.5

_decode_event = msgspec.json.Decoder(PoolEvent).decode


class EventGossip:
    """Sends this server's events to its peers, and adds their events to the local stream."""

    def __init__(self, context: ServerContext, events: EventStream) -> None:
        self._context = context
        self._events = events
        self._last_sent = dict.fromkeys(context.state.servers.keys() - {context.name}, events.count)
        """For each peer, the number of the last event that was sent to it."""
        self._is_closed = False
        self._sends: dict[str, IntervalTimer] = defaultdict(lambda: IntervalTimer(PAUSE_S, 0.0))
        self._last_received: dict[str, tuple[str, int]] = {}
        """For each peer: the ID prefix of its current process, and the number of its last received
        event.
        """
        context.peers.register(EVENTS_RPC, self.receive_batch)

    def tick(self, status: EngineStatus) -> None:
        """Start sending new events to the connected peers."""
        now = self._context.now()
        for server in self._last_sent.keys() - status.connected:
            # A replacement with the same name fetches the older events with the usage history.
            if server not in self._context.state.servers:
                del self._last_sent[server]
        for server in sorted(status.connected):
            told = self._last_sent.setdefault(server, self._events.count)
            if told >= self._events.count or server not in self._context.list_started_peers():
                continue
            key = "send events", server
            if self._sends[server].start_if_due(now) and not self._context.tasks.is_running(key):
                self._context.tasks.start(self._send_batch(server, told), key)

    async def flush(self) -> None:
        """Send the last events to the connected peers, before this server stops."""
        self._events.tick()
        sends = [
            self._context.tasks.start(self._send_batch(server, self._last_sent[server]))
            for server in self._context.list_started_peers()
            if server in self._last_sent
        ]
        if sends:
            await asyncio.wait(sends, timeout=_FLUSH_TIMEOUT_S)

    def close(self) -> None:
        """Accept no more events, so that the peers send them to this server's next process."""
        self._is_closed = True

    async def _send_batch(self, server: str, after: int) -> None:
        me = self._events.server
        try:
            news = list(islice(self._events.events_after(after), EVENTS_PER_BATCH))
            lines = [stored.line for stored in news if stored.event.server == me]
            if lines:
                await self._context.peers.call(server, EVENTS_RPC, lines, _RPC_TIMEOUT_S)
            if news:
                self._last_sent[server] = news[-1].number
        except PeerUnreachable:
            # The peer is down or overloaded.
            self._sends[server].due_s = self._context.now() + _RETRY_S

    def receive_batch(self, server: str, lines: list[bytes]) -> None:
        """Add a peer's events to the stream. Raises MsgspecError if the message is malformed."""
        if self._is_closed:
            raise PeerUnreachable(f"{self._events.server} is stopping")
        for line in lines:
            event = _decode_event(line)
            start, _, made = event.id.rpartition(".")
            number = int(made)
            before, last = self._last_received.get(server, (start, number - 1))
            if before != start:
                last = 0
            if event.server != server or number <= last:
                continue  # A duplicate, resent because the response was lost.
            if missed := number - last - 1:
                self._events.emit(
                    EventKind.MISSED,
                    f"{missed} events from {server} were not received",
                    count=missed,
                    other=server,
                )
            self._last_received[server] = start, number
            self._events.append(event, line)
