"""Does what a page says, as its reader would: types commands, writes files, presses Ctrl-C.

At its end everything that it has started is ended too: see `started`.
"""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.runner.connection_files import make_config_directory

from docs import hosts
from docs.network import Network, network
from docs.page import Command, CtrlC, File, Program, Step
from docs.started import adopting, bury_adopted, end_marked, mark_of, start

PATIENCE_S = 180.0
"""How long a command may take: one may restart all servers, on a machine that is busy."""
READY_S = 20.0
"""How long servers may take to be ready, and the pool to show what a page says."""
SETUP_S = 240.0
"""How long `make demo` may take: it installs licraft first."""
_REST_S = 2.0
"""How long a command that is left running may take for the rest of what it prints at first."""
_POLL_S = 0.05
_BURY_EACH_S = 0.2

_STAYS = re.compile(
    r"(?:\w+=\S+ +)*(?:\S*/)?(?:licraft (demo|run|checkout|vendor \w+ serve)|make (demo))\b"
)
_SAID_WHEN_READY = {
    "demo": "Ctrl-C stops the pool",
    "checkout": "holding ",
    "vendor activation serve": "is listening",
}
_LOOKS = re.compile(r"licraft (?:(?:status|server list|features|holders|queue)\b|\w+ show\b)")
_SPEAKS = re.compile(r"\b(?:ssh|scp|licraft deploy) ")
_OWN_TEST = re.compile(r"make test\b")
"""The command that runs this very test is not run by it."""

# `cd` and `export` last: the environment that a command leaves is the next one's.
_TYPE = 'eval "$1"; status=$?; env -0 >"$2"; exit $status'
_TYPE_AND_LEAVE = 'eval "exec env $1"'


class Untrue(AssertionError):
    """The page says one thing, and another happens."""


def fits(said: str, came: str) -> bool:
    """Whether the output of a command is what a page says; `...` stands for anything."""
    pattern = "".join(
        r"(?:.*\n)*" if line.strip() == "..." else _line(line) + r"[ \t]*\n"
        for line in said.strip("\n").splitlines()
    )
    return re.fullmatch(pattern, came.strip("\n") + "\n") is not None


def _line(line: str) -> str:
    return ".*".join(map(re.escape, line.rstrip().split("...")))


@dataclass
class _Typed:
    """A command that was typed, its process and the file that it prints to."""

    command: Command
    process: subprocess.Popen[bytes]
    output: Path
    environ: Path
    systemd: socket.socket | None
    """Where a server tells that it serves; None for other commands, and once it has told."""

    def printed(self) -> str:
        return self.output.read_text("utf-8", "replace")

    def serves(self) -> bool:
        """Whether a server has told that it serves."""
        with contextlib.suppress(BlockingIOError):
            while self.systemd and b"READY=1" not in self.systemd.recv(4096):
                pass
            self.forget()
        return self.systemd is None

    def forget(self) -> None:
        """Ask no more whether it serves."""
        if self.systemd:
            self.systemd.close()
            self.systemd = None


