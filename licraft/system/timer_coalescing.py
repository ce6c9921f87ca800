"""Timer coalescing, so that an idle process wakes up once for all its periodic tasks.

On an idle machine, waking up costs more than the work that usually follows.
"""

import asyncio


def seconds_until_next_period(period_s: float) -> float:
    """Return the seconds until the event loop's clock reaches the next multiple of `period_s`."""
    return period_s - asyncio.get_running_loop().time() % period_s
