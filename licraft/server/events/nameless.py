"""Takes the names of users and machines out of events, for a usage log without them.

A report has to know whether somebody is denied again, and when that user gets seats. So these
events have an `asker`, made with a random key that is on no disk, and is another one each day.
"""

from __future__ import annotations

import os
from hashlib import blake2b

from msgspec.structs import replace

from licraft.monitoring.events import EventKind, PoolEvent
from licraft.people import common_part
from licraft.wire import ClientInfo

WITH_TEXT = {
    *(EventKind.LEADER, EventKind.SERVER, EventKind.LICENSE, EventKind.MISSED),
    *(EventKind.BORROWED, EventKind.MOVED, EventKind.ADOPTED, EventKind.RECLAIMED),
}
"""The kinds of events whose texts name nobody."""


class Nameless:
    """Takes names out of the events of one log."""

    def __init__(self) -> None:
        self._day = ""
        self._key = b""
        self._denied: set[str] = set()
        """The askers that were denied seats on this day."""

    def without_names(self, event: PoolEvent) -> PoolEvent:
        """The same event without names."""
        client = event.client
        asker = self._asker(event.time[:10], client) if client is not None else ""
        if event.kind is EventKind.DENIED:
            self._denied.add(asker)
        text = event.text if event.kind in WITH_TEXT else ""
        return replace(
            event,
            text=text,
            help="",
            summary="",
            change=None,
            client=ClientInfo(id=client.id) if client is not None and client.id else None,
            asker=asker if asker in self._denied else "",
        )

    def _asker(self, day: str, client: ClientInfo) -> str:
        """Stands for a user at a machine on one day; empty if neither is known."""
        if day > self._day:
            self._day, self._key = day, os.urandom(16)
            self._denied.clear()
        if not (client.user or client.host):
            return ""
        who = "\n".join(common_part(client.user, client.host))
        return blake2b(who.encode(), digest_size=6, key=self._key).hexdigest()
