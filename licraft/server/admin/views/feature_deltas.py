"""Incremental updates of the feature list.

They let the web UI follow thousands of features cheaply.

All callers share one cached list, which is refreshed when a request finds it stale. Refreshes are
numbered, and each feature records the refresh in which it last changed. A caller's cursor holds the
number of the last refresh that the caller has seen.
"""

import asyncio
from itertools import takewhile

from msgspec.structs import replace

from licraft.schema.features import FeatureChanges, FeatureList, FeatureView
from licraft.schema.problems import Problem
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.context import ServerContext

_FRESH_S = 1.0
_BATCH_SIZE = 500


class FeatureChangeFeed:
    """A cached list of all features that can report which ones have changed since a cursor."""

    def __init__(self, context: ServerContext, views: PoolViews) -> None:
        self._context = context
        self._views = views
        self._cursor_prefix = f"{context.name}.{context.clock.wall():.3f}"
        self._refresh_lock = asyncio.Lock()
        self._refresh_count = 0
        self._refreshed_s = float("-inf")
        self._index = 0
        self._invalidations = self._seen_invalidations = 0
        self._features: dict[str, tuple[int, FeatureView | None]] = {}
        """By feature name: the refresh in which it last changed, and its view, or None if it was
        removed. The latest changes come last.
        """

    def invalidate(self) -> None:
        """End the cache after a caller's change, also if a refresh is in progress."""
        self._invalidations += 1

    async def changes_since(self, cursor: str, index: int = 0) -> FeatureChanges | Problem:
        """Return the features that changed after `cursor`.

        The result reflects the Raft log up to at least `index`. If this server process did not
        issue the cursor, all features are returned.
        """
        if index and (problem := await self._views.wait_for_index(index)) is not None:
            return problem
        invalidations = self._invalidations
        async with self._refresh_lock:
            is_old = self._context.now() - self._refreshed_s >= _FRESH_S
            if is_old or self._index < index or self._seen_invalidations < invalidations:
                await self._refresh_cache()
        start, _, look = cursor.rpartition(".")
        whole = (
            start != self._cursor_prefix or not look.isdecimal() or int(look) > self._refresh_count
        )
        seen = 0 if whole else int(look)
        unseen = takewhile(lambda item: item[1][0] > seen, reversed(self._features.items()))
        news = {name: view for name, (_, view) in unseen}
        return FeatureChanges(
            f"{self._cursor_prefix}.{self._refresh_count}",
            whole,
            [view for name in sorted(news) if (view := news[name]) is not None],
            [] if whole else [name for name in sorted(news) if news[name] is None],
            self._index,
        )

    async def _refresh_cache(self) -> None:
        """Rebuild the cached list of features.

        The cache is changed only at the end, so that a canceled request cannot leave it half
        updated.
        """
        index = self._context.state.index
        invalidations = self._invalidations
        listed = self._views.list_features()
        views = (listed if isinstance(listed, FeatureList) else await listed).features
        there = {view.feature for view in views}
        news: dict[str, FeatureView | None] = {
            name: None for name, (_, view) in self._features.items() if view and name not in there
        }
        for number, view in enumerate(views, 1):
            _, before = self._features.get(view.feature, (0, None))
            if before is None or before != replace(view, index=before.index):
                news[view.feature] = view
            if not number % _BATCH_SIZE:
                await asyncio.sleep(0)  # Yield to the event loop so that checkouts are not delayed.
        self._refresh_count += 1
        for name, changed in news.items():
            self._features.pop(name, None)
            self._features[name] = self._refresh_count, changed
        self._seen_invalidations = invalidations
        self._refreshed_s = self._context.now()
        self._index = index
