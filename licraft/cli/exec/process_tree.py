"""Tracking of a command's descendants, so that all can be suspended or terminated.

When seats are lost, the applications that a job script started must exit, not just the script. The
command stays in our process group, as terminals and batch systems expect, so its descendants are
found through their parent PIDs in /proc. On Linux this process becomes the parent of orphaned
descendants (PR_SET_CHILD_SUBREAPER in prctl(2)), so daemons are found too. On other systems, or if
/proc is not mounted, only the command itself is tracked.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import time
from collections.abc import Iterable, Iterator

from licraft.cli.common.terminal.messages import print_message

PROCESS_POLL_INTERVAL_S = 1.0
"""The longest interval between two checks of the processes."""
KILL_RETRY_INTERVAL_S = 0.2
SUSPEND_TIMEOUT_S = 0.02
"""SIGSTOP takes effect within this time, unless the process is blocked on disk or network I/O."""

_PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 15, 36  # linux/prctl.h
_LINUX = sys.platform == "linux"


_ProcessId = tuple[int, int]
"""A PID together with the process's start time, because PIDs can be reused."""


class ProcessTree:
    """The child processes that this process starts, with all their descendants.

    Children that existed before the tree was created are not included.
    """

    def __init__(self) -> None:
        if _LINUX:
            ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        # A shell script may have started processes before it replaced itself with this program.
        started = _find_descendants(os.getpid(), frozenset()) if _has_children() else ()
        self._preexisting = frozenset(started)
        self._permission_denied: set[_ProcessId] = set()
        self._suspended: list[_ProcessId] = []
        self.root: int | None = None
        """The PID of the command, a child of this process; None once it has exited."""
        self.tracks_descendants = bool(_read_proc_stat(os.getpid()))
        """Whether descendants can be found. If not, only the command itself is tracked."""

    def reap_children(self) -> tuple[int | None, bool]:
        """Reap child processes that have exited.

        Return the command's wait status (None unless it was just reaped) and whether any child
        remains.
        """
        status = None
        while True:
            try:
                ended, found = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return status, False
            if not ended:
                return status, True
            if ended == self.root:
                status, self.root = found, None

    def signal_all(self, number: int, *, skip_own_group: bool = False) -> None:
        """Send a signal to every process in the tree.

        A process that starts during the call is missed. With `skip_own_group`, processes in the
        caller's process group are skipped.
        """
        self._send_signal(self._list_processes(), number, skip_own_group)

    def signal_command(self, number: int, *, skip_own_group: bool = False) -> None:
        """Send a signal to the command only; do nothing if it has exited."""
        if self.root is not None:
            self._send_signal([(self.root, 0)], number, skip_own_group)

    def suspend(self) -> None:
        """Send SIGSTOP to every running process, including processes that start during the call."""
        signaled: set[_ProcessId] = set()
        while running := [
            p for p in self._list_processes() if p not in signaled and _is_running(p[0])
        ]:
            for process in running:
                self._send_signal([process], signal.SIGSTOP)
                # Wait for each parent to stop first: a running shell would see its job stop and
                # move it to the background.
                until = time.monotonic() + SUSPEND_TIMEOUT_S
                while process not in self._permission_denied and _is_running(process[0]):
                    if time.monotonic() > until:
                        break
                    time.sleep(0.001)  # There is no notification when a process stops.
            signaled.update(running)
            self._suspended += running
            if self._permission_denied.issuperset(running):
                return  # Processes of another user cannot be stopped and could fork forever.

    def resume(self) -> None:
        """Resume the processes that `suspend` stopped.

        Children are resumed first, so that no shell sees its job as stopped.
        """
        self._send_signal(reversed(self._suspended), signal.SIGCONT)
        self._suspended.clear()

    def terminate(self, grace_s: float) -> None:
        """Send SIGTERM to every process, then after `grace_s` repeat SIGKILL until none is left."""
        self.signal_all(signal.SIGTERM)
        self.signal_all(signal.SIGCONT)
        kill_at, killed = time.monotonic() + grace_s, False
        while True:
            self.reap_children()
            if self._permission_denied.issuperset(self._list_processes()):
                return
            if time.monotonic() >= kill_at:
                if not killed:
                    print_message(f"the command did not exit within {grace_s:g} s; killing it")
                self.signal_all(signal.SIGKILL)
                kill_at, killed = time.monotonic() + KILL_RETRY_INTERVAL_S, True
            signal.sigtimedwait(
                [signal.SIGCHLD], min(kill_at - time.monotonic(), PROCESS_POLL_INTERVAL_S)
            )

    def describe_processes(self) -> list[str]:
        """Return the name and PID of each process, for use in messages."""
        return [f"{_read_process_name(pid)} ({pid})" for pid, _ in self._list_processes()]

    def _send_signal(
        self, processes: Iterable[_ProcessId], number: int, skip_own_group: bool = False
    ) -> None:
        for process in processes:
            try:
                if not skip_own_group or os.getpgid(process[0]) != os.getpgrp():
                    os.kill(process[0], number)
            except ProcessLookupError:
                pass  # The process has already exited.
            except PermissionError:
                self._permission_denied.add(process)  # The process has switched to another user.

    def _list_processes(self) -> list[_ProcessId]:
        found = _find_descendants(os.getpid(), self._preexisting)
        if self.root is not None and all(pid != self.root for pid, _ in found):
            found.insert(0, (self.root, 0))
        return found


