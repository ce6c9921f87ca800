"""The ways to start, stop and reload a server. `deploy` and `setup` use no others.

A server is a local process, a systemd unit or a container, or else the Windows service in
`windows_target`.
"""

import os
import re
import signal
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path

from licraft.cli.deploy.installation import PREFIX
from licraft.cli.deploy.root_shell import DeployError
from licraft.provisioning.pool_directory import ConfiguredServer
from licraft.replication.data_directory import LOCK_NAME

LOG_TAIL_LINES = 8
CONTAINER_STATUS_ARGS = "inspect --type container --format '{{.State.Status}}' licraft"
_RESTART_TIMEOUT_S = 60.0
_STOP_TIMEOUT_S = 120.0
_POLL_S = 0.05


class ProcessState(Enum):
    """The state of a server's process."""

    STOPPED = "stopped"
    STARTING = "starting"
    RUNNING = "running"
    FAILED = "failed"


_PROCESS_STATES = {
    **dict.fromkeys(("active", "reloading", "running"), ProcessState.RUNNING),
    "activating": ProcessState.STARTING,
    **dict.fromkeys(("failed", "restarting"), ProcessState.FAILED),
}


def parse_process_state(output: str) -> ProcessState:
    """Read the status word of systemd, Docker or Podman. An unknown one means stopped."""
    return _PROCESS_STATES.get("".join(output.split()[-1:]), ProcessState.STOPPED)


class Service(ABC):
    """What runs one server. The methods raise DeployError on failure."""

    can_start = True

    @abstractmethod
    def start(self) -> None:
        """Start the server, without waiting until it serves."""

    @abstractmethod
    def stop(self) -> None:
        """Stop the server if it is running, and wait until it has exited."""

    @abstractmethod
    def poll_state(self) -> ProcessState:
        """Return the current state of the server's process."""

    @abstractmethod
    def read_log(self) -> str:
        """Return the latest part of the server's log."""


class LocalProcess(Service):
    """A server that runs on this machine from the pool directory. Only Linux can find it."""

    def __init__(
        self, server: ConfiguredServer, program: Sequence[str] = (), log: Path | None = None
    ) -> None:
        """Find the running server, if any. `start` needs the licraft `program` and a `log`."""
        self._server = server
        self._program = program
        self._log = log
        self._log_start = log.stat().st_size if log else 0
        self._lock = server.settings.data_dir / LOCK_NAME
        self._pid = _find_lock_holder(self._lock)
        self.can_start = bool(program)

    @property
    def start_time_ns(self) -> int:
        """When the running server last started."""
        return self._lock.stat().st_mtime_ns

    def start(self) -> None:
        """Start a background process, which outlives this one."""
        with open(self._log or os.devnull, "ab") as output:
            self._pid = subprocess.Popen(
                [*self._program, "run", "--config", str(self._server.config)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd="/",
                start_new_session=True,
            ).pid

    def stop(self) -> None:
        """Send SIGTERM, and wait until the server has exited."""
        if self.poll_state() is ProcessState.RUNNING:
            self._send_signal(self._pid, "SIGTERM")
        deadline_s = time.monotonic() + _STOP_TIMEOUT_S
        while self.poll_state() is ProcessState.RUNNING:
            if time.monotonic() > deadline_s:
                raise DeployError(
                    f"the server does not stop: end process {self._pid}, and repeat the command"
                )
            time.sleep(_POLL_S)  # It is not a child of this process.

    def reload(self) -> None:
        """Send SIGHUP to the server, and to the machine's additional server processes."""
        others = map(_find_lock_holder, self._lock.parent.glob(f"processes/*/{LOCK_NAME}"))
        for pid in filter(None, (self._pid, *others)):
            self._send_signal(pid, "SIGHUP")

    def restart(self, fetch_refusal: Callable[[], str]) -> None:
        """Send SIGUSR2, and wait until the server has restarted in place, with the same PID.

        `fetch_refusal` returns why the server has refused to restart, or "" if it has not.
        """
        name = self._server.name
        handled = int(_read_proc_status(self._pid, "SigCgt") or "0", 16)
        if not handled >> (signal.Signals["SIGUSR2"] - 1) & 1:
            raise DeployError(f"{name} cannot restart itself: restart it manually")
        before_ns = self.start_time_ns
        deadline_s = time.monotonic() + _RESTART_TIMEOUT_S
        self._send_signal(self._pid, "SIGUSR2")
        while self.start_time_ns == before_ns and self.poll_state() is ProcessState.RUNNING:
            if reason := fetch_refusal():
                raise DeployError(f"{name} refused to restart: {reason}")
            if time.monotonic() > deadline_s:
                raise DeployError(f"{name} did not restart: see its log")
            time.sleep(_POLL_S)

    def _send_signal(self, pid: int, name: str) -> None:
        """Signals go by name, because Windows does not define them all."""
        try:
            with suppress(ProcessLookupError):  # `poll_state` reports that.
                os.kill(pid, signal.Signals[name])
        except OSError as error:
            raise DeployError(f"cannot signal {self._server.name}: {error.strerror}") from None

    def poll_state(self) -> ProcessState:
        """Return FAILED if the process that was found or started has exited."""
        if not self._pid:
            return ProcessState.STOPPED
        has_exited = _read_proc_status(self._pid, "State")[:1] in ("", "Z")
        return ProcessState.FAILED if has_exited else ProcessState.RUNNING

    def read_log(self) -> str:
        """Return what has been added to `log` since this object was created."""
        with open(self._log or os.devnull, "rb") as log:
            log.seek(self._log_start)
            return log.read().decode(errors="replace")


def _find_lock_holder(lock: Path) -> int:
    """Return the PID of the local process that holds a server's lock file, or 0 if none."""
    if sys.platform != "linux":
        return 0
    with suppress(OSError, ValueError):
        pid = int(lock.read_text("ascii"))
        for file in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):  # Connections come and go.
                if file.samefile(lock):
                    return pid
    return 0


