"""Dispatch of application callbacks and log records, so that they never block the client.

Callbacks and log handlers may raise exceptions, wait for a GUI dialog, or call the client. The
thread that sends a `Client`'s heartbeats therefore never runs them. It passes them to a
`CallbackDispatcher`, which runs them in order, each in the `contextvars` context of its checkout.
`AsyncClient` runs them on the application's event loop instead.

All client modules log through `log` for the same reason.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import warnings
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial

SLOW_CALLBACK_S = 0.5
"""How long a callback may run before the next one starts in parallel.

A callback can keep a dialog open for hours. This timeout shrinks as the queue grows.
"""
MAX_CALLBACK_THREADS = 100
"""The maximum number of callbacks that run concurrently."""
CALLBACK_SHUTDOWN_TIMEOUT_S = 30.0
"""How long closing a client waits for running callbacks, which may be saving the user's work."""

CallbackRunner = Callable[[Callable[[], object]], object]
"""An application-supplied function that runs a callback now or later, such as in a GUI thread."""

_current_dispatcher: ContextVar[CallbackDispatcher | None] = ContextVar(
    "licraft_teller", default=None
)
"""The dispatcher of the client that the current code is working for."""
_calling_dispatcher: ContextVar[CallbackDispatcher | None] = ContextVar(
    "licraft_told_by", default=None
)
"""The dispatcher that invoked the currently running application callback."""
_warning_registries: dict[str, dict[str | tuple[str, type[Warning], int], int]] = {}
"""The `warnings` registry of each file, which records the warnings that were already shown."""


