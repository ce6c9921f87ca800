"""Lists all checkouts of a pool, however many there are, in pages of `GET /v1/authorizations`.

The caller sends the requests, so servers and commands share this::

    pager = CheckoutPager(features)
    for query in pager:
        pager.add(query, fetch(query))
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from licraft.wire import AuthorizationList, AuthorizationView, FeatureView

PAGE_SIZE = 9999
"""The largest `limit` that the API accepts."""


@dataclass(frozen=True)
class PageQuery:
    """One request for checkouts; `start` is the `next` of an earlier page."""

    feature: str | None = None
    server: str | None = None
    limit: int = 0
    start: str | None = None


class CheckoutPager:
    """Collects the checkouts of all `features`, or of one `feature`.

    A server before state version 3 has no pages. If it has more checkouts than one list holds, they
    are requested by feature.
    """

    def __init__(self, features: Sequence[FeatureView], feature: str | None = None) -> None:
        self._features = features
        self._queries = deque([PageQuery(feature, limit=PAGE_SIZE)])
        self._checkouts: dict[str, dict[str, AuthorizationView]] = {}
        """By server and ID: a page repeats the last checkouts of the page before it."""
        self.as_of: dict[str, str | None] = {}
        """When each server first reported its checkouts; None if it missed any request."""
        self.truncated: list[PageQuery] = []
        """Each server and feature that has more checkouts than could be listed."""

    def __iter__(self) -> Iterator[PageQuery]:
        """The requests to send; pass each response to `add` before taking the next request."""
        while self._queries:
            yield self._queries.popleft()

    @property
    def checkouts(self) -> list[AuthorizationView]:
        """The checkouts found. One that is moving may be listed at both of its servers."""
        return [each for of_server in self._checkouts.values() for each in of_server.values()]

    def add(self, query: PageQuery, page: AuthorizationList) -> None:
        """Take the response to a request."""
        for each in page.authorizations:
            self._checkouts.setdefault(each.server, {})[each.id] = each
        for server, time in page.as_of.items():
            if time is None or server not in self.as_of:
                self.as_of[server] = time
        if page.truncated:
            self._queries += self._follow_up(query, page)

    def _follow_up(self, query: PageQuery, page: AuthorizationList) -> list[PageQuery]:
        """The requests for the checkouts that a truncated page left out."""
        start = page.next if isinstance(page.next, str) else None
        if query.server is None:
            # Continue server by server, so that an old one does not spoil the others' pages.
            servers = [server for server, time in page.as_of.items() if time is not None]
            return [
                PageQuery(query.feature, server, PAGE_SIZE if start else 0, start)
                for server in servers
            ]
        if start:
            return [replace(query, start=start)]
        if query.feature is None:
            return [
                PageQuery(view.feature, query.server)
                for view in self._features
                if query.server in view.servers and view.servers[query.server].in_use
            ]
        if query.limit:
            return [PageQuery(query.feature, query.server)]  # It may hold just a few more.
        self.truncated.append(query)
        return []
