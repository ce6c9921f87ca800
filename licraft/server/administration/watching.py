"""Streams events to the pool's watchers: as server-sent events, with filters.

A reader has nothing but a place in the stream. One that is too slow finds that events are missing,
and is told how many; nobody waits for it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice

import msgspec

from licraft.core.outcomes import Code
from licraft.monitoring.events import EventKind, PoolEvent
from licraft.people import is_user
from licraft.server.events.stream import Cursor, Events, Told
from licraft.wire import Problem

MAX_WATCHERS = 200
"""For each `Audience`, so that guests or programs cannot lock administrators out."""
_LOOK_S = 0.2
_PER_LOOK = 1000
_COMMENT_S = 15.0
"""How often a quiet stream says that it is there: proxies end connections that are silent."""

Shown = Callable[[PoolEvent], PoolEvent | None]
"""Makes of an event the part that a watcher may see, or None."""


class Audience(StrEnum):
    """The kinds of watchers."""

    ADMINISTRATORS = "administrators"
    CLIENTS = "clients"
    GUESTS = "guests"


@dataclass(frozen=True, slots=True)
class Filter:
    """The events that a watcher wants; an empty field stands for all."""

    kinds: frozenset[str]
    feature: str
    user: str
    server: str
    shown: Shown

    def line(self, told: Told) -> bytes:
        """An event that it takes, as the watcher sees it."""
        event = self.shown(told.event)
        return told.line if event is told.event else msgspec.json.encode(event)

    def takes(self, whole: PoolEvent) -> bool:
        """Whether an event is wanted; one about missing events always is."""
        event = self.shown(whole)
        if event is None:
            return False
        return event.kind is EventKind.MISSED or (
            (not self.kinds or event.kind in self.kinds)
            and self.feature in ("", event.feature)
            and (not self.user or is_user(self.user, event.client.user if event.client else ""))
            and self.server in ("", event.server)
        )


class Watching:
    """The watchers of one server."""

    def __init__(self, events: Events, stopping: Callable[[], bool]) -> None:
        """When `stopping` is true the streams end, so that watchers turn to another server."""
        self._events = events
        self._stopping = stopping
        self._watchers = Counter[Audience]()

    def watch(
        self,
        parameters: Mapping[str, str],
        shown: Shown = lambda event: event,
        audience: Audience = Audience.ADMINISTRATORS,
    ) -> AsyncIterator[bytes] | Problem:
        """A stream of the events after those of `Last-Event-ID`, or from now on."""
        if self._watchers[audience] >= MAX_WATCHERS:
            detail = f"{MAX_WATCHERS} {audience} are watching already: ask another server"
            return Problem(429, Code.OVERLOADED, detail, retry_after=10.0)
        kinds = frozenset(filter(None, parameters.get("kind", "").split(",")))
        if unknown := kinds - set(EventKind):
            known = ", ".join(EventKind)
            detail = f"kind: there is no {min(unknown)!r}; there are {known}"
            return Problem(400, Code.INVALID_REQUEST, detail, field="kind")
        wanted = Filter(
            kinds,
            parameters.get("feature", ""),
            parameters.get("user", ""),
            parameters.get("server", ""),
            shown,
        )
        last = parameters.get("Last-Event-ID", "")
        try:
            cursor = Cursor(last, self._events)
        except ValueError:
            detail = "Last-Event-ID: expected the last `id:` line of a stream"
            return Problem(400, Code.INVALID_REQUEST, detail, field="Last-Event-ID")
        latest = int(parameters.get("last", "0"))
        return self._stream(wanted, self._begin(last, wanted, latest), cursor, audience)

    def _begin(self, last: str, wanted: Filter, latest: int) -> int:
        """The number of the event behind which a stream begins; 0 begins with the first.

        It is the event with the id `last`, and without that the one before the `latest` that are
        wanted. For a place it is 0: `Cursor` knows which events to leave out.
        """
        newest_first = reversed(list(self._events.after(0)))
        if last:
            return next((told.number for told in newest_first if told.event.id == last), 0)
        found = (told.number for told in newest_first if wanted.takes(told.event))
        return min(islice(found, latest), default=self._events.count + 1) - 1

    def _place(self, at: int, cursor: Cursor) -> bytes:
        """The line by which a reader can go on anywhere, if it has come to the end."""
        return b"id: %s\n" % cursor.place.encode() if at == self._events.count else b""

    def _missed(self, count: int) -> bytes:
        """The event that stands for the dropped events, before the oldest one still kept."""
        oldest = next(self._events.after(0)).event
        text = f"{count} events came too fast for this reader"
        return msgspec.json.encode(
            PoolEvent("", oldest.time, EventKind.MISSED, self._events.server, text, count=count)
        )

    async def _stream(
        self, wanted: Filter, at: int, cursor: Cursor, audience: Audience
    ) -> AsyncIterator[bytes]:
        self._watchers[audience] += 1
        try:
            yield b"retry: 1000\n%s\n" % self._place(at, cursor)
            quiet_s = 0.0
            while not self._stopping():
                parts = []
                if at and (missed := self._events.first - at - 1) > 0:
                    parts.append(b"event: missed\ndata: %s\n\n" % self._missed(missed))
                news = list(islice(self._events.after(at), _PER_LOOK))
                at = news[-1].number if news else at
                told = [one for one in news if wanted.takes(one.event) and not cursor.has(one)]
                for one in told:
                    # Behind the event: a reader that has this line has read the event, too.
                    place = self._place(at, cursor) if one is told[-1] else b""
                    kind = one.event.kind.encode()
                    parts.append(b"event: %s\ndata: %s\n%s\n" % (kind, wanted.line(one), place))
                if parts:
                    quiet_s = 0.0
                    yield b"".join(parts)
                elif quiet_s >= _COMMENT_S:
                    quiet_s = 0.0
                    yield b":\n\n"
                pause_s = _LOOK_S if len(news) < _PER_LOOK else 0.0
                quiet_s += pause_s
                await asyncio.sleep(pause_s)
        finally:
            self._watchers[audience] -= 1
