"""Signals, parent processes and resource limits on Linux and macOS.

Every `licraft exec` imports this module, so keep the imports minimal.
"""

import ctypes
import math
import os
import signal
import sys
import threading
import time
from functools import cache

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Callable, Collection

IS_MACOS: bool = sys.platform == "darwin"

_PR_SET_PDEATHSIG = 1  # linux/prctl.h
_PARENT_VARIABLE = "_LICRAFT_PARENT_PID"
_PARENT_POLL_INTERVAL_S = 0.5
_SIGNAL_POLL_INTERVAL_S = 0.02
_MACOS_OPEN_MAX = 10_240  # sys/syslimits.h

_SignalSet = ctypes.c_uint64 * 16  # sigset_t
_SignalInfo = ctypes.c_int * 32  # siginfo_t
_SENDER_PID_INDEX = 4 if sys.maxsize > 2**32 else 3  # After three ints, aligned like a pointer.
_Timespec = ctypes.c_long * 2


class ReceivedSignal:
    """A signal that `wait_for_signal` has received."""

    def __init__(self, number: int, sender_pid: int | None) -> None:
        self.number = number
        self.sender_pid = sender_pid
        """None on macOS, which does not report the sender."""


def prepare_to_wait_for_signals() -> None:
    """Make sure that blocked signals stay pending. Call this from the main thread."""
    if sys.platform == "win32":  # Never reached. The type check for Windows needs it.
        raise NotImplementedError("Windows has no signals and no fork")
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it is ignored, exit statuses are lost.
    if IS_MACOS:
        # macOS discards a signal that is ignored by default, even while it is blocked.
        for name in ("SIGCHLD", "SIGWINCH", "SIGURG", "SIGIO", "SIGINFO"):
            number = getattr(signal, name, None)
            if number and signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, lambda *_: None)


def wait_for_signal(numbers: Collection[int], timeout_s: float) -> ReceivedSignal | None:
    """Receive one of the blocked signals `numbers`, or return None within `timeout_s`.

    Call this from the main thread. It may return None early if the process is stopped and
    continued. On macOS, which has neither sigtimedwait(2) nor a parent-death signal, it polls, and
    also returns None as soon as the parent process exits.
    """
    if sys.platform != "linux":
        return _poll_for_signal(numbers, timeout_s)
    # `signal.sigtimedwait` returns uninitialized memory, which can read as any signal, if the
    # process is stopped until after the timeout.
    libc, wanted, info = _load_libc(), _SignalSet(), _SignalInfo()
    for number in numbers:
        libc.sigaddset(wanted, number)
    timeout = _Timespec(*divmod(math.ceil(max(0.0, timeout_s) * 1e9), 10**9))
    received = libc.sigtimedwait(wanted, info, timeout)
    return ReceivedSignal(received, info[_SENDER_PID_INDEX]) if received > 0 else None


def _poll_for_signal(numbers: Collection[int], timeout_s: float) -> ReceivedSignal | None:
    if sys.platform == "win32":  # Never reached. The type check for Windows needs it.
        raise NotImplementedError("Windows has no signals and no fork")
    parent = os.getppid()
    until = time.monotonic() + timeout_s
    while not (pending := signal.sigpending().intersection(numbers)):
        left_s = until - time.monotonic()
        if left_s <= 0 or os.getppid() != parent:
            return None
        time.sleep(min(left_s, _SIGNAL_POLL_INTERVAL_S))
    return ReceivedSignal(signal.sigwait(pending), None)


@cache
def _load_libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def prctl(option: int, value: int | bytes) -> None:
    """Call prctl(2) on Linux, and do nothing on other systems."""
    if sys.platform == "linux":
        _load_libc().prctl(option, value, 0, 0, 0)


def set_parent_death_signal(number: int) -> None:
    """On Linux, have the kernel send this process a signal when its parent exits."""
    prctl(_PR_SET_PDEATHSIG, number)


def tie_child_to_this_process(environ: dict[str, str]) -> Callable[[], None] | None:
    """Return the `preexec_fn` for a child that must not outlive this process.

    On macOS, this adds a variable to the child's `environ` instead, and the child must call
    `exit_with_parent`.
    """
    if sys.platform == "win32":  # Never reached. The type check for Windows needs it.
        raise NotImplementedError("Windows has no signals and no fork")
    parent = os.getpid()
    if IS_MACOS:
        environ[_PARENT_VARIABLE] = str(parent)
        return None
    _load_libc()  # A child should do as little as possible between fork and exec.

    def die_with_parent() -> None:
        set_parent_death_signal(signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(1)  # The parent exited before prctl() took effect.

    return die_with_parent


def exit_with_parent() -> None:
    """Exit when the parent does, if it has asked for that with `tie_child_to_this_process`."""

    def watch(parent: str) -> None:
        while str(os.getppid()) == parent:
            time.sleep(_PARENT_POLL_INTERVAL_S)
        os._exit(1)

    if IS_MACOS and (parent := os.environ.get(_PARENT_VARIABLE)):
        threading.Thread(target=watch, args=(parent,), name="parent", daemon=True).start()


def choose_soft_file_limit(soft: int, hard: int) -> int:
    """Return the highest soft limit on open files that the system is documented to accept."""
    if IS_MACOS:  # The hard limit is usually unlimited. See COMPATIBILITY in setrlimit(2).
        return max(soft, min(hard, _MACOS_OPEN_MAX))
    return hard
