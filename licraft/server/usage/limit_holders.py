"""Lists in the usage log the checkouts that already count against a limit when seats run short.

A grant without names omits a limit that could identify someone (see `anonymize`). The first request
of a day that lacks seats under such a limit therefore lists the earlier checkouts, so that a report
knows how much of the limit was left. A log with names lists them too, because names may expire.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime

from msgspec.structs import replace

from licraft.core.seats.quota import QuotaClaim
from licraft.schema.demand import (
    DeniedRequester,
    LimitHolder,
    SharedLimit,
    hash_checkout_id,
    list_limits,
)
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.events.denials import RETRIED_S
from licraft.server.usage.anonymize import may_lack_seats

MAX_LISTED = 250
"""The most checkouts in one event, because a site copies only short lines. Later ones follow."""
_MAX_ENDED = 100_000
_ENDS = frozenset((EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED))


class LimitHolderTracker:
    """A filter between the event stream and the usage log, which sets `SharedLimit.holders`."""

    def __init__(self, server: str, list_claims: Callable[[], Mapping[str, QuotaClaim]]) -> None:
        """`list_claims` returns the pool's quota claims, by checkout ID."""
        self._server = server
        self._list_claims = list_claims
        self._day = ""
        self._awaited: set[str] = set()
        """The limits under which seats were short today. Later grants keep them."""
        self._keys: dict[str, Iterable[str]] = {}
        """The limits of each open checkout that may have to be listed."""
        self._open = defaultdict[str, dict[str, LimitHolder]](dict)
        """For each limit, the open checkouts that have not been listed today."""
        self._ended = defaultdict[str, list[tuple[float, LimitHolder]]](list)
        """The same for ended ones, with their Unix time. A wait is logged only when it is over."""
        self._ended_count = 0
        self._room = 0

    def process_event(self, event: PoolEvent) -> PoolEvent:
        """Return the next event as it should be logged."""
        if event.time[:10] > self._day:
            self._day = event.time[:10]
            for each in self._awaited, self._keys, self._open, self._ended:
                each.clear()
            self._load_claims()
        elif event.kind is EventKind.SERVER and event.other == self._server:
            self._load_claims()  # After a start, this server has now caught up with the pool.
        self._room = MAX_LISTED
        if event.requesters:
            listed = [self._list_holders(each, event) for each in event.requesters]
            return replace(event, requesters=listed)
        if event.limit or event.other_limits:
            if may_lack_seats(event):
                return self._list_holders(event, event)
            limits = {each.key: each.product_seats for each in list_limits(event)}
            self._add_checkout(event.checkout, limits)
        elif event.checkout in self._keys and (
            event.kind in _ENDS or (event.kind is EventKind.OFFLINE and event.reason)
        ):
            self._end_checkout(event)
        return event

    def _load_claims(self) -> None:
        """Add the checkouts whose grants came on an earlier day, or before this process started."""
        for id, claim in self._list_claims().items():
            limits = dict.fromkeys(claim.keys, 0)
            if claim.product is not None:
                limits |= dict.fromkeys(claim.product.keys, claim.product.seats)
            self._add_checkout(id, limits)

    def _add_checkout(self, id: str, product_seats: Mapping[str, int]) -> None:
        for key in product_seats.keys() - self._awaited:
            self._keys[id] = product_seats
            self._open[key][id] = LimitHolder(hash_checkout_id(id), product_seats[key])

    def _end_checkout(self, end: PoolEvent) -> None:
        if self._ended_count >= _MAX_ENDED:
            self._ended_count = 0
            self._ended.clear()
        for key in self._keys.pop(end.checkout):
            if holder := self._open[key].pop(end.checkout, None):
                self._ended[key].append((_parse_time(end), holder))
                self._ended_count += 1
            if not self._open[key]:
                del self._open[key]

    def _list_holders[T: (PoolEvent, DeniedRequester)](self, request: T, event: PoolEvent) -> T:
        since = _parse_time(event) - request.seconds - RETRIED_S
        return replace(
            request,
            limit=request.limit and self._fill_in(request.limit, since),
            other_limits=tuple(self._fill_in(each, since) for each in request.other_limits),
        )

    def _fill_in(self, limit: SharedLimit, since: float) -> SharedLimit:
        """Add the checkouts that were open at any time from `since` on, and are not listed yet."""
        self._awaited.add(limit.key)
        if limit.subject == "everyone":
            return limit
        holders = list[LimitHolder]()
        held = self._open.get(limit.key)
        while held and len(holders) < self._room:
            holders.append(held.popitem()[1])
        ended = self._ended.get(limit.key)
        while ended and ended[-1][0] > since and len(holders) < self._room:
            holders.append(ended.pop()[1])
        self._room -= len(holders)
        return replace(limit, holders=tuple(holders))


def _parse_time(event: PoolEvent) -> float:
    return datetime.fromisoformat(event.time).timestamp()
