"""Starting and stopping license servers as child processes, and reading their logs.

Each server runs in its own session, so Ctrl-C reaches only the parent, which then shuts the servers
down cleanly. On Linux the kernel kills the servers if the parent is killed.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from licraft.util.python_process import python_command

_PR_SET_PDEATHSIG = 1  # linux/prctl.h
_MAX_TAIL_BYTES = 16 * 1024


@dataclass(frozen=True, slots=True)
class ChildServer:
    """A license server that runs as a child process, and its log file."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path

    def read_log_tail(self, lines: int) -> list[str]:
        """Return the last `lines` lines of the server's log."""
        with self.log.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _MAX_TAIL_BYTES))
            return file.read().decode("utf-8", "replace").splitlines()[-lines:]


def build_run_command(config: Path) -> list[str]:
    """Return the command line that runs `licraft run` with the current Python interpreter."""
    return [*python_command("licraft"), "run", "--config", str(config)]


def start_child_server(
    name: str, command: Sequence[str], log: Path, environ: Mapping[str, str]
) -> ChildServer:
    """Start `command` as a child process, appending its output to `log`."""
    with log.open("ab") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=dict(environ),
            start_new_session=True,
            preexec_fn=_make_parent_death_hook(),
        )
    return ChildServer(name, process, log)


def stop_child_servers(servers: Sequence[ChildServer], timeout_s: float) -> list[str]:
    """Terminate all servers, killing any that are still running after `timeout_s`.

    Return the names of the servers that were killed.
    """
    for server in servers:
        if server.process.poll() is None:
            server.process.terminate()
    deadline = time.monotonic() + timeout_s
    stubborn = []
    for server in servers:
        try:
            server.process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            server.process.kill()
            server.process.wait()
            stubborn.append(server.name)
    return stubborn


def describe_exit(returncode: int) -> str:
    """Describe a process's return code, for example `exit status 2` or `killed by SIGKILL`."""
    if returncode >= 0:
        return f"exit status {returncode}"
    try:
        return f"killed by {signal.Signals(-returncode).name}"
    except ValueError:
        return f"killed by signal {-returncode}"


def _make_parent_death_hook() -> Callable[[], None] | None:
    """Return a `preexec_fn` that makes Linux kill the child when its parent exits."""
    if sys.platform != "linux":
        return None
    # Load libc in the parent: a child should do as little as possible between fork and exec.
    libc, parent = ctypes.CDLL(None), os.getpid()

    def set_parent_death_signal() -> None:
        libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)  # The parent exited before prctl() took effect.

    return set_parent_death_signal
