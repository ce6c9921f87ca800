"""The Windows service: `python -m licraft.daemon.windows_service CONFIG LOG [VARIABLE=VALUE]...`.

This process talks to the service control manager, and writes the log. The server is its child,
which it starts again after a crash, a disk error or a restart order. Closing the child's standard
input stops it, so the server also stops if this process is killed.

Windows waits only 30 s for this process to connect, so keep the imports minimal. It does not
repeat a start that has failed. A task does that after each boot, with `--start-if-missed`.
"""

import os
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from licraft.provisioning.windows_layout import POOL_DIR, SERVICE_NAME, START_RECORD
from licraft.util.exit_statuses import USAGE
from licraft.util.portable.data_files import try_lock_data_file
from licraft.util.portable.orders import RESTART_STATUS, SERVICE_VARIABLE, STOP_STATUS
from licraft.util.portable.uptime import boot_id
from licraft.util.python_process import python_command

MAX_LOG_BYTES = 10 * 1024 * 1024
_STOP_TIMEOUT_S = 20.0
_RESTART_DELAYS_S = {RESTART_STATUS: 0.0, USAGE: 10.0}
"""By exit status. Unlike on Linux, status 2 is retried: a file that is held causes it too."""
_DEFAULT_RESTART_DELAY_S = 2.0


class Supervisor:
    """Runs a server until it obeys an order to stop, or until `stop` is called."""

    def __init__(self, command: list[str], variables: dict[str, str], log: Path) -> None:
        self._command = command
        self._environ = {**os.environ, **variables, SERVICE_VARIABLE: "1"}
        self._log = log
        self._log_lock = threading.Lock()
        self._unwritten = b""
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._server: subprocess.Popen[bytes] | None = None

    def run(self) -> None:
        """Run the server, and restart it whenever it fails."""
        while (status := self._run_once()) != STOP_STATUS:
            if status != RESTART_STATUS:
                self._write_log(f"licraft: the server exited with status {status}\n".encode())
            if self._stopping.wait(_RESTART_DELAYS_S.get(status, _DEFAULT_RESTART_DELAY_S)):
                return

    def _run_once(self) -> int:
        pipe = subprocess.PIPE
        with self._lock:
            if self._stopping.is_set():
                return STOP_STATUS
            server = self._server = subprocess.Popen(
                self._command, 0, None, pipe, pipe, subprocess.STDOUT, env=self._environ
            )
        # The server's own children may keep the pipe open, so do not wait long for its end.
        copier = threading.Thread(target=self._copy_output, args=[server], daemon=True)
        copier.start()
        status = server.wait()
        copier.join(_DEFAULT_RESTART_DELAY_S)
        self._close_input()
        return status

    def _copy_output(self, server: subprocess.Popen[bytes]) -> None:
        assert server.stdout is not None
        with server.stdout:
            while output := server.stdout.read(65536):
                self._write_log(output)

    def _write_log(self, output: bytes) -> None:
        """Append to the log. If it is held or its disk is full, try again with the next output."""
        with self._log_lock:
            self._unwritten = (self._unwritten + output)[-MAX_LOG_BYTES:]
            with suppress(OSError):
                if self._log.stat().st_size >= MAX_LOG_BYTES:
                    os.replace(self._log, f"{self._log}.1")
            with suppress(OSError):
                with self._log.open("ab") as log:
                    log.write(self._unwritten)
                self._unwritten = b""

    def reload(self) -> None:
        """Make the server reload its files."""
        with self._lock, suppress(OSError, ValueError):  # It is between two starts.
            if self._server and self._server.stdin:
                self._server.stdin.write(b"reload\n")

    def stop(self) -> None:
        """Begin to stop the server, and kill it if that takes too long."""
        self._stopping.set()
        self._close_input()
        if self._server:
            killer = threading.Timer(_STOP_TIMEOUT_S, self._server.kill)
            killer.daemon = True
            killer.start()

    def _close_input(self) -> None:
        with self._lock:
            if self._server and self._server.stdin:
                self._server.stdin.close()


def record_start_and_run(supervisor: Supervisor, record: Path) -> None:
    """Record that the service has started. From now on, it stays stopped only on purpose."""
    with suppress(OSError):
        record.write_text(boot_id(), "ascii")
    supervisor.run()


def start_if_missed(start: Callable[[], object]) -> None:
    """Call `start`, unless the service has already run during this boot. Raises OSError."""
    with POOL_DIR.with_suffix(".lock").open("ab") as lock:
        if not try_lock_data_file(lock.fileno()):
            raise BlockingIOError("setup is running, and may be replacing the server's files")
        if not (START_RECORD.exists() and START_RECORD.read_bytes() == boot_id().encode()):
            start()


if sys.platform == "win32" and __name__ == "__main__":
    from licraft.util.portable import windows_services as services
    from licraft.util.portable.windows_machine import prevent_idle_sleep

    if sys.argv[1:] == ["--start-if-missed"]:
        if services.is_stopped_but_automatic(SERVICE_NAME):
            start_if_missed(lambda: services.start_service(SERVICE_NAME))
        sys.exit()
    config, log, *assignments = sys.argv[1:]
    variables = dict(assignment.partition("=")[::2] for assignment in assignments)
    command = [*python_command("licraft"), "run", "--config", config]
    supervisor = Supervisor(command, variables, Path(log))
    record = Path(variables["LOCALAPPDATA"], START_RECORD.name)  # Only setup's paths are certain.
    prevent_idle_sleep()
    run = partial(record_start_and_run, supervisor, record)
    services.run_as_service(SERVICE_NAME, run, supervisor.reload, supervisor.stop)
