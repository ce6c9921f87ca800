"""`licraft top` and `--watch` on a real terminal, whose settings they must restore."""

import os
import pty
import select
import signal
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from licraft.client import Client

pytest_plugins = ["support.real.pool_fixtures"]

LICRAFT = f"{sys.executable} -m licraft"
OWN_SCREEN, SHELLS_SCREEN = b"\x1b[?1049h", b"\x1b[?1049l"
WITHIN_S = 30.0


class Shell:
    """A shell on a terminal of its own, with job control."""

    def __init__(self, pid: int, terminal: int) -> None:
        self.pid, self.terminal = pid, terminal
        self.shown = b""

    def type(self, keys: str):
        os.write(self.terminal, keys.encode())

    def until(self, text: bytes) -> bytes:
        """Read until `text` appears, and return the output between the previous match and this
        one.
        """
        deadline = time.monotonic() + WITHIN_S
        while text not in self.shown:
            assert time.monotonic() < deadline, f"never showed {text!r}: {self.shown[-2000:]!r}"
            if select.select([self.terminal], [], [], 0.1)[0]:
                self.shown += os.read(self.terminal, 65536)
        before, _, self.shown = self.shown.partition(text)
        return before

    def terminal_modes(self) -> list:
        """Return the terminal's mode flags, which exclude the shell's own line editing."""
        return termios.tcgetattr(self.terminal)[:4]


def at_terminal(pool, *command: str, **environ: str) -> Shell:
    """Start a command on its own terminal, configured to use `pool`."""
    known = {
        "LICRAFT_SERVERS": ",".join(pool.urls.values()),
        "LICRAFT_TOKEN": pool.client,
        "TERM": "xterm",
        "PS1": "$ ",
    }
    pid, terminal = pty.fork()
    if not pid:
        os.execvpe(command[0], command, os.environ | known | environ)
    termios.tcsetwinsize(terminal, (24, 80))
    return Shell(pid, terminal)


@contextmanager
def shell(pool, **environ: str) -> Iterator[Shell]:
    """Start a shell that is configured to use `pool`."""
    opened = at_terminal(pool, "bash", "--norc", "--noediting", "-i", **environ)
    try:
        opened.until(b"$ ")
        yield opened
    finally:
        os.kill(opened.pid, signal.SIGHUP)
        os.close(opened.terminal)
        os.waitpid(opened.pid, 0)


def test_top_shows_activity_and_restores_the_terminal(calm):
    with Client(list(calm.urls.values()), calm.client, user="zoe") as client, shell(calm) as at:
        before = at.terminal_modes()
        at.type(f"{LICRAFT} top\n")
        at.until(OWN_SCREEN)
        at.until(b"seats in use")
        seat = client.checkout("sim", 3)
        at.until(b"checked out 3 seats of sim")
        at.type("/sim\r\r")
        at.until(b"zoe")
        at.type("\x1a")  # Ctrl-Z
        at.until(SHELLS_SCREEN)
        at.until(b"Stopped")
        assert at.terminal_modes() == before
        at.type("fg\n")
        at.until(OWN_SCREEN)
        seat.checkin()
        at.until(b"checked in 3 seats of sim")
        at.type("q")
        at.until(SHELLS_SCREEN)
        at.type("echo status $?\n")
        at.until(b"status 0")
        assert at.terminal_modes() == before


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGTERM, 143)])
def test_signal_stops_top_and_restores_the_terminal(calm, number, status):
    with shell(calm) as at:
        before = at.terminal_modes()
        at.type(f"{LICRAFT} top & echo pid $!.; fg\n")
        at.until(b"pid $!.")  # The echo of the command itself.
        at.until(b"pid ")
        pid = int(at.until(b"."))
        at.until(OWN_SCREEN)
        os.kill(pid, number)
        at.until(SHELLS_SCREEN)
        at.type("echo status $?\n")
        at.until(f"status {status}".encode())
        assert at.terminal_modes() == before


def test_top_exits_cleanly_when_its_terminal_is_closed(calm):
    at = at_terminal(calm, sys.executable, "-m", "licraft", "top")
    at.until(b"seats in use")
    os.close(at.terminal)
    _, status = os.waitpid(at.pid, 0)
    assert os.waitstatus_to_exitcode(status) == 128 + signal.SIGHUP


def test_without_a_terminal_top_prints_once(calm):
    shown = calm.licraft("top")
    assert shown.returncode == 0
    assert all(word in shown.stdout for word in ("servers", *calm.names, "cad"))
    assert "\x1b" not in shown.stdout


def test_watch_refreshes_until_ctrl_c(calm):
    with shell(calm) as at:
        at.type(f"{LICRAFT} features --watch 200ms\n")
        for _ in range(3):
            at.until(b"until Ctrl-C")
            at.until(b"cad")
        at.type("\x03")
        at.until(b"$ ")
        at.type("echo status $?\n")
        at.until(b"status 0")


def test_top_reports_a_rejected_token_without_switching_screens(calm):
    with shell(calm, LICRAFT_TOKEN="wrong") as at:
        at.type(f"{LICRAFT} top\n")
        assert OWN_SCREEN not in at.until(b"access token")
