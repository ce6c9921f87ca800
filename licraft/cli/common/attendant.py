"""The parent of a command that needs seats; it outlives a holder of the seats that is killed.

`licraft exec` holds the seats. It forks the attendant, which runs the command:

    licraft exec  -->  attendant  -->  command  -->  the command's descendants

Between the first two is a pipe: for the task once there are seats, for the signals that `licraft
exec` gets, and for the order to end the command. If `licraft exec` is killed, the pipe closes, and
the attendant ends all below it. If the attendant is killed, the kernel kills the command, and
`licraft exec` ends the rest.

One thread handles all signals, with `sigtimedwait`, and collects the exit status of the command. So
no signal can reach another process that has got the command's process id.
"""

from __future__ import annotations

import ctypes
import errno
import json
import math
import os
import signal
import sys
import time

from licraft.cli.common.messages import say
from licraft.cli.common.process_tree import LOOK_S, ProcessTree, is_stopped, take_name

TYPE_CHECKING = False  # As in `messages`.
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from typing import BinaryIO, NoReturn

NOT_EXECUTABLE, NOT_FOUND = 126, 127
END = b"\0"
"""The order to end the command; any other byte is the number of a signal."""
NAME_AFTER_S = 2.0
"""A process that outlives the command by more than this time is named in a message."""
SENT_S = 0.1
"""A sender has signalled several processes, one after the other, within this time."""
REPORTED_S = 5.0
"""`licraft exec` reports a signal within this time, also while it loads the client."""

_NOT_PASSED = frozenset(
    {
        # They cannot be caught, tell of child processes, or stop this process with the command.
        *(signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD),
        *(signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU),
        # They tell of a fault of the process that gets them.
        *(signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGABRT),
        *(signal.SIGTRAP, signal.SIGSYS, signal.SIGPIPE, signal.SIGXFSZ, signal.SIGPROF),
    }
)
PASSED = frozenset(map(int, signal.valid_signals())) - _NOT_PASSED
"""The signals that are passed on to the command."""
ENDING = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP})
"""The signals that ask the command to end."""
WATCHED = PASSED | {int(signal.SIGCHLD)}
"""The signals that `licraft exec` and the attendant block, for `sigtimedwait`."""

_PR_SET_PDEATHSIG = 1  # linux/prctl.h


class Task:
    """An attendant's settings for the end of its command."""

    def __init__(self, grace_s: float, last_grace_s: float, leave_daemons: bool) -> None:
        self.grace_s = grace_s
        """The time from SIGTERM to SIGKILL."""
        self.last_grace_s = last_grace_s
        """The same when `licraft exec` was killed: nobody renews the seats then."""
        self.leave_daemons = leave_daemons
        """Whether processes that outlive the command are left alone."""


def start(command: Sequence[str], mask: Iterable[int]) -> tuple[int, BinaryIO]:
    """Start an attendant, which runs the command with this signal mask when it gets its task.

    Returns its process id, and the pipe for `begin`, `END` and the numbers of signals. No other
    thread may run yet: the attendant would lack it, and wait for its locks.
    """
    read, write = os.pipe()
    if pid := os.fork():
        os.close(read)
        return pid, os.fdopen(write, "wb", 0)
    status = 1
    try:
        os.close(write)
        signal.pthread_sigmask(signal.SIG_SETMASK, WATCHED)
        # A signal to all processes of this name is for `licraft exec`, and one to all whose words
        # name the command has reached that already.
        take_name("attendant", command)
        status = _serve(command, read, mask)
    except BaseException:  # noqa: BLE001  # Nothing else of `licraft exec` may run here.
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(status)


def begin(task: Task, environment: Mapping[str, str]) -> bytes:
    """The words that have an attendant run its command, with these variables besides its own."""
    return json.dumps([vars(task), environment]).encode() + b"\n"


class _Signals:
    """Tells signals to a whole process group from those to `licraft exec` alone.

    A terminal signals a process group, and a batch system all processes of a job. Then both
    `licraft exec` and the attendant get the signal, and so does the command. It must not get a
    second one, which often means "at once".
    """

    def __init__(self) -> None:
        self._open: dict[int, tuple[set[bool], float]] = {}

    def note(self, number: int, *, here: bool) -> None:
        """Note a signal that has come `here`, or else to `licraft exec`."""
        now = time.monotonic()
        places, until = self._open.get(number, (set[bool](), math.inf))
        if here not in places:
            places.add(here)
            until = now + (REPORTED_S if places == {True} else SENT_S)
        self._open[number] = places, until

    def settled(self) -> list[tuple[int, bool]]:
        """The signals that are known by now, each with whether the process group has got it."""
        now = time.monotonic()
        over = [number for number, (_, until) in self._open.items() if until <= now]
        return [(number, len(self._open.pop(number)[0]) > 1) for number in over]

    def settle_in_s(self) -> float:
        """The time until the next signal is known."""
        next_at = min((until for _, until in self._open.values()), default=math.inf)
        return max(0.0, next_at - time.monotonic())


