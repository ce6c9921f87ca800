"""Tracking of a command's descendants, so that all can be suspended or terminated.

When seats are lost, the applications that a job script started must exit, not just the script. The
command stays in our process group, as terminals and batch systems expect, so its descendants are
found one by one (see `licraft.util.portable.descendants`). If that is impossible, as on Linux
without /proc, only the command itself is tracked.
"""

import os
import signal
import time
from collections.abc import Iterable

from licraft.cli.common.terminal.messages import print_message
from licraft.util.portable.descendants import ProcessId, track_descendants
from licraft.util.portable.processes import wait_for_signal

PROCESS_POLL_INTERVAL_S = 1.0
"""The longest interval between two checks of the processes."""
KILL_RETRY_INTERVAL_S = 0.2
SEAT_ID_VARIABLE = "LICRAFT_SEAT_ID"


class ProcessTree:
    """The child processes that this process starts, with all their descendants.

    Children that existed before the tree was created are not included.
    """

    def __init__(self) -> None:
        self._descendants = track_descendants()
        self._permission_denied: set[ProcessId] = set()
        self._suspended: list[ProcessId] = []
        self.root: int | None = None
        """The PID of the command, a child of this process; None once it has exited."""
        self.tracks_descendants = self._descendants.is_available
        """Whether descendants can be found. If not, only the command itself is tracked."""

    def expect_command(self, seat_id: str) -> None:
        """Note that the command is about to start, with `seat_id` in `SEAT_ID_VARIABLE`."""
        self._descendants.expect_command(SEAT_ID_VARIABLE, seat_id)

    def is_stopped(self, pid: int) -> bool:
        """Return whether a process has been suspended by a signal or by Ctrl-Z."""
        return self._descendants.read_state(pid) == "T"

    def reap_children(self) -> tuple[int | None, bool]:
        """Reap child processes that have exited.

        Return the command's wait status (None unless it was just reaped) and whether any process
        remains.
        """
        status = None
        while True:
            try:
                ended, found = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return status, self._descendants.are_any_orphaned()
            if not ended:
                self._descendants.observe()
                return status, True
            self._descendants.invalidate()
            if ended == self.root:
                status = found
                self.root = None

    def signal_all(self, number: int, *, skip_own_group: bool = False) -> None:
        """Send a signal to every process in the tree.

        A process that starts during the call is missed. With `skip_own_group`, processes in the
        caller's process group are skipped.
        """
        self._descendants.invalidate()
        self._send_signal(self._list_processes(), number, skip_own_group)

    def signal_command(self, number: int, *, skip_own_group: bool = False) -> None:
        """Send a signal to the command only; do nothing if it has exited."""
        if self.root is not None:
            self._send_signal([(self.root, 0)], number, skip_own_group)

    def suspend(self) -> None:
        """Send SIGSTOP to every running process, including processes that start during the call."""
        signaled: set[ProcessId] = set()
        while running := [
            process
            for process in self._list_processes()
            if process not in signaled
            and self._descendants.read_state(process[0]) not in ("T", "Z")
        ]:
            for process in running:
                self._send_signal([process], signal.SIGSTOP)
                # Wait for each parent to stop first: a running shell would see its job stop and
                # move it to the background.
                if process not in self._permission_denied:
                    self._descendants.wait_until_stopped(process[0])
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
        kill_at = time.monotonic() + grace_s
        killed = False
        while True:
            self.reap_children()
            if self._permission_denied.issuperset(self._list_processes()):
                return
            if time.monotonic() >= kill_at:
                if not killed:
                    print_message(f"the command did not exit within {grace_s:g} s; killing it")
                self.signal_all(signal.SIGKILL)
                kill_at = time.monotonic() + KILL_RETRY_INTERVAL_S
                killed = True
            wait_for_signal(
                [signal.SIGCHLD], min(kill_at - time.monotonic(), PROCESS_POLL_INTERVAL_S)
            )

    def describe_processes(self) -> list[str]:
        """Return the name and PID of each process, for use in messages."""
        return [
            f"{self._descendants.read_name(pid) or 'a process'} ({pid})"
            for pid, _ in self._list_processes()
        ]

    def _send_signal(
        self, processes: Iterable[ProcessId], number: int, skip_own_group: bool = False
    ) -> None:
        self._descendants.invalidate()
        for process in processes:
            try:
                if not skip_own_group or os.getpgid(process[0]) != os.getpgrp():
                    os.kill(process[0], number)
            except ProcessLookupError:
                pass  # The process has already exited.
            except PermissionError:
                self._permission_denied.add(process)  # The process has switched to another user.

    def _list_processes(self) -> list[ProcessId]:
        found = self._descendants.find()
        if self.root is not None and all(pid != self.root for pid, _ in found):
            found.insert(0, (self.root, 0))
        return found
