"""Makes the errors of background tasks visible."""

from __future__ import annotations

import asyncio
from typing import Any, TypeVar

_T = TypeVar("_T")


def log_failure(task: asyncio.Task[_T]) -> asyncio.Task[_T]:
    """Log the error of a task that nobody awaits; returns the task.

    asyncio does that only when the task is garbage collected, so never while it is referenced.
    """
    task.add_done_callback(_log_error)
    return task


def _log_error(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        context = {"message": "a background task failed", "exception": error, "task": task}
        task.get_loop().call_exception_handler(context)
