"""The server as a Windows service: its program, its directories and its scheduled tasks."""

import hashlib
import os
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from html import escape
from itertools import chain
from pathlib import Path

import click
import msgspec

from licraft import __version__
from licraft.cli.backup.retention import list_backups
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.messages import is_stderr_terminal, print_message
from licraft.cli.deploy import own_files, windows_target
from licraft.cli.deploy.release import Release, ReleaseInfo
from licraft.cli.setup.installers import Installer, is_newer
from licraft.cli.setup.layout import read_own_server, read_record
from licraft.cli.setup.programs import require_success, run_program
from licraft.provisioning import windows_layout as paths
from licraft.provisioning.archive import RELEASE_FILE, find_own_archive
from licraft.util.atomic_files import TEMPORARY_SUFFIX, write_atomically
from licraft.util.portable import windows_machine, windows_services
from licraft.util.portable.accounts import is_administrator
from licraft.util.portable.files import ADMINISTRATORS_ONLY, WINDOWS_BACKUP_DIRS
from licraft.util.portable.ownership import has_trusted_owner
from licraft.util.portable.shells import find_system_program

assert sys.platform == "win32"

_RELEASES = paths.PROGRAM_DIR / "releases"
_CURRENT = paths.PROGRAM_DIR / "current.txt"
"""Has the name of the release that the service runs."""
_LAUNCHER = paths.PROGRAM_DIR / "bin/licraft.exe"
_REDIRECTOR = paths.PROGRAM_DIR / "runtime/python.exe"
"""What the launcher starts. As in a virtual environment, it runs the Python in `_HOME_FILE`."""
_HOME_FILE = _REDIRECTOR.with_name("pyvenv.cfg")
_IN_USE_SUFFIX = ".licraft.old"
_SERVICE_MODULE = ("-I", "-m", "licraft.daemon.windows_service")
_SERVICE_ARGUMENTS = (
    str(paths.CONFIG),
    str(paths.SERVER_LOG),
    f"LICRAFT_DATA_DIR={paths.DATA_DIR}",
    f"LICRAFT_LICENSE_FILE={paths.DATA_DIR / 'pool.lic'}",
    f"STATE_DIRECTORY={paths.DATA_DIR}",
    f"LOCALAPPDATA={paths.MARKER_DIR}",
)
"""The variables are those of the systemd unit."""
_FILES_PER_PROGRESS_LINE = 2500
_DAILY_TASK = "licraft-daily"
_BOOT_TASK = "licraft-start"
_TASKS = {
    _DAILY_TASK: (
        "licraft backup and certificate renewal",
        "<CalendarTrigger><StartBoundary>2000-01-01T00:00:00</StartBoundary>"
        "<ScheduleByDay><DaysInterval>1</DaysInterval></ScheduleByDay></CalendarTrigger>",
    ),
    _BOOT_TASK: (
        "Starts the service licraft if it has missed its start at boot",
        "<BootTrigger><Repetition><Interval>PT2M</Interval><Duration>PT30M</Duration></Repetition>"
        "<Delay>PT1M</Delay></BootTrigger>",
    ),
}
"""Each task's description and trigger."""
_TASK = """\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo>
    <Description>{description}</Description>
  </RegistrationInfo>
  <Triggers>{trigger}</Triggers>
  <Principals>
    <Principal id="System"><UserId>S-1-5-18</UserId></Principal>
  </Principals>
  <Settings>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <StartWhenAvailable>true</StartWhenAvailable>
    <Enabled>{enabled}</Enabled>
    <ExecutionTimeLimit>PT1H</ExecutionTimeLimit>
  </Settings>
  <Actions Context="System">
    <Exec><Command>{command}</Command><Arguments>{arguments}</Arguments></Exec>
  </Actions>
</Task>
"""


def prepare_machine(*, for_user: bool, backup_dir: Path | None) -> None:
    """Check that setup can run, and create the restricted directories before any secret."""
    if for_user:
        raise CommandError("on Windows, setup installs only a service: omit --user and --from-user")
    if not is_administrator():
        raise CommandError(
            "setup needs administrator rights: in the Start menu, search for Command Prompt, "
            'choose "Run as administrator", and repeat the command there'
        )
    if find_own_archive() is None:
        raise CommandError(
            "on Windows, run setup from licraft's ZIP file: a service must not depend on a Python "
            "that users can change. `licraft run` works with any installation"
        )
    if backup_dir and os.path.realpath(backup_dir).startswith("\\\\"):
        raise CommandError(
            "the daily task cannot use your network shares: choose a disk of this machine with "
            "--backup-dir, and copy the backups from there"
        )
    for directory, access_list in paths.list_access_lists().items():
        try:
            windows_machine.create_directory_with_access_list(directory, access_list)
        except FileExistsError:
            _require_trusted_owner(directory)
            if windows_machine.inherits_access(directory):  # Someone has created or copied it.
                for entry in paths.ROOT.iterdir():
                    _require_trusted_owner(entry)
                windows_machine.replace_access_list(directory, access_list)
    _restrict_new_backups()


