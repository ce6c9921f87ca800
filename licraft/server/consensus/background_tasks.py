"""Schedules the periodic work of a server and owns its background tasks."""

import asyncio
import math
from collections.abc import Coroutine, Hashable
from typing import Any

from licraft.system.task_error_logging import log_task_failure


class IntervalTimer:
    """Limits a job to one run per interval.

    It has no timer of its own. Components poll it from `tick`, so that jobs run in a fixed order,
    which keeps seeded simulations reproducible.
    """

    def __init__(self, interval_s: float, due_s: float = -math.inf) -> None:
        self._interval_s = interval_s
        self.due_s = due_s
        """The earliest time of the next run. Assign to it to run the job sooner or later."""

    def start_if_due(self, now_s: float) -> bool:
        """Return whether the job is due, and if so, schedule the next run."""
        if now_s < self.due_s:
            return False
        self.due_s = now_s + self._interval_s
        return True


class BackgroundTasks:
    """The tasks of a server that no caller awaits. Their errors are logged."""

    def __init__(self) -> None:
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}
        self._detached: set[asyncio.Task[None]] = set()

    def start[T](self, coroutine: Coroutine[Any, Any, T], key: Hashable = None) -> asyncio.Task[T]:
        """Start a task that is cancelled when the server stops.

        A `key` names the task for `is_running` and `cancel`. It must not belong to a running task.
        """
        task = log_task_failure(asyncio.create_task(coroutine))
        name = task if key is None else key
        self._tasks[name] = task

        def forget(_: object) -> None:
            if self._tasks.get(name) is task:  # The key may have been reused already.
                del self._tasks[name]

        task.add_done_callback(forget)
        return task

    def start_detached(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a short task that may still finish while the server stops."""
        task = log_task_failure(asyncio.create_task(coroutine))
        self._detached.add(task)
        task.add_done_callback(self._detached.discard)
        return task

    def is_running(self, key: Hashable) -> bool:
        """Return whether the task with this key has been started and has not finished."""
        return key in self._tasks and not self._tasks[key].done()

    def cancel(self, key: Hashable) -> None:
        """Cancel the task with this key, if there is one."""
        if key in self._tasks:
            self._tasks[key].cancel()

    def cancel_all(self) -> None:
        """Cancel all tasks except the detached ones."""
        for task in self._tasks.values():
            task.cancel()
