"""Finding the processes that a command has started, including those whose parent has exited.

Every `licraft exec` imports this module, so keep the imports minimal.
"""

import ctypes
import os
import sys
import time
from collections.abc import Iterable, Iterator

from licraft.util.portable.processes import IS_MACOS, prctl

STOP_TIMEOUT_S = 0.02
"""SIGSTOP takes effect within this time, unless the process is blocked on disk or network I/O."""

_PR_SET_NAME = 15  # linux/prctl.h
_PR_SET_CHILD_SUBREAPER = 36
_SNAPSHOT_LIFETIME_S = 0.5
_PS_TIMEOUT_S = 5.0
_PS_COLUMNS = ("pid", "ppid", "pgid", "state", "lstart", "ucomm")
_LAUNCHD_PID = 1

type ProcessId = tuple[int, int | str]
"""A PID together with the process's start time, because PIDs can be reused."""


class LinuxDescendants:
    """The descendants of this process, found through their parent PIDs in /proc.

    This process becomes the parent of its orphaned descendants (PR_SET_CHILD_SUBREAPER in
    prctl(2)), so daemons are found too. Children that it already has are not included.
    """

    def __init__(self) -> None:
        prctl(_PR_SET_CHILD_SUBREAPER, 1)
        # A shell script may have started processes before it replaced itself with this program.
        self._preexisting: frozenset[ProcessId] = frozenset()
        if _has_children():
            self._preexisting = frozenset(self.find())
        self.is_available = bool(_read_proc_stat(os.getpid()))
        """Whether descendants can be found at all."""

    def expect_command(self, variable: str, value: str) -> None:
        """Note that the command is about to start, with a variable that no other command has."""

    def invalidate(self) -> None:
        """Note that a process has been signaled or reaped."""

    def observe(self) -> None:
        """Note the current descendants before they can be orphaned. Call this regularly."""

    def find(self) -> list[ProcessId]:
        """Return the descendants, parents first."""
        return _list_below([os.getpid()], _scan_proc(), self._preexisting)

    def are_any_orphaned(self) -> bool:
        """Return whether descendants remain even if this process has no children."""
        return False

    def read_state(self, pid: int) -> str:
        """Return a process's state, such as "T" for stopped or "Z" for a zombie; "" if unknown."""
        return "".join(_read_proc_stat(pid)[:1])

    def read_name(self, pid: int) -> str:
        """Return the name of a process's executable, or "" if it is unknown."""
        return _read_proc_file(pid, "comm").strip()

    def wait_until_stopped(self, pid: int) -> None:
        """Wait briefly for a SIGSTOP to take effect."""
        until = time.monotonic() + STOP_TIMEOUT_S
        while self.read_state(pid) not in ("T", "Z") and time.monotonic() <= until:
            time.sleep(0.001)  # There is no notification when a process stops.


class _PsRow:
    """A line of `_PS_COLUMNS`."""

    def __init__(self, line: str) -> None:
        pid, parent, group, state, *rest = line.split()
        self.id: ProcessId = int(pid), " ".join(rest[:5])
        self.parent = int(parent)
        self.group = int(group)
        self.state = state[0]
        self.name = " ".join(rest[5:])


