"""Blocking calls that may never return, such as reading from a network file system that hangs."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future


async def run_in_daemon_thread[**P, T](
    function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Call `function` in a new thread, and return its result.

    Unlike with `asyncio.to_thread`, a call that hangs does not keep the process from exiting.
    """
    result: Future[T] = Future()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(function(*args, **kwargs))
            except Exception as error:  # noqa: BLE001  # It is raised in the caller.
                result.set_exception(error)

    threading.Thread(target=run, name="licraft-files", daemon=True).start()
    return await asyncio.wrap_future(result)
