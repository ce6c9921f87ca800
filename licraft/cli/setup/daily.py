"""The daily job: backups with retention, and the renewal of certificates."""

import os
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import click
from msgspec import UNSET

from licraft.cli.backup.contents import public_pool_keys
from licraft.cli.backup.directory import back_up_directory
from licraft.cli.backup.retention import TIME_FORMAT, BackupSpace
from licraft.cli.backup.save import save
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.messages import is_stderr_terminal, print_message
from licraft.cli.deploy.deployment import Deployment
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.pool.settings import set_pool
from licraft.cli.renew import renew
from licraft.cli.setup.installed_changes import adopt_edited_files, is_installed
from licraft.cli.setup.layout import SYSTEM_DATA_DIR, Layout, read_record
from licraft.cli.setup.programs import capture_command, run_command
from licraft.errors import LicraftError
from licraft.provisioning.certificate_renewal import (
    CA_FILE,
    RENEW_BEFORE,
    list_expiring_certificates,
    renew_expired_certificates,
)
from licraft.provisioning.pool_directory import read_servers
from licraft.replication.journal import has_stored_log

_INTERVAL = "1d"


def run_daily_job(layout: Layout) -> None:
    """Renew the certificates if they expire soon, and make a backup even if that fails."""
    if not layout.has_pool or read_record(layout.pool).restoring:
        raise CommandError(f"{layout.pool} has no finished pool: run `licraft setup`")
    advice: list[str] = []
    try:
        if _is_renewal_due(layout.pool) or read_record(layout.pool).renewing:
            advice += adopt_edited_files(layout)  # A renewal deploys all files.
            renew_if_due(layout)
    finally:
        for line in advice:
            print_message(line)
        if not is_stderr_terminal():  # Cron or a timer runs the job, not a person.
            expect_daily_backups(layout.pool, even_if_turned_off=False)
        back_up(layout, quiet=False, may_refuse=True)


def expect_daily_backups(directory: Path, *, even_if_turned_off: bool) -> None:
    """Make the pool raise an alert if a daily backup is missed, unless it has another interval.

    A failure is only reported, so that it cannot prevent the backup.
    """
    try:
        view = ManagedPool(directory, None).view
        if view is None or view.last_backup is UNSET:  # It is down, or runs an earlier release.
            return
        if view.backup_interval is UNSET or (even_if_turned_off and not view.backup_interval):
            capture_command(set_pool, "--backup-interval", _INTERVAL, "--dir", directory)
    except (LicraftError, click.ClickException) as error:
        print_message(f"the alert for missed backups could not be turned on: {error}")


def renew_if_due(layout: Layout) -> None:
    """Renew the certificates of the pool's CA if one expires soon, or finish a renewal."""
    directory = layout.pool
    record = read_record(directory)
    is_due = _is_renewal_due(directory)
    if not (is_due or record.renewing):
        return
    record.renewing = True
    record.save(directory)
    own = [record.server] if is_installed(layout) else []  # Its usable edits have been adopted.
    if is_due:
        run_command(renew, "--dir", directory, *(f"--overwrite={name}" for name in own))
    else:
        Deployment(ManagedPool(directory, None), overwrite=own).run()
    record.renewing = False
    record.save(directory)


def _is_renewal_due(directory: Path) -> bool:
    before = datetime.now(UTC) + RENEW_BEFORE
    return bool(list_expiring_certificates(read_servers(directory), before))


def renew_expired(directory: Path) -> list[str]:
    """Renew expired certificates before the server starts, and return what remains to be done."""
    renewed = renew_expired_certificates(directory, read_servers(directory), datetime.now(UTC))
    for path, until in renewed.items():
        click.echo(f"renewed {path.name} until {until:%Y-%m-%d}")
    if directory / CA_FILE in renewed:
        return ["The pool's CA had expired. Give every desktop the new connection file."]
    return []


def back_up(layout: Layout, *, quiet: bool, may_refuse: bool = False) -> Path:
    """Write a new backup, delete those that are outdated or do not fit, and return the new one.

    With `may_refuse`, raise CommandError rather than fill the server's disk.
    """
    record = read_record(layout.pool)
    directory = Path(record.backup_dir or layout.backups)
    # If a chosen directory is missing, its disk is probably not mounted.
    if not record.backup_dir:
        directory.mkdir(0o700, parents=True, exist_ok=True)
    elif problem := check_backup_disk(layout):
        raise CommandError(problem)
    pool = read_servers(layout.pool)[0].settings.pool
    space = _open_backup_space(layout, directory, record.keep_days)
    try:
        space.make_room(may_refuse=may_refuse)
        path = directory / f"{pool}-{datetime.now(UTC):{TIME_FORMAT}}.tgz"
        (capture_command if quiet else run_command)(save, path, "--dir", layout.pool)
        space.delete_outdated(path)
        with suppress(OSError):
            space.thin_out()
    finally:
        space.update_alert()
    return path


def check_backup_disk(layout: Layout) -> str:
    """Return a problem if the backups' disk is gone. Otherwise, remember its mount point."""
    record = read_record(layout.pool)
    directory = Path(os.path.realpath(record.backup_dir))
    with suppress(OSError):
        os.scandir(directory).close()  # This triggers an automount.
    if record.backup_mount and not os.path.ismount(record.backup_mount):
        return (
            f"no backup was made, because no disk is mounted at {record.backup_mount}: mount it, "
            "or choose a directory with `licraft setup --backup-dir`"
        )
    if not record.backup_mount and directory.exists():
        mount = next(filter(os.path.ismount, (directory, *directory.parents)))
        if mount != mount.parent and mount.stat().st_dev != layout.pool.stat().st_dev:
            record.backup_mount = str(mount)
            record.save(layout.pool)
    return ""


def _open_backup_space(layout: Layout, directory: Path, keep_days: int) -> BackupSpace:
    servers = read_servers(layout.pool)
    name = read_record(layout.pool).server
    settings = next((each for each in servers if each.name == name), servers[0]).settings
    has_moved = layout.is_system and not has_stored_log(settings.data_dir)
    keys = public_pool_keys(back_up_directory(layout.pool)[0])
    data = SYSTEM_DATA_DIR if has_moved else settings.data_dir
    return BackupSpace(directory, data, settings.pool, keys, keep_days)
