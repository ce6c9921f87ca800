"""Runs client calls against a pool of real servers, and interrupts them at each await in turn.

The client's tasks advance one step at a time, from one await to the next. At each step the
application may be cancelled, be interrupted by an exception, or close its client.
"""

import asyncio
import gc
import math
import signal
import threading
from collections.abc import Coroutine
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path

from unit.client.whole_pool import SETTLED_S, TTL_S, OwnLoop, WholePool, new_machine

import licraft.client
from licraft.errors import ClientError, LicraftError
from licraft.testing import VirtualLoop

CLIENT = str(Path(licraft.client.__file__).parent)
CLOSED_S = 4.0
"""How long `close()` may take: `close_timeout_s`, and a little."""


class Struck(BaseException):
    """An exception injected into a running application, like KeyboardInterrupt."""


class Stepped(Coroutine):
    """A coroutine wrapper that reports each resumption and can inject an exception there."""

    def __init__(self, work, goes_on):
        self._work, self._goes_on, self.begun = work, goes_on, False

    def send(self, value):
        error = self._goes_on(self)
        self.begun = True
        return self._work.send(value) if error is None else self._work.throw(error)

    def throw(self, *error):
        return self._work.throw(*error)

    def close(self):
        self._work.close()

    def __await__(self):
        raise AssertionError("a task sends")

    def place(self):
        """The line of the client module at which the coroutine waits."""
        work, place = self._work, self._work.__qualname__
        while getattr(work, "cr_frame", None) is not None:
            code = work.cr_code
            if code.co_filename.startswith(CLIENT):
                place = f"{Path(code.co_filename).name}:{work.cr_frame.f_lineno} {code.co_name}"
            work = work.cr_await
        return place


class Moments:
    """Counts the steps of the client module's tasks on an event loop.

    At one of them `strike(step)` is called; the step raises the exception that it returns.
    """

    def __init__(self, loop, strike):
        self._strike, self._left = strike, 0
        loop.set_task_factory(self._task)

    def begin(self, moment):
        """Start counting steps, and inject the interruption at this step."""
        self._left = moment

    def end(self):
        """Stop counting, and return whether the chosen step was reached."""
        struck, self._left = not self._left, 0
        return struck

    def goes_on(self, step):
        """Count one resumption of a task."""
        if not self._left:
            return None
        self._left -= 1
        return None if self._left else self._strike(step)

    def _task(self, loop, work, **named):
        code = getattr(work, "cr_code", None)
        ours = code is not None and code.co_filename.startswith(CLIENT)
        return asyncio.Task(Stepped(work, self.goes_on) if ours else work, loop=loop, **named)


def cancel(driver, step):
    """Cancel the caller, possibly when its result is ready but not yet retrieved."""
    driver.place = driver.caller.get_coro().place()
    asyncio.get_running_loop().call_soon(driver.caller.cancel)


def interrupt(driver, step):
    """Raise an exception in any client task that has started."""
    driver.place = step.place()
    return Struck() if step.begun else None


def close_client(driver, step):
    """Another task closes the client."""
    driver.place = driver.caller.get_coro().place()
    driver.closing = asyncio.ensure_future(driver.client.aclose())


