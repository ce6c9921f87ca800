"""All processes that a command has started, directly or not, so that they can be ended together.

When seats are lost, the programs that a job script has started must end, and not only the script.
The command stays in our process group, as terminals and batch systems expect. So its processes are
found by their parents, in /proc. On Linux this process becomes the parent of those whose own parent
ends (prctl(2), PR_SET_CHILD_SUBREAPER), so daemons are found too. Elsewhere, and where /proc is not
mounted, only the command is.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import time
from collections.abc import Iterable, Iterator

from licraft.cli.common.messages import say

LOOK_S = 1.0
"""The longest time between two looks at the processes."""
KILL_AGAIN_S = 0.2
STOPPED_WITHIN_S = 0.02
"""A process stops within this time, unless the disk or the network keeps it in the kernel."""

_PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 15, 36  # linux/prctl.h
_LINUX = sys.platform == "linux"


_Process = tuple[int, int]
"""A process's id, and when it started: the id can be given to another one later."""


class ProcessTree:
    """The processes that this one starts from now on, and all that they start."""

    def __init__(self) -> None:
        if _LINUX:
            ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        # A shell script may have started processes before it became this program by `exec`.
        started = _descendants(os.getpid(), frozenset()) if _has_children() else ()
        self._others = frozenset(started)
        self._forbidden: set[_Process] = set()
        self._stopped: list[_Process] = []
        self.root: int | None = None
        """The command, a child of this process, until it has ended."""
        self.complete = bool(_stat(os.getpid()))
        """Whether all processes are found, and not the command alone."""

    def collect(self) -> tuple[int | None, bool]:
        """Collect the processes that have ended.

        Returns the command's status if it is one of them, and whether any child is left.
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

    def signal(self, number: int, *, spare_group: bool = False) -> None:
        """Send a signal to every process; one that starts meanwhile is missed.

        With `spare_group` only those get it that have left the process group of this one.
        """
        self._signal(self._members(), number, spare_group)

    def signal_command(self, number: int, *, spare_group: bool = False) -> None:
        """Send a signal to the command alone, until it has ended."""
        if self.root is not None:
            self._signal([(self.root, 0)], number, spare_group)

    def stop(self) -> None:
        """Stop every process that runs, also a process that starts meanwhile."""
        told: set[_Process] = set()
        while running := [p for p in self._members() if p not in told and _runs(p[0])]:
            for process in running:
                self._signal([process], signal.SIGSTOP)
                # A shell that still runs would see its job stopped, and put it in the background.
                until = time.monotonic() + STOPPED_WITHIN_S
                while process not in self._forbidden and _runs(process[0]):
                    if time.monotonic() > until:
                        break
                    time.sleep(0.001)  # Nobody tells when a process has stopped.
            told.update(running)
            self._stopped += running
            if self._forbidden.issuperset(running):
                return  # What runs as another user may start more for ever.

    def go_on(self) -> None:
        """Resume the processes after `stop`: children first, so that no shell sees them stopped."""
        self._signal(reversed(self._stopped), signal.SIGCONT)
        self._stopped.clear()

    def end(self, grace_s: float) -> None:
        """End every process: with SIGTERM, and after `grace_s` with SIGKILL until none is left."""
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)
        kill_at, killed = time.monotonic() + grace_s, False
        while True:
            self.collect()
            if self._forbidden.issuperset(self._members()):
                return
            if time.monotonic() >= kill_at:
                if not killed:
                    say(f"the command did not end within {grace_s:g} s; killing it")
                self.signal(signal.SIGKILL)
                kill_at, killed = time.monotonic() + KILL_AGAIN_S, True
            signal.sigtimedwait([signal.SIGCHLD], min(kill_at - time.monotonic(), LOOK_S))

    def names(self) -> list[str]:
        """The names and ids of the processes, for people."""
        return [f"{_name(pid)} ({pid})" for pid, _ in self._members()]

    def _signal(
        self, processes: Iterable[_Process], number: int, spare_group: bool = False
    ) -> None:
        for process in processes:
            try:
                if not spare_group or os.getpgid(process[0]) != os.getpgrp():
                    os.kill(process[0], number)
            except ProcessLookupError:
                pass  # It has ended.
            except PermissionError:
                self._forbidden.add(process)  # It runs as another user by now.

    def _members(self) -> list[_Process]:
        found = _descendants(os.getpid(), self._others)
        if self.root is not None and all(pid != self.root for pid, _ in found):
            found.insert(0, (self.root, 0))
        return found


def take_name(name: str, words: Iterable[str]) -> None:
    """Have ps(1) and pkill(1) see this process under another name, with these words behind it."""
    if not _LINUX:
        return
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode(), 0, 0, 0)
    if stat := _stat(os.getpid()):
        # The memory of the command line; nothing else reads it once Python has started.
        first, end = int(stat[45]), int(stat[46])
        line = b"\0".join(map(os.fsencode, (name, *words)))[: max(0, end - first - 1)]
        ctypes.memmove(first, line.ljust(end - first, b"\0"), end - first)


def is_stopped(pid: int) -> bool:
    """Whether a process is stopped, by a signal or the keys of a terminal."""
    return _stat(pid)[:1] == ["T"]


def _has_children() -> bool:
    """Whether this process has any child; if not, it has no descendants either."""
    if not _LINUX:
        return True
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _runs(pid: int) -> bool:
    """Whether a process has neither ended nor been stopped, as far as is known."""
    return _stat(pid)[:1] not in (["T"], ["Z"])


def _descendants(ancestor: int, without: frozenset[_Process]) -> list[_Process]:
    """The processes below `ancestor`, parents first; without some others and all below those."""
    children: dict[int, list[_Process]] = {}
    for process, parent in _processes():
        if process not in without:
            children.setdefault(parent, []).append(process)
    found: list[_Process] = []
    waiting = [ancestor]
    while waiting:
        below = children.get(waiting.pop(0), [])
        found += below
        waiting += [pid for pid, _ in below]
    return found


def _processes() -> Iterator[tuple[_Process, int]]:
    """Every process of the machine and the id of its parent; none where /proc is missing."""
    try:
        pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()] if _LINUX else []
    except OSError:
        return
    for pid in pids:
        if stat := _stat(pid):
            yield (pid, int(stat[19])), int(stat[1])


def _name(pid: int) -> str:
    """The name of a process's program."""
    try:
        return _read(f"/proc/{pid}/comm").strip()
    except OSError:
        return "a process"


def _stat(pid: int) -> list[str]:
    """The fields of a process's `stat` in proc(5), from its state on; none if it has ended."""
    try:
        stat = _read(f"/proc/{pid}/stat")
    except OSError:
        return []
    # The name, in parentheses, may itself have parentheses and spaces.
    return stat.rpartition(")")[2].split()


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
