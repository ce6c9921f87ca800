"""The notification channel that runs a program supplied by the administrator."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Thread
from typing import IO

from licraft.system.notifications.messages import DeliveryError, NotificationMessage, describe_error
from licraft.system.outbound import get_route

TIMEOUT_S = 15.0
_MAX_OUTPUT_BYTES = 65_536
_MAX_QUOTED_CHARS = 150
_DRAIN_S = 1.0


@dataclass(frozen=True, slots=True)
class CommandChannel:
    """A channel that runs a program, passing the notification on stdin and in the environment."""

    path: Path

    def send(self, message: NotificationMessage) -> None:
        """Run the program. Raise DeliveryError unless it exits with status 0 before the timeout."""
        variables = {
            "LICRAFT_NOTICE": message.id,
            "LICRAFT_NOTICE_STATE": message.state,
            "LICRAFT_NOTICE_SEVERITY": message.severity,
            "LICRAFT_NOTICE_CODES": " ".join(dict.fromkeys(a.code for a in message.alerts)).strip(),
            "LICRAFT_POOL": message.pool,
            "LICRAFT_NOTICE_URL": message.link,
        }
        route = get_route().for_notifications()
        variables |= route.make_variables()
        done = run_process(str(self.path), [str(self.path)], message.body, variables, TIMEOUT_S)
        if done.returncode:
            said = route.hide_password(done.stderr).strip()[:_MAX_QUOTED_CHARS]
            how = "exited with status" if done.returncode > 0 else "was killed by signal"
            raise DeliveryError(f"{self.path} {how} {abs(done.returncode)}{said and f': {said}'}")


def run_process(
    name: str, command: Sequence[str], text: str, variables: Mapping[str, str], timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run a command with `text` on its standard input, and capture the start of its standard error.

    Raises DeliveryError if the command cannot start or times out; `name` identifies the command in
    that error. A timeout kills the whole process group. A command that exits in time may leave
    child processes running.
    """
    try:
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env={**os.environ, **variables},
            start_new_session=True,
        )
    except OSError as error:
        raise DeliveryError(f"{name}: {describe_error(error)}") from None
    # Children inherit the pipes, so wait for the process and not for the end of its output.
    output = bytearray()
    reader = Thread(target=_drain_stderr, args=(process.stderr, output), daemon=True)
    reader.start()
    Thread(target=_write_stdin, args=(process.stdin, text.encode()), daemon=True).start()
    try:
        process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        raise DeliveryError(f"{name} was killed after {timeout_s:g} s") from None
    finally:
        if process.returncode is None:
            if sys.platform == "win32":
                process.kill()
            else:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    reader.join(_DRAIN_S)
    errors = output.decode(errors="replace")
    return subprocess.CompletedProcess(command, process.returncode, "", errors)


def _write_stdin(pipe: IO[bytes], data: bytes) -> None:
    with suppress(OSError), pipe:  # A program need not read its input.
        pipe.write(data)


def _drain_stderr(pipe: IO[bytes], output: bytearray) -> None:
    with pipe:
        while chunk := os.read(pipe.fileno(), _MAX_OUTPUT_BYTES):
            output += chunk[: _MAX_OUTPUT_BYTES - len(output)]