class Driver:
    """One program after another, each interrupted one await later than the one before.

    `call(client, seat, taken)` is the part that is interrupted. It may use `seat`, and puts the
    seats that it gets into `taken`.
    """

    def __init__(self, call, how=None, *, before=None, after=None):
        """Without `how`, one program runs and is not interrupted.

        `before(client, taken)` is what happens first, and is not interrupted. `after(client, pool)`
        is the next program: it returns what is wrong, and leaves nothing behind.
        """
        self._call, self._how, self._before, self._after = call, how, before, after
        self.client = self.caller = self.closing = None
        self.place = ""
        self.awaits = 0
        self._faults = []

    def run(self):
        """Interrupt the call at every await; raises AssertionError with what is wrong after it."""
        with new_machine(), asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(self._run())
        assert not self._faults, "\n".join(self._faults)

    async def _run(self):
        loop = asyncio.get_running_loop()
        moments = Moments(loop, lambda step: self._how(self, step))
        async with WholePool() as self._pool:
            struck = True
            while struck:
                struck = await self._interrupt(moments)
                gc.collect(0)
                wrong = [error for error in loop.faults if not isinstance(error, Struck)]
                self._expect(not wrong, f"not retrieved: {wrong}")
                loop.faults.clear()
                self.awaits += struck

    async def _interrupt(self, moments):
        """Run one program; returns whether its call has so many awaits."""
        pool, told = self._pool, []
        self.client = client = pool.client()
        seat = await client.checkout("cad")
        other = await client.checkout("cam", on_lost=told.append, grace=60.0)
        taken = [seat, other]
        if self._before is not None:
            await self._before(client, taken)
        moments.begin(self.awaits + 1 if self._how else math.inf)
        work = Stepped(self._call(client, seat, taken), moments.goes_on)
        self.caller = asyncio.get_running_loop().create_task(work)
        await asyncio.wait([self.caller])
        struck = moments.end()
        pool.line.takes_s, pool.line.cut = 0.0, False
        if not self.caller.cancelled() and (error := self.caller.exception()):
            self._expect(isinstance(error, (LicraftError, Struck)), f"raises {error!r}")
        await asyncio.sleep(SETTLED_S)
        await self._check(other, taken, told)
        return struck

    async def _check(self, other, taken, told):
        """Check the application's seats against the servers, then close the client."""
        client, pool = self.client, self._pool
        held, used = {seat.id for seat in taken if seat.valid}, pool.in_use()
        self._expect(held == used, f"{len(held)} checkouts are held, {len(used)} are in use")
        renewed = client._closed or other.remaining > TTL_S / 2
        self._expect(renewed, f"another seat is not renewed: {other.remaining:.1f} s are left")
        told_well = len(told) == other.lost or (client._closed and not told)
        self._expect(told_well, f"a loss is told {len(told)} times")
        began_s = pool.now()
        await client.aclose()
        took_s = pool.now() - began_s
        self._expect(took_s < CLOSED_S, f"close() takes {took_s:.1f} s")
        self._expect(not pool.in_use(), f"{len(pool.in_use())} are in use after close()")
        left = [task for task in asyncio.all_tasks() if isinstance(task.get_coro(), Stepped)]
        self._expect(not left, f"still running: {left}")
        if self._after is not None:
            async with pool.client() as client:
                wrong = await self._after(client, pool)
            self._expect(not wrong, wrong)
        await pool.until(lambda: not pool.in_use(), "the seats expire, for the next program")

    def _expect(self, right, otherwise):
        if not right:
            self._faults.append(f"interrupted at {self.place}: {otherwise}")


def ctrl_c(driver):
    """Interrupt the application's thread, possibly when the result is ready but not retrieved."""
    driver.heard.clear()
    signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
    driver.heard.wait(1.0)


def close_elsewhere(driver):
    """Another thread closes the client."""
    driver.closing = threading.Thread(target=driver.client.close)
    driver.closing.start()


def cancel_future(driver):
    """Cancel the future that the application got from `checkout_soon`."""
    if driver.waiting is None:
        asyncio.get_running_loop().call_later(0.001, cancel_future, driver)
    else:
        driver.waiting.cancel()


class ThreadDriver:
    """Like `Driver`, for a `Client` call: `how` runs at each step of the client's own thread.

    `call(driver, seat, taken)` finds the client in `driver.client`.
    """

    def __init__(self, call, how):
        self._call, self._how = call, how
        self.client = self.closing = self.waiting = None
        self.heard = threading.Event()
        self._calling = False
        self.awaits = 0

    def run(self):
        """Interrupt the call at every await; raises AssertionError if another seat is in use."""
        before = signal.signal(signal.SIGUSR1, self._interrupted)
        try:
            while self._interrupt():
                self.awaits += 1
        finally:
            signal.signal(signal.SIGUSR1, before)

    def _interrupt(self):
        """Run one program; returns whether its call has so many awaits."""
        pool, loop = WholePool(), OwnLoop()
        self.client = client = pool.client_with_thread(loop)
        moments = Moments(loop, lambda _: self._strike(loop))
        seat = client.checkout("cad")
        taken = [seat]
        moments.begin(self.awaits + 1)
        self.waiting = None
        with suppress(KeyboardInterrupt, ClientError, CancelledError):
            self._calling = True
            try:
                self._call(self, seat, taken)
            finally:
                self._calling = False
        struck = moments.end()
        with suppress(ClientError):
            client._run_blocking(lambda _: pool.advance(SETTLED_S))
        if self.closing:
            self.closing.join()
        held, used = {each.id for each in taken if each.valid}, pool.in_use()
        client.close()
        assert held == used, f"await {self.awaits}: {len(held)} are held, {len(used)} are in use"
        return struck

    def _strike(self, loop):
        # Once more around the loop: then it also happens when the answer is there.
        loop.call_soon(loop.call_soon, self._how, self)

    def _interrupted(self, *_):
        self.heard.set()
        if self._calling:
            self._calling = False
            raise KeyboardInterrupt
