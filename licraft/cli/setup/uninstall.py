"""`licraft setup --uninstall`: removing what setup has added to a machine or an account."""

import os
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import click

from licraft.cli.backup import cold
from licraft.cli.backup.archive import PREVIOUS_SUFFIX
from licraft.cli.backup.contents import public_pool_keys, read_backup
from licraft.cli.backup.directory import back_up_directory
from licraft.cli.backup.retention import list_backups
from licraft.cli.common.connection.installed import (
    admin_directory,
    list_installed_paths,
    read_source,
)
from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message
from licraft.cli.deploy import own_files
from licraft.cli.deploy.installation import PREFIX, PROGRAM
from licraft.cli.setup import daily, firewall, handover, units
from licraft.cli.setup.installers import (
    LOG_SUFFIX,
    SYSTEM_UNIT_DIR,
    WRAPPER_HEADER,
    Installer,
    delete_units,
    remove_user_units,
    stop_local_server,
)
from licraft.cli.setup.layout import (
    SYSTEM_CONFIG_DIR,
    SYSTEM_DATA_DIR,
    SYSTEM_MARKER_DIR,
    Layout,
    is_locked,
    read_own_server,
    read_record,
)
from licraft.cli.setup.programs import run_program
from licraft.config.loading import load_settings
from licraft.core.pool.audit import MAX_RECENT_RECORDS
from licraft.errors import LicraftError
from licraft.offline.connection_file import SUFFIX
from licraft.offline.license_files import license_directories
from licraft.provisioning import windows_layout
from licraft.provisioning.formed_marker import PERMIT_NAME, format_marker_name
from licraft.provisioning.pool_directory import (
    list_configuration_files,
    list_configured_files,
    read_servers,
)
from licraft.provisioning.systemd_unit import render_unit
from licraft.replication.data_directory import LOCK_NAME
from licraft.replication.journal import has_stored_log
from licraft.util.portable.accounts import find_account

_ACCOUNT = "licraft"
_LINKS = ("/usr/bin/licraft", "/usr/local/bin/licraft")
_ARCHIVE_LINKS = ("bin/licraft", "bin/lmutil", "current", "previous")
_SYSTEM_CONFIG = SYSTEM_CONFIG_DIR / "server.yaml"
_FAILURES = (OSError, LicraftError, click.ClickException)


def uninstall(layout: Layout, installer: Installer, *, delete_backups: bool, yes: bool) -> None:
    """Stop the server, and remove its service, files, account and firewall rule."""
    if not layout.has_pool:
        raise CommandError(f"there is no {layout.pool}, so setup has nothing to uninstall here")
    settings = read_servers(layout.pool)[0].settings
    if len(settings.servers) > 1:
        raise CommandError(
            "the pool has several servers: first remove the others with `licraft server remove`"
        )
    if not yes:
        require_confirmation(
            f"without the license server of {settings.pool}, applications lose their seats"
            + (", and your licenses can never be used again" if delete_backups else "")
        )
    _Uninstaller(layout, installer).run(delete_backups=delete_backups)