def _read_proc_status(pid: int, field: str) -> str:
    """Return a field of proc_pid_status(5), or "" if the process no longer exists."""
    with suppress(OSError):
        text = Path(f"/proc/{pid}/status").read_text("utf-8", "replace")
        return next(iter(re.findall(rf"^{field}:\s*(.*)", text, re.M)), "")
    return ""


class ShellService(Service):
    """A service that shell scripts control.

    A deployment joins them with its own, so that a lost connection leaves no server stopped.
    """

    run_script: Callable[[str], str]
    start_script: str
    stop_script: str
    reload_script: str
    _state_script: str
    _log_script: str

    def start(self) -> None:
        """Run `start_script`."""
        self.run_script(self.start_script)

    def stop(self) -> None:
        """Run `stop_script`."""
        self.run_script(self.stop_script)

    def poll_state(self) -> ProcessState:
        """Query systemd or the container engine."""
        return parse_process_state(self.run_script(f"{self._state_script} || :"))

    def read_log(self) -> str:
        """Return the end of the systemd journal or of the container's log."""
        return self.run_script(f"{self._log_script} 2>&1 || :")


class SystemdUnit(ShellService):
    """A unit of the system's or the user's systemd."""

    def __init__(
        self, run_script: Callable[[str], str], unit: str, *, user: bool = False, since_s: float = 0
    ) -> None:
        """With `since_s`, the log begins at that time. Starting a system unit also enables it."""
        scope = " --user" if user else ""
        systemctl = f"systemctl{scope}"
        self.run_script = run_script
        self.start_script = (
            f"{systemctl} daemon-reload\n{systemctl} reset-failed {unit} 2>/dev/null || :\n"
            f"{systemctl} {'start' if user else 'enable --now'} --no-block {unit}"
        )
        self.stop_script = f"! {systemctl} cat {unit} >/dev/null 2>&1 || {systemctl} stop {unit}"
        self.reload_script = f"{systemctl} reload {unit}"
        self._state_script = f"{systemctl} is-active {unit}"
        part = f"--since=@{since_s:.6f}" if since_s else f"-n {LOG_TAIL_LINES}"
        self._log_script = f"journalctl{scope} -u {unit} {part} -o cat"


class Container(ShellService):
    """The container `licraft`, which compose.yaml describes."""

    def __init__(self, run_script: Callable[[str], str], engine: str, *, is_podman: bool) -> None:
        """`engine` is the command `docker` or `podman`. The former can be Podman too."""
        compose = "docker compose" if engine == "docker" else "podman-compose"
        if is_podman:  # This unit starts Podman's containers at boot, if the machine has systemd.
            compose = f"systemctl enable podman-restart || :\nRESTART_POLICY=always {compose}"
        self.run_script = run_script
        self.start_script = f"cd {PREFIX}\n{compose} --profile machine up --detach server"
        self.stop_script = f"{engine} stop --time 20 licraft"
        # Avoid `docker kill`: with any signal, it keeps the container from starting at boot.
        self.reload_script = f"{engine} exec licraft sh -c 'kill -HUP 1'"
        self._state_script = f"{engine} {CONTAINER_STATUS_ARGS}"
        self._log_script = f"{engine} logs --tail {LOG_TAIL_LINES} licraft"