def _restrict_new_backups() -> None:
    with suppress(CommandError):  # The step that needs a damaged record reports it.
        if chosen := read_record(paths.POOL_DIR).backup_dir:
            WINDOWS_BACKUP_DIRS.add(Path(chosen).resolve())


def _require_trusted_owner(path: Path) -> None:
    """Any user can create a directory in %PROGRAMDATA%, and would keep control of it."""
    if not has_trusted_owner(str(path)):
        raise CommandError(
            f"{path} belongs to an ordinary user, who could read the server's keys: delete or "
            "rename it, and repeat setup"
        )


class WindowsInstaller(Installer):
    """Installs a service with its own account, which runs from a copy of the archive."""

    description = f"Windows service `{paths.SERVICE_NAME}`, starts at boot"

    def install(self) -> None:
        """Install licraft unless the machine has a later version, and deploy."""
        start_type = self._choose_start_type()
        before = _CURRENT.read_text("utf-8") if _CURRENT.exists() else ""
        release, version = self._install_release(before)
        _install_launcher(release)
        _restrict_new_backups()  # This run may have chosen their directory.
        if release != before:
            self._restrict_private_files()
        runtime = _RELEASES / release / "runtime"
        python = str(runtime / "python.exe")
        # Windows downloads most root CAs when its own programs need them, but not for Python.
        roots = runtime / "Lib/site-packages/certifi/cacert.pem"
        command = [python, *_SERVICE_MODULE, *_SERVICE_ARGUMENTS, f"SSL_CERT_FILE={roots}"]
        windows_services.install_service(
            paths.SERVICE_NAME, "Floating-license server", command, start_type
        )
        write_atomically(_CURRENT, release.encode(), 0o644)
        is_outdated = self._fetch_running_version() != version
        self._deploy(self._create_service(), restart=is_outdated or release != before)
        self._mark_pool_directory()
        daily = f'/d /c ""{_LAUNCHER}" setup --daily >"{paths.DAILY_LOG}" 2>&1"'
        self.has_timer = self._schedule_task(_DAILY_TASK, find_system_program("cmd"), daily)
        self._schedule_task(
            _BOOT_TASK, f'"{python}"', " ".join([*_SERVICE_MODULE, "--start-if-missed"])
        )
        if windows_machine.set_in_machine_path(_LAUNCHER.parent, True):
            self.remaining.append(
                "The command `licraft` works in terminals that you open from now on. Open them "
                'with "Run as administrator".'
            )
        for old in _RELEASES.iterdir():
            if old.name != release and old != find_own_archive():
                with suppress(OSError):  # The next setup deletes a release that is in use.
                    own_files.delete_files(own_files.list_release_files(old), old)

    def _choose_start_type(self) -> int:
        """Keep the administrator's choice."""
        name = paths.SERVICE_NAME
        if self.is_fresh or not windows_services.read_service_state(name):
            return windows_services.AUTO_START
        start_type = windows_services.read_start_type(name)
        command = f"sc config {name} start= auto"
        if start_type == windows_services.DISABLED:
            raise CommandError(f"the service {name} is disabled: run `{command}`, and repeat setup")
        if start_type != windows_services.AUTO_START:
            self.description = self.description.replace("starts at", "does not start at")
            self.remaining.append(f"To start the service at boot, run:\n{command}")
        return start_type

    def _schedule_task(self, name: str, command: str, arguments: str) -> bool:
        """Create a task unless the administrator has disabled it. Return whether it is enabled."""
        query = run_program(find_system_program("schtasks"), "/query", "/tn", name, "/xml")
        exists = not (self.is_fresh or query.returncode)
        triggers, settings = paths.split_task_triggers(query.stdout if exists else "")
        is_enabled = "<Enabled>false</Enabled>" not in settings
        if not (exists and name == _DAILY_TASK):  # Only the other's command changes by release.
            _create_task(name, command, arguments, triggers, is_enabled=is_enabled)
        if not is_enabled:
            self.remaining.append(
                f"The task {name} is disabled. To enable it, run:\n"
                f"schtasks /change /tn {name} /enable"
            )
        return is_enabled

    def _install_release(self, current: str) -> tuple[str, str]:
        """Copy and verify this process's archive. Return the name and version that are to run."""
        with suppress(OSError, msgspec.MsgspecError):
            text = (_RELEASES / current / RELEASE_FILE).read_bytes()
            version = msgspec.json.decode(text, type=ReleaseInfo).version
            if is_newer(version, __version__):
                return current, version
        archive = find_own_archive()
        assert archive is not None
        own = Release(archive)
        target = _RELEASES / own.name
        missing = [*own.checksums]
        if target.exists():
            installed = _show_progress("checking the installed files", missing)
            missing = [name for name in installed if _hash(target / name) != own.checksums[name]]
        for name in _show_progress("checking the new files", missing):
            if _hash(archive / name) != own.checksums[name]:
                raise CommandError(f"{archive / name} is damaged: download the ZIP file again")
        if missing and own.name == current:
            self.stop_server()
        names = [*missing, *own.unlisted_files]
        for directory in {(target / name).parent for name in names}:
            directory.mkdir(parents=True, exist_ok=True)
        copied = _show_progress(f"copying licraft to {paths.PROGRAM_DIR}", missing)
        for name in chain(own.unlisted_files, copied):  # The checksums mark the directory as ours.
            (target / name).write_bytes((archive / name).read_bytes())
        return own.name, own.info.version

    def _restrict_private_files(self) -> None:
        """Version 1.0 gave the account that wrote a key or a backup its own access to it."""
        pool = read_own_server(paths.POOL_DIR).settings.pool
        files = [*paths.ROOT.glob("pool*/**/*"), *paths.BACKUP_DIR.glob("*.tgz")]
        files += [path for each in WINDOWS_BACKUP_DIRS for path in list_backups(each, pool)]
        for path in files:
            try:
                if path.is_file() and not (
                    path.is_symlink() or windows_machine.inherits_access(path)
                ):
                    windows_machine.replace_access_list(path, ADMINISTRATORS_ONLY)
            except OSError as error:
                self.remaining.append(f"Let only administrators read {path}: {error.strerror}")

    def _create_service(self) -> windows_target.WindowsService:
        return windows_target.WindowsService()


