"""`licraft pool restore`, and the first half of every restore: writing the pool directory."""

import glob
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import click

from licraft.cli.backup.contents import (
    ArchivedBackup,
    Backup,
    public_pool_keys,
    read_backup,
)
from licraft.cli.backup.directory import (
    DirectoryBackup,
    back_up_directory,
    find_changed_files,
    find_misplaced_files,
    unpack_files,
    unpack_for_new_pool,
)
from licraft.cli.backup.restore_state import load_archive
from licraft.cli.backup.verification import list_problems
from licraft.cli.common.parameters.options import (
    PoolOptions,
    with_connection_options,
)
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.next_steps import (
    NextStep,
    licraft_shell_command,
    print_next_steps,
    quote_path,
    steps_to_start_servers,
)
from licraft.cli.common.terminal.output import (
    format_age,
    join_names,
    print_message,
)
from licraft.config.addresses import parse_address
from licraft.errors import SettingsError
from licraft.provisioning.certificate_renewal import CA_FILE, renew_expired_certificates
from licraft.provisioning.formed_marker import write_permit
from licraft.provisioning.pool_directory import POOL_SECRET_FILE, REMOVED_DIR
from licraft.provisioning.pool_files import ListedServer, PlannedServer
from licraft.schema.pool import MAX_TTL_S
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count
from licraft.util.portable.shells import MOVE_COMMAND, join_command, quote_argument
from licraft.util.value_parsing import parse_server_url


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--into",
    "directory",
    metavar="DIR",
    type=click.Path(path_type=Path, file_okay=False),
    help="Write the pool's directory into DIR, and print how to start its servers.",
)
@click.option(
    "--dir",
    "surviving",
    metavar="DIR",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="The pool's directory, if it survived. Its files take precedence over the backup's.",
)
@click.option(
    "--ttl",
    "ttl_s",
    type=DurationParam(0.2, MAX_TTL_S),
    metavar="TIME",
    help="The lost pool's ttl, if it was raised after the backup. The longest known ttl applies.",
)
@click.option(
    "--now",
    is_flag=True,
    help="Do not wait for old seats to expire. Safe only if all old servers have been off for"
    " longer than their ttl.",
)
@click.option(
    "--yes", is_flag=True, help="With --into: ignore the newer files of a surviving directory."
)
@with_connection_options
def restore(
    pool_options: PoolOptions,
    file: Path,
    directory: Path | None,
    surviving: Path | None,
    ttl_s: float | None,
    now: bool,
    yes: bool,
) -> None:
    """Restore a pool from a backup after losing all its servers (administrator).

    First run this command with --into to recreate the pool's directory. Start all servers from that
    directory, with empty data directories. Then run the command again without --into. It restores
    the pool's state, waits one ttl for the lost servers' checkouts to expire, and installs the
    license. If it is interrupted, run it again.

    The directory for --into must be empty or not exist yet. Certificates that have expired are
    renewed there. A pool that already has a license is refused, unless an interrupted restore has
    yet to upload the usage log. JSON fields: `pool` and `time`.

    \b
    licraft pool restore acme.tgz --into pool
    licraft pool restore acme.tgz --server https://10.0.0.11:7700
    """
    if now and ttl_s is not None:
        raise click.UsageError("--now skips the wait that --ttl extends: give only one of them")
    saved = read_backup(file)
    backup = merge_surviving_files(saved, surviving) if surviving else saved
    print_losses(backup, has_newer_files=bool(surviving))
    if directory is None:
        pool_options.directory = surviving
        load_archive(pool_options, backup, ttl_s, now=now)
    elif backup.directory.is_from_pod:
        _unpack_pod_backup(backup, directory)
    else:
        if not (surviving or yes):
            _protect_surviving_directory(saved, directory)
        servers = restore_directory(saved, backup.directory, directory)
        click.echo(
            f"wrote the pool `{backup.state.pool}` into {directory}: "
            f"{format_count(len(servers), 'server')}"
        )
        is_renewed = _renew_certificates(backup, directory)
        # The second half needs the newer tokens and CA.
        options = ["--dir", quote_path(directory, "")] if surviving or is_renewed else []
        options += ["--ttl", f"{ttl_s:g}"] if ttl_s else []
        _print_next_steps(backup, directory, servers, options)


def merge_surviving_files[B: Backup](backup: B, surviving: Path) -> B:
    """Return a backup with the files of the original pool directory, `surviving`, added.

    If both contain a file, the version in the directory is used.
    """
    found = _read_existing_pool_directory(backup, surviving)
    if found is None:
        raise CommandError(f"{surviving} is not a directory of the pool {backup.state.pool}")
    kept = {
        name: file
        for name, file in backup.directory.files.items()
        if not (surviving / REMOVED_DIR / name).exists()
    }
    named = {
        server: backup.directory.named.get(server, {})
        | {k: name for k, name in keys.items() if name}
        for server, keys in found.named.items()
    }
    return replace(
        backup, directory=DirectoryBackup(kept | found.files, backup.directory.named | named)
    )


