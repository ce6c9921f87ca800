"""Deployment targets: the files that a server's machine is missing, and how they get there.

Shell scripts are sent to a remote machine on the standard input of ssh, so that no secret appears
in a process list. The machine needs a POSIX shell and coreutils.
"""

import hashlib
import re
import sys
from abc import ABC, abstractmethod
from base64 import b64decode, b64encode
from codecs import BOM_UTF8
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from enum import Enum
from pathlib import Path, PurePath, PurePosixPath
from shlex import quote

from licraft.cli.common.terminal.output import join_names, print_message
from licraft.cli.deploy import installation, own_files
from licraft.cli.deploy.installation import PROGRAM, Installation
from licraft.cli.deploy.release import Release
from licraft.cli.deploy.root_shell import DeployError, RootShell
from licraft.cli.deploy.services import (
    CONTAINER_STATUS_ARGS,
    Container,
    LocalProcess,
    ProcessState,
    Service,
    ShellService,
    SystemdUnit,
    parse_process_state,
)
from licraft.config.loading import parse_settings
from licraft.config.settings import Settings
from licraft.errors import SettingsError
from licraft.provisioning.formed_marker import (
    PERMIT_NAME,
    build_marker,
    format_marker_name,
    is_permit_valid,
)
from licraft.provisioning.machine_directory import OPEN_DIRECTORY_SCRIPT
from licraft.provisioning.pool_directory import INSTALL_DIR, ConfiguredServer
from licraft.provisioning.systemd_unit import render_unit
from licraft.util.atomic_files import TEMPORARY_SUFFIX
from licraft.util.text_input import read_bytes, read_text

_MAX_BYTES = 16 * 1024 * 1024
_REMOTE_DIR = PurePosixPath(INSTALL_DIR.as_posix())
_SYSTEMD_UNIT_DIR = PurePosixPath("/etc/systemd/system")
_COMPOSE_DIR = installation.PREFIX
_CONTAINER_ACCOUNT = "7700"
_PROGRAM_PATTERN = r"^ExecStart=[-@+!]*(\S+)"


class DeployAction(Enum):
    """What a deployment does to a server after copying its files.

    The value is printed as the outcome.
    """

    COPY = "not started"
    START = "started"
    RELOAD = "reloaded"
    RESTART = "restarted"

    @property
    def starts(self) -> bool:
        """Whether the server gets a new process."""
        return self in (DeployAction.START, DeployAction.RESTART)


class DeployTarget(ABC):
    """The machine to which one license server's files are deployed.

    The attributes describe the machine as it was when it was inspected. The methods raise
    DeployError on failure.
    """

    server: ConfiguredServer
    service: Service
    state: ProcessState
    changed_files: list[str]
    """The names of the files that are missing on the machine or have different contents there."""
    edited_files: Sequence[PurePath] = ()
    """The files on the machine that a deployment would replace, although none has written them."""
    needs_restart: bool
    """Whether a changed file takes effect only when the server starts."""
    changes_url = False
    """Whether a running server gets another URL for clients."""
    installation: Installation | None = None
    """The pending installation of another release of licraft."""
    is_upgradable = False
    """Whether the server runs the program that an archive installs."""
    has_current_marker = True

    @abstractmethod
    def apply_action(self, action: DeployAction) -> None:
        """Copy the server's files and begin `action`."""

    def install_marker(self) -> None:  # noqa: B027  # A local server writes its own.
        """Record outside the server's data that it has data."""


class LocalTarget(DeployTarget):
    """A server that runs on this machine directly from the pool directory."""

    service: LocalProcess

    def __init__(self, server: ConfiguredServer) -> None:
        self.server = server
        self.service = LocalProcess(server)
        self.state = self.service.poll_state()
        self.needs_restart = (
            self.state is ProcessState.RUNNING
            and server.config.stat().st_mtime_ns > self.service.start_time_ns
        )
        self.changed_files = [server.config.name] if self.needs_restart else []
        self.fetch_restart_refusal: Callable[[], str] = str
        """A callback that returns why the server refused to restart, or "" if it did not refuse."""

    def apply_action(self, action: DeployAction) -> None:
        """Reload or restart the server, which needs no files copied."""
        if action is DeployAction.RESTART:
            self.service.restart(self.fetch_restart_refusal)
        elif action is DeployAction.RELOAD:
            self.service.reload()


