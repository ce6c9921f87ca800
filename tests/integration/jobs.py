"""Jobs that run `licraft exec`, as schedulers start them, and what proc(5) says of processes."""

import fcntl
import os
import signal
import subprocess
import sys
import termios
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from client_answers import BEAT, beats
from client_fakes import FakePool

EXEC = f"{sys.executable} -m licraft exec cad"
ROOT = Path(__file__).resolve().parents[2]
ENDS_WITHIN_S = 20.0


@contextmanager
def job(
    pool: FakePool,
    script: str,
    program: str = "",
    *,
    shell: str = "sh",
    terminal: int | None = None,
) -> Iterator[subprocess.Popen[str]]:
    """A script that leads a session of its own, as a job does; at the end nobody is left.

    It finds `program` in its environment, as PROGRAM.
    """

    def take_terminal():
        if terminal is not None:
            fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)

    environ = {name: value for name, value in os.environ.items() if "LICRAFT" not in name}
    environ |= {"LICRAFT_SERVERS": ",".join(pool.urls), "PYTHONPATH": str(ROOT)}
    process = subprocess.Popen(
        [shell, "-c", script],
        env={**environ, "PROGRAM": program},
        text=True,
        stdin=subprocess.DEVNULL if terminal is None else terminal,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
        preexec_fn=take_terminal,  # no threads of ours matter to an ioctl
    )
    try:
        yield process
    finally:
        for pid in members_of(process.pid):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        process.communicate(timeout=20)


def stat_of(pid: int) -> list[str]:
    """The fields of proc(5) that follow a process's name: state, parent, group, session."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return []


def processes() -> list[int]:
    return [int(entry) for entry in os.listdir("/proc") if entry.isdecimal()]


def members_of(session: int) -> list[int]:
    """Every process of a session."""
    return [pid for pid in processes() if stat_of(pid)[3:4] == [str(session)]]


def below(pid: int) -> list[int]:
    """A process and all that it has started, parents first."""
    children = [child for child in processes() if stat_of(child)[1:2] == [str(pid)]]
    return [pid, *(each for child in children for each in below(child))]


def alive(pid: int) -> bool:
    return stat_of(pid)[:1] not in ([], ["Z"])


def said(process: subprocess.Popen[str], words: str) -> str:
    """Wait for a line that begins so; what follows."""
    assert process.stdout is not None
    late = threading.Timer(ENDS_WITHIN_S, process.kill)
    late.start()
    try:
        for line in process.stdout:
            if line.startswith(words):
                return line[len(words) :].strip()
    finally:
        late.cancel()
    raise AssertionError(f"it never said {words!r}: {process.communicate(timeout=20)}")


def ended(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    """The status, what was said since, and what went wrong."""
    output, errors = process.communicate(timeout=ENDS_WITHIN_S)
    return process.returncode, output, errors


def lose(pool: FakePool):
    """Have the server answer the next heartbeat with `lost`."""
    pool.members[0].always[BEAT] = beats("lost", code="removed")
