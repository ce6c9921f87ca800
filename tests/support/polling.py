"""Polling for a condition in real time. Timeouts only guard against a hang."""

import asyncio
import time
from collections.abc import Callable
from typing import Literal, TypeVar

T = TypeVar("T")

TIMEOUT_S = 30.0
_LONGEST_PAUSE_S = 0.2


def wait_for(
    condition: Callable[[], T | Literal[False]],
    within_s: float = TIMEOUT_S,
    what: str = "the condition is true",
    *,
    poll_s: float = 0.02,
) -> T:
    """Poll `condition` and return its first true value. Raise AssertionError after `within_s`.

    The pauses are short at first, and grow to `poll_s`. In a long wait they grow further, to a
    tenth of its time, because most conditions send requests.
    """
    started_s = time.monotonic()
    pause_s = poll_s / 4
    while True:
        # Read the clock first, so that a process that was stalled looks once more.
        waited_s = time.monotonic() - started_s
        if value := condition():
            return value
        assert waited_s <= within_s, f"not within {within_s:g} s: {what}; last: {value!r}"
        time.sleep(pause_s)
        pause_s = max(min(poll_s, 1.2 * pause_s), min(waited_s / 10, _LONGEST_PAUSE_S))


async def until(condition: Callable[[], object], within_s: float = TIMEOUT_S) -> None:
    """Like `wait_for`, but let the event loop run."""
    deadline_s = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < deadline_s, f"the condition did not come true in {within_s:g} s"
        await asyncio.sleep(0.005)