_INSPECT_SCRIPT = """\
emit() {{ printf '\\nlicraft %s ' "$1"; base64 | tr -d '\\n'; echo; }}
units='licraft {own_unit}'
for unit in $units; do
    systemctl cat "$unit" 2>/dev/null | emit "unit:$unit"
    systemctl is-active "$unit" 2>/dev/null | emit "state:$unit"
done
for file in {installed}/*.yaml; do cat "$file" 2>/dev/null | emit "text:$file"; done
sha256sum {files} 2>/dev/null | emit sums
cat {installed}/{records} 2>/dev/null | emit records
for file in {program} {source}/compose.yaml; do ls "$file" 2>/dev/null || :; done | emit has
for engine in docker podman-compose; do command -v $engine || :; done | emit engines
[ ! -e {source}/compose.yaml ] || {{ docker {running} || podman {running}; }} 2>/dev/null |
    emit container
[ ! -e {source}/compose.yaml ] || docker --version 2>/dev/null | emit docker
"""
CREATE_USER_COMMAND = (
    "id licraft >/dev/null 2>&1 || useradd --system --user-group --home-dir /var/lib/licraft"
    " --shell /usr/sbin/nologin licraft"
)
_CREATE_DIRECTORY_SCRIPT = f"""\
is_usable=$(find "$directory/" -maxdepth 0 ! -perm /o=w \\
    \\( -perm /o=x -o -perm /g=x -group "$account" \\) 2>/dev/null || :)
if [ -z "$is_usable" ] || [ ! -e "$record" ]; then
    mode=2750
    case $(stat -L -c %a "$directory" 2>/dev/null) in *1) mode=2751 ;; esac
    install -d -g "$account" -m $mode "$directory"
{OPEN_DIRECTORY_SCRIPT}fi
"""
"""After a first deployment, the administrator's permissions stay unless they are unusable."""
_PERMISSION_FUNCTION = """\
set_permissions() {
    is_usable=$(find -L "$1" -maxdepth 0 \\
        ! -perm /o=rwx \\( -group "$account" -perm "-0$3" -o -user "$account" -perm "-$3"0 \\) \\
        -o \\( -name '*.crt' -o -name '*.pub' \\) -perm /o=r ! -perm /o=wx 2>/dev/null || :)
    if [ -n "$is_usable" ]; then
        chown --reference="$1" "$2"
        chmod --reference="$1" "$2"
    else
        [ ! -e "$1" ] || echo "licraft-reset $1"
        chown "0:$account" "$2"
        chmod "$4" "$2"
    fi
}
"""
"""`set_permissions OLD NEW NEEDED DEFAULT` gives the file NEW the owner and mode of the file OLD,
unless they deny the server the NEEDED access (40 or 50), or reveal a secret.
"""


