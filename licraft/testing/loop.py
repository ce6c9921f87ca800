"""An event loop with virtual time, which skips ahead whenever all tasks are waiting.

Code that waits only for timers or its own tasks runs through hours in seconds, and does so
deterministically. The loop has no threads and no network: executor jobs run inline, and sockets
never become ready.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from contextvars import Context, copy_context
from typing import Any, TypeVar, TypeVarTuple, Unpack

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Call(asyncio.TimerHandle):
    """A cancellable scheduled callback, about three times as fast as asyncio's own handle."""

    __slots__ = ()
    _callback: Callable[..., object] | None
    _context: Context

    def __init__(
        self, when: float, callback: Callable[..., object], args: Any, context: Context | None
    ) -> None:
        self._when = when
        self._callback = callback
        self._args = args
        self._context = copy_context() if context is None else context
        self._cancelled = False

    def cancel(self) -> None:
        """Cancel the callback, so that the loop skips it."""
        self._cancelled = True
        self._callback = None
        self._args = ()


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop that advances its clock to the next timer instead of sleeping.

    It implements its own iteration and timers. Those of asyncio are designed for sockets and
    threads, and would take a third of a simulation's run time.
    """

    # The base class has these attributes, but its type stubs omit them.
    _ready: deque[Call]
    _stopping: bool

    def __init__(self) -> None:
        """Start the virtual clock at 0.

        To simulate computing time, set `look_s`: each call of `look` then advances the clock by
        that many seconds.
        """
        self.now_s = self.look_s = 0.0
        self.faults: list[BaseException] = []
        self._timers: list[tuple[float, int, Callable[..., object] | None, Any]] = []
        self._timers_made = 0
        super().__init__()
        self.set_exception_handler(_record_exception)

    def time(self) -> float:
        """Return the virtual time in seconds since the loop was created."""
        return self.now_s

    def look(self) -> float:
        """Advance the virtual time by `look_s` and return it, to simulate time spent computing."""
        self.now_s += self.look_s
        return self.now_s

    def call_soon(
        self,
        callback: Callable[[Unpack[Ts]], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> Call:
        """Schedule a callback for the next loop iteration."""
        call = Call(self.now_s, callback, args, context)
        self._ready.append(call)
        return call

    def call_later(
        self,
        delay: float,
        callback: Callable[[Unpack[Ts]], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> Call:
        """Schedule a callback after `delay` virtual seconds."""
        return self.call_at(self.now_s + delay, callback, *args, context=context)

    def call_at(
        self,
        when: float,
        callback: Callable[[Unpack[Ts]], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> Call:
        """Schedule a callback at the virtual time `when`."""
        call = Call(when, callback, args, context)
        self._timers_made += 1
        heapq.heappush(self._timers, (when, self._timers_made, None, call))
        return call

    def post(self, when: float, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        """Schedule `action` at a virtual time. This is faster than `call_at` but not
        cancellable.
        """
        self._timers_made += 1
        heapq.heappush(self._timers, (when, self._timers_made, action, arguments))

    def repeat(
        self, period_s: float, action: Callable[[], object], until: Callable[[], bool]
    ) -> asyncio.Future[None]:
        """Call `action` every `period_s`. Return a future that is done once `until` is true.

        The calls happen exactly when a task that loops over `asyncio.sleep` would make them, at a
        fraction of the cost. The future gets any exception, and canceling it stops the calls.
        """
        done: asyncio.Future[None] = self.create_future()

        def schedule() -> None:
            self._timers_made += 1
            heapq.heappush(self._timers, (self.now_s + period_s, self._timers_made, None, wake))

        def run() -> None:
            if done.cancelled():
                return
            if until():
                done.set_result(None)
                return
            try:
                action()
            except Exception as error:
                if done.cancelled():
                    raise
                done.set_exception(error)
            else:
                schedule()

        # Like a sleeping task, `run` resumes one iteration after its timer.
        wake = Call(self.now_s, self._ready.append, (Call(self.now_s, run, (), None),), None)
        schedule()
        return done

    def run_in_executor(
        self,
        executor: Executor | None,
        func: Callable[[Unpack[Ts]], T],
        *args: *Ts,
    ) -> asyncio.Future[T]:
        """Run `func` inline, because a thread would take real time and be nondeterministic."""
        done: asyncio.Future[T] = self.create_future()
        try:
            done.set_result(func(*args))
        # A real executor also passes any exception to the caller through the future.
        except Exception as error:  # noqa: BLE001
            done.set_exception(error)
        return done

    def _run_once(self) -> None:
        """Run callbacks until the loop is stopped, advancing the clock whenever none is ready."""
        timers = self._timers
        ready = self._ready
        while True:
            if not ready and not self._stopping:
                while timers and timers[0][2] is None and timers[0][3]._cancelled:
                    heapq.heappop(timers)
                if not timers:
                    raise RuntimeError("every task waits for another, and no timer will wake one")
                if timers[0][0] > self.now_s:
                    self.now_s = timers[0][0]
            while timers and timers[0][0] <= self.now_s:
                _, _, action, due = heapq.heappop(timers)
                if action is None:
                    ready.append(due)
                    continue
                try:
                    action(*due)
                # Record any exception; `run_virtual` raises it at the end of the run.
                except Exception as error:  # noqa: BLE001
                    self.faults.append(error)
            for _ in range(len(ready)):
                call = ready.popleft()
                callback = call._callback
                if callback is None:
                    continue
                try:
                    call._context.run(callback, *call._args)
                # Record any exception, as above.
                except Exception as error:  # noqa: BLE001
                    self.faults.append(error)
            if self._stopping:
                return


def run_virtual(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine like `asyncio.run`, but in virtual time.

    An exception in a callback, or in a task that is never awaited, is raised at the end of the run
    so that the test fails.
    """
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        loop = runner.get_loop()
        assert isinstance(loop, VirtualLoop)
        try:
            result = runner.run(main)
        except Exception as error:
            if loop.faults and error is not loop.faults[0]:
                raise loop.faults[0] from error
            raise
    if loop.faults:
        raise loop.faults[0]
    return result


def _record_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Store an unhandled exception, which `run_virtual` raises at the end of the run."""
    assert isinstance(loop, VirtualLoop)
    loop.faults.append(context.get("exception") or RuntimeError(context["message"]))
