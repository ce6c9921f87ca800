"""Removal of user and host names from events, for an anonymized usage log.

A report still needs to know whether the same user is denied repeatedly, and when that user gets
seats. The events about such a user therefore carry a pseudonym in their `asker` field. It is
derived with a random key that changes daily and is never written to disk. The name of a policy
limit gets such a pseudonym too, once a request under it has lacked seats.
"""

import os

from msgspec.structs import replace

from licraft.schema.checkouts import ClientInfo
from licraft.schema.demand import MIN_WAIT_S, Attribution, DeniedRequester, SharedLimit
from licraft.schema.events import EventKind, PoolEvent
from licraft.util.blake2 import blake2b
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
        self._awaited_limits: set[str] = set()
        """The pseudonyms of the limits of the requests that waited or were denied today."""

    def anonymize(self, event: PoolEvent) -> PoolEvent:
        """Return a copy of `event` without user or host names."""
        client = event.client
        if event.time[:10] > self._day:
            self._day = event.time[:10]
            self._key = os.urandom(16)
            self._denied.clear()
            self._awaited_limits.clear()
        asker = self._name_requester(client) if client is not None else ""
        was_short = event.kind is EventKind.DENIED or event.seconds - event.blocked >= MIN_WAIT_S
        if event.kind is EventKind.DENIED:
            self._denied.add(asker)
        text = event.text if event.kind in KINDS_WITH_SAFE_TEXT else ""
        return replace(
            event,
            text=text,
            help="",
            summary="",
            booking="",
            change=None,
            client=ClientInfo(id=client.id) if client is not None and client.id else None,
            asker=asker if asker in self._denied else "",
            requesters=event.requesters and list(map(self._anonymize_requester, event.requesters)),
            **self._anonymize_limits(event, was_short=was_short),
        )

    def _anonymize_requester(self, requester: DeniedRequester) -> DeniedRequester:
        asker = self._name_requester(requester)
        self._denied.add(asker)
        limits = self._anonymize_limits(requester, was_short=True)
        return replace(requester, user="", host="", asker=asker, **limits)

    def _anonymize_limits(
        self, request: PoolEvent | DeniedRequester, *, was_short: bool
    ) -> Attribution:
        named = filter(None, (request.limit, *request.other_limits))
        limits = [SharedLimit(self._pseudonym(each.key), each.seats) for each in named]
        if was_short:
            self._awaited_limits.update(each.key for each in limits)
        kept = tuple(each for each in limits if each.key in self._awaited_limits)
        return {"limit": kept[0] if kept else None, "other_limits": kept[1:]}

    def _name_requester(self, client: ClientInfo | DeniedRequester) -> str:
        """Return a pseudonym for a user and host, which stays the same for one day.

        Return "" if both names are unknown.
        """
        if not (client.user or client.host):
            return ""
        return self._pseudonym("\n".join(user_host_key(client.user, client.host)))

    def _pseudonym(self, name: str) -> str:
        return blake2b(name.encode(), digest_size=6, key=self._key).hexdigest()
