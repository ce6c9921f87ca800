"""Tells a program its place in the queue of its feature."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Optional
from weakref import WeakKeyDictionary

from licraft.client.administration import AsyncPoolCalls
from licraft.errors import LicraftError

FIRST_S = 1.0
"""A program that is served sooner is not told its place."""
EACH_S = 10.0

OnWaiting = Callable[[int, Optional[float]], object]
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
    """Within this, have `on_waiting` called with the place in the queue whenever it is another.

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
    place, pause_s = 0, FIRST_S
    while True:
        await asyncio.sleep(pause_s)
        pause_s = EACH_S
        try:
            found = [await _place(pool, wait, feature) for feature in wait.features]
        except LicraftError:
            continue  # No server answers, or one of version 0.1, which does not know.
        now, usual_s = max(found, key=lambda each: each[0])
        if now not in (0, place):
            place = now
            on_waiting(place, usual_s)


async def _place(pool: AsyncPoolCalls, wait: _Wait, feature: str) -> tuple[int, float | None]:
    """The place in one feature's queue, 0 for none, and the usual waiting time there."""
    found = await pool.queue(feature, pool.info.id)
    before = [each for each in _waits[pool] if feature in each.features].index(wait)
    place = found.waiting[before].place if before < len(found.waiting) else 0
    return place, found.usual.get(feature)