def print_losses(backup: Backup, *, has_newer_files: bool) -> None:
    """List what a restore cannot bring back."""
    when = format_timestamp(backup.time.timestamp())
    print_message(f"the backup is from {when}, {format_age(when)} ago. It does not restore:")
    for loss in _list_losses(backup, has_newer_files=has_newer_files):
        print_message(f"- {loss}")


def _list_losses(backup: Backup, *, has_newer_files: bool) -> Iterator[str]:
    if not has_newer_files:
        yield (
            "later changes to the certificates and shared tokens: replace a token that you have "
            "revoked since with `licraft token new` and `licraft token forget`"
        )
    if backup.is_site:
        yield "the lease: the site grants no seats until it has reached its parent"
        yield "later changes to the settings and bookings"
    else:
        yield "later changes to the license, policy, settings and bookings"
        yield (
            "seats checked out offline or renewed since: until they expire, usage can exceed the "
            "license"
        )
    if backup.state.sites:
        yield (
            "sites that were added, revoked or given higher limits since: until their lease ends, "
            "usage can exceed the license"
        )
        yield "later revocations of sites' credentials: run `licraft site revoke` again"
    if isinstance(backup, ArchivedBackup):
        if (people := backup.manifest.administrators) != []:
            names = f" ({join_names(people)})" if people else ""
            yield f"named administrators{names}: add them again with `licraft admin add`"
    elif backup.state.administrators:
        yield (
            f"later revocations of the personal tokens of "
            f"{', '.join(sorted(backup.state.administrators))}: run `licraft admin remove` again"
        )


def restore_directory(
    backup: Backup, files: DirectoryBackup, directory: Path
) -> list[ListedServer]:
    """Write a pool directory, and return its servers.

    `files` are those of the backup, possibly merged with newer ones. The servers of an archive will
    form a new pool, whereas that of a cold backup continues with its data.
    """
    if changed := find_changed_files(backup.directory.files, files.files):
        print_message(f"keeping the newer {join_names(changed)} of the old pool directory")
    servers = _restored_servers(backup, files, directory)
    if not servers:
        raise CommandError(
            f"{backup.path} does not contain the configuration of any of the pool's servers"
        )
    if backup.is_cold:
        unpack_files(files.files, directory)
        return servers
    for name in unpack_for_new_pool(files, directory, servers):
        print_message(f"skipped {name}: the last step installs the license from the backup")
    write_permit(directory, datetime.now(UTC))
    return servers


def _renew_certificates(backup: Backup, directory: Path) -> bool:
    """Verify a restored directory and renew what has expired. Return whether anything had."""
    problems = list(list_problems(backup, directory))
    servers = list(backup.directory.load_servers(directory).values())
    renewed = {}
    try:
        renewed = renew_expired_certificates(directory, servers, datetime.now(UTC))
    except SettingsError as error:
        problems.append(str(error))
    for problem in dict.fromkeys(problems):
        print_message(problem)
    for path, until in renewed.items():
        click.echo(f"renewed {path} until {until:%Y-%m-%d}")
    if directory / CA_FILE in renewed:
        click.echo("The CA had expired. Replace the connection files: `licraft pool connection`.")
    return bool(renewed)


def _print_next_steps(
    backup: Backup, directory: Path, servers: list[ListedServer], options: list[str]
) -> None:
    planned = [
        PlannedServer(s.name, api.host, api.port or 443, parse_address(s.peer).port)
        for s in servers
        for api in [parse_server_url(s.api)]
    ]
    configured = backup.directory.load_servers(directory).values()
    url = next(filter(None, (each.settings.public_url for each in configured)), servers[0].api)
    file = quote_argument(str(backup.path))
    command = " ".join([licraft_shell_command(), "pool restore", file, "--server", url, *options])
    print_next_steps(
        [
            *_manual_restore_steps(backup.directory, directory),
            *steps_to_start_servers(directory, planned),
            ("When all servers are running, restore their state:", [command]),
        ]
    )


