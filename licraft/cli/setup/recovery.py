"""`licraft setup --restore`: replacing this machine's server with the one in a backup."""

import os
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from licraft.cli.backup.cold import POOL_DIR, ColdBackup, read_stopped_server
from licraft.cli.backup.contents import Backup, read_backup
from licraft.cli.backup.directory import EXTERNAL_DIR, unpack_files
from licraft.cli.backup.restore import merge_surviving_files, print_losses, restore_directory
from licraft.cli.backup.restore_state import announce_wait, load_archive
from licraft.cli.backup.verification import UNUSABLE, choose_backup, list_problems
from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.cli.deploy import own_files
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.setup.installers import Installer
from licraft.cli.setup.layout import (
    SYSTEM_CONFIG_DIR,
    SYSTEM_DATA_DIR,
    Layout,
    SetupRecord,
    is_locked,
    read_own_server,
    read_record,
    stage_directory,
)
from licraft.cli.setup.network import describe_foreign_host
from licraft.cli.setup.takeover import distrust_pool_directory
from licraft.config.addresses import parse_address
from licraft.config.loading import load_settings
from licraft.config.settings import Settings
from licraft.core.pool.state import PoolState
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.errors import LicraftError, SettingsError
from licraft.provisioning.pool_directory import (
    POOL_SECRET_FILE,
    SETUP_RECORD_FILE,
    list_configuration_files,
    read_servers,
)
from licraft.replication.data_directory import LOCK_NAME
from licraft.system.own_addresses import is_own_host
from licraft.util.clock import format_timestamp

_SEVERAL_SERVERS = "the pool has several servers: recover it as in docs/operate/backup.rst"


def restore_files(
    layout: Layout,
    installer: Installer,
    source: Path,
    addresses: Sequence[str],
    wait_s: float | None,
    *,
    yes: bool,
    adds_vendor_keys: bool = False,
) -> None:
    """Recreate the pool directory from a backup, and set the earlier files and data aside.

    A cold backup has the state too, so the old seats must expire first: that takes at least
    `wait_s`, unless it is None.
    """
    find_problem = partial(
        _find_problem, layout, needs_ca=bool(addresses), checks_license=not adds_vendor_keys
    )
    saved, others = choose_backup(source.absolute(), find_problem)
    name, host = _find_only_server(saved)
    if _read_old_record(layout.pool).restoring == str(saved.path):
        return
    backup = _keep_newer_files(layout, saved, find_problem)
    if backup is not saved:
        host = read_own_server(layout.pool).host
    for directory in (layout.pool, SYSTEM_CONFIG_DIR) if layout.is_system else (layout.pool,):
        _require_replaceable(directory)
    if not (addresses or is_own_host(host)):
        raise CommandError(
            f"{describe_foreign_host(host)}. Give it the old server's address, or use --address"
        )
    print_message(f"restoring {saved.path}, from {format_timestamp(saved.time.timestamp())}")
    print_losses(saved, has_newer_files=backup is not saved)
    later = [each.state for each in others if each.time > saved.time]
    _name_known_losses(saved, later, _read_replaced_state(layout, saved, name))
    if not yes:
        require_confirmation("later changes will be lost, and the old server must be off for good")
    with stage_directory(layout.pool) as staged:
        restore_directory(saved, backup.directory, staged)
        is_all_kept = backup is not saved and all(
            file.startswith(f"{EXTERNAL_DIR}/") or (layout.pool / file).is_file()
            for file in backup.directory.files
        )
        if layout.is_system and saved.path.stat().st_uid and not is_all_kept:
            distrust_pool_directory(staged, str(saved.path))
        _reset_record(layout, staged, name, saved)
        _set_damaged_files_aside(layout.pool)
        installer.stop_server()
        server = read_own_server(staged)
        if saved.is_cold and wait_s is not None:
            _wait_for_old_seats(saved, others, server.settings, wait_s)
        if layout.is_system:
            _set_data_aside(SYSTEM_DATA_DIR)
        if isinstance(saved, ColdBackup):
            _set_data_aside(installer.locate_data(server))
            saved.restore_data(installer.locate_data(server))
            click.echo(f"restored the pool {server.settings.pool} from the backup of its files")


