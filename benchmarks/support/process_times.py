"""Time a short process, and the baseline for all commands: Python making one HTTPS request."""

import os
import pty
import resource
import subprocess
import sys
import termios
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from benchmarks.support.systems import Cluster

BASELINE = "Python, one HTTPS request"
_ONE_REQUEST = """
import socket, ssl, sys
ca, host, port = sys.argv[1:]
context = ssl.create_default_context(cafile=ca)
with context.wrap_socket(socket.create_connection((host, port)), server_hostname=host) as server:
    server.sendall(f"GET /healthz HTTP/1.1\\r\\nhost: {host}:{port}\\r\\n\\r\\n".encode())
    assert server.recv(65536).startswith(b"HTTP/1.1 200")
"""
_TERMINAL_SIZE = (50, 160)


class ProcessTime(NamedTuple):
    """The time from a process's start to its exit."""

    wall_ms: float
    cpu_ms: float


def build_baseline_command(pool: Cluster) -> list[str]:
    """Return the command of a Python program that sends one request to a pool with HTTPS."""
    url = urlsplit(next(iter(pool.urls.values())))
    return [sys.executable, "-I", "-c", _ONE_REQUEST, *map(str, (pool.ca, url.hostname, url.port))]


def time_process(
    command: Sequence[str],
    variables: Mapping[str, str],
    *,
    on_terminal: bool = False,
    status: int = 0,
) -> ProcessTime:
    """Run a command with its output in a pipe or on a terminal.

    Raises unless it succeeds, or in a pipe exits with `status`.
    """
    environ = {name: value for name, value in os.environ.items() if not name.startswith("LICRAFT_")}
    environ |= variables
    began = time.perf_counter()
    used = _children_cpu_s()
    if on_terminal:
        _run_on_terminal(command, environ | {"TERM": "xterm-256color"})
    elif (
        done := subprocess.run(command, env=environ, stdin=subprocess.DEVNULL, capture_output=True)
    ).returncode != status:
        sys.exit(f"{' '.join(command)} failed: {done.stderr.decode()}")
    return ProcessTime((time.perf_counter() - began) * 1e3, (_children_cpu_s() - used) * 1e3)


def _run_on_terminal(command: Sequence[str], environ: Mapping[str, str]) -> None:
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, _TERMINAL_SIZE)
    with subprocess.Popen(command, env=environ, stdout=terminal, stderr=terminal) as process:
        os.close(terminal)
        with suppress(OSError):  # Linux reports the end of the output as an error.
            while os.read(screen, 65536):
                pass
    os.close(screen)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)


def _children_cpu_s() -> float:
    """Return the total CPU seconds of all child processes that have exited."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