class InstalledTarget(DeployTarget):
    """A server with its files in /etc/licraft, run by systemd or in a container."""

    service: ShellService

    def __init__(
        self,
        server: ConfiguredServer,
        shell: RootShell,
        *,
        shared: bool,
        archive: Path | None = None,
        upgrade: bool = False,
    ) -> None:
        """Inspect the server's machine by running a script through `shell`.

        `shared` is true if another license server runs on the same machine. The unpacked `archive`
        is installed if the machine has no licraft, or if `upgrade` is true.
        """
        self.server = server
        self._shell = shell
        directory = server.config.parent
        if sys.platform == "win32":  # The server would reject paths in Windows syntax.
            text = read_text(server.config)
            parse_settings(text, source=str(server.config), directory=INSTALL_DIR, environ={})
        named = {
            _REMOTE_DIR / p.relative_to(directory).as_posix(): p
            for p in server.referenced_files().values()
        }
        self._files = {at: read_bytes(p, _MAX_BYTES) for at, p in named.items() if p.exists()}
        secret = server.referenced_files().get("pool_secret")
        self._marker = build_marker(server.settings, directory, secret)
        if is_permit_valid(self._marker.permit, datetime.now(UTC)):
            self._files[_REMOTE_DIR / PERMIT_NAME] = f"{self._marker.permit}\n".encode()
        self._marker_path = _REMOTE_DIR / format_marker_name(server.settings)
        inspected = [*named, _REMOTE_DIR / PERMIT_NAME, self._marker_path]
        command = server.referenced_files().get("notify.command")
        self._executables = {at for at, path in named.items() if path == command}
        for at in self._executables & self._files.keys():
            self._files[at] = _convert_script_to_unix(self._files[at])
        unit = read_text(server.unit_path) if server.unit_path.exists() else ""
        own_unit = f"licraft-{server.name}"
        program = _find_unit_setting(unit or render_unit("server"), _PROGRAM_PATTERN)
        configs = [_REMOTE_DIR / "server.yaml", _REMOTE_DIR / f"{server.name}.yaml"]
        units = [_SYSTEMD_UNIT_DIR / "licraft.service", _SYSTEMD_UNIT_DIR / f"{own_unit}.service"]
        self._inspection = self._run_inspection(
            _INSPECT_SCRIPT.format(
                own_unit=own_unit,
                installed=_REMOTE_DIR,
                records=own_files.RECORD_PATTERN,
                files=" ".join(quote(str(path)) for path in (*inspected, *configs, *units)),
                program=quote(program),
                source=_COMPOSE_DIR,
                running=CONTAINER_STATUS_ARGS,
            )
            + (installation.INSPECT_SCRIPT if archive else "")
        )
        has = self._inspection["has"].split()
        if (
            program in has
            or self._inspection["unit:licraft"]
            or self._inspection[f"unit:{own_unit}"]
            or (archive and program == PROGRAM and not has)
        ):
            config = self._choose_systemd_unit(unit, own_unit, shared=shared)
            self.service = SystemdUnit(shell.run, self._unit)
            if archive and self.is_upgradable and (upgrade or program not in has):
                pending = Installation(Release(archive), shell, self._inspection)
                self.installation = None if pending.is_complete(self._unit) else pending
        elif has and self._inspection["engines"] and not shared:
            engine = "docker" if "/docker\n" in self._inspection["engines"] else "podman"
            is_podman = engine == "podman" or self._inspection["docker"].startswith("podman")
            self.service = Container(shell.run, engine, is_podman=is_podman)
            config = configs[0]
            self.state = parse_process_state(self._inspection["container"])
            self._check_no_other_server(config, self.state, server.name)
        else:
            raise DeployError(
                f"{shell.login or 'this machine'} has neither {program} nor "
                f"{_COMPOSE_DIR}/compose.yaml (for a single container): install licraft there, "
                "or use `licraft deploy --archive FILE`"
            )
        self._files[config] = read_bytes(server.config, _MAX_BYTES)
        sums = {line[66:]: line[:64] for line in self._inspection["sums"].splitlines()}
        self._differing = [
            at
            for at, data in self._files.items()
            if sums.get(str(at)) != hashlib.sha256(data).hexdigest()
        ]
        records = self._inspection["records"].splitlines()
        self.edited_files = [
            at
            for at in self._differing
            if str(at) in sums and f"{sums[str(at)]}  {at}" not in records
        ]
        marker_sum = hashlib.sha256(self._marker.encode()).hexdigest()
        self.has_current_marker = sums.get(str(self._marker_path)) == marker_sum
        self.changed_files = sorted(at.name for at in self._differing)
        self.missing_files = [
            p for at, p in named.items() if not p.exists() and str(at) not in sums
        ]
        """Files named in the configuration that exist neither in the pool directory nor on the
        machine.
        """
        if self.state is ProcessState.RUNNING and (old := self._get_installed_settings(config)):
            self.changes_url = old.own_server_entry.api != server.settings.own_server_entry.api
        before = self._inspection.get(f"text:{config}", "")
        self.needs_restart = has_startup_change(before, read_text(server.config)) or any(
            at.parent == _SYSTEMD_UNIT_DIR for at in self._differing
        )

    def _choose_systemd_unit(self, text: str, own_unit: str, *, shared: bool) -> PurePosixPath:
        """Choose the server's systemd unit, and return the server's configuration file path.

        A server that is already installed keeps its unit name, because a different name would give
        it a different data directory. If `text` is not empty, the unit file is written with that
        text.
        """
        name = self.server.name
        inspection = self._inspection
        usual = _config_path_of_unit(inspection["unit:licraft"])
        there = self._get_installed_settings(usual)
        has_usual = bool(inspection["unit:licraft"]) and there is not None and there.server == name
        beside = bool(inspection[f"unit:{own_unit}"]) or (shared and not has_usual)
        state = parse_process_state(inspection["state:licraft"])
        self._check_no_other_server(usual, state, "" if beside else name)
        self._unit = own_unit if beside else "licraft"
        self.state = parse_process_state(inspection[f"state:{self._unit}"])
        present = inspection[f"unit:{self._unit}"]
        if text or not present:
            text = text or render_unit(name if beside else "server")
            self._files[_SYSTEMD_UNIT_DIR / f"{self._unit}.service"] = text.encode()
        # `systemctl cat` appends the drop-ins, which also override a unit that is replaced.
        drop_ins = "".join(re.findall(r"(?ms)^# /\S+\.d/\S+\.conf$.*", present))
        program = _find_unit_setting(f"{text or present}\n{drop_ins}", _PROGRAM_PATTERN)
        self.is_upgradable = program == PROGRAM
        return _config_path_of_unit(text or present)

    def _check_no_other_server(self, config: PurePosixPath, state: ProcessState, name: str) -> None:
        """Raise DeployError if the machine runs a server of another pool or with another name."""
        there = self._get_installed_settings(config)
        if there is None or state not in (ProcessState.RUNNING, ProcessState.STARTING):
            return
        if there.pool != self.server.settings.pool or name not in ("", there.server):
            raise DeployError(
                f"{self._shell.login or 'this machine'} is running server {there.server} of pool "
                f"{there.pool}: correct the address, or stop that server permanently"
            )

    def _get_installed_settings(self, config: PurePosixPath) -> Settings | None:
        return _parse_installed_settings(self._inspection.get(f"text:{config}", ""))

    def _run_inspection(self, script: str) -> dict[str, str]:
        """Run a script that inspects the machine, and return its results by name.

        Any other output of the ssh login is ignored.
        """
        found = re.findall(r"^licraft (.+) ([A-Za-z0-9+/=]*)$", self._shell.run(script), re.M)
        if not found:
            raise DeployError(f"{self._shell.login}: this login cannot run shell scripts")
        return {name: b64decode(text).decode("utf-8", "replace") for name, text in found}

    def apply_action(self, action: DeployAction) -> None:
        """Install the changed files, and begin `action`.

        The files are uploaded under temporary names and then moved into place together. Any
        file that they replace is kept under another name, unless an earlier deployment wrote it.
        """
        is_container = isinstance(self.service, Container)
        account = _CONTAINER_ACCOUNT if is_container else "licraft"
        record = _REMOTE_DIR / own_files.format_record_name(self.server)
        lines = [] if is_container else [CREATE_USER_COMMAND]
        lines.append("umask 077")
        lines += [f"directory={_REMOTE_DIR}", f"account={account}", f"record={quote(str(record))}"]
        lines += [own_files.SHELL_FUNCTIONS, _PERMISSION_FUNCTION, _CREATE_DIRECTORY_SCRIPT]
        directories = {at.parent for at in self._files} - {_SYSTEMD_UNIT_DIR, _REMOTE_DIR}
        lines += [f"install -d -g {account} -m 2750 {quote(str(at))}" for at in sorted(directories)]
        entries = (quote(own_files.format_record_line(*file)) for file in self._files.items())
        lines.append(f"add_to_record {' '.join(entries)}")
        staged = {at: quote(f"{at}{TEMPORARY_SUFFIX}") for at in self._differing}
        moves = []
        for at, data in self._files.items():
            path = quote(str(at))
            aside = staged.get(at, path)
            if at in staged:
                lines.append(f"keep_unless_recorded {path}")
                lines.append(f"printf %s '{b64encode(data).decode()}' | base64 -d > {aside}")
                moves.append(f"mv -f {aside} {path}")
            if at.parent == _SYSTEMD_UNIT_DIR:
                lines.append(f"chmod 644 {aside}")
            else:
                modes = "50 750" if at in self._executables else "40 640"
                lines.append(f"set_permissions {path} {aside} {modes}")
        if moves:  # After a power failure, a renamed file could otherwise be empty.
            lines.append(f"sync {' '.join(staged.values())} || sync")
        if self.installation:  # First, so that the server keeps running if the switch fails.
            lines.append(self.installation.build_switch_script())
        if action.starts and self.state is not ProcessState.STOPPED:
            lines.append(self.service.stop_script)
        lines += moves
        if action.starts:
            lines.append(self.service.start_script)
        elif action is DeployAction.RELOAD:
            lines.append(self.service.reload_script)
        elif not is_container:
            lines.append("systemctl daemon-reload")
        output = self._shell.run("\n".join(lines))
        for kept in map(PurePosixPath, re.findall(r"^licraft-kept (.+)$", output, re.M)):
            print_message(f"{self.server.name}: {own_files.describe_kept_file(kept)}")
        if reset := re.findall(r"^licraft-reset (.+)$", output, re.M):
            print_message(
                f"{self.server.name}: reset the permissions of {join_names(reset)}, so that the "
                "server has access, and other users have none"
            )

    def install_marker(self) -> None:
        """Record next to the configuration, where the server cannot write, that it has data."""
        path = quote(str(self._marker_path))
        content = b64encode(self._marker.encode()).decode()
        self._shell.run(f"printf %s '{content}' | base64 -d > {path}\nchmod 644 {path}")


