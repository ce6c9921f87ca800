"""A command that runs while there are seats for it: `licraft exec` without its options.

Needs the signals of POSIX. A build runs hundreds of short commands, so this loads little.
"""

from __future__ import annotations

import math
import os
import signal
import threading
import time
from contextlib import contextmanager, suppress

from licraft.cli.common import attendant
from licraft.cli.common.attendant import END, ENDING, PASSED, WATCHED, Task
from licraft.cli.common.command_seat import CommandSeats
from licraft.cli.common.holding import LOOK_S, as_json, seats_of, signals_exit, tell_loss
from licraft.cli.common.messages import say
from licraft.cli.common.process_tree import ProcessTree
from licraft.cli.common.statuses import DENIED

TYPE_CHECKING = False  # As in `messages`.
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from typing import Self

    from licraft.cli.common.chosen_pool import PoolOptions
    from licraft.client import Seat

DEFAULT_GRACE_S = 10.0
LOOK_AGAIN_S = 0.2
"""The time between two looks at whether there are new seats."""
TELL_AFTER_S = 1.5
"""A command that is stopped for longer than this is told of; by then the client knows why."""


def run(
    pool: PoolOptions,
    wanted: Mapping[str, int],
    command: Sequence[str],
    wait: float = 0.0,
    version: str | None = None,
    grace: float = DEFAULT_GRACE_S,
    kill_after: float | None = None,
    leave_daemons: bool = False,
) -> int:
    """Check out seats, run a command, check them in; returns the exit status of `licraft exec`."""
    main_thread = threading.get_ident()

    def look() -> None:
        signal.pthread_kill(main_thread, signal.SIGCHLD)

    # The client's threads inherit the mask. No signal interrupts this thread between the end of
    # the command and the checkin.
    with (
        _signals_pending() as before,
        CommandSeats(pool, wanted, version, look, grace) as seats,
        _Job(command, before, pool.as_json) as job,
    ):
        seats.ask_first(wait)
        with _signals_exit(before):
            seats.check_out(wait)
        if pool.as_json:
            import click

            click.echo("\n".join(map(as_json, seats.checkouts)), err=True)
        # If this process is killed, its last heartbeat may be half of the seats' time ago.
        obeys_s = grace if kill_after is None else kill_after
        return job.run(seats, Task(obeys_s, min(obeys_s, seats.remaining / 2), leave_daemons))


@contextmanager
def _signals_pending() -> Iterator[set[int]]:
    """Block the watched signals, for `sigtimedwait`; yields the signal mask of before."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # Where it is ignored, exit statuses are lost.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, WATCHED)
    try:
        yield {int(number) for number in before}
    finally:
        while signal.sigtimedwait(WATCHED, 0):
            pass  # Signals that came while the command ended must not end this program.
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextmanager
def _signals_exit(mask: set[int]) -> Iterator[None]:
    """Let signals end this program, with the signal mask of before: there is no command yet."""
    with signals_exit():
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_BLOCK, WATCHED)


class _Job:
    """A command that runs while there are seats for it."""

    def __init__(self, command: Sequence[str], mask: set[int], as_json: bool) -> None:
        self._as_json = as_json
        self._processes = ProcessTree()
        self._attendant, self._orders = attendant.start(command, mask)
        self._processes.root = self._attendant
        self._grace_s = 0.0
        self._has_task = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._orders.close()
        if not self._has_task:  # There were no seats.
            os.kill(self._attendant, signal.SIGKILL)
            os.waitpid(self._attendant, 0)

    def run(self, seats: CommandSeats, task: Task) -> int:
        """Begin the command, and stop, continue or end it as its seats demand.

        Returns its exit status.
        """
        self._grace_s, self._has_task = task.grace_s, True
        with suppress(BrokenPipeError):  # The attendant was killed, and `_status` says so.
            self._orders.write(attendant.begin(task, _environment(seats)))
        stopped_for: Seat | None = None
        tell_at = math.inf
        while (status := self._status()) is None:
            invalid = seats.invalid
            if invalid and (invalid.lost or not self._processes.complete):
                tell_loss(invalid, self._as_json, "; ending the command")
                self._end()
                return DENIED
            if invalid:
                self._processes.stop()  # Each time: a scheduler or a person may have continued it.
                if not stopped_for:
                    tell_at = time.monotonic() + TELL_AFTER_S
                elif time.monotonic() > tell_at:
                    tell_at = math.inf
                    say(f"{_gap_of(invalid)}; the command is stopped until there are new seats")
            elif stopped_for:
                say(f"{_gap_of(stopped_for)}; the command goes on with {seats_of(stopped_for)}")
                self._processes.go_on()
            stopped_for = invalid
            info = signal.sigtimedwait(WATCHED, min(seats.remaining or LOOK_AGAIN_S, LOOK_S))
            if info is None or info.si_signo not in PASSED:
                continue
            if stopped_for and info.si_signo in ENDING:
                self._end()
                return 128 + info.si_signo
            self._tell(bytes([info.si_signo]), signal.SIGCHLD)
        return status

    def _status(self) -> int | None:
        """The exit status of the command; None while it, or a process that it has started, runs."""
        found, _ = self._processes.collect()
        if found is None:
            return None
        status = os.waitstatus_to_exitcode(found)
        if status < 0:  # The attendant was killed, and the command with it.
            self._processes.end(self._grace_s)
        return status if status >= 0 else 128 - status

    def _end(self) -> None:
        """Have the attendant end the command and all that it has started."""
        self._tell(END, signal.SIGCONT)
        while self._status() is None:
            signal.sigtimedwait([signal.SIGCHLD], LOOK_S)

    def _tell(self, word: bytes, wake: int) -> None:
        with suppress(BrokenPipeError):  # It is ending already.
            self._orders.write(word)
        os.kill(self._attendant, wake)


def _environment(seats: CommandSeats) -> dict[str, str]:
    """The variables of the command; with several features each is a comma-separated list."""
    return {
        "LICRAFT_SEAT_ID": ",".join(seat.id for seat in seats.checkouts),
        "LICRAFT_FEATURE": ",".join(seat.feature for seat in seats.checkouts),
        "LICRAFT_SERVER": ",".join(seat.server for seat in seats.checkouts),
    }


def _gap_of(seat: Seat) -> str:
    """Why the time of the seats has run out."""
    return seat.last_gap or f"the time of {seats_of(seat)} has run out"
