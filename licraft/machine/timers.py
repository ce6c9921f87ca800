"""Waits that end together, so that a process with nothing to do is woken once for all of them.

On an idle machine a wake-up costs a process more than the work that usually follows.
"""

from __future__ import annotations

import asyncio


def until_next(period_s: float) -> float:
    """Seconds until the event loop's clock shows the next multiple of `period_s`."""
    return period_s - asyncio.get_running_loop().time() % period_s
