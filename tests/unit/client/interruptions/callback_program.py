"""An application that misbehaves in a callback of its client, and actions for that callback."""

import logging
import threading
import time
from contextlib import suppress

from unit.client.whole_pool import CAD, SETTLED_S, TTL_S, OwnLoop, WholePool

from licraft.client import ClientError

HANGS_S, WAITS_S = 60.0, 15.0
"""How long a program may take in real time, and one of its callbacks; usually it is 0.2 s.

On a busy machine it can be ten times as long, and only one that waits for ever is at fault.
"""


class Program(logging.Handler):
    """An application that runs `action` in the callback that `call_out` selects."""

    def __init__(self, call_out, action):
        super().__init__(logging.DEBUG)
        self._call_out, self._action = call_out, action
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._interrupted = False
        self._questions, self._running = [], []
        self._answered = False
        self.called, self.told, self.taken, self.faults = 0, [], [], []
        self._pool, loop = WholePool(), OwnLoop()
        self._loop, self._time = loop, loop.time
        call = self._post if call_out == "call" else None
        self.client = self._pool.client_with_thread(loop, clock=self._clock, call=call)

    def run(self):
        """Run the application, and raise AssertionError if anything went wrong."""
        log = logging.getLogger("licraft.client")
        level = log.level
        log.addHandler(self)
        log.setLevel(logging.DEBUG)
        self._thread.start()
        self._thread.join(HANGS_S)
        log.removeHandler(self)
        log.setLevel(level)
        self._expect(not self._thread.is_alive(), "the program hangs")
        once = self._call_out == "on_lost"
        self._expect(self.called == 1 if once else self.called, f"{self.called} calls")
        assert not self.faults, "\n".join(self.faults)

    # What the client module calls.

    def at(self, call_out):
        """The function that the client module calls at this place."""

        def called(*_):
            if call_out == self._call_out:
                self.called += 1
                self._running.append(call_out)
                began_s = time.monotonic()
                try:
                    self._action(self)
                finally:
                    self._running.pop()
                    waits = time.monotonic() > began_s + WAITS_S
                    self._expect(not waits, "the callback waits for the client, and that for it")

        return called

    def _post(self, function):
        """The application's custom executor for callbacks."""
        if not self._pool.line.cut:
            self.at("call")()
        function()

    def handle(self, record):
        """Log without the handler's lock, for which Python would wait at its end."""
        self.at("log")()

    def _clock(self):
        """The time, which a seat reads; this is where a signal's handler may interrupt that."""
        if self._interrupted and threading.current_thread() is self._thread:
            self._interrupted = False
            self.at("signal")()
        return self._time()

    # What the program does.

    def ask(self):
        """Have the program's thread do something, as a window's thread does, and wait for it.

        A callback that comes when the window is closed already does not wait.
        """
        done, until_s = threading.Event(), time.monotonic() + 1.1 * WAITS_S
        self._questions.append(done)
        while not (done.wait(0.01) or self._answered or time.monotonic() > until_s):
            pass

    def _wait(self, seconds):
        """Let virtual time pass."""
        with suppress(ClientError):
            self.client._run_blocking(lambda _: self._pool.advance(seconds))

    def _answer(self):
        """Run functions posted by other threads until all expected callbacks have been called."""
        until_s = time.monotonic() + WAITS_S
        while (self._running or not self.called) and time.monotonic() < until_s:
            while self._questions:
                self._questions.pop().set()
            time.sleep(0.001)  # Poll: the callback runs in the client's thread.
        self._answered = True

    def _work(self):
        client = self.client
        other = client.checkout("cam", on_lost=self.told.append)
        names = ("on_lost", "on_suspended", "on_resumed")
        self.seat = client.checkout("cad", **{name: self.at(name) for name in names})
        self.taken += [other, self.seat]
        self._interrupted = True
        self._expect(self.seat.remaining > 0 or self.called, "a new seat is not valid")
        garbage = [Garbage(self.at("finalizer"))]
        with suppress(ClientError):
            client._run_blocking(lambda _: self._collect(garbage))
        self._pool.line.cut = not client._closed  # Its seats may be on their way back.
        self._wait(7.0)
        self._pool.line.cut = False
        self._wait(3.0)
        with suppress(ClientError):
            waiting = client.checkout_soon("cam")
            waiting.add_done_callback(self.at("checkout_soon"))
            self.taken.append(waiting.result())
        with suppress(ClientError):
            self.taken.append(
                client.checkout("cad", CAD, wait=3.0, on_waiting=self.at("on_waiting"))
            )
        with suppress(ClientError):
            client.remove(self.seat.id)
        self._wait(SETTLED_S)
        self._answer()
        self._wait(SETTLED_S)
        self._check(other)

    async def _collect(self, garbage):
        """Collect garbage in the client's thread, as Python does when that thread allocates."""
        garbage.clear()

    def _check(self, other):
        # In the client's own thread, `close()` only starts the checkins.
        until_s = time.monotonic() + WAITS_S
        while self.client._closed and self._pool.in_use() and time.monotonic() < until_s:
            time.sleep(0.01)  # Poll until they have reached the pool.
        held, used = {seat.id for seat in self.taken if seat.valid}, self._pool.in_use()
        self._expect(held == used, f"{len(held)} checkouts are held, {len(used)} are in use")
        renewed = self.client._closed or other.remaining > TTL_S / 2
        self._expect(renewed, f"another seat is not renewed: {other.remaining:.1f} s are left")
        self._expect(len(self.told) == other.lost, f"a loss is told {len(self.told)} times")
        self.client.close()
        # `close()` stops waiting after a few seconds of real time, which a busy machine may need.
        runner = self._loop.thread
        runner._thread.join(WAITS_S)
        self._expect(not runner._thread.is_alive(), "close() does not end the client's thread")
        self._expect(
            runner.dispatcher.shut_down_and_wait(WAITS_S), "a callback still runs after close()"
        )
        self._expect(not self._pool.in_use(), "close() leaves seats in use")

    def _expect(self, right, otherwise):
        if not right:
            self.faults.append(otherwise)


class Garbage:
    """An object whose finalizer does something."""

    def __init__(self, action):
        self._action = action

    def __del__(self):
        self._action()


def raises(program):
    raise RuntimeError("wrapped C/C++ object has been deleted")


def checks_in(program):
    program.seat.checkin()


def looks(program):
    program.client.features()


def asks(program):
    program.ask()
