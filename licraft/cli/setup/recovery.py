"""`licraft setup --restore`: both halves of `licraft pool restore`, for a single server."""

import math
import os
import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import click

from licraft.cli.backup import cold
from licraft.cli.backup.restore import restore
from licraft.cli.backup.verification import BackupChooser, Candidate, read_stopped_server
from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import join_names, print_message, sanitize_for_terminal
from licraft.cli.deploy import own_files
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.setup.installers import Installer, copy_data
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
from licraft.cli.setup.programs import capture_command, run_command
from licraft.cli.setup.takeover import distrust_pool_directory
from licraft.config.addresses import parse_address
from licraft.config.loading import load_settings
from licraft.config.settings import Settings
from licraft.core.pool.state import PoolState
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.errors import LicraftError, SettingsError
from licraft.provisioning.certificate_renewal import CertificateRenewer
from licraft.provisioning.external_certificates import read_certificates
from licraft.provisioning.pool_directory import (
    POOL_SECRET_FILE,
    SETUP_RECORD_FILE,
    list_configuration_files,
    read_servers,
)
from licraft.replication.data_directory import LOCK_NAME
from licraft.server.health.restore_mark import write_restore_mark
from licraft.system.own_addresses import is_own_host
from licraft.util.clock import format_timestamp
from licraft.util.value_parsing import format_duration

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
    chooser = BackupChooser(layout, is_moving=bool(addresses), adds_vendor_keys=adds_vendor_keys)
    chosen = chooser.choose(source.absolute())
    file, backup = chosen.path, chosen.backup
    name, host = _find_only_server(chosen)
    arguments: list[object] = []
    if backup and layout.has_pool:
        if _read_old_record(layout).restoring == str(file):
            return
        secret = layout.pool / POOL_SECRET_FILE
        if secret.exists() and secret.read_bytes() == backup.directory.get_content(secret.name):
            problem = chooser.find_problem(chosen, surviving=layout.pool)
            if problem and not chooser.find_problem(chosen):
                print_message(f"taking no files from {layout.pool}: {problem}")
            else:
                arguments = ["--dir", layout.pool]  # Its tokens and certificates may be newer.
                host = read_own_server(layout.pool).host
    for directory in (layout.pool, SYSTEM_CONFIG_DIR) if layout.is_system else (layout.pool,):
        _require_replaceable(directory)
    if not (addresses or is_own_host(host)):
        raise CommandError(
            f"{describe_foreign_host(host)}. Give it the old server's address, or use --address"
        )
    print_message(f"restoring {file}, from {format_timestamp(chosen.time.timestamp())}")
    later = [each.state for each in chooser.found if each.time > chosen.time]
    _warn_of_losses(layout, chosen, later, _read_replaced_state(layout, chosen, name))
    if not yes:
        require_confirmation("later changes will be lost, and the old server must be off for good")
    with stage_directory(layout.pool) as staged:
        if backup:
            capture_command(restore, file, "--into", staged, *arguments)
        else:
            cold.copy_pool_files(file, staged)
        if layout.is_system and file.stat().st_uid and not arguments:
            distrust_pool_directory(staged, str(file))
        _reset_record(layout, staged, name, str(file) if backup else "")
        _renew_expired_ca(staged)
        _set_damaged_files_aside(layout.pool)
        installer.stop_server()
        server = read_own_server(staged)
        if backup is None and wait_s is not None:
            _wait_for_old_seats(chosen, chooser.found, server.settings, wait_s)
        if layout.is_system:
            _set_data_aside(SYSTEM_DATA_DIR)
        if backup is None:
            _set_data_aside(installer.locate_data(server))
            copy_data(file / cold.DATA_DIR, installer.locate_data(server))
            write_restore_mark(installer.locate_data(server), chosen.time.timestamp(), time.time())
            click.echo(f"restored the pool {server.settings.pool} from the backup of its files")


def _read_replaced_state(layout: Layout, chosen: Candidate, server: str) -> PoolState | None:
    """Return the state of the same pool on this machine, if it is readable and not older."""
    for data in [SYSTEM_DATA_DIR] * layout.is_system + [layout.pool / "data" / server]:
        with suppress(LicraftError, CommandError):
            state, _ = read_stopped_server(data, chosen.state.pool, server)
            if state.pool_key == chosen.state.pool_key and state.time_s >= chosen.state.time_s:
                return state
    return None


