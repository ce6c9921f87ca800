"""Starting and stopping license servers as child processes, and reading their logs.

Each server runs in its own session, so Ctrl-C reaches only the parent, which then shuts the servers
down cleanly. If the parent is killed, the servers exit too.
"""

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from licraft.util.portable.processes import tie_child_to_this_process
from licraft.util.python_process import python_command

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
    variables = dict(environ)
    die_with_parent = tie_child_to_this_process(variables)
    with log.open("ab") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=variables,
            start_new_session=True,
            preexec_fn=die_with_parent,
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