def set_process_title(name: str, args: Iterable[str]) -> None:
    """Change the name and arguments that ps(1) and pkill(1) see for this process."""
    if not _LINUX:
        return
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode(), 0, 0, 0)
    if bounds := _read_proc_stat(os.getpid())[45:47]:  # qemu-user omits these fields.
        # Overwrite argv in memory; nothing else reads it once Python has started.
        first, end = map(int, bounds)
        line = b"\0".join(map(os.fsencode, (name, *args)))[: max(0, end - first - 1)]
        ctypes.memmove(first, line.ljust(end - first, b"\0"), end - first)


def is_stopped(pid: int) -> bool:
    """Return whether a process has been suspended by a signal or by Ctrl-Z."""
    return _read_proc_stat(pid)[:1] == ["T"]


def _has_children() -> bool:
    """Return whether this process has any child. If not, it has no descendants either."""
    if not _LINUX:
        return True
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _is_running(pid: int) -> bool:
    """Return False if the process is known to be suspended or a zombie, otherwise True."""
    return _read_proc_stat(pid)[:1] not in (["T"], ["Z"])


def _find_descendants(ancestor: int, excluded: frozenset[_ProcessId]) -> list[_ProcessId]:
    """Return the descendants of `ancestor`, parents first.

    The processes in `excluded` and their descendants are omitted.
    """
    children: dict[int, list[_ProcessId]] = {}
    for process, parent in _scan_all_processes():
        if process not in excluded:
            children.setdefault(parent, []).append(process)
    found: list[_ProcessId] = []
    waiting = [ancestor]
    while waiting:
        below = children.get(waiting.pop(0), [])
        found += below
        waiting += [pid for pid, _ in below]
    return found


def _scan_all_processes() -> Iterator[tuple[_ProcessId, int]]:
    """Yield every process on the machine with its parent's PID, if /proc is available."""
    try:
        pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()] if _LINUX else []
    except OSError:
        return
    for pid in pids:
        if stat := _read_proc_stat(pid):
            yield (pid, int(stat[19])), int(stat[1])


def _read_process_name(pid: int) -> str:
    """Return the name of a process's executable."""
    try:
        return _read_text_file(f"/proc/{pid}/comm").strip()
    except OSError:
        return "a process"


def _read_proc_stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat, starting with the process state.

    Return an empty list if the process no longer exists.
    """
    try:
        stat = _read_text_file(f"/proc/{pid}/stat")
    except OSError:
        return []
    # The name, in parentheses, may itself have parentheses and spaces.
    return stat.rpartition(")")[2].split()


def _read_text_file(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