def _find_problem(layout: Layout, backup: Backup, **checks: bool) -> str:
    """Unpack a backup's pool directory, and return its first problem, or ""."""
    scratch = own_files.name_temporary(layout.pool)
    own_files.delete_temporary(layout.pool)
    scratch.mkdir(0o700)
    try:
        unpack_files(backup.directory.files, scratch)
        return next(list_problems(backup, scratch, **checks), "").replace(str(scratch), POOL_DIR)
    finally:
        own_files.delete_temporary(layout.pool)


def _keep_newer_files(
    layout: Layout, backup: Backup, find_problem: Callable[[Backup], str]
) -> Backup:
    """Add the pool's files on this machine to a backup, because its tokens may be out of date."""
    secret = own_files.read_file(layout.pool / POOL_SECRET_FILE)
    if secret != backup.directory.get_content(POOL_SECRET_FILE):
        return backup
    try:
        read_own_server(layout.pool)
        merged = merge_surviving_files(backup, layout.pool)
    except UNUSABLE as error:
        problem = str(error)
    else:
        if not (problem := find_problem(merged)) or find_problem(backup):
            return merged
    print_message(f"taking no files from {layout.pool}: {problem}")
    return backup


def _read_replaced_state(layout: Layout, backup: Backup, server: str) -> PoolState | None:
    """Return the state of the same pool on this machine, if it is readable and not older."""
    for data in [SYSTEM_DATA_DIR] * layout.is_system + [layout.pool / "data" / server]:
        with suppress(LicraftError, CommandError):
            state, _ = read_stopped_server(data, backup.state.pool, server)
            if state.pool_key == backup.state.pool_key and state.time_s >= backup.state.time_s:
                return state
    return None


def _name_known_losses(backup: Backup, later: list[PoolState], replaced: PoolState | None) -> None:
    """Name the tokens and offline checkouts that only later backups or the old data know about."""
    state = backup.state
    lines = []
    if backup.is_cold and replaced:
        people = sorted(state.administrators.items())
        if revoked := [name for name, each in people if replaced.administrators.get(name) != each]:
            lines.append(f"revoked since, and valid again: {', '.join(revoked)}")
    forgotten = {
        id: held
        for saved in (*later, *filter(None, [replaced]))
        if saved.pool_key == state.pool_key
        for id, held in saved.pool_held.items()
        if held.purpose is HoldPurpose.OFFLINE and held.count and held.until_s > time.time()
        if id not in state.pool_held or state.pool_held[id].until_s < held.until_s
    }
    lines += (
        f"forgets an offline checkout or its renewal: {held.count} of {held.feature}, held by "
        f"{held.client[1]} on {held.client[2]} until {format_timestamp(held.until_s)}"
        for held in forgotten.values()
    )
    for line in lines:
        print_message(sanitize_for_terminal(f"- {line}"))


def _read_old_record(directory: Path) -> SetupRecord:
    """Damage in the directory that a restore replaces must not prevent the restore."""
    with suppress(CommandError):
        return read_record(directory)
    return SetupRecord()


def _find_only_server(backup: Backup) -> tuple[str, str]:
    """Return the name and the host of a backup's server."""
    if backup.is_cold:
        server = read_own_server(backup.path / POOL_DIR)
        return server.name, server.host
    if len(backup.state.servers) > 1 or backup.directory.is_from_pod:
        raise CommandError(_SEVERAL_SERVERS)
    (member,) = backup.state.servers.values()
    return member.name, parse_address(member.peer).host


