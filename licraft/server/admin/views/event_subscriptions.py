"""Streaming of filtered pool events to subscribers as server-sent events (SSE).

The server keeps only a position in the event stream for each subscriber, and never waits for one. A
subscriber that is too slow misses events, and receives an event that says how many it missed.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.problems import Problem
from licraft.server.events.stream import EventStream, StoredEvent, StreamCursor
from licraft.util.plurals import format_count
from licraft.util.user_host_matching import matches_user

MAX_SUBSCRIBERS = 200
"""The limit for each `SubscriberCategory`, so that guests and clients cannot lock out
administrators.
"""
_POLL_INTERVAL_S = 0.2
_SUBSCRIBERS_PER_INTERVAL = 50
_MAX_INTERVALS = 4
"""With many subscribers, each is served less often, and gets more events in one write."""
_EVENTS_PER_POLL = 100
"""The size of a chunk, which each subscriber that does not read keeps in memory."""
_KEEPALIVE_S = 15.0
"""How often an idle stream sends a keep-alive comment, because proxies close silent connections."""

EventRedactor = Callable[[PoolEvent], PoolEvent | None]
"""A function that returns the part of an event that a subscriber may see, or None to hide the
event.
"""


class SubscriberCategory(StrEnum):
    """The categories of event stream subscribers, each with its own connection limit."""

    ADMINISTRATORS = "administrators"
    CLIENTS = "clients"
    GUESTS = "guests"


@dataclass(frozen=True, slots=True)
class EventFilter:
    """The events that a subscriber has requested. An empty field matches all events."""

    kinds: frozenset[str]
    feature: str
    user: str
    server: str
    redact: EventRedactor
    redact_past: EventRedactor
    """Applies in addition to the events up to number `past_count`."""
    past_count: int

    def _redact(self, stored_event: StoredEvent) -> PoolEvent | None:
        event = self.redact(stored_event.event)
        return (
            self.redact_past(event) if event and stored_event.number <= self.past_count else event
        )

    def encode_event(self, stored_event: StoredEvent) -> bytes:
        """Encode a matching event as JSON, redacted for this subscriber."""
        event = self._redact(stored_event)
        return stored_event.line if event is stored_event.event else msgspec.json.encode(event)

    def matches(self, stored_event: StoredEvent) -> bool:
        """Return whether the subscriber should receive an event.

        A `missed` event, which reports that events were dropped, bypasses the subscriber's filters.
        The subscriber must still have permission to see it.
        """
        event = self._redact(stored_event)
        if event is None:
            return False
        return event.kind is EventKind.MISSED or (
            (not self.kinds or event.kind in self.kinds)
            and event.is_about(self.feature)
            and (
                not self.user or matches_user(self.user, event.client.user if event.client else "")
            )
            and self.server in ("", event.server)
        )


class EventSubscriptions:
    """Serves this server's event stream to its SSE subscribers."""

    def __init__(self, events: EventStream, stopping: Callable[[], bool]) -> None:
        """Serve the event stream until `stopping` returns true.

        All streams then end, so that subscribers reconnect to another server.
        """
        self._events = events
        self._stopping = stopping
        self._watchers = Counter[SubscriberCategory]()

    def subscribe(
        self,
        parameters: Mapping[str, str],
        shown: EventRedactor = lambda event: event,
        audience: SubscriberCategory = SubscriberCategory.ADMINISTRATORS,
        shown_of_past: EventRedactor = lambda event: event,
    ) -> AsyncIterator[bytes] | Problem:
        """Open a stream of the events that follow the request's `Last-Event-ID`.

        If that header is missing, stream new events. `shown_of_past` further redacts the events
        from before this call.
        """
        if self._watchers[audience] >= MAX_SUBSCRIBERS:
            detail = (
                f"{MAX_SUBSCRIBERS} {audience} are already subscribed to events: try another server"
            )
            return Problem(429, DenialCode.OVERLOADED, detail, retry_after=10.0)
        kinds = frozenset(filter(None, parameters.get("kind", "").split(",")))
        if unknown := kinds - set(EventKind):
            known = ", ".join(EventKind)
            detail = f"unknown event kind {min(unknown)!r}; the valid kinds are {known}"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="kind")
        event_filter = EventFilter(
            kinds,
            parameters.get("feature", ""),
            parameters.get("user", ""),
            parameters.get("server", ""),
            shown,
            shown_of_past,
            self._events.count,
        )
        last = parameters.get("Last-Event-ID", "")
        try:
            cursor = StreamCursor(last, self._events)
        except ValueError:
            detail = "Last-Event-ID: expected the last `id:` line of a stream"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="Last-Event-ID")
        latest = int(parameters.get("last", "0"))
        return self._stream_events(
            event_filter, self._find_stream_start(last, event_filter, latest), cursor, audience
        )

    def _find_stream_start(self, last: str, event_filter: EventFilter, latest: int) -> int:
        """Return the sequence number of the event after which a new subscriber's stream starts.

        `last` is the position that the subscriber wants to resume from:

        * An event ID: the stream starts after that event.
        * A cursor (the last event seen from each server): the result is 0, so the stream starts
          at the oldest event, and `StreamCursor` skips the events already seen.
        * Empty: the stream starts with the `latest` most recent matching events.
        """
        newest_first = reversed(list(self._events.events_after(0)))
        if last:
            return next((stored.number for stored in newest_first if stored.event.id == last), 0)
        found = (stored.number for stored in newest_first if event_filter.matches(stored))
        return min(islice(found, latest), default=self._events.count + 1) - 1

    def _resume_id_line(self, position: int, cursor: StreamCursor) -> bytes:
        """Return the SSE `id:` line that lets a subscriber resume on any server.

        The result is empty unless the subscriber has caught up with the stream.
        """
        return (
            b"id: %s\n" % cursor.encoded_position.encode()
            if position == self._events.count
            else b""
        )

    def _encode_missed_event(self, count: int) -> bytes:
        """Encode a `missed` event, which tells a subscriber that `count` events were dropped.

        The dropped events are those just before the oldest event that is still in memory.
        """
        oldest = next(self._events.events_after(0)).event
        text = (
            f"{format_count(count, 'event was', 'events were')} dropped because this subscriber "
            "could not keep up"
        )
        return msgspec.json.encode(
            PoolEvent("", oldest.time, EventKind.MISSED, self._events.server, text, count=count)
        )

    async def _stream_events(
        self,
        event_filter: EventFilter,
        position: int,
        cursor: StreamCursor,
        audience: SubscriberCategory,
    ) -> AsyncIterator[bytes]:
        self._watchers[audience] += 1
        try:
            yield b"retry: 1000\n%s\n" % self._resume_id_line(position, cursor)
            quiet_s = 0.0
            while not self._stopping():
                parts = []
                if position and (missed := self._events.oldest_sequence_number - position - 1) > 0:
                    parts.append(b"event: missed\ndata: %s\n\n" % self._encode_missed_event(missed))
                news = list(islice(self._events.events_after(position), _EVENTS_PER_POLL))
                position = news[-1].number if news else position
                told = [
                    one for one in news if event_filter.matches(one) and not cursor.has_seen(one)
                ]
                for one in told:
                    # The `id:` line follows the event, so a subscriber that has the ID also has the
                    # event.
                    place = self._resume_id_line(position, cursor) if one is told[-1] else b""
                    kind = one.event.kind.encode()
                    parts.append(
                        b"event: %s\ndata: %s\n%s\n" % (kind, event_filter.encode_event(one), place)
                    )
                if parts:
                    quiet_s = 0.0
                    yield b"".join(parts)
                elif quiet_s >= _KEEPALIVE_S:
                    quiet_s = 0.0
                    yield b":\n\n"
                intervals = min(
                    1 + self._watchers.total() // _SUBSCRIBERS_PER_INTERVAL, _MAX_INTERVALS
                )
                pause_s = intervals * _POLL_INTERVAL_S if len(news) < _EVENTS_PER_POLL else 0.0
                quiet_s += pause_s
                await asyncio.sleep(pause_s)
        finally:
            self._watchers[audience] -= 1
