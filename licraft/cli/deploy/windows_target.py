"""The Windows service that `licraft setup` has installed on this machine, and its files."""

import sys
import time
from contextlib import suppress
from datetime import UTC, datetime

from licraft.cli.deploy.own_files import InstallRecord, read_file
from licraft.cli.deploy.root_shell import DeployError
from licraft.cli.deploy.services import ProcessState, Service
from licraft.cli.deploy.targets import (
    DeployAction,
    DeployTarget,
    has_startup_change,
)
from licraft.provisioning.formed_marker import (
    PERMIT_NAME,
    build_marker,
    format_marker_name,
    is_permit_valid,
)
from licraft.provisioning.pool_directory import ConfiguredServer, list_configured_files
from licraft.provisioning.windows_layout import CONFIG, CONFIG_DIR, SERVER_LOG, SERVICE_NAME
from licraft.util.atomic_files import write_atomically
from licraft.util.portable import windows_services as services
from licraft.util.text_input import read_text

assert sys.platform == "win32"

_INHERITED = 0o644
"""With this mode, a file has its directory's access list, which admits the service."""
_ERROR_SERVICE_LOGON_FAILED = 1069
_STOP_TIMEOUT_S = 60.0
_POLL_S = 0.2
_STATES = {services.RUNNING: ProcessState.RUNNING, services.START_PENDING: ProcessState.STARTING}


class WindowsService(Service):
    """The service in Windows' service control manager. Its refusals are raised as OSError."""

    def __init__(self) -> None:
        self._log_start = len(read_file(SERVER_LOG) or b"")

    def start(self) -> None:
        """Start the service."""
        services.start_service(SERVICE_NAME)

    def stop(self) -> None:
        """Stop the service if it is running, and wait until it has stopped."""
        deadline_s = time.monotonic() + _STOP_TIMEOUT_S
        while (state := services.read_service_state(SERVICE_NAME)) not in (0, services.STOPPED):
            if time.monotonic() > deadline_s:
                raise DeployError(f"the service {SERVICE_NAME} does not stop: see {SERVER_LOG}")
            if state == services.RUNNING:
                with suppress(OSError):  # It has just begun to stop by itself.
                    services.control_service(SERVICE_NAME, services.STOP_CONTROL)
            time.sleep(_POLL_S)  # The service is not a child of this process.

    def poll_state(self) -> ProcessState:
        """Query the service control manager."""
        return _STATES.get(services.read_service_state(SERVICE_NAME), ProcessState.STOPPED)

    def read_log(self) -> str:
        """Return what has been logged since this object was created, or the log was rotated."""
        log = read_file(SERVER_LOG) or b""
        return log[self._log_start if len(log) >= self._log_start else 0 :].decode(errors="replace")


class WindowsTarget(DeployTarget):
    """A server that runs as this machine's service, with a copy of its files."""

    service: WindowsService

    def __init__(self, server: ConfiguredServer) -> None:
        self.server = server
        self.service = WindowsService()
        directory = server.config.parent
        named = server.referenced_files()
        for key, path in list_configured_files(server.settings).items():
            if not path.drive:  # Any user may create C:\etc.
                raise DeployError(
                    f"`{key}` in {server.config} is a Linux path: copy the file to {directory}, "
                    "and give only its name"
                )
        self._marker = build_marker(server.settings, directory, named.get("pool_secret"))
        sources = [path for path in named.values() if path.exists()]
        if is_permit_valid(self._marker.permit, datetime.now(UTC)):
            sources.append(directory / PERMIT_NAME)
        files = {CONFIG_DIR / path.relative_to(directory): path.read_bytes() for path in sources}
        files[CONFIG] = server.config.read_bytes()
        self._files = files
        self._record = InstallRecord(CONFIG_DIR, server)
        differing = [at for at, data in files.items() if read_file(at) != data]
        self.changed_files = sorted(at.name for at in differing)
        self.edited_files = [at for at in differing if at.exists() and not self._record.has(at)]
        before = read_text(CONFIG) if CONFIG.exists() else ""
        self.needs_restart = has_startup_change(before, read_text(server.config), CONFIG_DIR)
        self._marker_path = CONFIG_DIR / format_marker_name(server.settings)
        self.has_current_marker = read_file(self._marker_path) == self._marker.encode()
        self.state = self.service.poll_state()

    def apply_action(self, action: DeployAction) -> None:
        """Install the changed files, and begin `action`."""
        try:
            if action.starts:
                self.service.stop()
            self._record.write(self._files, _INHERITED)
            if action.starts:
                self.service.start()
            elif action is DeployAction.RELOAD:
                services.control_service(SERVICE_NAME, services.RELOAD_CONTROL)
        except OSError as error:
            reason = f"the service {SERVICE_NAME} was not {action.value}: {error}"
            if error.winerror == _ERROR_SERVICE_LOGON_FAILED:
                reason += ' Grant NT SERVICE\\ALL SERVICES the right "Log on as a service".'
            raise DeployError(reason) from None

    def install_marker(self) -> None:
        """Record next to the configuration, where the server cannot write, that it has data."""
        write_atomically(self._marker_path, self._marker.encode(), _INHERITED)
