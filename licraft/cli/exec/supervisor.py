"""The supervisor process that runs the user's command for `licraft exec`.

`licraft exec` holds the seats and forks a supervisor (shown as "attendant" by ps), which runs the
command:

    licraft exec  -->  supervisor  -->  command  -->  the command's descendants

A pipe from `licraft exec` to the supervisor carries the start message once seats are granted, the
signals that `licraft exec` receives, and the request to terminate the command. If `licraft exec` is
killed, the pipe closes and the supervisor terminates all of its descendants. If the supervisor is
killed, Linux kills the command, and `licraft exec` terminates the remaining processes.

A single thread handles all signals with `wait_for_signal` and also reaps the command, so a signal
can never reach an unrelated process that has reused the command's PID.
"""

import errno
import json
import math
import os
import signal
import sys
import time
from contextlib import suppress

from licraft.cli.common.terminal.messages import print_message
from licraft.cli.exec.caller_state import read_caller_environment, restore_caller_signals
from licraft.cli.exec.process_tree import (
    PROCESS_POLL_INTERVAL_S,
    SEAT_ID_VARIABLE,
    ProcessTree,
)
from licraft.offline.checkout_records import share_record_lock
from licraft.util.portable.descendants import set_process_title
from licraft.util.portable.processes import ReceivedSignal, set_parent_death_signal, wait_for_signal

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from typing import BinaryIO, NoReturn

NOT_EXECUTABLE = 126
NOT_FOUND = 127
FALLBACK_GRACE_S = 10.0
"""The default of --grace for offline seats, and with servers that report none."""
TERMINATE = b"\0"
"""The control byte that asks the supervisor to terminate the command.

Any other byte is a signal number.
"""
REPORT_LEFTOVERS_AFTER_S = 2.0
"""Processes that outlive the command by more than this are listed in a message."""
GROUP_SIGNAL_WINDOW_S = 0.1
"""The time that a sender is allowed for signaling several processes one after another."""
SIGNAL_REPORT_TIMEOUT_S = 5.0
"""The longest that `licraft exec` takes to report a signal, even while it imports the client."""

_UNFORWARDED_SIGNALS = frozenset(
    {
        # These cannot be caught, report on child processes, or stop this process along with the
        # command.
        *(signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD),
        *(signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU),
        # These report an error in the receiving process itself.
        *(signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGABRT),
        *(signal.SIGTRAP, signal.SIGSYS, signal.SIGPIPE, signal.SIGXFSZ, signal.SIGPROF),
    }
)
FORWARDED_SIGNALS = frozenset(map(int, signal.valid_signals())) - _UNFORWARDED_SIGNALS
"""The signals that are forwarded to the command."""
TERMINATION_SIGNALS = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP})
"""The signals that ask the command to exit."""
WATCHED_SIGNALS = FORWARDED_SIGNALS | {int(signal.SIGCHLD)}
"""The signals that `licraft exec` and the supervisor block and then wait for."""


class TerminationPolicy:
    """Settings that control how the supervisor terminates the command."""

    def __init__(self, grace_s: float, last_grace_s: float, leave_daemons: bool) -> None:
        self.grace_s = grace_s
        """The time from SIGTERM to SIGKILL."""
        self.last_grace_s = last_grace_s
        """The time from SIGTERM to SIGKILL if `licraft exec` was killed and no longer renews the
        seats.
        """
        self.leave_daemons = leave_daemons
        """Whether processes that outlive the command are left running."""


def fork_supervisor(command: Sequence[str], mask: Iterable[int]) -> tuple[int, BinaryIO]:
    """Fork a supervisor that runs `command` once it receives the start message.

    The command gets the signal `mask`. Return the supervisor's PID and the control pipe, which
    carries the start message, `TERMINATE` and signal numbers.

    Call this before starting any thread: threads do not survive a fork, so the supervisor could
    wait forever for their locks.
    """
    read, write = os.pipe()
    if pid := os.fork():
        os.close(read)
        return pid, os.fdopen(write, "wb", 0)
    status = 1
    try:
        os.close(write)
        signal.pthread_sigmask(signal.SIG_SETMASK, WATCHED_SIGNALS)
        # Hide from pkill: a signal sent by process name is meant for `licraft exec`, and a signal
        # sent by matching the command line has already reached the command.
        set_process_title("attendant", command)
        status = _await_start_and_supervise(command, read, mask)
    except BaseException:  # noqa: BLE001  # The child must never return to the caller.
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(status)


