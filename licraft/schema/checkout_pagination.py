"""Pagination for `GET /v1/authorizations`, to list any number of checkouts in a pool.

The caller sends the requests, so both servers and CLI commands can use this module::

    pager = CheckoutPager(features)
    for query in pager:
        pager.add_page(query, fetch(query))
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from licraft.schema.checkouts import AuthorizationList, AuthorizationView
from licraft.schema.features import FeatureView

PAGE_SIZE = 9999
"""The largest `limit` that the API accepts."""


@dataclass(frozen=True)
class PageQuery:
    """The parameters of a request for one page of the list of checkouts.

    The start position is the "next" value of the previous page.
    """

    feature: str | None = None
    server: str | None = None
    limit: int = 0
    start: str | None = None


class CheckoutPager:
    """Paginator that collects the checkouts of all `features`, or of a single `feature`.

    A page cannot be continued if all its checkouts were granted at the same time. They are then
    requested one feature at a time.
    """

    def __init__(self, features: Sequence[FeatureView], feature: str | None = None) -> None:
        self._features = features
        self._queries = deque([PageQuery(feature, limit=PAGE_SIZE)])
        self._checkouts: dict[str, dict[object, AuthorizationView]] = {}
        """Keyed by server and checkout ID, because each page repeats the end of the previous
        page.
        """
        self.as_of: dict[str, str | None] = {}
        """When each server first reported its checkouts, or None if it failed to respond to a
        request.
        """
        self.truncated: list[PageQuery] = []
        """The server and feature combinations that have more checkouts than could be listed."""

    def __iter__(self) -> Iterator[PageQuery]:
        """Yield the page requests to send.

        Add each response to the pager before taking the next request.
        """
        while self._queries:
            yield self._queries.popleft()

    @property
    def checkouts(self) -> list[AuthorizationView]:
        """The checkouts collected so far. A checkout moving between servers may be listed twice."""
        return [each for of_server in self._checkouts.values() for each in of_server.values()]

    def add_page(self, query: PageQuery, page: AuthorizationList) -> None:
        """Record the response to `query`, and queue further requests if the page was truncated."""
        seen = Counter[object]()
        for each in page.authorizations:
            # A caller who may see no names gets no IDs either, so look-alikes are numbered.
            alike = each.id, each.server, each.feature, each.granted_at
            seen[alike] += 1
            self._checkouts.setdefault(each.server, {})[alike, seen[alike]] = each
        for server, time in page.as_of.items():
            if time is None or server not in self.as_of:
                self.as_of[server] = time
        if page.truncated:
            self._queries += self._follow_up_queries(query, page)

    def _follow_up_queries(self, query: PageQuery, page: AuthorizationList) -> list[PageQuery]:
        """Return the requests for the checkouts that are missing from a truncated page."""
        start = page.next if isinstance(page.next, str) else None
        if query.server is None:
            # Continue one server at a time, so that such a page at one does not affect the others.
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
            # Without a limit, the few remaining checkouts may fit.
            return [PageQuery(query.feature, query.server)]
        self.truncated.append(query)
        return []
