"""What setup installs on Linux: a system service, a user service, or a background process."""

import re
import shlex
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import licraft
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy import own_files
from licraft.cli.deploy.deployment import Deployment
from licraft.cli.deploy.installation import PREFIX, PROGRAM
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.deploy.root_shell import DeployError
from licraft.cli.deploy.services import LocalProcess, ProcessState, Service, SystemdUnit
from licraft.cli.setup import units
from licraft.cli.setup.checks import raise_logged_problem
from licraft.cli.setup.installed_changes import INSTALLED_CONFIG
from licraft.cli.setup.layout import (
    SYSTEM_CONFIG_DIR,
    SYSTEM_DATA_DIR,
    Layout,
    copy_data,
    read_own_server,
    read_record,
)
from licraft.cli.setup.programs import find_own_command, require_success, run_program, run_script
from licraft.config.addresses import is_loopback
from licraft.daemon.data_guard import DataGuard
from licraft.provisioning.archive import find_own_archive
from licraft.provisioning.formed_marker import build_marker, format_marker_name
from licraft.provisioning.pool_directory import ConfiguredServer, list_configuration_files
from licraft.provisioning.pool_files import replace_file
from licraft.provisioning.systemd_unit import render_unit
from licraft.replication.journal import has_stored_log
from licraft.util.atomic_files import fsync_directory, write_atomically
from licraft.util.portable.accounts import Account, acting_as, read_user_id

LOG_SUFFIX = ".log"
USER_UNIT_DIR = ".config/systemd/user"
SYSTEM_UNIT_DIR = Path("/etc/systemd/system")
_PROGRAM = Path(PROGRAM)
_PROGRAM_LINK = Path("/usr/bin/licraft")
WRAPPER_HEADER = "#!/bin/sh\n# Written by `licraft setup`.\n"
_TIMEOUT_S = 120.0
_POLL_S = 0.2


class Installer(ABC):
    """Installs this machine's program, service and daily job."""

    description: str
    has_timer = True
    _has_service_manager = True
    is_fresh = False
    """Whether this run has created, restored or first installed the server."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self.remaining: list[str] = []
        """What the administrator still has to do."""
        self._scope = "--system" if layout.is_system else "--user"

    @abstractmethod
    def install(self) -> None:
        """Start the server, or make the running one use the current files and program."""

    def require_replaceable_program(self) -> None:  # noqa: B027  # Most installers can switch.
        """Raise CommandError if `install` would leave an older licraft in service."""

    def stop_server(self) -> None:
        """Stop the service, and a server that runs from the pool directory without it."""
        if self._has_service_manager:
            self._create_service().stop()
        stop_local_server(self._layout.pool)

    def _create_service(self) -> Service:
        """Return the service that the operating system manages. Its log begins now."""
        user = not self._layout.is_system
        return SystemdUnit(run_script, units.SERVER_UNIT, user=user, since_s=time.time())

    def locate_data(self, server: ConfiguredServer) -> Path:
        """Return the data directory with which the installed server runs."""
        return SYSTEM_DATA_DIR

    def _write_units(self, directory: Path, files: Mapping[str, str]) -> None:
        """Write units, and keep the administrator's edits, masks and permissions."""
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            path = directory / name
            content = own_files.read_file(path)
            if path.is_symlink() and content is None:  # It is masked.
                continue
            old = (content or b"").decode(errors="replace")
            is_foreign = self.is_fresh and not old.startswith(units.HEADER)
            if content is None or is_foreign or units.is_damaged(old, text):
                own_files.write_file(path, text.encode(), 0o644, is_own=False)
                continue
            merged = units.update_paths(old, text)
            if merged != old:
                replace_file(path, merged)
            if merged != text:
                self.remaining.append(
                    f"{path} has your changes, so setup has not replaced it. To get this "
                    "release's version, delete it, and repeat setup."
                )

    def _query_unit(self, question: str, name: str) -> str:
        return run_program("systemctl", self._scope, question, name).stdout.strip()

    def _list_units_to_enable(self, *, is_deployed: bool = True) -> list[str]:
        """Return the units that the administrator has not turned off, and name the others."""
        server, timer = units.SERVER_UNIT, units.DAILY_TIMER
        sudo = "sudo systemctl" if self._layout.is_system else "systemctl --user"
        states = {name: self._query_unit("is-enabled", name) for name in units.NAMES}
        masked = [name for name, state in states.items() if state.startswith("masked")]
        if server in masked:
            raise CommandError(
                f"{server} is masked: run `{sudo} unmask {server}`, and repeat setup"
            )
        record = read_record(self._layout.pool)
        known = {name for name, state in states.items() if state not in ("", "not-found")}
        is_finished = server in known and (timer in known or record.connection_servers)
        self.is_fresh |= record.enabling or not (is_deployed and is_finished)
        record.enabling = self.is_fresh
        record.save(self._layout.pool)
        is_running = states[timer] == "enabled" and self._query_unit("is-active", timer) == "active"
        self.has_timer = not masked and (self.is_fresh or is_running)
        if not self.has_timer:
            setup = (
                f"{sudo.partition('systemctl')[0]}licraft {' '.join(self._layout.setup_arguments)}"
            )
            unmask = f"\n{sudo} unmask {' '.join(masked)}\n{setup}" if masked else ""
            self.remaining.append(
                f"{timer} is turned off, so it makes no backups and renews no certificates. To "
                f"turn it on, run:{unmask}\n{sudo} enable --now {timer}"
            )
        names = [timer] if self.has_timer else []
        if self.is_fresh or states[server] != "disabled":
            return [server, *names]
        self.description = self.description.replace("starts at", "does not start at")
        self.remaining.append(
            f"{server} is disabled. To start it at boot, run:\n{sudo} enable {server}"
        )
        return names

    def _enable_units(self, names: list[str], *options: str) -> None:
        for name in names:
            require_success("systemctl", self._scope, "enable", "--now", *options, name)
        record = read_record(self._layout.pool)
        record.enabling = False
        record.save(self._layout.pool)

    def _deploy(self, service: Service, *, restart: bool = False, upgrade: bool = False) -> None:
        own = [read_own_server(self._layout.pool).name]  # Setup has adopted its usable edits.
        pool = ManagedPool(self._layout.pool, None)
        deployment = Deployment(pool, upgrade=upgrade, overwrite=own)
        deployment.check_start = lambda _: raise_logged_problem(self._layout, service.read_log())
        deployment.checks_cpu = False  # Setup has done that.
        deployment.run(start=True, restart=restart)
        if deployment.partly_reloaded:
            raise DeployError("some files were not loaded: fix them, and repeat setup")

    def _mark_pool_directory(self) -> None:
        """Keep `licraft run` with the pool directory's files from forming the pool again."""
        settings = read_own_server(self._layout.pool).settings
        marker = build_marker(settings, self._layout.pool, settings.pool_secret)
        write_atomically(self._layout.pool / format_marker_name(settings), marker.encode())

    def _fetch_running_version(self) -> str:
        directory = self._layout.pool
        view = ManagedPool(directory, None).fetch_pool_status(read_own_server(directory))
        return view.version if view else ""


