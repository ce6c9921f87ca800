"""Waiting for several tasks at once, in a program that may keep its event loop busy."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable, Iterator, Sequence
from typing import Any, TypeVar

T = TypeVar("T")

LAG_S, MAX_LAGS = 0.1, 3
"""A timer that is later than `LAG_S` was held up by this program. This excuses `MAX_LAGS` times."""


async def any_within(tasks: Sequence[asyncio.Future[Any]], wait_s: float | None) -> bool:
    """Wait until one of the tasks is done; return False if none is after `wait_s`.

    If the program has kept its event loop busy, the time may be over while an answer has arrived
    and is not read yet. Then the tasks get a little more time.
    """
    loop = asyncio.get_running_loop()
    done: set[asyncio.Future[Any]] = set()
    for _ in range(1 + MAX_LAGS):
        began_s = loop.time()
        done, _left = await asyncio.wait(tasks, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
        if done or wait_s is None or loop.time() < began_s + wait_s + LAG_S:
            break
        wait_s = LAG_S
    return bool(done)


async def end(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel the tasks that still run, and wait for their end."""
    left = [task for task in tasks if not task.done()]
    for task in left:
        task.cancel()
    if left:
        await asyncio.gather(*left, return_exceptions=True)


async def first_of(
    tries: Iterator[Coroutine[Any, Any, T | None]], pause_s: float | None
) -> T | None:
    """Return the first result that is not None, or None if no try has one.

    The next try begins when one has failed, or after `pause_s` beside the tries that still run;
    None has each wait for the one before.
    """
    running: list[asyncio.Task[T | None]] = []
    more = True
    try:
        while True:
            following = next(tries, None) if more else None
            more = following is not None
            if following is not None:
                running.append(asyncio.create_task(following))
            if not running:
                return None
            await any_within(running, pause_s if more else None)
            for task in [task for task in running if task.done()]:
                running.remove(task)
                if (result := task.result()) is not None:
                    return result
    finally:
        await end(running)
