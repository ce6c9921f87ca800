"""Execution of shell scripts as root, over ssh or locally, using sudo if necessary.

The script and the sudo password share one standard input. To keep them apart, the password is sent
only in reply to sudo's prompt, and the script only after the root shell has printed its ready
marker. As a result, the password is never sent when sudo does not ask for it.
"""

import io
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from shlex import quote
from typing import IO, NamedTuple, cast

import click

from licraft.cli.common.terminal.errors import UNAVAILABLE
from licraft.cli.common.terminal.messages import is_stderr_terminal
from licraft.util.portable.files import ignore_broken_pipe, wait_for_pipe

_SSH = ("ssh", "-T", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=15")
_SSH_FAILED = 255
_PROMPT = b"licraft-password:"
_READY = b"licraft-ready\n"
_WITHOUT_PASSWORD = 'if [ "$(id -u)" = 0 ]; then exec sh; else exec sudo -n sh; fi'
_WITH_PASSWORD = (
    # The markers are assembled at run time, so that a login that echoes the command prints none.
    'tag=licraft; exec sudo -S -k -p "$tag-password:" sh -c \'echo "$0-ready" >&2;'
    # If sudo prompts and then leaves the reply unread, that line is skipped and not executed.
    ' while read -r line && [ "$line" != "#script" ]; do :; done; exec sh\' "$tag"'
)
_WINDOWS_SHELL_ERROR = re.compile("was unexpected at this time|ParserError")
"""How cmd, in English, and PowerShell reject the first command."""
_LOGIN_TIMEOUT_S = 300.0
"""The time allowed for reaching the root shell. ssh may be prompting the user for a passphrase."""
_SCRIPT_TIMEOUT_S = 1800.0
"""The time allowed for a script, which may have to build a container image."""

type InputWriter = Callable[[IO[bytes]], None]


class DeployError(click.ClickException):
    """A failed deployment: a machine is unreachable, or a server fails with its new files."""

    exit_code = UNAVAILABLE


class _ScriptResult(NamedTuple):
    status: int
    output: str
    errors: str
    started: bool
    """Whether the root shell was reached, in which case the script may have run."""


class RootShell:
    """A runner for scripts as root: over ssh, or on this machine if `login` is empty."""

    def __init__(self, login: str) -> None:
        self.login = login
        self._name = login or "this machine"
        self._password = ""

    def run(self, script: str, write_input: InputWriter | None = None) -> str:
        """Run a script at most once and return its output; raise DeployError if it fails.

        `write_input` writes the script's standard input, which may be large.
        """
        if not self.login and sys.platform != "linux":
            raise DeployError(
                "a server cannot be installed on this machine, which is not Linux: name the "
                "server's machine with `licraft deploy --ssh LOGIN`"
            )
        result = self._run_script_once(script, write_input)
        refused = not result.started and result.status == 1 and "sudo" in result.errors
        if refused and not self._password and sys.stdin.isatty() and is_stderr_terminal():
            question = f"sudo password for {self._name}"
            self._password = click.prompt(question, hide_input=True, err=True)
            result = self._run_script_once(script, write_input)
        if result.status and _WINDOWS_SHELL_ERROR.search(result.errors):
            raise DeployError(
                f"{self._name}: licraft cannot deploy to Windows: copy the server's files there, "
                "and start it with `licraft run`"
            )
        if result.status:
            lines = [line for line in result.errors.splitlines() if line.strip()]
            reason = "; ".join(lines[-3:]) or f"status {result.status}"
            if self.login and (result.status == _SSH_FAILED or not result.started):
                reason += "; use `licraft deploy --ssh LOGIN` to choose another login"
            raise DeployError(f"{self._name}: {reason}")
        return result.output

    def _run_script_once(self, script: str, write_input: InputWriter | None) -> _ScriptResult:
        as_root = _WITH_PASSWORD if self._password else _WITHOUT_PASSWORD
        local = ["sh", "-c", as_root]
        ssh = [*_SSH, "-C"] if write_input else _SSH
        call = "all; exit" if write_input else "all </dev/null"
        command = [*ssh, "--", self.login, f"sh -c {quote(as_root)}"] if self.login else local
        # Wrapping the script in a function makes the shell read all of it before running any. The
        # trap keeps it running if the connection drops.
        text = (
            f"\n#script\nall() {{\necho {_READY.decode().strip()} >&2\n"
            f"set -eu\ntrap '' HUP\ncd /\n{script}\n}}\n{call}\n"
        )
        pipe = subprocess.PIPE
        try:
            with subprocess.Popen(command, 0, stdin=pipe, stdout=pipe, stderr=pipe) as process:
                try:
                    early = _wait_until_ready(process, self._password) if self._password else b""
                    given = text.encode() if _READY in early or not self._password else b""
                    if write_input and given:
                        output, errors = _run_with_input(process, given, write_input)
                    else:
                        output, errors = process.communicate(given, _SCRIPT_TIMEOUT_S)
                finally:
                    process.kill()
        except (OSError, subprocess.TimeoutExpired) as error:
            reason = error.strerror if isinstance(error, OSError) else "timed out"
            if isinstance(error, FileNotFoundError) and sys.platform == "win32":
                reason = "not found: install Windows' optional feature OpenSSH Client"
            subject = getattr(error, "filename", None) or command[0]
            raise DeployError(f"{self._name}: {subject}: {reason}") from None
        errors = early + errors
        started = _READY in errors
        if not started and errors.count(_PROMPT) > 1:
            self._password = ""  # More attempts with it could lock the account.
            raise DeployError(f"{self._name}: sudo did not accept the password")
        # Once the script has started, earlier output from ssh and sudo is irrelevant to its
        # failure.
        shown = errors.rpartition(_READY)[2].replace(_PROMPT, b"").decode(errors="replace")
        return _ScriptResult(process.returncode, output.decode(errors="replace"), shown, started)


def _run_with_input(
    process: subprocess.Popen[bytes], script: bytes, write_input: InputWriter
) -> tuple[bytes, bytes]:
    """Send a script and then its input. Return the standard output and the standard error."""
    stdin = cast("io.FileIO", process.stdin)

    def send_input() -> None:
        with ignore_broken_pipe(), io.BufferedWriter(stdin) as buffered:
            write_input(buffered)

    with ignore_broken_pipe():
        stdin.write(script)
    # A shell reads ahead, so it would swallow input that arrived before the script had started.
    early = _wait_until_ready(process)
    with ThreadPoolExecutor(1) as threads:
        sending = None
        if _READY in early:
            process.stdin = None  # Otherwise, communicate() closes it.
            sending = threads.submit(send_input)
        try:
            output, errors = process.communicate(timeout=_SCRIPT_TIMEOUT_S)
        finally:
            process.kill()
    if sending:
        sending.result()
    return output, early + errors


def _wait_until_ready(process: subprocess.Popen[bytes], password: str = "") -> bytes:
    """Send the password at sudo's first prompt, and return the standard error read so far.

    The function returns when the root shell is ready, when sudo prompts again, or when the
    process exits.
    """
    assert process.stdin is not None
    assert process.stderr is not None
    errors = b""
    answered = False
    deadline_s = time.monotonic() + _LOGIN_TIMEOUT_S
    while _READY not in errors and errors.count(_PROMPT) < 2:
        if password and _PROMPT in errors and not answered:
            answered = True
            with ignore_broken_pipe():
                process.stdin.write(os.fsencode(password) + b"\n")
        left_s = deadline_s - time.monotonic()
        if left_s <= 0 or not wait_for_pipe(process.stderr.fileno(), left_s):
            raise subprocess.TimeoutExpired(process.args, _LOGIN_TIMEOUT_S)
        if not (part := process.stderr.read(65536)):
            break
        errors += part
    return errors
