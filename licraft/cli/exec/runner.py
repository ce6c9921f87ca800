"""The core of `licraft exec`: running a command for as long as its seats are held.

This module requires POSIX signals. It imports little, because a build may run hundreds of short
commands.
"""

import math
import os
import signal
import threading
import time
from contextlib import contextmanager, suppress

from licraft.cli.common.terminal.messages import print_message
from licraft.cli.common.views.held_seat_messages import (
    SEAT_POLL_INTERVAL_S,
    describe_checkout,
    exit_on_signals,
    format_checkout_json,
    report_lost_seat,
)
from licraft.cli.exec import supervisor
from licraft.cli.exec.process_tree import SEAT_ID_VARIABLE, ProcessTree
from licraft.cli.exec.seats import ExecSeats
from licraft.cli.exec.supervisor import (
    FORWARDED_SIGNALS,
    TERMINATE,
    TERMINATION_SIGNALS,
    WATCHED_SIGNALS,
    TerminationPolicy,
)
from licraft.util.exit_statuses import DENIED
from licraft.util.portable.processes import prepare_to_wait_for_signals, wait_for_signal

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from typing import Self

    from licraft.cli.common.connection.connection_settings import PoolOptions
    from licraft.client import Seat

DEFAULT_KILL_AFTER_S = 10.0
REACQUIRE_POLL_INTERVAL_S = 0.2
"""The interval between checks for replacement seats while the command is suspended."""
REPORT_SUSPENSION_AFTER_S = 1.5
"""Report a suspension only after this long, by which time the client knows the cause."""


def run_with_seats(
    pool_options: PoolOptions,
    requested_seats: Mapping[str, int],
    command: Sequence[str],
    wait: float = 0.0,
    version: str | None = None,
    grace: float | None = None,
    kill_after: float | None = None,
    leave_daemons: bool = False,
    options: Mapping[str, str] | None = None,
    alternatives: Sequence[str] = (),
) -> int:
    """Check out seats, run `command`, check the seats in, and return the exit status."""
    main_thread = threading.get_ident()

    def wake_main_thread() -> None:
        signal.pthread_kill(main_thread, signal.SIGCHLD)

    # The client's threads inherit the signal mask. No signal can interrupt this thread between the
    # command's exit and the checkin.
    with (
        _block_watched_signals() as before,
        ExecSeats(
            pool_options, requested_seats, version, wake_main_thread, grace, options, alternatives
        ) as seats,
        _SupervisedCommand(command, before, pool_options.as_json) as job,
    ):
        seats.try_fast_checkout(wait)
        seats.load_client()
        with _allow_exit_on_signals(before):
            seats.check_out(wait)
        if pool_options.as_json:
            import click

            click.echo("\n".join(map(format_checkout_json, seats.checkouts)), err=True)
        if kill_after is None:
            kill_after = DEFAULT_KILL_AFTER_S
        # If this process is killed, up to half of the seats' TTL may have passed since its last
        # heartbeat.
        last_grace_s = min(kill_after, seats.remaining_s / 2)
        return job.run(seats, TerminationPolicy(kill_after, last_grace_s, leave_daemons))


@contextmanager
def _block_watched_signals() -> Iterator[set[int]]:
    """Block `WATCHED_SIGNALS` so that `wait_for_signal` can receive them.

    Yield the previous signal mask.
    """
    prepare_to_wait_for_signals()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, WATCHED_SIGNALS)
    try:
        yield {int(number) for number in before}
    finally:
        while wait_for_signal(WATCHED_SIGNALS, 0):
            # Discard signals that arrived as the command exited: they must not kill this process.
            pass
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextmanager
def _allow_exit_on_signals(mask: set[int]) -> Iterator[None]:
    """Let termination signals end `licraft exec` inside the `with` block.

    The original signal `mask` is restored for the duration of the block. Use this only before the
    user's command has started.
    """
    with exit_on_signals():
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_BLOCK, WATCHED_SIGNALS)


