"""Call the program's functions and log handlers, so that nothing of the client waits for them.

They may raise, wait for a window, and call the client. The thread that sends a `Client`'s
heartbeats therefore calls none of them: it hands them to the client's `Teller`, which calls them in
order, each in the context of the checkout that it is about. `AsyncClient` works on the program's
event loop, and calls them there.

The client's modules log by `log`.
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

PATIENCE_S = 0.5
"""How long one call may take before the next begins beside it: a dialog may be open for hours.

The more calls wait, the shorter.
"""
MOST = 100
"""How many calls may run at the same time."""
SAVING_S = 30.0
"""How long a client that is closed waits for functions of the program: they may save work."""

Call = Callable[[Callable[[], object]], object]
"""Runs a function, now or later: in the thread of a program's window, for example."""

_here: ContextVar[Teller | None] = ContextVar("licraft_teller", default=None)
"""The teller of the client whose work this is."""
_told_by: ContextVar[Teller | None] = ContextVar("licraft_told_by", default=None)
"""The teller that has called the program's function that runs now."""
_shown: dict[str, dict[str | tuple[str, type[Warning], int], int]] = {}
"""The warnings that were shown for each file, as Python notes them."""


class Teller:
    """Calls functions one after the other, in a thread of its own; a second one stands by.

    The second thread takes over from a call that takes long. Both are started at once: later
    there may be no memory for a thread.
    """

    def __init__(self, call: Call | None = None) -> None:
        """With `call`, the program's own way to run a function is used."""
        self._call = call or _run
        self._news: deque[Callable[[], object]] = deque()
        # Released when there is news: that waits for nothing, also where threads are greenlets.
        self._wake = threading.Lock()
        self._ending = False
        self._turn = threading.Lock()
        self._free = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._start()
        self._start()

    def tell(
        self, function: Callable[..., object], *about: object, context: Context | None = None
    ) -> None:
        """Have a function called soon. It waits for nothing, so it may be used anywhere."""
        context = Context() if context is None else context.copy()
        self.hand_over(partial(self._call, partial(context.run, self._within, function, *about)))

    def hand_over(self, function: Callable[[], object]) -> None:
        """Have a function of the client run in this thread, since it may wait for the program."""
        self._news.append(function)
        self._wake_up()

    def end(self) -> None:
        """End when all that was told has been called."""
        self._ending = True
        self._wake_up()

    def finish(self, within_s: float) -> bool:
        """End, and wait for that; return whether it took no longer than `within_s`.

        A function that was told does not wait for itself, nor does the program's own `call`.
        """
        self.end()
        if _told_by.get() is self or threading.current_thread() in self._threads:
            return True
        until_s = time.monotonic() + within_s
        for thread in list(self._threads):
            thread.join(max(0.0, until_s - time.monotonic()))
        return not any(thread.is_alive() for thread in self._threads)

    def use(self) -> None:
        """Log by this teller from here on, in this context."""
        _here.set(self)

    def _start(self) -> None:
        # The name is the one that programs know from earlier releases.
        thread = threading.Thread(target=self._run, name="licraft-on-lost", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _run(self) -> None:
        while True:
            with self._turn:
                news = self._next()
                if news is None:
                    return
                late = not self._free.acquire(timeout=PATIENCE_S / (1 + len(self._news)))
                if late:
                    self._free = threading.Lock()
                    self._free.acquire()
                free = self._free
            if late and len(self._threads) < MOST:
                with suppress(RuntimeError, MemoryError):
                    self._start()
            try:
                news()
            except BaseException as error:  # noqa: BLE001  # as `guarded`
                report(error)
            finally:
                free.release()
            if free is not self._free and self._turn.locked():
                self._threads.remove(threading.current_thread())
                return  # The next call did not wait for this one, and other threads go on.

    def _next(self) -> Callable[[], object] | None:
        """The next call, or None at the end, which is when all has been called."""
        while not self._news:
            if self._ending:
                self._wake_up()  # the other thread
                return None
            self._wake.acquire()
        return self._news.popleft()

    def _wake_up(self) -> None:
        with suppress(RuntimeError):  # It is awake already.
            self._wake.release()

    def _within(self, function: Callable[..., object], *about: object) -> None:
        _told_by.set(self)
        function(*about)


def warn(text: str, category: type[Warning], place: tuple[str, int]) -> None:
    """Warn of a likely mistake in the program, at the line that made it: once for each, usually."""
    shown = _shown.setdefault(place[0], {})
    show = partial(warnings.warn_explicit, text, category, *place, registry=shown)
    teller = _here.get()
    if teller is None:
        show()
    else:
        teller.tell(show)


def guarded(function: Callable[..., object], *about: object) -> None:
    """Call a function of the program, and report its exception."""
    try:
        function(*about)
    except Exception as error:  # noqa: BLE001  # The client goes on.
        report(error)


def _run(function: Callable[[], object]) -> None:
    try:
        function()
    except SystemExit:
        text = "sys.exit() ends this thread only, not the program: have the main thread call it"
        raise RuntimeError(text) from None


def report(error: BaseException) -> None:
    """Report an error of the program, to the event loop or else to `threading.excepthook`."""
    with suppress(Exception):  # It may fail once more, as a log handler of a closed window does.
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            kind, trace, thread = type(error), error.__traceback__, threading.current_thread()
            threading.excepthook(threading.ExceptHookArgs((kind, error, trace, thread)))
        else:
            message = "a function of the program failed"
            loop.call_exception_handler({"message": message, "exception": error})


def apart() -> Context:
    """A context without anything of the program, for work that is not about one checkout."""
    context = Context()
    context.run(_here.set, _here.get())
    return context


class Log:
    """Logs as a `logging.Logger` does, by the teller if there is one."""

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    def info(self, text: str, *about: object, context: Context | None = None) -> None:
        """Log an information, in the context of the checkout that it is about."""
        self._log(logging.INFO, text, about, context)

    def warning(self, text: str, *about: object, context: Context | None = None) -> None:
        """Log a warning, in the context of the checkout that it is about."""
        self._log(logging.WARNING, text, about, context)

    def _log(
        self, level: int, text: str, about: tuple[object, ...], context: Context | None
    ) -> None:
        teller = _here.get()
        if teller is not None:
            teller.tell(self._logger.log, level, text, *about, context=context)
        else:
            run = Context().run if context is None else context.copy().run
            guarded(run, self._logger.log, level, text, *about)


log = Log("licraft.client")