def _reset_record(layout: Layout, staged: Path, server: str, backup: Backup) -> None:
    """Adapt the backup's record to this machine."""
    record = read_record(staged)
    record.server = server
    record.restoring = str(backup.path)
    if backup.is_cold:  # It has the state, unless its server was itself being restored.
        record.restoring = _read_old_record(backup.path / POOL_DIR).restoring
    own = _read_old_record(layout.pool)
    record.opened_port = own.opened_port
    record.firewall_zones = own.firewall_zones
    record.backup_mount = ""
    record.shown = []
    if record.backup_dir and not os.path.isdir(record.backup_dir):
        print_message(f"{record.backup_dir} does not exist: backups go to {layout.backups}")
        record.backup_dir = ""
    record.save(staged)


def _wait_for_old_seats(
    backup: Backup, others: list[Backup], settings: Settings, given_s: float
) -> None:
    """The pool may have run elsewhere since the cold backup, with seats that it does not know."""
    known_s = [
        each.state.longest_ttl_s
        for each in others
        if each.state.pool_key == backup.state.pool_key
        and (each.state.ttl_index or not each.is_cold)
    ]
    known_s.append(read_own_server(backup.path / POOL_DIR).settings.ttl_s)
    ttls_s = {"the backups": max([settings.ttl_s, *known_s]), "--ttl": given_s}
    time.sleep(announce_wait(ttls_s, settings.drift))  # Only time ends the seats of a lost server.


def _require_replaceable(directory: Path) -> None:
    if not list_configuration_files(directory):
        return
    try:
        servers = read_servers(directory)[0].settings.servers
    except SettingsError:
        locks = SYSTEM_DATA_DIR / LOCK_NAME, *directory.glob(f"data/*/{LOCK_NAME}")
        if any(is_locked(lock) for lock in locks if os.access(lock, os.W_OK)):
            raise  # The server is running, and may have a license.
        for path in list_configuration_files(directory):
            with suppress(SettingsError):
                if len(load_settings(path, {}).servers) > 1:
                    raise CommandError(_SEVERAL_SERVERS) from None
        return
    if len(servers) > 1:
        raise CommandError(_SEVERAL_SERVERS)
    if (view := ManagedPool(directory, None).view) and view.license.sequence:
        raise CommandError(
            "nothing was restored: this machine's server is running with a license. To go back to "
            "the backup anyway, stop the server first"
        )


def _set_damaged_files_aside(directory: Path) -> None:
    """Stopping the old server reads its record and configuration."""
    for path in (directory / SETUP_RECORD_FILE, *list_configuration_files(directory)):
        try:
            read_record(directory) if path.name == SETUP_RECORD_FILE else load_settings(path, {})
        except CommandError, SettingsError:
            own_files.set_aside(path)


def _set_data_aside(directory: Path) -> None:
    """Move only the server's files. The directory may be a mount point, or have other files."""
    if files := [path for path in own_files.list_data_files(directory) if not path.is_dir()]:
        aside = own_files.name_aside(directory)
        aside.mkdir(0o700)
        for file in files:
            target = aside / file.relative_to(directory)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(file, target)
        own_files.delete_empty_directories({file.parent for file in files} - {directory})
        print_message(f"moved the old data to {aside}")


def restore_state(layout: Layout, ttl_s: float | None, *, now: bool) -> None:
    """Load the backup into the running server, if a restore is unfinished."""
    record = read_record(layout.pool)
    if not record.restoring:
        return
    url = read_own_server(layout.pool).settings.own_server_entry.api
    pool_options = PoolOptions((url,), as_json=False, ca=None)
    pool_options.directory = layout.pool
    view = ManagedPool(layout.pool, None).view
    try:
        backup = merge_surviving_files(read_backup(Path(record.restoring)), layout.pool)
        load_archive(pool_options, backup, ttl_s, now=now)
    except CommandError, SettingsError:
        # An earlier run has finished the restore, or the administrator has installed a license.
        if not (view and view.license.sequence):
            raise
    record.restoring = ""
    record.save(layout.pool)