class _SupervisedCommand:
    """A command that runs under a supervisor process for as long as its seats are valid."""

    def __init__(self, command: Sequence[str], mask: set[int], as_json: bool) -> None:
        self._as_json = as_json
        self._process_tree = ProcessTree()
        self._supervisor_pid, self._control_pipe = supervisor.fork_supervisor(command, mask)
        self._process_tree.root = self._supervisor_pid
        self._grace_s = 0.0
        self._started = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._control_pipe.close()
        if not self._started:  # No seats were granted.
            os.kill(self._supervisor_pid, signal.SIGKILL)
            os.waitpid(self._supervisor_pid, 0)

    def run(self, seats: ExecSeats, policy: TerminationPolicy) -> int:
        """Run the command, and return its exit status.

        The command is suspended, resumed or terminated as its seats expire or are replaced.
        """
        self._grace_s = policy.grace_s
        self._started = True
        environment = _seat_environment(seats)
        self._process_tree.expect_command(environment[SEAT_ID_VARIABLE])
        with suppress(BrokenPipeError):  # `_poll_exit_status` reports a killed supervisor.
            self._control_pipe.write(
                supervisor.encode_start_message(policy, environment, seats.start_record())
            )
        stopped_for: Seat | None = None
        report_at = math.inf
        while (status := self._poll_exit_status()) is None:
            invalid = seats.invalid_seat
            seats.update_record()
            if invalid and (invalid.lost or not self._process_tree.tracks_descendants):
                report_lost_seat(invalid, self._as_json, "; terminating the command")
                self._terminate()
                return DENIED
            if invalid:
                # Repeat every time: a scheduler or a user may have resumed the command.
                self._process_tree.suspend()
                if not stopped_for:
                    report_at = time.monotonic() + REPORT_SUSPENSION_AFTER_S
                elif time.monotonic() > report_at:
                    report_at = math.inf
                    print_message(
                        f"{_describe_expiry(invalid)}; the command is suspended until new seats "
                        f"are granted, for up to {seats.describe_grace(invalid)}"
                    )
            elif stopped_for:
                print_message(
                    f"{_describe_expiry(stopped_for)}; resuming the command with "
                    f"{describe_checkout(stopped_for)}"
                )
                self._process_tree.resume()
            stopped_for = invalid
            received = wait_for_signal(
                WATCHED_SIGNALS,
                min(seats.remaining_s or REACQUIRE_POLL_INTERVAL_S, SEAT_POLL_INTERVAL_S),
            )
            if received is None or received.number not in FORWARDED_SIGNALS:
                continue
            if stopped_for and received.number in TERMINATION_SIGNALS:
                name = signal.Signals(received.number).name
                print_message(f"received {name}; terminating the suspended command")
                self._terminate()
                return 128 + received.number
            self._send_to_supervisor(bytes([received.number]), signal.SIGCHLD)
        return status

    def _poll_exit_status(self) -> int | None:
        """Return the command's exit status, or None while it or any descendant is running."""
        found, _ = self._process_tree.reap_children()
        if found is None:
            return None
        status = os.waitstatus_to_exitcode(found)
        if status < 0:  # The supervisor was killed, and on Linux the command with it.
            self._process_tree.terminate(self._grace_s)
        return status if status >= 0 else 128 - status

    def _terminate(self) -> None:
        """Have the supervisor terminate the command and its descendants, and wait for them."""
        self._send_to_supervisor(TERMINATE, signal.SIGCONT)
        while self._poll_exit_status() is None:
            wait_for_signal([signal.SIGCHLD], SEAT_POLL_INTERVAL_S)

    def _send_to_supervisor(self, message: bytes, wake_signal: int) -> None:
        with suppress(BrokenPipeError):  # The supervisor is already exiting.
            self._control_pipe.write(message)
        os.kill(self._supervisor_pid, wake_signal)


def _seat_environment(seats: ExecSeats) -> dict[str, str]:
    """Return the command's LICRAFT_* variables.

    With several features, each is a comma-separated list.
    """
    return {
        SEAT_ID_VARIABLE: ",".join(seat.id for seat in seats.checkouts),
        "LICRAFT_FEATURE": ",".join(seat.feature for seat in seats.checkouts),
        "LICRAFT_SERVER": ",".join(seat.server for seat in seats.checkouts),
    }


def _describe_expiry(seat: Seat) -> str:
    """Return a message that explains why `seat` expired."""
    return seat.last_gap or f"the checkout of {describe_checkout(seat)} has expired"