class Reader:
    """Follows one page in `folder`; as a context manager it ends all that it has started."""

    def __init__(self, page: str, folder: Path, notes: Path, forking: Path | None = None) -> None:
        """`notes` is a folder for what commands print, which the page does not see.

        `forking` has the `licraft` of `fork_server`. Commands on other machines are not forked.
        """
        self._page, self._notes = page, notes
        self.mark = mark_of(notes)
        # Pages are followed in threads, while pytest sets and removes PYTEST_CURRENT_TEST.
        left_out = ("LICRAFT_", "PYTEST_CURRENT_TEST")
        given = {name: os.environ[name] for name in os.environ if not name.startswith(left_out)}
        self._environ = given | {
            "PATH": f"{Path(sys.executable).parent}:{hosts.put_on_path(notes / 'commands')}",
            hosts.PLACE: str(notes / "hosts"),
            "PWD": str(folder),
            "LICRAFT_OFFLINE": str(notes / "offline"),
            "XDG_CONFIG_HOME": str(make_config_directory(notes / "config")),
            "XDG_STATE_HOME": str(notes / "state"),
            "PYTHONUNBUFFERED": "1",
            "CFLAGS": "-O0",  # What a page compiles is ready sooner.
            **dict([self.mark.split("=", 1)]),
        }
        if forking:
            self._environ["PATH"] = f"{forking}:{self._environ['PATH']}"
        self._typed: list[_Typed] = []
        self._places = contextlib.ExitStack()
        self._network = Network("")

    def __enter__(self) -> Reader:
        self._places.enter_context(adopting())
        return self

    def __exit__(self, *fault: object) -> None:
        for trial in self._notes.glob("state/licraft/trials/*"):
            Path(f"/var/tmp/.licraft-trial-{trial.name}").unlink(missing_ok=True)
        try:
            end_marked(self.mark)
            for typed in self._typed:
                typed.process.wait()
                typed.forget()
        finally:
            self._places.close()

    def follow(self, steps: Sequence[Step]) -> None:
        """Do everything in order; raises Untrue at the first thing that is not as the page says."""
        texts = [step.text for step in steps if not isinstance(step, CtrlC)]
        if any(map(_SPEAKS.search, texts)) and (why := hosts.impossible()):
            pytest.skip(why)
        if not self._network.begin:
            self._network = self._places.enter_context(network(texts))
        for step in steps:
            match step:
                case Command():
                    self._follow_command(step)
                case Program():
                    self._wait_for_servers()
                    shown = Command(step.line, "python, with the program of this line")
                    program = [sys.executable, "-c", self._here(step.line, step.text)]
                    self._finish(self._start(shown, program))
                case File():
                    path = Path(self._environ["PWD"], step.name)
                    path.parent.mkdir(parents=True, exist_ok=True)
                    with path.open("a" if step.append else "w", encoding="utf-8") as file:
                        file.write(self._here(step.line, step.text))
                case CtrlC():
                    self._press(step)

    # -- commands -------------------------------------------------------------------------

    def _follow_command(self, command: Command) -> None:
        if _OWN_TEST.match(command.text):
            return
        stays = None if command.status else _STAYS.match(command.text)
        if stays is None or stays[1] != "run":
            self._wait_for_servers()
        if stays is not None:
            self._leave(self._type(command, stays=True, serves=stays[1] == "run"))
            return
        deadline = time.monotonic() + READY_S
        while _LOOKS.match(command.text) and time.monotonic() < deadline:
            typed = self._type(command)
            if self._as_said(typed, self._end_of(typed)):
                return
            time.sleep(10 * _POLL_S)
        self._finish(self._type(command))

    def _type(self, command: Command, *, stays: bool = False, serves: bool = False) -> _Typed:
        text = self._here(command.line, command.text)
        return self._start(
            command, ["sh", "-c", _TYPE_AND_LEAVE if stays else _TYPE, "sh", text], serves
        )

    def _start(self, command: Command, arguments: Sequence[str], serves: bool = False) -> _Typed:
        output = self._notes / f"{len(self._typed)}.txt"
        saved = output.with_suffix(".environ")
        environ, systemd = self._environ, None
        if serves:
            systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            systemd.bind(str(output.with_suffix(".systemd")))
            environ = environ | {"NOTIFY_SOCKET": systemd.getsockname()}
        with output.open("wb") as file:
            process = start(
                [*self._network.enter, *arguments, str(saved)],
                cwd=self._environ["PWD"],
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
            )
        self._typed.append(_Typed(command, process, output, saved, systemd))
        return self._typed[-1]

    def _end_of(self, typed: _Typed) -> int | None:
        """The exit status of a command, None if it takes too long."""
        deadline = time.monotonic() + PATIENCE_S
        while (status := typed.process.poll()) is None:
            if time.monotonic() > deadline:
                return None
            with contextlib.suppress(subprocess.TimeoutExpired):
                typed.process.wait(_BURY_EACH_S)
            bury_adopted()
        if typed.environ.exists():
            pairs = typed.environ.read_bytes().decode("utf-8", "surrogateescape").split("\0")
            self._environ = dict(pair.split("=", 1) for pair in pairs if pair)
        return status

    def _finish(self, typed: _Typed) -> None:
        status = self._end_of(typed)
        if not self._as_said(typed, status):
            raise self._untrue(typed, status)

    def _as_said(self, typed: _Typed, status: int | None) -> bool:
        return status == typed.command.status and self._printed_as_said(typed)

    def _printed_as_said(self, typed: _Typed) -> bool:
        said = typed.command.output
        return said is None or fits(said, self._network.there(typed.printed()))

    # -- commands that are left running ---------------------------------------------------

    def _leave(self, typed: _Typed) -> None:
        """Go on when it has printed what the page says and that it is ready, or has ended well."""
        stays = _STAYS.match(typed.command.text)
        ready = _SAID_WHEN_READY.get((stays[1] or stays[2]) if stays else "", "")
        deadline = time.monotonic() + (
            SETUP_S if typed.command.text.startswith("make") else PATIENCE_S
        )
        while typed.process.poll() is None:
            if ready in typed.printed():
                if self._printed_as_said(typed):
                    return
                deadline = min(deadline, time.monotonic() + _REST_S)
            if time.monotonic() > deadline:
                raise self._untrue(typed, None)
            time.sleep(_POLL_S)
        self._finish(typed)

    def _wait_for_servers(self) -> None:
        """Wait until the new servers serve; a while only, since one alone of three never does."""
        deadline = time.monotonic() + READY_S
        for typed in self._typed:
            while not typed.serves() and time.monotonic() < deadline:
                if (status := typed.process.poll()) is not None:
                    raise self._untrue(typed, status)
                time.sleep(_POLL_S)
            typed.forget()

    def _press(self, step: CtrlC) -> None:
        for typed in reversed(self._typed):
            if step.command in typed.command.text and typed.process.poll() is None:
                os.killpg(typed.process.pid, signal.SIGINT)
                typed.process.wait(PATIENCE_S)
                return
        raise Untrue(f"{self._page}:{step.line}: Ctrl-C: {step.command or 'nothing'} does not run")

    # -- what went wrong ------------------------------------------------------------------

    def _here(self, line: int, text: str) -> str:
        try:
            return self._network.here(text)
        except ValueError as fault:
            raise Untrue(f"{self._page}:{line}: {fault}") from None

    def _untrue(self, typed: _Typed, status: int | None) -> Untrue:
        command, said = typed.command, ""
        if command.output is not None:
            said = f" and\n{command.output}"
        ended = "no end" if status is None else f"status {status}"
        return Untrue(
            f"{self._page}:{command.line}: {command.text}\n"
            f"--- expected status {command.status}{said}\n"
            f"--- came {ended} and\n{self._network.there(typed.printed())}"
        )