def _serve(command: Sequence[str], orders: int, mask: Iterable[int]) -> int:
    """Run the command when `orders` has its task; returns the exit status."""
    words = b""
    while not words.endswith(b"\n"):  # Behind the task there may be orders already.
        if not (byte := os.read(orders, 1)):
            return 0  # There are no seats.
        words += byte
    while signal.sigtimedwait(WATCHED, 0):
        pass  # `licraft exec` has heeded these signals, or reports them.
    task, environment = json.loads(words)
    os.environ.update(environment)
    return attend(command, Task(**task), orders, mask)


def attend(command: Sequence[str], task: Task, orders: int, mask: Iterable[int]) -> int:
    """Run a command until all has ended that it started, or until `orders` has `END` or closes.

    Returns its exit status, 128+n if signal n ended it.
    """
    os.set_inheritable(orders, False)
    os.set_blocking(orders, False)
    _when_parent_ends(signal.SIGCONT)
    tree, signals = ProcessTree(), _Signals()
    tree.root = os.fork() or _become(command, mask)
    for number in signal.sigpending() & PASSED:
        tree.signal_command(number)  # There was no command yet when the process group got it.
    status, name_at, paused = None, math.inf, False
    asked: tuple[int, bool] | None = None
    while True:
        found, any_left = tree.collect()
        if found is not None:
            status, name_at = os.waitstatus_to_exitcode(found), time.monotonic() + NAME_AFTER_S
        if status is not None and (task.leave_daemons or not any_left):
            return status if status >= 0 else 128 - status
        if found is not None and asked is not None:
            _pass_on(*asked, tree)  # Without `licraft exec` a container would end here.
        if _has_ended(tree, task, orders, signals):
            return 1
        # A holder that is stopped cannot renew the seats.
        if is_stopped(os.getppid()) is not paused:
            paused = not paused
            tree.stop() if paused else tree.go_on()
        if time.monotonic() > name_at:
            name_at = math.inf
            say(f"the command has ended; its seats are held for {', '.join(tree.names())}")
        for number, to_group in signals.settled():
            _pass_on(number, to_group, tree)
            if number in ENDING:
                asked = number, to_group
        info = signal.sigtimedwait(WATCHED, min(LOOK_S, signals.settle_in_s()))
        if info is not None and info.si_signo in PASSED and info.si_pid != os.getppid():
            signals.note(info.si_signo, here=True)


def _has_ended(tree: ProcessTree, task: Task, orders: int, signals: _Signals) -> bool:
    """Follow `licraft exec`: end all processes if it says so, or if nobody is left to say it."""
    try:
        words = os.read(orders, 65_536)
    except BlockingIOError:
        return False
    if words and END not in words:
        for number in words:
            signals.note(number, here=False)
        return False
    if not words:
        say("the holder of the seats was killed; ending the command")
    tree.end(task.grace_s if words else task.last_grace_s)
    return True


def _pass_on(number: int, to_group: bool, tree: ProcessTree) -> None:
    """Pass a signal on to the command or, when that has ended, to all that it has left running.

    If it was sent `to_group`, only processes that have left the group still need it.
    """
    if tree.root is not None:
        tree.signal_command(number, spare_group=to_group)
    elif number in (signal.SIGINT, signal.SIGQUIT):
        # Shells make their background jobs ignore the keys of a terminal.
        tree.signal(signal.SIGTERM)
    else:
        tree.signal(number, spare_group=to_group)


def _become(command: Sequence[str], mask: Iterable[int]) -> NoReturn:
    """Become the command, in a child process."""
    name, status = command[0], NOT_EXECUTABLE
    try:
        _when_parent_ends(signal.SIGKILL)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)  # Python ignores them.
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        _execute(command)
    except FileNotFoundError:
        quoted = len(command) == 1 and " " in name
        step = "; give the command and its arguments without quotes around them" if quoted else ""
        if "--" in command or name.partition("=")[2].isdecimal():
            step = "; for several features write `licraft exec cad=1 sim=1 -- COMMAND`"
        say(f"{name}: command not found{step}")
        status = NOT_FOUND
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        say(f"{name}: cannot be run: {cause}")
    finally:
        os._exit(status)


def _execute(command: Sequence[str]) -> None:
    """Run a command as execvp(3) does: a script whose first line names no interpreter with sh."""
    try:
        os.execvp(command[0], [*command])
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        import shutil

        os.execv("/bin/sh", ["sh", shutil.which(command[0]) or command[0], *command[1:]])


def _when_parent_ends(number: int) -> None:
    """Have the kernel send this process a signal when its parent ends."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)