def _convert_script_to_unix(program: bytes) -> bytes:
    """Undo what a Windows editor does to a script, since Linux would not find its interpreter."""
    script = program.removeprefix(BOM_UTF8)
    if re.match(rb"#![^\n]*\r\n", script):
        return script.replace(b"\r\n", b"\n")
    return script if script.startswith(b"#!") else program


def _find_unit_setting(text: str, pattern: str) -> str:
    """Return the last match of `pattern` in a systemd unit, or "" if there is none.

    When a setting is repeated, systemd uses the last value.
    """
    return "".join(re.findall(pattern, text, re.M)[-1:])


def _config_path_of_unit(unit: str) -> PurePosixPath:
    """Return the path of the configuration file that a systemd unit passes to its server."""
    return PurePosixPath(
        _find_unit_setting(unit, r"^ExecStart=.*--config[ =](\S+)") or _REMOTE_DIR / "server.yaml"
    )


def _parse_installed_settings(text: str, directory: Path = INSTALL_DIR) -> Settings | None:
    """Parse an installed configuration file; return None if it is invalid."""
    with suppress(SettingsError):
        return parse_settings(text, source="", directory=directory, environ={})
    return None


def has_startup_change(before: str, after: str, directory: Path = INSTALL_DIR) -> bool:
    """Return whether two configurations differ in a setting that needs a restart."""
    old, new = (_parse_installed_settings(text, directory) for text in (before, after))
    return _startup_only_settings(old) != _startup_only_settings(new)


def _startup_only_settings(settings: Settings | None) -> Settings | None:
    """Return the settings that take effect only when a server is restarted.

    The configuration's entries for other servers are omitted, because the running pool maintains
    its own member list.
    """
    return settings and settings.model_copy(
        update={"vendor_keys": [], "servers": [settings.own_server_entry]}
    )