def _unpack_pod_backup(backup: Backup, directory: Path) -> None:
    """Write a pod's files to `directory`, and print how to install the Helm chart with them."""
    named = next(iter(backup.directory.named.values()), {})
    keys = {
        "admin.token": "tokens.admin",
        "client.token": "tokens.client",
        POOL_SECRET_FILE: "pool_secret",
        "vendor.pub": "vendor_keys.0",
    }
    if missing := [name for name, key in keys.items() if not named.get(key)]:
        raise CommandError(f"the backup is missing {join_names(missing)}: use your own Secrets")
    unpack_files(backup.directory.files, directory)
    pool = backup.state.pool
    secret = "restored-credentials"
    click.echo(f"wrote the files of the Kubernetes pool `{pool}` into {directory}")
    paths = {name: directory / named[key] for name, key in keys.items()}
    install = ["helm", "install", "licraft", "packaging/helm/licraft", "--values", "values.yaml"]
    install += ["--set-string", f"pool={pool}", "--set", f"existingSecrets.credentials={secret}"]
    install += ["--set-file", f"vendorKey={paths.pop('vendor.pub')}", "--wait"]
    create = ["kubectl", "create", "secret", "generic", secret]
    create += (f"--from-file={name}={path}" for name, path in paths.items())
    print_next_steps(
        [
            ("Create a Secret with the pool's tokens and key:", [join_command(create)]),
            (
                "Install the chart without a license. The backup does not have your values.yaml:",
                [join_command(install)],
            ),
            (
                'Restore the state in a pod: see "Back up and restore" in '
                "docs/operate/kubernetes.rst.",
                [],
            ),
        ]
    )


def _read_existing_pool_directory(backup: Backup, directory: Path) -> DirectoryBackup | None:
    """Read a pool directory. Return None if it does not belong to the pool in `backup`."""
    found, _ = back_up_directory(directory)
    pools = {server.settings.pool for server in found.load_servers(directory).values()}
    keys = public_pool_keys(found)
    is_other = backup.has_pool_key and keys and backup.state.pool_key not in keys
    return None if is_other or pools != {backup.state.pool} else found


def _protect_surviving_directory(backup: ArchivedBackup, directory: Path) -> None:
    """Require confirmation if the directory that was backed up still exists, and has changed.

    Renamed copies next to that directory, such as `pool.old`, are checked too.
    """
    saved_from = [Path(backup.manifest.directory)] if backup.manifest.directory else []
    places = {place.resolve() for place in (directory, *saved_from)}
    renamed = {near for p in places for near in p.parent.glob(f"{glob.escape(p.name)}?*")}
    for place in sorted(places | renamed):
        with suppress(SettingsError, OSError):
            found = (
                _read_existing_pool_directory(backup, place) if any(place.glob("*.yaml")) else None
            )
            if found and (changed := find_changed_files(backup.directory.files, found.files)):
                # If it is `directory` itself, the restore fails anyway, so --yes is no remedy.
                (print_message if place == directory.resolve() else require_confirmation)(
                    f"{place} still exists, and these files differ from the backup: "
                    f"{join_names(changed)}. Without them, clients may be locked out, and revoked "
                    "tokens valid again. To keep them, restore into an empty directory with "
                    f"--dir {quote_path(place, '')}"
                )
                return


def _restored_servers(
    backup: Backup, directory_backup: DirectoryBackup, directory: Path
) -> list[ListedServer]:
    """Return the servers of the restored pool: those in the backup, plus any added since."""
    known = directory_backup.load_servers(directory)
    saved = backup.directory.load_servers(directory)
    members = {
        server.name: ListedServer(server.name, server.api, server.peer)
        for server in backup.state.servers.values()
        if server.name in known or f"{server.name}.yaml" in directory_backup.files
    }
    for name, server in known.items():
        own = server.settings.own_server_entry
        is_added = name not in saved and name not in members
        if is_added or (
            name in members and name in saved and saved[name].settings.own_server_entry != own
        ):
            members[name] = ListedServer(name, own.api, own.peer)
    return list(members.values())


def _manual_restore_steps(backup: DirectoryBackup, directory: Path) -> Iterator[NextStep]:
    """Yield the restore steps that the administrator must perform by hand.

    These steps affect files outside the restored pool directory, `directory`.
    """
    copies = [
        _format_copy_step(copy, to)
        for copy, to in dict.fromkeys(find_misplaced_files(backup, directory))
    ]
    if copies:
        yield "Restore the files that the configurations refer to outside that directory:", copies
    stale = {
        str(found)
        for server in backup.load_servers(directory).values()
        for found in (server.settings.license_file, server.settings.data_dir / "journal")
        if found is not None and os.path.exists(found)
    }
    if stale:
        old = sorted(name.removesuffix(f"{os.sep}journal") for name in stale)
        moves = [join_command([MOVE_COMMAND, name, f"{name}.lost"]) for name in old]
        yield "The servers must start without data and without a license. Move these away:", moves


def _format_copy_step(copy: Path, to: Path) -> str:
    """Return the command that puts a file in place. That of GNU exists only on Linux."""
    if sys.platform != "linux":
        return f"copy {copy} to {to if to.drive else to.as_posix()}"
    mode = f"{copy.stat().st_mode & 0o777:o}"
    return join_command(["install", "-D", "-m", mode, str(copy), str(to)])
