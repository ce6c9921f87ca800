"""Sends this server's events to the other servers, and receives theirs.

So each server has the events of the whole pool, and a watcher may ask any of them. At most
`PER_TELLING` events go out each `PAUSE_S`: a storm of checkouts arrives late, and costs little.
"""

from __future__ import annotations

import asyncio
from itertools import islice

import msgspec

from licraft.errors import PeerUnreachable
from licraft.monitoring.client_names import shown_info
from licraft.monitoring.events import EventKind, PoolEvent
from licraft.replication.engine import EngineStatus
from licraft.server.events.stream import Events
from licraft.server.log.here import Here

QUESTION = b"events:"
"""The prefix of a message with events; the answer is empty."""

PER_TELLING = 500
PAUSE_S = 0.25
_RETRY_S = 5.0
_SINCE = 2
"""The version of the log that a release knows if it takes events."""
_NAMES_SINCE = 3
"""The same, if its events name clients as lists do."""
_ASK_S = 2.0

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_event = msgspec.json.Decoder(PoolEvent).decode


class Exchange:
    """The exchange of events between one server and the others."""

    def __init__(self, here: Here, events: Events) -> None:
        self._here = here
        self._events = events
        self._told: dict[str, int] = {}
        """The number of the last event that a server was told."""
        self._due_s: dict[str, float] = {}
        self._telling: dict[str, asyncio.Task[None]] = {}
        self._heard: dict[str, tuple[str, int]] = {}
        """The start of another server, and the number of its last event that has come here."""

    def tick(self, status: EngineStatus) -> None:
        """Begin to send new events to the connected servers."""
        now = self._here.now()
        servers = self._here.state.servers
        for server in sorted(status.connected):
            told = self._told.setdefault(server, self._events.count)
            if server not in servers or servers[server].knows < _SINCE:
                continue
            if told < self._events.count and now >= self._due_s.get(server, 0.0):
                self._due_s[server] = now + PAUSE_S
                if server not in self._telling:
                    task = asyncio.get_running_loop().create_task(self._tell(server, told))
                    self._telling[server] = task

    def close(self) -> None:
        """Stop telling."""
        for task in self._telling.values():
            task.cancel()

    async def _tell(self, server: str, after: int) -> None:
        me = self._events.server
        try:
            news = list(islice(self._events.after(after), PER_TELLING))
            lines = [told.line for told in news if told.event.server == me]
            if lines:
                await self._here.engine.ask(server, QUESTION + _encode(lines), _ASK_S)
            if news:
                self._told[server] = news[-1].number
        except PeerUnreachable:
            # It is away, or too busy.
            self._due_s[server] = self._here.now() + _RETRY_S
        finally:
            self._telling.pop(server, None)

    def take(self, server: str, body: bytes) -> bytes:
        """Add the events that another server tells; raises MsgspecError if they are none."""
        for line in _decode(body.removeprefix(QUESTION)):
            event = _decode_event(line)
            start, _, made = event.id.rpartition(".")
            number = int(made)
            before, last = self._heard.get(server, (start, number - 1))
            if before != start:
                last = 0
            if event.server != server or number <= last:
                continue  # It came before, and the answer was lost.
            if missed := number - last - 1:
                self._events.tell(
                    EventKind.MISSED,
                    f"{missed} events of {server} did not get here",
                    count=missed,
                    other=server,
                )
            self._heard[server] = start, number
            if event.client is not None and self._tells_ids(server):
                event = msgspec.structs.replace(event, client=shown_info(event.client))
                line = msgspec.json.encode(event)
            self._events.add(event, line)
        return b""

    def _tells_ids(self, server: str) -> bool:
        """Whether a server is of an older release, which tells the ids that clients have sent."""
        known = self._here.state.servers.get(server)
        return known is None or known.knows < _NAMES_SINCE