class CallbackDispatcher:
    """Runs callbacks one at a time in a dedicated thread, with a second thread on standby.

    The standby thread takes over if a callback is slow. Both threads start immediately, because
    there may not be enough memory to start one later.
    """

    def __init__(self, call: CallbackRunner | None = None) -> None:
        """Start the threads that run callbacks.

        By default, callbacks run in these threads. If the application supplies the function `call`,
        each callback is passed to `call` instead, which can then run the callback elsewhere, such
        as in a GUI's main thread.
        """
        self._runner = call or _run_callback_directly
        self._queue: deque[Callable[[], object]] = deque()
        # Released when a callback is queued. Releasing never blocks, even if threads are greenlets.
        self._wake = threading.Lock()
        self._ending = False
        self._dequeue_lock = threading.Lock()
        self._running_lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._start_thread()
        self._start_thread()

    def dispatch(
        self, function: Callable[..., object], *args: object, context: Context | None = None
    ) -> None:
        """Queue an application callback. This never blocks, so it is safe to call from anywhere."""
        context = Context() if context is None else context.copy()
        self.enqueue_internal_function(
            partial(self._runner, partial(context.run, self._invoke_callback, function, *args))
        )

    def enqueue_internal_function(self, function: Callable[[], object]) -> None:
        """Queue one of the client library's own functions to run in a callback thread.

        Use this for functions that may block on application code, such as a log handler.
        """
        self._queue.append(function)
        self._wake_worker()

    def request_shutdown(self) -> None:
        """Make the threads exit once all queued callbacks have run."""
        self._ending = True
        self._wake_worker()

    def shut_down_and_wait(self, within_s: float) -> bool:
        """Stop the callback threads, and return whether they exited within `within_s`.

        A callback that calls this method would wait for its own thread to exit, so it gets True
        immediately. The same applies to the application's function for dispatching callbacks
        (`Client(call=...)`).
        """
        self.request_shutdown()
        if _calling_dispatcher.get() is self or threading.current_thread() in self._threads:
            return True
        until_s = time.monotonic() + within_s
        # A slow callback causes another thread to start, also during this wait.
        while running := [thread for thread in list(self._threads) if thread.is_alive()]:
            if (left_s := until_s - time.monotonic()) <= 0:
                return False
            running[0].join(left_s)
        return True

    def route_logging_through_dispatcher(self) -> None:
        """Route log records and warnings in the current context through this dispatcher."""
        _current_dispatcher.set(self)

    def _start_thread(self) -> None:
        thread = threading.Thread(target=self._run_worker, name="licraft-on-lost", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _run_worker(self) -> None:
        while True:
            with self._dequeue_lock:
                callback = self._wait_for_next_callback()
                if callback is None:
                    return
                late = not self._running_lock.acquire(
                    timeout=SLOW_CALLBACK_S / (1 + len(self._queue))
                )
                if late:
                    self._running_lock = threading.Lock()
                    self._running_lock.acquire()
                free = self._running_lock
            if late and len(self._threads) < MAX_CALLBACK_THREADS:
                with suppress(RuntimeError, MemoryError):
                    self._start_thread()
            try:
                callback()
            except BaseException as error:  # noqa: BLE001  # Report it and continue.
                report_callback_error(error)
            finally:
                free.release()
            if free is not self._running_lock and self._dequeue_lock.locked():
                self._threads.remove(threading.current_thread())
                return  # This callback was slow, and other threads have taken over.

    def _wait_for_next_callback(self) -> Callable[[], object] | None:
        """Block until a callback is queued and return it. Return None once shut down and
        drained.
        """
        while not self._queue:
            if self._ending:
                self._wake_worker()  # wake the other thread too
                return None
            self._wake.acquire()
        return self._queue.popleft()

    def _wake_worker(self) -> None:
        with suppress(RuntimeError):  # The lock is already released.
            self._wake.release()

    def _invoke_callback(self, function: Callable[..., object], *args: object) -> None:
        _calling_dispatcher.set(self)
        function(*args)


def warn_at_call_site(text: str, category: type[Warning], call_site: tuple[str, int]) -> None:
    """Issue a Python warning about a likely bug in the application.

    The warning is attributed to `call_site`, a file and line in the application's source. With the
    default warning filters, it is shown once for each line.
    """
    shown = _warning_registries.setdefault(call_site[0], {})
    show = partial(warnings.warn_explicit, text, category, *call_site, registry=shown)
    teller = _current_dispatcher.get()
    if teller is None:
        show()
    else:
        teller.dispatch(show)


def call_and_report_errors(function: Callable[..., object], *args: object) -> None:
    """Call an application function, and report any exception instead of propagating it."""
    try:
        function(*args)
    except Exception as error:  # noqa: BLE001  # The client must keep running.
        report_callback_error(error)


def _run_callback_directly(function: Callable[[], object]) -> None:
    try:
        function()
    except SystemExit:
        text = (
            "sys.exit() in a callback exits only the callback thread, not the program: call "
            "it from the main thread"
        )
        raise RuntimeError(text) from None


def report_callback_error(error: BaseException) -> None:
    """Report an exception that an application callback raised.

    It goes to the event loop's handler or, without a loop, to `threading.excepthook`.
    """
    with suppress(Exception):  # Reporting can fail too, e.g. in a closed GUI's log handler.
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            kind = type(error)
            trace = error.__traceback__
            thread = threading.current_thread()
            threading.excepthook(threading.ExceptHookArgs((kind, error, trace, thread)))
        else:
            message = "an application callback raised an exception"
            loop.call_exception_handler({"message": message, "exception": error})


def make_clean_context() -> Context:
    """Return a `contextvars` context that has none of the application's variables.

    It is used for work that does not belong to a single checkout.
    """
    context = Context()
    context.run(_current_dispatcher.set, _current_dispatcher.get())
    return context


class DispatchingLogger:
    """A logger wrapper that keeps slow log handlers from delaying the client's heartbeats.

    If the current context has a `CallbackDispatcher`, records are emitted in its callback thread.
    """

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    def info(self, text: str, *args: object, context: Context | None = None) -> None:
        """Log at INFO level, in the given checkout's `contextvars` context."""
        self._log(logging.INFO, text, args, context)

    def warning(self, text: str, *args: object, context: Context | None = None) -> None:
        """Log at WARNING level, in the given checkout's `contextvars` context."""
        self._log(logging.WARNING, text, args, context)

    def _log(
        self, level: int, text: str, args: tuple[object, ...], context: Context | None
    ) -> None:
        teller = _current_dispatcher.get()
        if teller is not None:
            teller.dispatch(self._logger.log, level, text, *args, context=context)
        else:
            run = Context().run if context is None else context.copy().run
            call_and_report_errors(run, self._logger.log, level, text, *args)


log = DispatchingLogger("licraft.client")