class SystemInstaller(Installer):
    """Installs the sandboxed service that `licraft deploy` manages."""

    description = "systemd service `licraft`, starts at boot"

    def install(self) -> None:
        """Install licraft unless the machine has a later version, and deploy."""
        server = read_own_server(self._layout.pool)
        enabled = self._list_units_to_enable(is_deployed=INSTALLED_CONFIG.exists())
        has_moved = not find_own_archive() and self._link_python_installation()
        installed = _read_version([PROGRAM])
        # Without a unit, `deploy` expects a server on loopback to run from the pool directory.
        if is_loopback(server.host) and not server.unit_path.exists():
            self._write_units(self._layout.pool, {server.unit_path.name: render_unit("server")})
        try:
            self._deploy(
                self._create_service(),
                restart=has_moved or self._fetch_running_version() not in ("", installed),
                upgrade=_is_upgrade(installed),
            )
        finally:
            if units.SERVER_UNIT not in enabled:  # A deployment enables what it starts.
                run_program("systemctl", "disable", units.SERVER_UNIT)
        self._mark_pool_directory()
        self._write_units(SYSTEM_UNIT_DIR, units.render_daily_units([PROGRAM, "setup", "--daily"]))
        require_success("systemctl", "daemon-reload")
        self._enable_units(enabled)
        run_program("sync", "-f", str(SYSTEM_UNIT_DIR), PROGRAM)

    def require_replaceable_program(self) -> None:
        """An installation by pip replaces only the script that leads to another one."""
        if find_own_archive() or not _PROGRAM.exists():
            return
        if _PROGRAM.read_text("utf-8", "replace").startswith(WRAPPER_HEADER):
            return
        if (installed := _read_version([PROGRAM])) and is_newer(licraft.__version__, installed):
            raise CommandError(
                f"the server runs licraft {installed} from {PREFIX}, which setup cannot upgrade "
                f"from {sys.prefix}. Nothing was changed. Run setup from the archive, which has "
                "its own Python, or see docs/operate/upgrading.rst"
            )

    def _link_python_installation(self) -> bool:
        """Make the service use an installation by pip. Return whether that is a change."""
        before = _PROGRAM.read_text("utf-8", "replace") if _PROGRAM.exists() else ""
        wrapper = before
        if not before or before.startswith(WRAPPER_HEADER):
            launcher = Path(sys.executable).with_name("licraft")
            is_usable = launcher.exists() and launcher.resolve() != _PROGRAM.resolve()
            command = [str(launcher)] if is_usable else find_own_command()
            line = f'exec {shlex.join(command)} "$@"'
            wrapper = re.sub(r'(?m)^exec .* "\$@"$', lambda _: line, before)  # Other lines stay.
            wrapper = wrapper if line in wrapper else f"{WRAPPER_HEADER}{line}\n"
            source = Path(licraft.__file__).parents[1]
            paths = sorted({Path(sys.prefix), Path(sys.base_prefix), source} - {Path("/usr")})
            drop_in = {units.DROP_IN: units.render_visible_paths(paths)}
            self._write_units(SYSTEM_UNIT_DIR / f"{units.SERVER_UNIT}.d", drop_in)
            _PROGRAM.parent.mkdir(parents=True, exist_ok=True)
            if wrapper != before:
                write_atomically(_PROGRAM, wrapper.encode(), 0o755)
            self.remaining.append(
                f"Keep {sys.prefix}, and let only administrators change it: the server and root's "
                "daily job run from there."
            )
        with suppress(OSError):  # A package has its own link, and /usr may be read-only.
            _PROGRAM_LINK.symlink_to(_PROGRAM)
        return wrapper != before


