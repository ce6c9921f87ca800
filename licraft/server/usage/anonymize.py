"""Removal of user and host names from events, for an anonymized usage log.

A report still needs to know whether the same user is denied repeatedly, and when that user gets
seats. The events about such a user therefore carry a pseudonym in their `asker` field. It is
derived with a random key that changes daily and is never written to disk. A policy limit that could
identify a person gets such a pseudonym too, and is left out until a request under it lacks seats.
That request lists the checkouts that were left out (see `limit_holders`).

Anonymizing an event again keeps its pseudonyms for users.
"""

import os
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from licraft.schema.checkouts import ClientInfo
from licraft.schema.demand import (
    MIN_WAIT_S,
    Attribution,
    DeniedRequester,
    SharedLimit,
    list_limits,
    split_limits,
)
from licraft.schema.events import EventKind, PoolEvent
from licraft.util.blake2 import blake2b
from licraft.util.user_host_matching import fold_name, user_host_key

KINDS_WITH_SAFE_TEXT = {
    *(EventKind.LEADER, EventKind.SERVER, EventKind.LICENSE, EventKind.MISSED),
    *(EventKind.BORROWED, EventKind.MOVED, EventKind.ADOPTED, EventKind.RECLAIMED),
    EventKind.TRANSFERRED,
}
"""The event kinds whose text contains no user or host names, and can therefore be kept."""
MIN_GROUP_USERS = 5
SMALL_GROUPS = "(small)"
"""Replaces the name of a group or project that has fewer users, whom it would identify."""
_MAX_SMALL_GROUPS = 100_000
_DAMAGED_LINE = b"damaged\n"

_decode = msgspec.json.Decoder(PoolEvent).decode


class LargeGroups:
    """Finds the groups and projects that have too many users to identify one of them."""

    def __init__(self) -> None:
        self._large: set[tuple[str, str]] = set()
        self._users: dict[tuple[str, str], set[str]] = {}
        """The users of those that are still small."""

    def __call__(self, kind: str, name: str) -> bool:
        """Return whether the "group" or "project" with this name is large."""
        return (kind, fold_name(name)) in self._large

    def count(self, event: PoolEvent) -> None:
        """Count the users that an event names."""
        if event.client is not None:
            self._count(event, event.client.user, event.client.host)
        for requester in event.requesters or ():
            self._count(requester, requester.user, requester.host)

    def recall(self, event: PoolEvent) -> None:
        """Count a logged event. If it has no names, its groups and project were large then."""
        if event.client is None or not (event.client.user or event.client.host):
            self._large.update(_list_groups(event))
        self.count(event)

    def _count(self, request: PoolEvent | DeniedRequester, user: str, host: str) -> None:
        for key in _list_groups(request) - self._large if user or host else ():
            if len(self._users) >= _MAX_SMALL_GROUPS:  # Clients choose the projects' names.
                self._users.clear()
            users = self._users.setdefault(key, set())
            users.add(next(filter(None, user_host_key(user, host))))
            if len(users) >= MIN_GROUP_USERS:
                self._large.add(key)
                del self._users[key]


def _list_groups(request: PoolEvent | DeniedRequester) -> set[tuple[str, str]]:
    named = (*(("group", name) for name in request.groups), ("project", request.project))
    return {(kind, fold_name(name)) for kind, name in named if name}


