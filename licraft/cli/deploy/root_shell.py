"""Execution of shell scripts as root, over ssh or locally, using sudo if necessary.

The script and the sudo password share one standard input. To keep them apart, the password is sent
only in reply to sudo's prompt, and the script only after the root shell has printed its ready
marker. As a result, the password is never sent when sudo does not ask for it.
"""

from __future__ import annotations

import os
import select
import subprocess
import sys
import time
from contextlib import suppress
from shlex import quote
from typing import NamedTuple

import click

from licraft.cli.common.terminal.errors import UNAVAILABLE
from licraft.cli.common.terminal.messages import is_stderr_terminal

_SSH = ("ssh", "-T", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=15")
_SSH_FAILED = 255
_PROMPT, _READY = b"licraft-password:", b"licraft-ready\n"
_WITHOUT_PASSWORD = 'if [ "$(id -u)" = 0 ]; then exec sh; else exec sudo -n sh; fi'
_WITH_PASSWORD = (
    # The markers are assembled at run time, so that a login that echoes the command prints none.
    'tag=licraft; exec sudo -S -k -p "$tag-password:" sh -c \'echo "$0-ready" >&2;'
    # If sudo prompts and then leaves the reply unread, that line is skipped and not executed.
    ' while read -r line && [ "$line" != "#script" ]; do :; done; exec sh\' "$tag"'
)
_LOGIN_TIMEOUT_S = 300.0
"""The time allowed for reaching the root shell. ssh may be prompting the user for a passphrase."""
_SCRIPT_TIMEOUT_S = 1800.0
"""The time allowed for a script, which may have to build a container image."""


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

    def run(self, script: str) -> str:
        """Run a script at most once and return its output; raise DeployError if it fails."""
        result = self._run_script_once(script)
        refused = not result.started and result.status == 1 and "sudo" in result.errors
        if refused and not self._password and sys.stdin.isatty() and is_stderr_terminal():
            question = f"sudo password for {self._name}"
            self._password = click.prompt(question, hide_input=True, err=True)
            result = self._run_script_once(script)
        if result.status:
            lines = [line for line in result.errors.splitlines() if line.strip()]
            reason = "; ".join(lines[-3:]) or f"status {result.status}"
            if self.login and (result.status == _SSH_FAILED or not result.started):
                reason += "; use `licraft deploy --ssh LOGIN` to choose another login"
            raise DeployError(f"{self._name}: {reason}")
        return result.output

    def _run_script_once(self, script: str) -> _ScriptResult:
        as_root = _WITH_PASSWORD if self._password else _WITHOUT_PASSWORD
        local = ["sh", "-c", as_root]
        command = [*_SSH, "--", self.login, f"sh -c {quote(as_root)}"] if self.login else local
        # Wrapping the script in a function makes the shell read all of it before running any. The
        # trap keeps it running if the connection drops.
        text = (
            f"\n#script\nall() {{\necho {_READY.decode().strip()} >&2\n"
            f"set -eu\ntrap '' HUP\ncd /\n{script}\n}}\nall </dev/null\n"
        )
        pipe = subprocess.PIPE
        try:
            with subprocess.Popen(command, 0, stdin=pipe, stdout=pipe, stderr=pipe) as process:
                try:
                    early = self._answer_sudo_prompt(process) if self._password else b""
                    given = text.encode() if _READY in early or not self._password else b""
                    output, errors = process.communicate(given, _SCRIPT_TIMEOUT_S)
                finally:
                    process.kill()
        except (OSError, subprocess.TimeoutExpired) as error:
            reason = error.strerror if isinstance(error, OSError) else "timed out"
            raise DeployError(f"{self._name}: {command[0]}: {reason}") from None
        errors = early + errors
        started = _READY in errors
        if not started and errors.count(_PROMPT) > 1:
            self._password = ""  # More attempts with it could lock the account.
            raise DeployError(f"{self._name}: sudo did not accept the password")
        # Once the script has started, earlier output from ssh and sudo is irrelevant to its
        # failure.
        shown = errors.rpartition(_READY)[2].replace(_PROMPT, b"").decode(errors="replace")
        return _ScriptResult(process.returncode, output.decode(errors="replace"), shown, started)

    def _answer_sudo_prompt(self, process: subprocess.Popen[bytes]) -> bytes:
        """Send the password at sudo's first prompt, and return the standard error read so far.

        The method returns when the root shell is ready, when sudo prompts again, or when the
        process exits.
        """
        assert process.stdin is not None
        assert process.stderr is not None
        errors, answered = b"", False
        deadline_s = time.monotonic() + _LOGIN_TIMEOUT_S
        while _READY not in errors and errors.count(_PROMPT) < 2:
            if _PROMPT in errors and not answered:
                answered = True
                with suppress(BrokenPipeError):
                    process.stdin.write(os.fsencode(self._password) + b"\n")
            left_s = deadline_s - time.monotonic()
            if left_s <= 0 or not select.select([process.stderr], [], [], left_s)[0]:
                raise subprocess.TimeoutExpired(process.args, _LOGIN_TIMEOUT_S)
            if not (part := process.stderr.read(65536)):
                break
            errors += part
        return errors
