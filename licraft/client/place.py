"""Tells a program its place in the queue of its feature."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Optional
from weakref import WeakKeyDictionary

from licraft.client.administration import AsyncPoolCalls
from licraft.errors import LicraftError
from licraft.monitoring.queue import HELD_BACK, QueuePlace

FIRST_S = 1.0
"""A program that is served sooner is not told its place."""
EACH_S = 10.0

OnWaiting = Callable[[QueuePlace, Optional[float]], object]
"""A function for the place, and for how long people have usually waited, if that is known."""


class _Wait:
    """One checkout of a client, from its beginning to its end."""

    def __init__(self, features: Iterable[str]) -> None:
        self.features = list(features)


_waits: WeakKeyDictionary[AsyncPoolCalls, list[_Wait]] = WeakKeyDictionary()
"""The checkouts of each client, the oldest first: servers list them in this order too."""


@contextmanager
def place_told(
    pool: AsyncPoolCalls, features: Iterable[str], on_waiting: OnWaiting | None
) -> Iterator[None]:
    """Within this, have `on_waiting` called whenever the place in the queue or its reason changes.

    For several features it is the place in the queue where the request is furthest back.
    """
    waits, wait = _waits.setdefault(pool, []), _Wait(features)
    waits.append(wait)
    telling = asyncio.create_task(_tell(pool, wait, on_waiting)) if on_waiting else None
    try:
        yield
    finally:
        waits.remove(wait)
        if telling is not None:
            telling.cancel()


async def _tell(pool: AsyncPoolCalls, wait: _Wait, on_waiting: OnWaiting) -> None:
    told, pause_s = None, FIRST_S
    while True:
        await asyncio.sleep(pause_s)
        pause_s = EACH_S
        try:
            found = [await _place(pool, wait, feature) for feature in wait.features]
        except LicraftError:
            continue  # No server answers, or one of version 0.1, which does not know.
        place, usual_s = max(found, key=lambda each: each[0])
        if place and told != (place, place.reason, place.ahead):
            told = place, place.reason, place.ahead
            on_waiting(place, usual_s)


async def _place(
    pool: AsyncPoolCalls, wait: _Wait, feature: str
) -> tuple[QueuePlace, float | None]:
    """The place in one feature's queue, 0 for none, and the usual waiting time there."""
    found = await pool.queue(feature, pool.info.id)
    before = [each for each in _waits[pool] if feature in each.features].index(wait)
    if before >= len(found.waiting):
        return QueuePlace(0), None
    own = found.waiting[before]
    usual_s = None if own.reason in HELD_BACK else found.usual.get(feature)
    return QueuePlace(own.place, own.reason, own.ahead), usual_s
