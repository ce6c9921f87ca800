"""`licraft pool save`: write a backup from which a lost pool can be restored."""

from datetime import datetime
from pathlib import Path

import click
from msgspec import json

from licraft.cli.backup.archive import BackupArchive, write_archive
from licraft.cli.backup.contents import (
    Backup,
    BackupManifest,
    decode_archive,
    first_usage_time,
    read_backup,
    reason_not_to_overwrite,
)
from licraft.cli.backup.directory import back_up_directory
from licraft.cli.backup.usage_log import (
    LONG_AGO,
    append_closing_events,
    fetch_closing_events,
    split_into_log_files,
)
from licraft.cli.backup.verification import list_problems
from licraft.cli.common.parameters.options import (
    PoolOptions,
    find_pool_directory,
    with_connection_options,
)
from licraft.cli.common.terminal.errors import DENIED, CommandError
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.cli.report.usage_logs import fetch_longest_log
from licraft.errors import LicraftError, SettingsError
from licraft.provisioning.pool_directory import POOL_SECRET_FILE
from licraft.replication.snapshot import MAX_SNAPSHOT_BYTES
from licraft.schema.pool import PoolView


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    default=find_pool_directory,
    help="The pool directory; default: the current or the connected one.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Replace FILE even if it is not an earlier backup of this pool.",
)
@with_connection_options
def save(pool_options: PoolOptions, file: Path, directory: Path, force: bool) -> None:
    """Back up everything that is needed to restore the pool (administrator).

    The backup contains the pool's directory with its keys and tokens, every file that a
    configuration refers to, the license, the policy, all settings, offline and booked seats, and
    the usage log. It has no personal access tokens. Anyone who has the backup can run and
    administer the pool, so keep it secret.

    The new backup is verified before it replaces FILE, and the old backup is kept as FILE.previous.
    An existing backup is not overwritten with the backup of an empty, older or different pool.
    The pool then records the time, which `licraft status` shows as the last backup. If the
    directory has no pool key, the backup is written but not recorded, and the exit status is 1.

    Only the file's owner can read it. By default, the command uses admin.token and ca.crt from the
    pool directory. JSON fields: `file`, `pool` and `time`.

    \b
    licraft pool save acme.tgz --dir pool
    """
    if not any(directory.glob("*.yaml")):
        raise CommandError(
            f"{directory} contains no server configuration: give the pool's directory with --dir"
        )
    target = file.resolve()
    if target.exists() and not target.is_file():
        raise CommandError(f"{file} is not a regular file")
    pool_options.load_defaults_from_directory(directory)
    with pool_options.create_client() as client:
        seen = client.pool()
    directory_backup, warnings = back_up_directory(directory, is_site=bool(seen.site))
    with pool_options.pinned_to_one_server(seen).create_client() as client:
        saved = client.saved()
        license = client.license().text
        policy = client.policy().text
        people = [person.name for person in client.administrators()]
    state = {
        "state.json": json.encode(saved),
        "license.yaml": license.encode(),
        "policy.yaml": policy.encode(),
        "manifest.json": json.encode(
            BackupManifest(str(directory.absolute()), directory_backup.named, people)
        ),
    }
    archive = BackupArchive(directory_backup.files, state)
    backup = _decode_new_archive(archive, target, directory)
    if seen.leader is None:
        warnings.append(f"{seen.server} has no leader, so its state may be out of date")
    if not backup.license and not backup.is_site:
        warnings.append(
            "the pool has no license. If it is waiting to be restored, keep the earlier backups"
        )
    for warning in dict.fromkeys([*warnings, *list_problems(backup, directory)]):
        print_message(warning)
    ends = fetch_closing_events(pool_options)
    usage = fetch_longest_log(pool_options.with_one_url_per_server(seen), LONG_AGO)
    if not force and target.exists() and target.stat().st_size:
        _check_backup_replaceable(file, backup, usage.begin)
    try:
        write_archive(
            target,
            archive,
            split_into_log_files(append_closing_events(usage.logs[0], ends), usage.begin),
        )
    except OSError as error:
        raise CommandError(f"{file} cannot be written: {error.strerror}") from None
    contents = "the backup contains its keys, so store it securely"
    if backup.has_pool_key:
        _record_backup(pool_options, seen)
    else:
        contents = f"the backup is incomplete without its {POOL_SECRET_FILE}, but store it securely"
    pool_options.print_result(
        {"file": str(file), "pool": saved.pool, "time": saved.time},
        f"backed up the pool {sanitize_for_terminal(saved.pool)} to {file}; {contents}",
    )
    if not backup.has_pool_key:
        click.get_current_context().exit(DENIED)


def _record_backup(pool_options: PoolOptions, seen: PoolView) -> None:
    """Report a complete backup to the pool. The backup is valid even if that fails."""
    reason = f"{seen.server} has no leader"
    if seen.leader is not None:
        try:
            with pool_options.create_client() as client:
                client.record_backup()
        except LicraftError as error:
            reason = str(error)
        else:
            return
    print_message(f"the backup was written, but the pool has not recorded its time: {reason}")


def _decode_new_archive(archive: BackupArchive, path: Path, directory: Path) -> Backup:
    """Decode a new backup; raise CommandError if it is of no use for a restore."""
    if len(archive.state["state.json"]) > MAX_SNAPSHOT_BYTES:
        raise CommandError("nothing was saved: the pool's state is too large to be restored")
    try:
        backup = decode_archive(archive, path)
    except ValueError as error:
        raise CommandError(f"nothing was saved: the pool's state is unusable: {error}") from None
    name = backup.state.pool
    servers = backup.directory.load_servers(directory)
    members = [member for member in backup.state.servers if member in servers]
    if others := {servers[member].settings.pool for member in members} - {name}:
        raise CommandError(
            f"{directory} belongs to the pool {min(others)}, but the servers belong to {name}"
        )
    if not members and not any(f"{n}.yaml" in archive.pool_files for n in backup.state.servers):
        raise CommandError(
            f"{directory} contains no configuration for any server of the pool {name}"
        )
    return backup


def _check_backup_replaceable(file: Path, new: Backup, usage_from: datetime) -> None:
    """Raise CommandError unless `file` is an earlier backup of the same pool."""
    try:
        old = read_backup(file)
    except SettingsError, CommandError:
        raise CommandError(
            f"{file} was not replaced: it is not a readable backup. Save under another name, or"
            " use --force"
        ) from None
    reason = reason_not_to_overwrite(old, new)
    begin = first_usage_time(file) if not reason and old.was_used_to_restore(new.state) else None
    if begin and usage_from > max(old.time, begin):
        reason = "the restore from it has not finished, so the pool's usage log is still missing"
    if reason:
        raise CommandError(
            f"{file} was not replaced: {reason}. Restore it with `licraft pool restore`, save under"
            " another name, or use --force"
        )
