"""asyncio helpers for waiting on, racing and canceling tasks.

Their timeouts allow for an application that briefly blocks the event loop.
"""

from __future__ import annotations

import asyncio
import queue
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

LAG_S, MAX_LAGS = 0.1, 3
"""If event-loop lag delays a timeout by over `LAG_S`, it is extended, up to `MAX_LAGS` times."""


async def wait_for_any_task(tasks: Sequence[asyncio.Future[Any]], wait_s: float | None) -> bool:
    """Wait until any of the tasks is done, and return False if none is done after `wait_s`.

    If the application blocked the event loop, the timeout can expire while a response has arrived
    but has not been read yet. In that case the timeout is extended briefly.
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


async def run_in_thread(function: Callable[..., T], *args: object) -> T:
    """Like `asyncio.to_thread`, but run `function` here if no thread is available.

    Python shuts executors down when the main thread exits, even if other threads keep working.
    """
    call = partial(copy_context().run, function, *args)
    if queue.SimpleQueue.__module__.startswith("gevent"):
        return call()  # An executor's threads are greenlets too, or else hang on gevent's queue.
    try:
        result = asyncio.get_running_loop().run_in_executor(None, call)
    except RuntimeError:
        return call()
    return await result


async def end(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel the tasks that are still running, and wait for them to finish."""
    left = [task for task in tasks if not task.done()]
    for task in left:
        task.cancel()
    if left:
        await asyncio.gather(*left, return_exceptions=True)


async def race_for_first_result(
    tries: Iterator[Coroutine[Any, Any, T | None]], pause_s: float | None
) -> T | None:
    """Run the coroutines in `tries` with staggered starts, and return the first non-None result.

    The next coroutine starts when one returns None, or in parallel after `pause_s`. If `pause_s` is
    None, they run one at a time. Return None if no coroutine produces a result.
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
            await wait_for_any_task(running, pause_s if more else None)
            for task in [task for task in running if task.done()]:
                running.remove(task)
                if (result := task.result()) is not None:
                    return result
    finally:
        await end(running)