def encode_start_message(
    policy: TerminationPolicy, environment: Mapping[str, str], record: str
) -> bytes:
    """Encode the message that makes the supervisor start its command.

    `environment` has additional environment variables for the command. `record` is the path of
    the seats' checkout record, or empty.
    """
    return json.dumps([vars(policy), environment, record, os.getpid()]).encode() + b"\n"


class _SignalClassifier:
    """Detects whether a signal went to the whole process group or only to `licraft exec`.

    A terminal signals a whole process group, and a batch system signals every process of a job. In
    those cases `licraft exec`, the supervisor and the command all receive the signal. Forwarding it
    would deliver it twice, which many applications treat as "exit immediately".
    """

    def __init__(self) -> None:
        self._pending: dict[int, tuple[set[bool], float]] = {}

    def record_signal(self, number: int, *, by_supervisor: bool) -> None:
        """Record a signal that the supervisor (if `by_supervisor`) or `licraft exec` received."""
        now = time.monotonic()
        receivers, until = self._pending.get(number, (set[bool](), math.inf))
        if by_supervisor not in receivers:
            receivers.add(by_supervisor)
            until = now + (
                SIGNAL_REPORT_TIMEOUT_S if receivers == {True} else GROUP_SIGNAL_WINDOW_S
            )
        self._pending[number] = receivers, until

    def pop_classified_signals(self) -> list[tuple[int, bool]]:
        """Remove and return the signals that are ready to forward, as (number, to_group) pairs.

        `to_group` is true if the signal was sent to the whole process group, which is assumed when
        both `licraft exec` and its supervisor process received it. A signal becomes ready after a
        short delay, which gives both processes time to receive it.
        """
        now = time.monotonic()
        over = [number for number, (_, until) in self._pending.items() if until <= now]
        return [(number, len(self._pending.pop(number)[0]) > 1) for number in over]

    def seconds_until_next_classification(self) -> float:
        """Return the time until `pop_classified_signals` has another signal to return."""
        next_at = min((until for _, until in self._pending.values()), default=math.inf)
        return max(0.0, next_at - time.monotonic())


def _await_start_and_supervise(command: Sequence[str], control_fd: int, mask: Iterable[int]) -> int:
    """Wait for the start message, run the command, and return its exit status."""
    variables = read_caller_environment()
    message = b""
    while not message.endswith(b"\n"):  # Read byte by byte: control bytes may follow the message.
        if not (byte := os.read(control_fd, 1)):
            return 0  # No seats were granted.
        message += byte
    while wait_for_signal(WATCHED_SIGNALS, 0):
        pass  # `licraft exec` has already handled these signals, or will report them.
    task, environment, record, holder_pid = json.loads(message)
    if record:
        # If `licraft exec` is killed, nobody may recover its seats while the command still runs.
        try:
            share_record_lock(record)
        except OSError:
            with suppress(OSError):
                os.unlink(record)
        if os.getppid() != holder_pid:
            return 1  # The lock may have come too late.
    variables.update({os.fsencode(name): os.fsencode(value) for name, value in environment.items()})
    return supervise_command(command, TerminationPolicy(**task), control_fd, mask, variables)