class BackgroundInstaller(Installer):
    """Starts a process that runs from the pool directory until the machine shuts down."""

    description = "background process, does not start at boot"
    has_timer = False
    _has_service_manager = False

    def install(self) -> None:
        """Start the server, and restart it if it runs an older or a deleted installation."""
        directory = self._layout.pool
        server = read_own_server(directory)
        record = read_record(directory)
        own = find_own_command()
        version = licraft.__version__
        if record.program not in ([], own):
            version = _read_version(record.program)
        is_kept = bool(record.program and version) and not is_newer(licraft.__version__, version)
        if not is_kept or self._fetch_running_version() != version:
            self.stop_server()
        record.program = record.program if is_kept else own
        record.save(directory)
        was_running = LocalProcess(server).poll_state() is ProcessState.RUNNING
        # A detached server that waits for its data could not be found and stopped later.
        raise_logged_problem(self._layout, DataGuard(server.config, server.settings).explain_wait())
        service = self._launch(server, record.program)
        if was_running:
            self._deploy(service)
        self.remaining.append(
            f"Do not move or delete {Path(record.program[0]).parents[1]}: the server runs from it."
        )

    def locate_data(self, server: ConfiguredServer) -> Path:
        """Return the configuration's own data directory."""
        return server.settings.data_dir

    def _launch(self, server: ConfiguredServer, program: list[str]) -> Service:
        again = shlex.join([*program, *self._layout.setup_arguments])
        self.remaining.append(
            "systemd is not available, so nothing starts the server at boot, backs it up or renews "
            f"its certificates. Add these lines with `crontab -e`:\n@reboot {again} --yes\n"
            f"@daily {again} --daily"
        )
        log = self._layout.pool.with_suffix(LOG_SUFFIX)
        log.touch(0o600)
        service = LocalProcess(server, program, log)
        self._start_unless_running(server, service, str(log))
        return service

    def _start_unless_running(self, server: ConfiguredServer, service: Service, log: str) -> None:
        if service.poll_state() is ProcessState.RUNNING:
            return
        self.stop_server()
        service.start()
        pool = ManagedPool(self._layout.pool, None)
        deadline_s = time.monotonic() + _TIMEOUT_S
        while service.poll_state() is not ProcessState.FAILED and time.monotonic() < deadline_s:
            view = pool.fetch_pool_status(server)
            if view and view.pool_key and view.state not in ("starting", "no_quorum"):
                return
            raise_logged_problem(self._layout, service.read_log())
            time.sleep(_POLL_S)  # A starting server can only be polled.
        raise_logged_problem(self._layout, service.read_log())
        raise DeployError(f"the server did not start: see {log}")