class MacDescendants:
    """The descendants of this process, found with ps(1). The methods are `LinuxDescendants`'s.

    On macOS, launchd becomes the parent of all orphans. An orphan counts as a descendant if an
    earlier snapshot showed it as one, or if it has the command's environment variable. Because ps
    may not show a process's environment, a new orphan in our process group counts too, unless it
    has another command's variable.
    """

    def __init__(self) -> None:
        self._rows: dict[int, _PsRow] = {}
        self._found: list[ProcessId] = []
        self._expires_at = 0.0
        self._variable = ""
        self._value = ""
        self._values: dict[ProcessId, str | None] = {}
        """The variable's value in the processes that are newer than the command."""
        self._older: frozenset[ProcessId] = frozenset()
        self._preexisting: frozenset[ProcessId] = frozenset()
        self._preexisting = frozenset(self.find())
        self._found = []
        self.is_available = bool(self._rows)

    def expect_command(self, variable: str, value: str) -> None:
        self.observe()
        self._older = frozenset(row.id for row in self._rows.values())
        self._variable = variable
        self._value = value

    def invalidate(self) -> None:
        self._expires_at = 0.0

    def observe(self) -> None:
        # Each run of ps causes a SIGCHLD, which wakes the caller up, so it must not run every time.
        if time.monotonic() >= self._expires_at:
            self._rows = self._take_snapshot()
            self._found = self._select_descendants()
            self._expires_at = time.monotonic() + _SNAPSHOT_LIFETIME_S

    def find(self) -> list[ProcessId]:
        self.observe()
        return list(self._found)

    def are_any_orphaned(self) -> bool:
        if not self.find():
            self.invalidate()  # Look twice: a daemon may have been in the middle of its forks.
        return bool(self.find())

    def read_state(self, pid: int) -> str:
        self.observe()
        return self._rows[pid].state if pid in self._rows else ""

    def read_name(self, pid: int) -> str:
        return self._rows[pid].name if pid in self._rows else ""

    def wait_until_stopped(self, pid: int) -> None:
        """Do nothing: on macOS, the process has stopped when kill(2) returns."""

    def _take_snapshot(self) -> dict[int, _PsRow]:
        """Return all live processes by PID. If ps fails, assume that descendants are running."""
        ps_pid, lines = _run_ps(
            "-A", *(word for name in _PS_COLUMNS for word in ("-o", f"{name}="))
        )
        if lines:
            # A line break in a process's name adds a line.
            rows = [_PsRow(line) for line in lines if _is_ps_row(line)]
            rows = [row for row in rows if row.state != "Z" and row.id[0] != ps_pid]
        else:
            rows = [row for pid, row in self._rows.items() if _exists(pid)]
            for row in rows:
                if row.id in self._found:
                    row.state = "R"
        return {row.id[0]: row for row in rows}

    def _select_descendants(self) -> list[ProcessId]:
        pairs = [(row.id, row.parent) for row in self._rows.values()]
        found = _list_below([os.getpid()], pairs, self._preexisting)
        known = {*self._found, *found}
        if self._variable:
            new = [r for r in self._rows.values() if r.id not in known and r.id not in self._older]
            self._read_variable([row.id for row in new])
            known.update(row.id for row in new if self._is_from_command(row))
        others = known.difference(found).intersection(process for process, _ in pairs)
        below = _list_below([pid for pid, _ in others], pairs, frozenset())
        return list(dict.fromkeys([*found, *others.difference(below), *below]))

    def _is_from_command(self, row: _PsRow) -> bool:
        if (value := self._values[row.id]) is not None:
            return value == self._value
        return row.parent == _LAUNCHD_PID and row.group == os.getpgrp()

    def _read_variable(self, processes: list[ProcessId]) -> None:
        """Update `_values`, so that it has exactly these processes."""
        unread = {process[0]: process for process in processes if process not in self._values}
        self._values = {process: self._values.get(process) for process in processes}
        if unread:
            pids = ",".join(map(str, unread))
            for line in _run_ps("eww", "-o", "pid=", "-o", "command=", "-p", pids)[1]:
                pid = line.split()[0]
                _, is_set, rest = line.rpartition(f" {self._variable}=")
                if is_set and pid.isdecimal() and int(pid) in unread:
                    self._values[unread[int(pid)]] = rest.partition(" ")[0]


def track_descendants() -> LinuxDescendants | MacDescendants:
    """Start to track the child processes that this process starts, with all their descendants."""
    return MacDescendants() if IS_MACOS else LinuxDescendants()


def set_process_title(name: str, args: Iterable[str]) -> None:
    """On Linux, change the name and arguments that ps(1) and pkill(1) see for this process."""
    prctl(_PR_SET_NAME, name.encode())
    if bounds := _read_proc_stat(os.getpid())[45:47]:  # qemu-user omits these fields.
        # Overwrite argv in memory; nothing else reads it once Python has started.
        first, end = map(int, bounds)
        line = b"\0".join(map(os.fsencode, (name, *args)))[: max(0, end - first - 1)]
        ctypes.memmove(first, line.ljust(end - first, b"\0"), end - first)


def _list_below(
    ancestors: list[int], processes: Iterable[tuple[ProcessId, int]], excluded: frozenset[ProcessId]
) -> list[ProcessId]:
    """Return the descendants of `ancestors`, parents first, given each process's parent PID.

    The processes in `excluded` and their descendants are omitted.
    """
    children: dict[int, list[ProcessId]] = {}
    for process, parent in processes:
        if process not in excluded:
            children.setdefault(parent, []).append(process)
    found: list[ProcessId] = []
    waiting = list(ancestors)
    while waiting:
        below = children.pop(waiting.pop(0), [])
        found += below
        waiting += [pid for pid, _ in below]
    return found


def _run_ps(*arguments: str) -> tuple[int, list[str]]:
    """Return the PID that ps had and the lines of its output, which are missing if it failed."""
    import subprocess

    try:
        with subprocess.Popen(
            ["/bin/ps", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={"LC_ALL": "C", "TZ": "UTC0"},
        ) as ps:
            try:
                output = ps.communicate(timeout=_PS_TIMEOUT_S)[0]
            finally:
                ps.kill()
    except OSError, subprocess.TimeoutExpired:
        return 0, []
    lines = output.decode("utf-8", "replace").split("\n") if ps.returncode == 0 else []
    return ps.pid, [line for line in lines if line.strip()]


def _is_ps_row(line: str) -> bool:
    fields = line.split()
    return len(fields) >= 9 and "".join(fields[:3]).isdecimal()


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def _has_children() -> bool:
    """Return whether this process may have a child. If not, it has no descendants either."""
    if sys.platform == "linux":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return False
    return True


def _scan_proc() -> Iterator[tuple[ProcessId, int]]:
    """Yield every process on the machine with its parent's PID, if /proc is available."""
    try:
        pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    except OSError:
        return
    for pid in pids:
        if stat := _read_proc_stat(pid):
            yield (pid, int(stat[19])), int(stat[1])


def _read_proc_stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat, starting with the state; none if the process is gone."""
    # The name, in parentheses, may itself have parentheses and spaces.
    return _read_proc_file(pid, "stat").rpartition(")")[2].split()


def _read_proc_file(pid: int, name: str) -> str:
    try:
        with open(f"/proc/{pid}/{name}", encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
