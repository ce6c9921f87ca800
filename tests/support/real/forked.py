"""A fork server for `licraft` commands. It preloads licraft, so commands start ten times faster.

A forked process runs the same code as the command line, for `licraft run` and all other commands.
"""

import atexit
import contextlib
import ctypes
import gc
import importlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

_PR_SET_PDEATHSIG = 1  # linux/prctl.h
_SYS_PIDFD_OPEN = 434  # conda-forge builds Python without `os.pidfd_open`.
_MAX_BYTES = 1 << 20


class ForkedProcess:
    """A forked command, with the part of the `subprocess.Popen` interface that tests use."""

    def __init__(self, forker: Forker, pid: int) -> None:
        self._forker, self.pid, self.returncode = forker, pid, None

    def poll(self) -> int | None:
        """Return the exit status, the negated number of the fatal signal, or None if still
        running.
        """
        if self.returncode is None:
            self._forker.hear()
            self.returncode = self._forker.ended.get(self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit, and return its exit status."""
        deadline = time.monotonic() + (1e9 if timeout is None else timeout)
        while self.poll() is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            self._forker.hear(0.05)
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


class Forker:
    """A handle to the fork server. The fork server and its children exit when the test process
    does.
    """

    def __init__(self) -> None:
        self.ended: dict[int, int] = {}
        # Tests poll processes from several threads. Without the lock, two threads can see the same
        # message as readable, and the one that does not get it blocks forever.
        self._reading = threading.Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, __file__, str(theirs.fileno())],
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
        atexit.register(self._close)

    def _close(self) -> None:
        self._socket.close()  # The process exits when its socket closes.
        self._process.wait()

    def start(
        self,
        arguments: Sequence[str],
        environ: Mapping[str, str],
        output: Path,
        errors: Path | None = None,
        *,
        directory: Path = Path(),
        changed: str = "",
    ) -> ForkedProcess:
        """Start `licraft ARGUMENTS`, and append its output to a file.

        `changed` names a test module whose `install` function patches licraft before the command
        runs.
        """
        order = {
            "arguments": arguments,
            "environ": dict(environ),
            "output": str(output.absolute()),
            "errors": str((errors or output).absolute()),
            "directory": str(directory.absolute()),
            "changed": changed,
        }
        with self._reading:
            self._socket.send(json.dumps(order).encode())
            while (pid := self._receive_message()) is None:
                pass
            self.ended.pop(pid, None)  # Process IDs are reused.
        return ForkedProcess(self, pid)

    def run(
        self, arguments: Sequence[str], environ: Mapping[str, str], directory: Path, timeout: float
    ) -> subprocess.CompletedProcess[str]:
        """Run `licraft ARGUMENTS`, and wait for the command to exit."""
        with tempfile.TemporaryDirectory() as folder:
            output, errors = Path(folder, "output"), Path(folder, "errors")
            process = self.start(arguments, environ, output, errors, directory=directory)
            try:
                status = process.wait(timeout)
            finally:
                process.kill()
            return subprocess.CompletedProcess(
                arguments, status, output.read_text(), errors.read_text()
            )

    def hear(self, within_s: float = 0.0) -> None:
        """Record the exit status of each process that the fork server has reported as exited."""
        select.select([self._socket], [], [], within_s)
        with self._reading:
            while select.select([self._socket], [], [], 0)[0]:
                self._receive_message()

    def _receive_message(self) -> int | None:
        """Read one message from the fork server. Return the pid if a process started, or None if
        one exited.
        """
        heard = self._socket.recv(_MAX_BYTES)
        if not heard:
            raise RuntimeError("the process that forks commands has ended")
        pid, status = json.loads(heard)
        if status is None:
            return pid
        self.ended[pid] = status
        return None


def fork_commands(orders: socket.socket) -> None:
    """Fork a process for each request, and report each exit. This function returns only in a
    child.
    """
    gc.freeze()
    gc.enable()
    libc, forker = ctypes.CDLL(None), os.getpid()
    running: dict[int, int] = {}
    while True:
        for ready in select.select([orders, *running], [], [])[0]:
            if ready is not orders:
                pid = running.pop(ready)
                os.close(ready)
                status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
                orders.send(json.dumps([pid, status]).encode())
                continue
            try:
                order = orders.recv(_MAX_BYTES)
            except ConnectionResetError:
                order = b""
            if not order:
                sys.exit()
            if pid := os.fork():
                running[libc.syscall(_SYS_PIDFD_OPEN, pid, 0)] = pid
                orders.send(json.dumps([pid, None]).encode())
                continue
            libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if os.getppid() != forker:
                os._exit(1)
            orders.close()
            for descriptor in running:
                os.close(descriptor)
            return set_up_child(**json.loads(order))


def set_up_child(
    arguments: list[str],
    environ: dict[str, str],
    output: str,
    errors: str,
    directory: str,
    changed: str,
) -> None:
    """Give a forked process its own session, directory, output files, environment and arguments."""
    os.setsid()
    os.chdir(directory)
    for descriptor, path in ((1, output), (2, errors)):
        opened = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
        os.dup2(opened, descriptor)
        os.close(opened)
    os.environ.clear()
    os.environ.update(environ)
    sys.argv = ["licraft", *arguments]
    if changed:
        importlib.import_module(changed).install()


def run_and_exit(main: Callable[[], object]) -> NoReturn:
    """Exit as Python does, but without freeing the preloaded modules, which copies their memory."""
    try:
        main()
        code = 0
    except SystemExit as end:
        if not isinstance(end.code, int | None):
            raise
        code = end.code or 0
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)


if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])
    gc.disable()  # Imports create many objects, and almost no garbage.
    from licraft.cli.main import COMMANDS, main

    for name in COMMANDS:
        importlib.import_module(f"licraft.cli.{name.replace('-', '_')}")
    importlib.import_module("licraft.client")
    fork_commands(socket.socket(fileno=int(sys.argv[1])))
    run_and_exit(main)
