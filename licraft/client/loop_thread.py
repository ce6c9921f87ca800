"""The background thread of a `Client`. It runs an `AsyncClient`, but never application callbacks.

The garbage collector can run in this thread, and with it the application's finalizers. A finalizer
may check in a seat, which does not block. Any other client call raises an error, because it would
deadlock.

An application thread can be interrupted at any point by a signal handler that calls the client
again. Neither thread therefore ever waits for a lock that the other holds while working. Calls are
submitted with `call_soon_threadsafe`, and the caller blocks on a lock that is released when the
result is ready.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Generic, TypeVar

from licraft.client.argument_validation import CallSite
from licraft.client.async_client import AsyncClient
from licraft.client.callbacks import (
    CALLBACK_SHUTDOWN_TIMEOUT_S,
    CallbackDispatcher,
    CallbackRunner,
    log,
    warn_at_call_site,
)
from licraft.client.clock import ForwardOnlyClock
from licraft.client.tasks import end
from licraft.errors import ClientError, LicraftError

T = TypeVar("T")

Work = Callable[[AsyncClient], Coroutine[Any, Any, T]]
Undo = Callable[[AsyncClient, T], Coroutine[Any, Any, object]] | None
"""A function that rolls back the result of an interrupted call, which the caller never receives."""

_INTERRUPT_POLL_S = 0.2

# Bypass the application's event loop policy, which may create a GUI event loop.
if sys.platform == "win32":
    _PlatformLoop = asyncio.ProactorEventLoop
else:
    _PlatformLoop = asyncio.SelectorEventLoop


class _ForwardOnlyEventLoop(_PlatformLoop):
    """An event loop whose timers still fire if the machine's clock goes backward."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._forward_clock = ForwardOnlyClock(clock)
        super().__init__()
        self.set_debug(False)  # Debug mode would run log handlers in this thread.

    def time(self) -> float:
        """Return the time in seconds that timers are scheduled against."""
        return self._forward_clock()


class SubmittedCall(Generic[T]):
    """A call that an application thread submitted to the loop thread, together with its result.

    `done` is called when the result is ready or will never arrive. If `done` is omitted, the caller
    can block in `wait`.
    """

    def __init__(
        self, work: Work[T], undo: Undo[T] = None, done: Callable[[], object] | None = None
    ) -> None:
        self.work = work
        self.undo = undo
        self.begun = self.given_up = False
        self.task: asyncio.Task[None] | None = None
        """The running task. Cleared on completion, so it is never finalized in an application
        thread.
        """
        self.results: list[T] = []
        self.error: Exception | None = None
        self._pending_lock = threading.Lock()
        self._pending_lock.acquire()
        self.done = done or self._pending_lock.release

    def wait(self) -> None:
        """Block until the call has completed."""
        if sys.platform == "win32":
            # There, Python handles Ctrl-C only between waits.
            while not self._pending_lock.acquire(timeout=_INTERRUPT_POLL_S):
                pass
        else:
            self._pending_lock.acquire()

    def result(self) -> T:
        """Return the result of the call, or raise its exception."""
        if isinstance(self.error, LicraftError):
            # Show the traceback of the application's call, not that of the loop thread.
            raise self.error.with_traceback(None) from self.error.__cause__
        if self.error is not None:
            raise self.error
        if not self.results:
            raise ClientError("this client was closed during the call", "closed")
        return self.results[0]