class UserInstaller(BackgroundInstaller):
    """Installs a service of the user's own systemd, which runs from the pool directory."""

    description = "systemd user service `licraft`, starts at boot"
    has_timer = True
    _has_service_manager = True

    def _launch(self, server: ConfiguredServer, program: list[str]) -> Service:
        files = units.render_daily_units([*program, *self._layout.setup_arguments, "--daily"])
        command = [*program, "run", "--config", str(server.config)]
        files[units.SERVER_UNIT] = units.render_user_server(command)
        enabled = self._list_units_to_enable()
        self._write_units(Path.home() / USER_UNIT_DIR, files)
        require_success("systemctl", "--user", "daemon-reload")
        service = self._create_service()
        self._start_unless_running(server, service, "`journalctl --user -u licraft`")
        self._enable_units(enabled, "--no-block")
        user = str(read_user_id())
        run_program("loginctl", "--no-ask-password", "enable-linger", user)
        if "=yes" not in run_program("loginctl", "show-user", user, "-p", "Linger").stdout:
            self.description = "systemd user service `licraft`, runs while you are logged in"
            self.remaining.append(
                "The server stops when you log out. To keep it running and start it at boot, have "
                f"an administrator run:\nsudo loginctl enable-linger {user}"
            )
        run_program("sync", "-f", str(Path.home()), program[0], "/var/lib")
        return service


def choose_installer(layout: Layout) -> Installer:
    """Return the best way to run the server that this machine and user allow."""
    if layout.is_system and list_system_server_files():
        return SystemInstaller(layout)
    probe = run_program("systemctl", "--system" if layout.is_system else "--user", "daemon-reload")
    if probe.returncode or "ignoring" in probe.stderr:  # In a chroot, it succeeds with a warning.
        return BackgroundInstaller(layout)
    return SystemInstaller(layout) if layout.is_system else UserInstaller(layout)


def list_system_server_files() -> list[Path]:
    """Return the configuration files and the data directory of a deployed server, if any."""
    data = [SYSTEM_DATA_DIR] if has_stored_log(SYSTEM_DATA_DIR) else []
    return [*list_configuration_files(SYSTEM_CONFIG_DIR), *data]


def _is_upgrade(installed: str) -> bool:
    """Return whether this process runs from an archive that should replace the installed one."""
    archive = find_own_archive()
    if not archive or not installed or archive.resolve().is_relative_to(Path(PREFIX).resolve()):
        return False
    if installed == licraft.__version__:  # This may be a new build, or an interrupted upgrade.
        return Path(PREFIX, "current").exists()
    return is_newer(licraft.__version__, installed)


def is_newer(version: str, other: str) -> bool:
    """Compare two versions. One with a suffix, such as 0.6.0.dev1, precedes its release."""

    def rank(text: str) -> tuple[list[int], bool, str]:
        numbers, *suffix = re.split(r"(?=[a-z])", text.partition("+")[0], maxsplit=1)
        return [*map(int, re.findall(r"\d+", numbers))], not suffix, "".join(suffix)

    return rank(version) > rank(other)


def _read_version(program: list[str]) -> str:
    return "".join(re.findall(r"version (\S+)", run_program(*program, "--version").stdout)[:1])


def stop_local_server(directory: Path) -> None:
    """Stop this machine's server if it runs directly from a pool directory."""
    if list_configuration_files(directory):
        LocalProcess(read_own_server(directory)).stop()


def remove_user_units(home: Path, user: Account | None = None) -> None:
    """Stop and delete the units of a user, who is by default the current one."""
    names = units.SERVER_UNIT, units.DAILY_TIMER
    run_program("systemctl", "--user", "disable", "--now", *names, user=user)
    with acting_as(user):
        delete_units(home / USER_UNIT_DIR / name for name in (*names, units.DAILY_UNIT))


def delete_units(paths: Iterable[Path]) -> list[Path]:
    """Delete setup's units and return them. An edited one is renamed, so systemd ignores it."""
    own = []
    for path in paths:
        if units.is_unedited(own_files.read_file(path)):
            own.append(path)
        else:
            own_files.set_aside(path)
    return own_files.delete_files(own)


def move_data_to_system(server: ConfiguredServer) -> None:
    """Move the data of a server that has run from the pool directory to the system service."""
    source = server.settings.data_dir
    if source == SYSTEM_DATA_DIR or not has_stored_log(source):
        return
    # The service gets its configuration only after the move, so it never runs on a partial copy.
    is_foreign = own_files.has_same_secret(source, SYSTEM_DATA_DIR) is False
    if found := [SYSTEM_DATA_DIR] if is_foreign else list_configuration_files(SYSTEM_CONFIG_DIR):
        raise CommandError(
            f"{source} has data that the system service does not use, because of {found[0]}: "
            "move away the one that is not in use, and repeat setup"
        )
    stop_local_server(server.config.parent)
    copy_data(source, SYSTEM_DATA_DIR)
    own_files.delete_files(own_files.list_data_files(source))
    fsync_directory(source)
    own_files.delete_empty_directories([source])
