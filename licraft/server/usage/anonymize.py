"""Removal of user and host names from events, for an anonymized usage log.

A report still needs to know whether the same user is denied repeatedly, and when that user gets
seats. The events about such a user therefore carry a pseudonym in their `asker` field. It is
derived with a random key that changes daily and is never written to disk.
"""

from __future__ import annotations

import os
from hashlib import blake2b

from msgspec.structs import replace

from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import EventKind, PoolEvent
from licraft.util.user_host_matching import user_host_key

KINDS_WITH_SAFE_TEXT = {
    *(EventKind.LEADER, EventKind.SERVER, EventKind.LICENSE, EventKind.MISSED),
    *(EventKind.BORROWED, EventKind.MOVED, EventKind.ADOPTED, EventKind.RECLAIMED),
    EventKind.TRANSFERRED,
}
"""The event kinds whose text contains no user or host names, and can therefore be kept."""


class EventAnonymizer:
    """Removes user and host names from the events of one usage log."""

    def __init__(self) -> None:
        self._day = ""
        self._key = b""
        self._denied: set[str] = set()
        """The pseudonyms of the users who were denied seats today."""

    def anonymize(self, event: PoolEvent) -> PoolEvent:
        """Return a copy of `event` without user or host names."""
        client = event.client
        asker = self._pseudonym(event.time[:10], client) if client is not None else ""
        if event.kind is EventKind.DENIED:
            self._denied.add(asker)
        text = event.text if event.kind in KINDS_WITH_SAFE_TEXT else ""
        return replace(
            event,
            text=text,
            help="",
            summary="",
            change=None,
            client=ClientInfo(id=client.id) if client is not None and client.id else None,
            asker=asker if asker in self._denied else "",
        )

    def _pseudonym(self, day: str, client: ClientInfo) -> str:
        """Return a pseudonym for a user and host, which stays the same for one day.

        Return "" if both names are unknown.
        """
        if day > self._day:
            self._day, self._key = day, os.urandom(16)
            self._denied.clear()
        if not (client.user or client.host):
            return ""
        who = "\n".join(user_host_key(client.user, client.host))
        return blake2b(who.encode(), digest_size=6, key=self._key).hexdigest()