class LoopThread:
    """A daemon thread that runs one `AsyncClient` on a private event loop.

    The event loop and the callback dispatcher are created inside this thread. Python runs signal
    handlers only in the main thread, so no handler can interrupt their creation.
    """

    loop: _ForwardOnlyEventLoop
    dispatcher: CallbackDispatcher

    def __init__(
        self, connect: Callable[[], AsyncClient], call: CallbackRunner | None = None
    ) -> None:
        self.client = connect()
        self._stop_requested = False
        self._pending_calls: set[SubmittedCall[Any]] = set()
        self._error: Exception | None = None
        begun = threading.Lock()
        begun.acquire()
        try:
            self._thread = threading.Thread(
                target=self._thread_main, args=(call, begun), name="licraft-client", daemon=True
            )
            self._thread.start()
            begun.acquire()
            if self._error is not None:
                raise self._error
        except BaseException as error:
            self.request_stop()
            if type(error) is RuntimeError:
                raise _build_no_thread_error(error) from error
            raise

    def run_and_wait(self, work: Work[T], undo: Undo[T] = None) -> T:
        """Run `work` in the loop thread and wait for its result.

        If the wait is interrupted, cancel the work and roll back its result with `undo`. Raises
        ClientError if the thread has exited.
        """
        asked = SubmittedCall(work, undo)
        try:
            self.submit(asked)
            asked.wait()
            return asked.result()
        except BaseException:
            self.cancel_call(asked)
            raise

    def run_to_completion(self, work: Work[T]) -> T | None:
        """Run `work` in the loop thread, and let it finish even if the caller is interrupted.

        Normally this waits for the result and returns it. If the caller is itself in a client's
        loop thread, as a finalizer may be, waiting could deadlock, so None is returned immediately.
        """
        asked = SubmittedCall(work)
        try:
            self.submit(asked)
            if is_in_loop_thread():
                return None
            asked.wait()
            return asked.result()
        except BaseException:
            self._call_soon(self._start_submitted_call, asked)
            raise

    def submit(self, call: SubmittedCall[Any]) -> None:
        """Schedule a call in the client's loop thread, without waiting for its result.

        Raises ClientError if the thread has exited.
        """
        self._pending_calls.add(call)
        try:
            self.loop.call_soon_threadsafe(self._start_submitted_call, call)
        except RuntimeError:
            self._pending_calls.discard(call)
            raise ClientError("this client is closed", "closed") from None

    def cancel_call(self, call: SubmittedCall[Any]) -> None:
        """Cancel a call that was submitted to the loop thread and is no longer wanted.

        If the call has already produced a result, such as a granted seat, that result is undone.
        """
        self._call_soon(self._cancel_or_roll_back_call, call)

    def close_unreferenced_client(self, name: str, call_site: CallSite) -> None:
        """Close a client that the application dropped without closing it."""
        self._call_soon(self._warn_unclosed_and_stop, name, call_site)

    def stop(self, timeout_s: float) -> None:
        """Close the client, and wait up to `timeout_s` for the thread to exit.

        Then wait for the application's running callbacks to finish.
        """
        self.request_stop()
        if is_in_loop_thread():
            return
        self._thread.join(timeout_s)
        if self._thread.is_alive():
            log.warning("the client's thread did not exit within %.1f s", timeout_s)
        if not self.dispatcher.shut_down_and_wait(CALLBACK_SHUTDOWN_TIMEOUT_S):
            log.warning(
                "a seat callback is still running after %.0f s", CALLBACK_SHUTDOWN_TIMEOUT_S
            )

    def request_stop(self) -> None:
        """Ask the thread to close the client and exit, without waiting for it."""
        self._stop_requested = True
        self._call_soon(self._resolve_stop_future)

    def _call_soon(self, function: Callable[..., object], *args: object) -> None:
        # The loop may be closed already, or the caller was interrupted before the loop existed.
        with suppress(RuntimeError, AttributeError):
            self.loop.call_soon_threadsafe(function, *args)

    def _thread_main(self, call: CallbackRunner | None, begun: threading.Lock) -> None:
        running_threads[threading.get_ident()] = self
        try:
            loop = _ForwardOnlyEventLoop()
            loop.set_exception_handler(self._handle_loop_exception)
            self.dispatcher = self.client._dispatcher = CallbackDispatcher(call)
        except (OSError, RuntimeError, MemoryError) as error:  # out of descriptors or threads
            del running_threads[threading.get_ident()]
            self._error = error
            begun.release()
            return
        self.loop, self._ending = loop, loop.create_future()
        begun.release()
        try:
            loop.run_until_complete(self._run_until_stopped())
        finally:
            loop.close()
            running_threads.pop(threading.get_ident(), None)
            for asked in list(self._pending_calls):
                asked.done()
            self.dispatcher.request_shutdown()

    async def _run_until_stopped(self) -> None:
        self.dispatcher.route_logging_through_dispatcher()
        if not self._stop_requested:
            await self._ending
        try:
            await self.client.aclose()
        finally:
            await end(asyncio.all_tasks() - {asyncio.current_task()})
            await asyncio.get_running_loop().shutdown_asyncgens()

    def _resolve_stop_future(self) -> None:
        if not self._ending.done():
            self._ending.set_result(None)

    def _warn_unclosed_and_stop(self, name: str, call_site: CallSite) -> None:
        self.dispatcher.route_logging_through_dispatcher()
        if self.client._has_checkouts():
            warn_at_call_site(f"{name} was never closed: use `with`", ResourceWarning, call_site)
        self._resolve_stop_future()

    def _start_submitted_call(self, call: SubmittedCall[T]) -> None:
        if not call.begun:
            call.begun = True
            self.dispatcher.route_logging_through_dispatcher()
            call.task = self.loop.create_task(self._execute_submitted_call(call))
            call.task.add_done_callback(lambda _: self._complete_submitted_call(call))

    async def _execute_submitted_call(self, call: SubmittedCall[T]) -> None:
        try:
            call.results.append(await call.work(self.client))
        except Exception as error:  # noqa: BLE001  # Re-raised in the caller.
            call.error = error

    def _complete_submitted_call(self, call: SubmittedCall[T]) -> None:
        self._pending_calls.discard(call)
        call.task = None
        call.done()
        if call.given_up:
            self._roll_back_result(call)

    def _cancel_or_roll_back_call(self, call: SubmittedCall[T]) -> None:
        call.given_up = True
        if call.task is not None:
            call.task.cancel()
        else:
            self._roll_back_result(call)

    def _roll_back_result(self, call: SubmittedCall[T]) -> None:
        """Undo the result of a call that its caller abandoned, such as a granted seat."""
        if (undo := call.undo) is not None and call.results:
            result = call.results.pop()
            undoing = SubmittedCall(lambda client: undo(client, result))
            self._pending_calls.add(undoing)
            self._start_submitted_call(undoing)

    def _handle_loop_exception(
        self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]
    ) -> None:
        self.dispatcher.dispatch(loop.default_exception_handler, context)


def _build_no_thread_error(error: RuntimeError) -> ClientError:
    """Explain why Python refused to start a thread, and what to do."""
    if "shutdown" in str(error):
        advice = "call client.start() before the main thread exits"
    elif "interpreter" in str(error):
        advice = "use the main interpreter"
    else:
        advice = "raise the process's limits on threads and memory"
    return ClientError(f"the client cannot start its threads ({error}): {advice}", "no_thread")


running_threads: dict[int, LoopThread] = {}
"""The live loop threads of this process, keyed by `threading.get_ident()`."""


def is_in_loop_thread() -> bool:
    """Return whether the caller is running in a client's loop thread.

    A blocking client call in that thread would deadlock.
    """
    return threading.get_ident() in running_threads
