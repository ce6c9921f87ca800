"""Reporting of a waiting checkout's queue position to the application's `on_waiting` callback."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from licraft.client.admin.methods import AsyncAdminMethods
from licraft.client.admin.parent_pool import only_at
from licraft.errors import LicraftError
from licraft.schema.queue import NON_COMPETING_REASONS, QueuedView, QueuePosition

FIRST_S = 1.0
"""The delay before the queue position is first polled. Faster checkouts never report a position."""
EACH_S = 10.0

OnWaiting = Callable[[QueuePosition, float | None], object]
"""A callback that receives the queue position and, if known, the typical wait in seconds."""


class _ActiveCheckout:
    """A checkout call in progress, tracked in order to find its entry in the server's queue."""

    def __init__(self, features: Iterable[str], alternatives: Sequence[str] | None) -> None:
        # The checkout rejects invalid alternatives, with a better message than unpacking would.
        others = alternatives if isinstance(alternatives, Sequence) else ()
        self.features = [*features, *others]
        self.needs_all = not others


_active_checkouts: WeakKeyDictionary[AsyncAdminMethods, list[_ActiveCheckout]] = WeakKeyDictionary()
"""The checkouts in progress for each client, oldest first. Servers list them in the same order."""


@contextmanager
def report_queue_position(
    pool: AsyncAdminMethods,
    features: Iterable[str],
    on_waiting: OnWaiting | None,
    alternatives: Sequence[str] | None = None,
) -> Iterator[None]:
    """Call `on_waiting` whenever a checkout's queue position or wait reason changes.

    Reporting lasts for the duration of the context. A request for several features reports the
    position that is furthest from the front, and one with `alternatives` the nearest.
    """
    waits = _active_checkouts.setdefault(pool, [])
    wait = _ActiveCheckout(features, alternatives)
    waits.append(wait)
    telling = (
        asyncio.create_task(_poll_queue_position(pool, wait, on_waiting)) if on_waiting else None
    )
    try:
        yield
    finally:
        waits.remove(wait)
        if telling is not None:
            telling.cancel()


async def _poll_queue_position(
    pool: AsyncAdminMethods, wait: _ActiveCheckout, on_waiting: OnWaiting
) -> None:
    told = None
    pause_s = FIRST_S
    while True:
        await asyncio.sleep(pause_s)
        pause_s = EACH_S
        try:
            found = [await _fetch_queue_position(pool, wait, feature) for feature in wait.features]
            if not any(place for place, _ in found) and pool._may_list_parent():
                with only_at(site=False):
                    found = [await _fetch_queue_position(pool, wait, f) for f in wait.features]
        except LicraftError:
            continue  # No server responded.
        queued = [each for each in found if each[0]]
        if not queued:
            continue
        place, usual_s = (max if wait.needs_all else min)(queued, key=lambda each: each[0])
        if told != (place, place.reason, place.ahead):
            told = place, place.reason, place.ahead
            on_waiting(place, usual_s)


async def _fetch_queue_position(
    pool: AsyncAdminMethods, wait: _ActiveCheckout, feature: str
) -> tuple[QueuePosition, float | None]:
    """Return the position in one feature's queue (0 if not queued) and the typical wait there."""
    listing = await pool.queue(feature, pool.info.id)
    before = [each for each in _active_checkouts[pool] if feature in each.features].index(wait)
    # A request for a product stands in the queue of each feature that can pay for it.
    queues: dict[str, list[QueuedView]] = {}
    for each in listing.waiting:
        if (each.product or each).feature == feature:
            queues.setdefault(each.feature, []).append(each)
    entries = [queue[before] for queue in queues.values() if before < len(queue)]
    if not entries:
        return QueuePosition(0), None
    own = min(entries, key=lambda each: each.place)
    usual_s = listing.usual.get(feature, listing.usual.get(own.feature))
    if own.reason in NON_COMPETING_REASONS:
        usual_s = None
    return QueuePosition(own.place, own.reason, own.ahead), usual_s
