"""Tells a program its place in the queue of its feature."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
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

    def __init__(self, feature: str) -> None:
        self.feature = feature


_waits: WeakKeyDictionary[AsyncPoolCalls, list[_Wait]] = WeakKeyDictionary()
"""The checkouts of each client, the oldest first: servers list them in this order too."""


@contextmanager
def place_told(pool: AsyncPoolCalls, feature: str, on_waiting: OnWaiting | None) -> Iterator[None]:
    """Within this, have `on_waiting` called with the place in the queue whenever it is another."""
    waits, wait = _waits.setdefault(pool, []), _Wait(feature)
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
            found = await pool.queue(wait.feature, pool.info.id)
        except LicraftError:
            continue  # No server answers, or one of version 0.1, which does not know.
        before = [each for each in _waits[pool] if each.feature == wait.feature].index(wait)
        now = [queued.place for queued in found.waiting[before : before + 1]]
        if now and now != [place]:
            (place,) = now
            on_waiting(place, found.usual.get(wait.feature))