def remove_service() -> None:
    """Remove the stopped service and its tasks."""
    windows_services.delete_service(paths.SERVICE_NAME)
    for task in _TASKS:
        run_program(find_system_program("schtasks"), "/delete", "/tn", task, "/f")
    windows_machine.set_in_machine_path(_LAUNCHER.parent, False)


def remove_program() -> None:
    """Delete the installed program, unless this process runs from it."""
    own_files.delete_empty_directories([paths.ROOT])
    launchers = _LAUNCHER, _REDIRECTOR, _HOME_FILE
    files = [*launchers, *(Path(f"{path}{_IN_USE_SUFFIX}") for path in launchers), _CURRENT]
    for release in _RELEASES.glob("*"):
        files += own_files.list_release_files(release)
    if not Path(sys.prefix).is_relative_to(paths.PROGRAM_DIR):
        own_files.delete_files(files, paths.PROGRAM_DIR, ignore_errors=True)
    others = {path for path in paths.PROGRAM_DIR.rglob("*") if not path.is_dir()} - {*files}
    own_files.print_other_files(others)
    if any(map(Path.is_file, files)):
        rest = "the rest of " if others else ""
        click.echo(f"To finish, delete {rest}{paths.PROGRAM_DIR}, which is in use now.")


def _show_progress(label: str, names: Collection[str]) -> Iterator[str]:
    """Yield file names, with a progress bar in a terminal, and with a few lines in a log."""
    if names and is_stderr_terminal():
        with click.progressbar(names, label=label, width=0, file=sys.stderr) as bar:
            yield from bar
        return
    for done, name in enumerate(names):
        if not done % _FILES_PER_PROGRESS_LINE:
            print_message(f"{label} ({done / len(names):.0%})")
        yield name


def _install_launcher(name: str) -> None:
    """Make the command on the PATH run a release. Changing a program would break its signature."""
    release = _RELEASES / name
    _replace_file(_HOME_FILE, f"home = {release / 'runtime'}\n".encode())
    _replace_file(_REDIRECTOR, (release / "runtime/venvlauncher.exe").read_bytes())
    _replace_file(_LAUNCHER, (release / "bin/licraft.exe").read_bytes())


def _replace_file(path: Path, content: bytes) -> None:
    """Replace a file if it differs, even if it is a running program, which can only be renamed."""
    aside = Path(f"{path}{_IN_USE_SUFFIX}")
    if _hash(path) != hashlib.sha256(content).hexdigest():
        path.parent.mkdir(exist_ok=True)
        try:
            write_atomically(path, content, 0o644)
        except PermissionError:
            try:
                path.replace(aside)
            except OSError:
                raise CommandError(
                    f"{path} is in use: end the commands that run it, and repeat setup"
                ) from None
            write_atomically(path, content, 0o644)
    with suppress(OSError):  # The next setup deletes what is in use.
        own_files.delete_files([aside])


def _create_task(
    name: str, command: str, arguments: str, triggers: str | None, *, is_enabled: bool
) -> None:
    """Create or replace a task. It keeps its existing `triggers`, which may have been edited."""
    description, default = _TASKS[name]
    trigger = default if triggers is None else triggers
    action = {"command": escape(command), "arguments": escape(arguments)}
    task = _TASK.format(
        description=description, trigger=trigger, enabled=str(is_enabled).lower(), **action
    )
    file = paths.ROOT / f"task{TEMPORARY_SUFFIX}.xml"
    file.write_text(task, "utf-16")
    try:
        schtasks = find_system_program("schtasks")
        require_success(schtasks, "/create", "/tn", name, "/xml", str(file), "/f")
    finally:
        own_files.delete_files([file])


def _hash(path: Path) -> str:
    with suppress(OSError):
        return hashlib.sha256(path.read_bytes()).hexdigest()
    return ""