class EventAnonymizer:
    """Removes user and host names from the events of one usage log."""

    def __init__(self, is_large: Callable[[str, str], bool] | None = None) -> None:
        """`is_large` says whether a name may be kept, given "group" or "project" and the name.

        By default, a name is kept once the events so far have shown enough users for it.
        """
        self.seen_groups = LargeGroups()
        self._is_large = is_large or self.seen_groups
        self._day = ""
        self._key = b""
        self._denied: set[str] = set()
        """The pseudonyms of the users who were denied seats today."""
        self._awaited_limits: set[str] = set()
        """The pseudonyms of the limits of the requests that waited or were denied today."""

    def anonymize(self, event: PoolEvent) -> PoolEvent:
        """Return a copy of `event` without user or host names."""
        client = event.client
        if self._is_large is self.seen_groups:
            self.seen_groups.count(event)
        if event.time[:10] > self._day:
            self._day = event.time[:10]
            self._key = os.urandom(16)
            self._denied.clear()
            self._awaited_limits.clear()
        asker = self._name_requester(client) if client is not None else ""
        was_short = may_lack_seats(event)
        if event.kind is EventKind.DENIED:
            self._denied.add(asker)
        has_names = bool(asker)
        if not has_names and event.kind is not EventKind.ASKED:
            asker = event.asker
        elif asker not in self._denied:
            asker = ""
        text = event.text if event.kind in KINDS_WITH_SAFE_TEXT else ""
        return replace(
            event,
            text=text,
            help="",
            summary="",
            booking="",
            change=None,
            client=ClientInfo(id=client.id) if client is not None and client.id else None,
            asker=asker,
            requesters=event.requesters and list(map(self._anonymize_requester, event.requesters)),
            **self._anonymize_attribution(event, was_short=was_short, has_names=has_names),
        )

    def anonymize_line(self, line: bytes) -> bytes:
        """Anonymize a line of the log. Of a damaged line, only the fact that it is one remains."""
        event = decode_event(line)
        return msgspec.json.encode(self.anonymize(event)) + b"\n" if event else _DAMAGED_LINE

    def _anonymize_requester(self, requester: DeniedRequester) -> DeniedRequester:
        asker = self._name_requester(requester)
        self._denied.add(asker)
        rest = self._anonymize_attribution(requester, was_short=True, has_names=bool(asker))
        return replace(requester, user="", host="", asker=asker or requester.asker, **rest)

    def _anonymize_attribution(
        self, request: PoolEvent | DeniedRequester, *, was_short: bool, has_names: bool
    ) -> Attribution:
        limits = [self._anonymize_limit(each, has_names=has_names) for each in list_limits(request)]
        if was_short:
            self._awaited_limits.update(each.key for each in limits)
        kept = [each for each in limits if each.subject or each.key in self._awaited_limits]
        found = split_limits(kept)
        if has_names:
            found["groups"] = tuple(self._hide_if_small("group", name) for name in request.groups)
            found["project"] = request.project and self._hide_if_small("project", request.project)
        return found

    def _anonymize_limit(self, limit: SharedLimit, *, has_names: bool) -> SharedLimit:
        """Keep a limit that says no more than the request's groups and project do."""
        kind, _, name = limit.subject.partition(" ")
        is_small = name and has_names and not self._is_large(kind, name)
        if kind and not is_small:
            return limit
        return replace(limit, key=self._pseudonym(limit.key), subject="")

    def _hide_if_small(self, kind: str, name: str) -> str:
        return name if self._is_large(kind, name) else SMALL_GROUPS

    def _name_requester(self, client: ClientInfo | DeniedRequester) -> str:
        """Return a pseudonym for a user and host, which stays the same for one day.

        Return "" if both names are unknown.
        """
        if not (client.user or client.host):
            return ""
        return self._pseudonym("\n".join(user_host_key(client.user, client.host)))

    def _pseudonym(self, name: str) -> str:
        return blake2b(name.encode(), digest_size=6, key=self._key).hexdigest()


def may_lack_seats(request: PoolEvent) -> bool:
    """Return whether a request was denied, or was granted after a wait for seats."""
    return request.kind is EventKind.DENIED or request.seconds - request.blocked >= MIN_WAIT_S


def hide_names(event: PoolEvent) -> PoolEvent:
    """Return an event without names, groups and projects, for those who need no totals."""
    return EventAnonymizer(lambda *_: False).anonymize(event)


def decode_event(line: bytes) -> PoolEvent | None:
    """Decode a line of the usage log. Return None if it is damaged."""
    try:
        return _decode(line)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None