class _Uninstaller:
    def __init__(self, layout: Layout, installer: Installer) -> None:
        self._layout = layout
        self._installer = installer
        self._server = read_own_server(layout.pool)
        self._record = read_record(layout.pool)
        self._backups = Path(self._record.backup_dir or layout.backups)
        self._has_system_service = layout.is_system and not self._is_system_server_foreign()
        self._data = self._server.settings.data_dir
        if self._has_system_service and (
            has_stored_log(SYSTEM_DATA_DIR) or not has_stored_log(self._data)
        ):
            self._data = SYSTEM_DATA_DIR
        self._cleared: list[Path] = []
        """The directories whose remaining files are listed at the end."""

    def run(self, *, delete_backups: bool) -> None:
        """The pool directory goes after the rest of the server, so that a run can be repeated."""
        layout = self._layout
        reason = "" if delete_backups else self._make_last_backup()
        if self._has_system_service or not layout.is_system:
            self._installer.stop_server()
        stop_local_server(layout.pool)
        is_saved = not reason or self._make_cold_backup(reason)
        firewall.close_port(self._record)
        self._delete_connections()
        if self._has_system_service:
            self._remove_system_service()
        elif not layout.is_system:
            remove_user_units(Path.home())
        if delete_backups:
            self._delete_backups()
        if is_saved:
            is_foreign = own_files.has_same_secret(layout.pool, self._data) is False
            self._clear(self._data, [] if is_foreign else own_files.list_data_files(self._data))
            self._delete([layout.pool.with_suffix(LOG_SUFFIX)])
            self._clear_pool_directory(layout.pool)
        else:
            with suppress(OSError):  # The disk is probably full.
                self._record.save(layout.pool)
        if self._has_system_service and sys.platform != "win32":
            self._remove_program_and_account()
        licenses = Path(license_directories()[1])
        shared = [licenses, licenses.parent] if layout.is_system else []
        config = admin_directory().parent
        own_files.delete_empty_directories(
            [*shared, layout.backups, admin_directory(), config / "licenses", config]
        )
        others = {path for place in self._cleared for path in (place, *place.rglob("*"))}
        own_files.print_other_files(
            path for path in others if delete_backups or self._backups not in path.parents
        )
        if not self._installer.has_timer:
            click.echo("If you have added lines for licraft with `crontab -e`, remove them.")
        if is_saved and not delete_backups:
            click.echo(
                f"The backups in {self._backups} are kept, and contain the server's keys. "
                "`licraft setup --restore` brings the server back."
            )

    def _is_system_server_foreign(self) -> bool:
        """Root's server may run without systemd, beside a service that `deploy` has installed."""
        with suppress(LicraftError):
            if load_settings(_SYSTEM_CONFIG, {}).pool != self._server.settings.pool:
                return True
        is_same = own_files.has_same_secret(self._layout.pool, SYSTEM_DATA_DIR)
        return is_same is False and has_stored_log(self._server.settings.data_dir)

    def _make_last_backup(self) -> str:
        """Return why the backups do not have everything, or "" if they do."""
        if not is_locked(self._data / LOCK_NAME):  # A successor may have its address by now.
            return "the server is not running"
        try:
            backup = read_backup(daily.back_up(self._layout, quiet=True))
        except _FAILURES as error:
            return f"the last backup has failed ({error})"
        state = backup.state
        has_history = state.audit.count > MAX_RECENT_RECORDS or state.sites or state.past_names
        if has_history or backup.manifest.administrators or not backup.has_pool_key:
            return "an ordinary backup omits personal tokens and some logs"
        return ""

    def _make_cold_backup(self, reason: str) -> bool:
        default = self._layout.backups
        for directory in dict.fromkeys([self._backups, default]):
            try:
                if directory == default:
                    directory.mkdir(0o700, parents=True, exist_ok=True)
                elif daily.check_backup_disk(self._layout):
                    continue
                path = cold.write_cold_backup(self._layout.pool, self._data, directory)
            except _FAILURES as error:
                print_message(f"cannot copy the pool to {directory}: {error}")
            else:
                click.echo(f"copied the pool and its data to {path}, because {reason}")
                self._backups = directory
                return True
        click.echo(f"The pool stays in {self._layout.pool}, and its data in {self._data}.")
        return False

    def _delete_connections(self) -> None:
        connection = read_source(self._layout.pool)
        self._delete(
            path
            for path in list_installed_paths(connection, all_users=self._layout.is_system)
            if path.suffix != SUFFIX or handover.is_own_connection_file(path, connection)
        )

    def _remove_system_service(self) -> None:
        marker = format_marker_name(self._server.settings)
        record = own_files.InstallRecord(SYSTEM_CONFIG_DIR, self._server)
        unit = SYSTEM_UNIT_DIR / units.SERVER_UNIT
        copies = {_SYSTEM_CONFIG: self._server.config, unit: self._server.unit_path}
        for path in self._server.referenced_files().values():
            copies[SYSTEM_CONFIG_DIR / path.relative_to(self._layout.pool)] = path
        record.add((at, data) for at, path in copies.items() if (data := own_files.read_file(path)))
        record.add([(unit, render_unit("server").encode())])
        files = {*record.list_files(), SYSTEM_CONFIG_DIR / marker, SYSTEM_CONFIG_DIR / PERMIT_NAME}
        if sys.platform == "win32":
            from licraft.cli.setup.windows import remove_service

            remove_service()
            log = windows_layout.SERVER_LOG
            self._clear(log.parent, [log, Path(f"{log}.1")])
            self._delete([windows_layout.DAILY_LOG])
            own_files.delete_files([windows_layout.START_RECORD])
            known = ("pool", "data", "backups")  # Also the lock, and what a restore has set aside.
            self._cleared += (x for x in windows_layout.ROOT.iterdir() if x.stem not in known)
        else:
            for name in (units.DAILY_TIMER, units.DAILY_UNIT, units.SERVER_UNIT):
                run_program("systemctl", "disable", "--now", name)
            run_program("systemctl", "clean", "--what=state", units.DAILY_TIMER)
            drop_ins = SYSTEM_UNIT_DIR / f"{units.SERVER_UNIT}.d"
            daily_units = (SYSTEM_UNIT_DIR / each for each in (units.DAILY_TIMER, units.DAILY_UNIT))
            _print_removed(delete_units([*daily_units, drop_ins / units.DROP_IN]))
            self._delete(files & {unit})
            own_files.set_aside(unit)
            self._clear(drop_ins, [])
            run_program("systemctl", "daemon-reload")
        if _SYSTEM_CONFIG not in files:  # It would look like an installed server.
            own_files.set_aside(_SYSTEM_CONFIG)
        for config in set(list_configuration_files(SYSTEM_CONFIG_DIR)) - {_SYSTEM_CONFIG}:
            with suppress(LicraftError):
                files -= {*list_configured_files(load_settings(config, {})).values()}
        own_files.delete_empty_directories([SYSTEM_CONFIG_DIR / "licenses"])
        self._clear(SYSTEM_CONFIG_DIR, [*sorted(files), record.path])
        self._clear(SYSTEM_MARKER_DIR, SYSTEM_MARKER_DIR.rglob(marker))

    def _remove_program_and_account(self) -> None:
        """Remove what no package has installed, and no other service needs."""
        queries = ("rpm", "-qf", PROGRAM), ("dpkg-query", "-S", PROGRAM)
        if not all(run_program(*query).returncode for query in queries):
            return
        needs = re.compile(rf"(?m)^Exec.*({PREFIX}/|{'|'.join(_LINKS)})|^User={_ACCOUNT}$".encode())
        for unit in sorted(SYSTEM_UNIT_DIR.glob("*.service")):
            if needs.search(own_files.read_file(unit) or b""):
                click.echo(f"{PREFIX} and the account {_ACCOUNT} stay, because {unit} needs them.")
                return
        account = find_account(_ACCOUNT)
        if account and account.home == SYSTEM_DATA_DIR:
            # The next new account would get the same IDs, and with them the files that stay.
            kept = [*self._cleared, *SYSTEM_DATA_DIR.parent.glob(f"{SYSTEM_DATA_DIR.name}.*")]
            for old, new in ((_ACCOUNT, "0"), (f":{_ACCOUNT}", ":0")):
                run_program("chown", "-hR", f"--from={old}", new, *map(str, kept))
            run_program("userdel", _ACCOUNT)
        self._delete(Path(x) for x in _LINKS if os.path.islink(x) and os.readlink(x) == PROGRAM)
        files = [*filter(Path.is_symlink, (Path(PREFIX, name) for name in _ARCHIVE_LINKS))]
        for script in (Path(PROGRAM), Path(f"{PROGRAM}.before-archive")):
            if (own_files.read_file(script) or b"").startswith(WRAPPER_HEADER.encode()):
                files.append(script)
        for release in Path(PREFIX).glob("releases/*"):
            files += own_files.list_release_files(release)
        if files:  # Otherwise, it is the administrator's virtual environment.
            self._clear(Path(PREFIX), files)

    def _delete_backups(self) -> None:
        """Other pools may have the same name, so only the key shows whose backup a file is."""
        pool = self._layout.pool
        keys = public_pool_keys(back_up_directory(pool)[0])
        for directory in {self._backups, self._layout.backups}:
            for path in sorted(list_backups(directory, self._server.settings.pool)):
                with suppress(*_FAILURES):
                    if read_backup(path).state.pool_key in keys:
                        self._delete([path, path.with_name(path.name + PREVIOUS_SUFFIX)])
            for path in sorted(directory.glob(f"*{cold.SUFFIX}")):
                if own_files.has_same_secret(pool, path / cold.POOL_DIR):
                    self._clear(path, [*path.rglob("*")])
            self._cleared += directory.glob(f"{self._server.settings.pool}-*")
        for replaced in (pool, self._data):
            for path in sorted(replaced.parent.glob(f"{replaced.name}{own_files.ASIDE_INFIX}*")):
                if not own_files.has_same_secret(pool, path):
                    self._cleared.append(path)
                elif replaced == pool:
                    self._clear_pool_directory(path)
                else:
                    self._clear(path, own_files.list_data_files(path))

    def _clear_pool_directory(self, directory: Path) -> None:
        data = directory / "data" / self._server.name
        unit = directory / self._server.unit_path.name
        files = [unit] if own_files.read_file(unit) == render_unit("server").encode() else []
        if directory != self._layout.pool or not has_stored_log(data):
            files += [*own_files.list_data_files(data), *([] if data.is_symlink() else [data])]
        self._clear(directory, [*files, *own_files.list_pool_files(directory, self._server)])

    def _delete(self, files: Iterable[Path]) -> None:
        _print_removed(own_files.delete_files(files))

    def _clear(self, directory: Path, files: Iterable[Path]) -> None:
        if own_files.delete_files([*files], directory):
            click.echo(f"removed {'our files in ' * directory.exists()}{directory}")
        self._cleared.append(directory)


def _print_removed(paths: Iterable[Path]) -> None:
    click.echo("".join(f"removed {path}\n" for path in paths), nl=False)