def _warn_of_losses(
    layout: Layout, chosen: Candidate, later: list[PoolState], replaced: PoolState | None
) -> None:
    """Say what the restore undoes. `pool restore` has the general list for an ordinary backup."""
    state = chosen.state
    lines = []
    if chosen.backup is None:
        lines += [
            "later changes to the license, policy, settings, bookings and sites are lost",
            "seats checked out offline or renewed since are forgotten: until they expire, usage "
            "can exceed the license",
        ]
        if people := state.administrators:
            lines.append(
                f"the personal tokens of {', '.join(sorted(people))} are valid, even if they were "
                "revoked since: revoke them with `licraft admin remove NAME`"
            )
        current = replaced.administrators if replaced else people
        if revoked := [name for name, each in sorted(people.items()) if current.get(name) != each]:
            lines.append(f"revoked since, and valid again: {', '.join(revoked)}")
        changed = [
            name
            for name in ("admin.token", "client.token")
            if own_files.read_file(layout.pool / name) != chosen.files.get_content(name)
        ]
        if changed:
            lines.append(
                f"the shared tokens in {join_names(changed)} go back to those in the backup: "
                "replace any that you have revoked since with `licraft token new` and "
                "`licraft token forget`"
            )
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


def _read_old_record(layout: Layout) -> SetupRecord:
    """Damage in the directory that a restore replaces must not prevent the restore."""
    with suppress(CommandError):
        return read_record(layout.pool)
    return SetupRecord()


def _find_only_server(chosen: Candidate) -> tuple[str, str]:
    """Return the name and the host of a backup's server."""
    if chosen.backup is None:
        server = read_own_server(chosen.path / cold.POOL_DIR)
        return server.name, server.host
    if len(chosen.backup.state.servers) > 1 or chosen.backup.directory.is_from_pod:
        raise CommandError(_SEVERAL_SERVERS)
    (member,) = chosen.backup.state.servers.values()
    return member.name, parse_address(member.peer).host


def _reset_record(layout: Layout, staged: Path, server: str, restoring: str) -> None:
    """Adapt the backup's record to this machine."""
    record = read_record(staged)
    record.server = server
    record.restoring = restoring or record.restoring
    own = _read_old_record(layout)
    record.opened_port = own.opened_port
    record.firewall_zones = own.firewall_zones
    record.backup_mount = ""
    record.shown = []
    if record.backup_dir and not os.path.isdir(record.backup_dir):
        print_message(f"{record.backup_dir} does not exist: backups go to {layout.backups}")
        record.backup_dir = ""
    record.save(staged)


def _wait_for_old_seats(
    chosen: Candidate, found: list[Candidate], settings: Settings, at_least_s: float
) -> None:
    """The pool may have run elsewhere since the cold backup, with seats that it does not know."""
    known_s = [
        each.state.longest_ttl_s
        for each in found
        if each.state.pool_key == chosen.state.pool_key and (each.backup or each.state.ttl_index)
    ]
    wait_s = max(at_least_s, settings.ttl_s, *known_s) * (1 + settings.drift)
    print_message(
        f"waiting {format_duration(math.ceil(wait_s))} for the old server's seats to expire. If "
        "it had a longer ttl, interrupt this and run it again with --ttl"
    )
    time.sleep(wait_s)  # Only time ends the seats of a server that is gone.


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


def _renew_expired_ca(directory: Path) -> None:
    """A new address gets new certificates, after which no renewal would seem to be due."""
    now = datetime.now(UTC)
    with suppress(SettingsError):  # The CA may be a company's.
        cas = read_certificates(directory / "ca.crt")
        is_expired = cas and all(ca.not_valid_after_utc < now for ca in cas)
        if is_expired and CertificateRenewer(directory, read_servers(directory), now).renew_ca():
            print_message("renewed the expired CA: give every desktop the new connection file")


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
    wait = ["--ttl", f"{ttl_s:g}"] if ttl_s else []
    arguments = ["--dir", layout.pool, "--server", url, *(["--now"] if now else wait)]
    view = ManagedPool(layout.pool, None).view
    try:
        run_command(restore, record.restoring, *arguments)
    except CommandError, SettingsError:
        # An earlier run has finished the restore, or the administrator has installed a license.
        if not (view and view.license.sequence):
            raise
    record.restoring = ""
    record.save(layout.pool)
