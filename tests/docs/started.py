"""Starts a page's commands, and ends all that they have started, also what they left behind.

Only descendants of this process are looked at. One that loses its parent is given to the nearest
ancestor that adopts such (prctl(2), PR_SET_CHILD_SUBREAPER): that is this process while pages run.
A mark in its environment tells to which page it belongs. Needs Linux.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

_PR_SET_CHILD_SUBREAPER = 36
_POLL_S = 0.05
_LOCK = threading.RLock()
_pages = 0
_commands: set[int] = set()
"""Processes that somebody waits for; the adopted ones are buried here."""


@contextlib.contextmanager
def adopting() -> Iterator[None]:
    """Adopt descendants that lose their parent, as long as any page runs."""
    _count(1)
    try:
        yield
    finally:
        _count(-1)


def _count(more: int) -> None:
    global _pages
    with _LOCK:
        _pages += more
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, int(_pages > 0), 0, 0, 0)


def start(arguments: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a command in a session of its own."""
    with _LOCK:
        process = subprocess.Popen(arguments, start_new_session=True, **options)
        _commands.add(process.pid)
    return process


def bury_adopted() -> None:
    """Let adopted processes that have ended go: others may wait for them to vanish."""
    with _LOCK, contextlib.suppress(ChildProcessError):
        if os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
            return  # No child has ended: reading all of /proc would cost more than the page.
        for pid, (state, parent, session) in _processes().items():
            adopted = parent == os.getpid() and session != os.getsid(0) and pid not in _commands
            if adopted and state == "Z":
                os.waitpid(pid, os.WNOHANG)


def mark_of(notes: Path) -> str:
    """What everything that a page starts has in its environment, by the page's folder of notes."""
    return f"READER_OF_PAGE={os.getpid()}-{notes}"


def end_marked(mark: str) -> None:
    """Kill the descendants that have `mark` in their environment, until there is none."""
    while pids := list(marked(mark)):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(_POLL_S)
        bury_adopted()


def marked(mark: str) -> Iterator[int]:
    """The descendants of this process that have `mark` in their environment."""
    processes = _processes()
    found = [os.getpid()]
    for ancestor in found:
        found += [pid for pid, (_, parent, _) in processes.items() if parent == ancestor]
    for pid in found[1:]:
        with contextlib.suppress(OSError):
            if mark.encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                yield pid


def _processes() -> dict[int, tuple[str, int, int]]:
    """The state, parent and session of every process; see proc_pid_stat(5)."""
    found = {}
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            if entry.name.isdigit():
                after_name = (entry / "stat").read_text("utf-8", "replace").rpartition(")")[2]
                state, parent, _, session, *_ = after_name.split()
                found[int(entry.name)] = state, int(parent), int(session)
    return found