def supervise_command(
    command: Sequence[str],
    policy: TerminationPolicy,
    control_fd: int,
    mask: Iterable[int],
    variables: Mapping[bytes, bytes],
) -> int:
    """Run `command` until it and all its descendants have exited.

    They are terminated if the control pipe sends `TERMINATE` or closes. Return the command's exit
    status, or 128+n if it was killed by signal n.
    """
    os.set_inheritable(control_fd, False)
    os.set_blocking(control_fd, False)
    set_parent_death_signal(signal.SIGCONT)
    process_tree = ProcessTree()
    signals = _SignalClassifier()
    process_tree.expect_command(os.fsdecode(variables.get(SEAT_ID_VARIABLE.encode(), b"")))
    process_tree.root = os.fork() or _exec_in_child(command, mask, variables)
    for number in signal.sigpending() & FORWARDED_SIGNALS:
        # The process group was signaled before the command existed.
        process_tree.signal_command(number)
    status = None
    name_at = math.inf
    paused = False
    asked: tuple[int, bool] | None = None
    while True:
        found, any_left = process_tree.reap_children()
        if found is not None:
            status = os.waitstatus_to_exitcode(found)
            name_at = time.monotonic() + REPORT_LEFTOVERS_AFTER_S
        if status is not None and (policy.leave_daemons or not any_left):
            return status if status >= 0 else 128 - status
        if found is not None and asked is not None:
            # Without `licraft exec`, a container would exit here.
            _forward_signal(*asked, process_tree)
        if _handle_control_input(process_tree, policy, control_fd, signals):
            return 1
        # While `licraft exec` is suspended it cannot renew the seats, so suspend the command too.
        if process_tree.is_stopped(os.getppid()) is not paused:
            paused = not paused
            process_tree.suspend() if paused else process_tree.resume()
        if time.monotonic() > name_at:
            name_at = math.inf
            print_message(
                "the command has exited; its seats are still held for "
                f"{', '.join(process_tree.describe_processes())}"
            )
        for number, to_group in signals.pop_classified_signals():
            _forward_signal(number, to_group, process_tree)
            if number in TERMINATION_SIGNALS:
                asked = number, to_group
        received = wait_for_signal(
            WATCHED_SIGNALS,
            min(PROCESS_POLL_INTERVAL_S, signals.seconds_until_next_classification()),
        )
        if received and received.number in FORWARDED_SIGNALS and not _is_from_parent(received):
            signals.record_signal(received.number, by_supervisor=True)


def _is_from_parent(received: ReceivedSignal) -> bool:
    """Return whether `licraft exec` sent a signal. If the sender is unknown, SIGCONT is its own."""
    if received.sender_pid is None:
        return received.number == signal.SIGCONT
    return received.sender_pid == os.getppid()


def _handle_control_input(
    process_tree: ProcessTree,
    policy: TerminationPolicy,
    control_fd: int,
    signals: _SignalClassifier,
) -> bool:
    """Read and handle the messages on the control pipe from `licraft exec`.

    On `TERMINATE` or end of file, terminate all processes and return True.
    """
    try:
        words = os.read(control_fd, 65_536)
    except BlockingIOError:
        return False
    if words and TERMINATE not in words:
        for number in words:
            signals.record_signal(number, by_supervisor=False)
        return False
    if not words:
        print_message("the process holding the seats was killed; terminating the command")
    process_tree.terminate(policy.grace_s if words else policy.last_grace_s)
    return True


def _forward_signal(number: int, to_group: bool, process_tree: ProcessTree) -> None:
    """Forward a signal to the command or, if the command has exited, to its descendants.

    `to_group` means that the signal was sent to the whole process group. Members of the group have
    then already received it, so it is forwarded only to processes outside the group.
    """
    if process_tree.root is not None:
        process_tree.signal_command(number, skip_own_group=to_group)
    elif number in (signal.SIGINT, signal.SIGQUIT):
        # Shells make their background jobs ignore Ctrl-C and the quit key.
        process_tree.signal_all(signal.SIGTERM)
    else:
        process_tree.signal_all(number, skip_own_group=to_group)


def _exec_in_child(
    command: Sequence[str], mask: Iterable[int], variables: Mapping[bytes, bytes]
) -> NoReturn:
    """Replace the forked child with `command`; exit with status 126 or 127 if that fails."""
    name = command[0]
    status = NOT_EXECUTABLE
    try:
        set_parent_death_signal(signal.SIGKILL)
        restore_caller_signals(mask)
        _execvp_with_sh_fallback(command, variables)
    except FileNotFoundError:
        quoted = len(command) == 1 and " " in name
        step = "; give the command and its arguments without quotes around them" if quoted else ""
        if name.partition("=")[2].isdecimal():
            step = "; for several features write `licraft exec cad=1 sim=1 -- COMMAND`"
        print_message(f"{name}: command not found{step}")
        status = NOT_FOUND
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        print_message(f"{name}: cannot be run: {cause}")
    finally:
        os._exit(status)


def _execvp_with_sh_fallback(command: Sequence[str], variables: Mapping[bytes, bytes]) -> None:
    """Execute `command` like execvp(3), which runs a script without a `#!` line through sh."""
    try:
        os.execvpe(command[0], [*command], variables)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        import shutil

        os.execve(
            "/bin/sh", ["sh", shutil.which(command[0]) or command[0], *command[1:]], variables
        )
