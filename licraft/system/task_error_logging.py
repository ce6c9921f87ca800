"""Logging of exceptions from background asyncio tasks."""

import asyncio
import ssl
from typing import Any

from licraft.util.portable.accepting import is_lost_windows_connection


def log_task_failure[T](task: asyncio.Task[T]) -> asyncio.Task[T]:
    """Log the exception of a task that nobody awaits as soon as it fails, and return the task.

    asyncio itself logs it only when the task is garbage collected, which never happens while the
    task is referenced.
    """
    task.add_done_callback(_log_error)
    return task


def _log_error(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        context = {"message": "a background task failed", "exception": error, "task": task}
        task.get_loop().call_exception_handler(context)


def log_loop_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an exception that reaches the event loop, unless it is from an abandoned connection.

    If `create_connection` times out just as its TLS handshake fails, uvloop never reads the
    handshake's future. The caller has already handled the timeout. On Windows, asyncio reports
    many of the connections that clients reset.
    """
    if is_lost_windows_connection(context.get("exception")):
        return
    future = context.get("future")
    is_bare_future = future is not None and not isinstance(future, asyncio.Task)
    is_from_connection = isinstance(context.get("exception"), ConnectionError | ssl.SSLError)
    if not (is_bare_future and is_from_connection):
        loop.default_exception_handler(context)
