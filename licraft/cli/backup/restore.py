"""`licraft pool restore`: restore a backup to new servers or to a pool directory."""

import glob
import math
import os
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

import click

from licraft.cli.backup.archive import read_usage_chunks
from licraft.cli.backup.contents import Backup, first_usage_time, public_pool_keys, read_backup
from licraft.cli.backup.directory import (
    DirectoryBackup,
    back_up_directory,
    find_changed_files,
    find_misplaced_files,
    unpack_files,
)
from licraft.cli.backup.directory import restore_directory as write_folder
from licraft.cli.backup.usage_log import LONG_AGO
from licraft.cli.common.connection.connection_settings import CA_FILE_NAMES
from licraft.cli.common.parameters.options import (
    PoolOptions,
    with_connection_options,
)
from licraft.cli.common.parameters.param_types import DurationParam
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
    sanitize_for_terminal,
)
from licraft.cli.common.views.site_summary import describe_parent
from licraft.cli.report.usage_logs import fetch_longest_log
from licraft.cli.site.join import FIRST_LEASE_WAIT_S, explain_missing_lease, wait_for_lease
from licraft.config.addresses import parse_address
from licraft.core.backup_parts import decode_backup
from licraft.errors import LicraftError, PoolUnavailable, SettingsError
from licraft.provisioning.formed_marker import write_permit
from licraft.provisioning.pool_directory import POOL_SECRET_FILE, REMOVED_DIR
from licraft.provisioning.pool_files import ListedServer, PlannedServer
from licraft.schema.pool import MAX_TTL_S, PoolView
from licraft.schema.problems import DATA_MISSING
from licraft.util.plurals import format_count
from licraft.util.portable.shells import MOVE_COMMAND, join_command, quote_argument
from licraft.util.text_input import decode_text, parse_access_tokens
from licraft.util.value_parsing import format_duration, parse_server_url


def merge_existing_pool_files(backup: Backup, surviving: Path) -> DirectoryBackup:
    """Merge a backup's files with those in the original pool directory, `surviving`.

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
    return DirectoryBackup(kept | found.files, backup.directory.named | named)


def restore_directory(
    backup: Backup,
    file: Path,
    directory: Path,
    directory_backup: DirectoryBackup,
    surviving: Path | None,
    ttl_s: float | None,
) -> None:
    """Write the restored pool's files to `directory` and print the next steps."""
    if directory_backup.is_from_pod:
        _unpack_pod_backup(backup, directory_backup, directory)
        return
    if surviving is None:
        _warn_of_existing_pool_directory(backup, directory)
    elif changed := find_changed_files(backup.directory.files, directory_backup.files):
        print_message(f"taking the newer {join_names(changed)} from {surviving}")
    servers = _restored_servers(backup, directory_backup, directory)
    if not servers:
        raise CommandError(
            f"{file} does not contain the configuration of any of the pool's servers"
        )
    left_out = write_folder(directory_backup, directory, servers)
    write_permit(directory, datetime.now(UTC))
    click.echo(
        f"wrote the pool `{backup.state.pool}` into {directory}: "
        f"{format_count(len(servers), 'server')}"
    )
    for name in left_out:
        print_message(f"skipped {name}: the last step installs the license from the backup")
    planned = [
        PlannedServer(s.name, api.host, api.port or 443, parse_address(s.peer).port)
        for s in servers
        for api in [parse_server_url(s.api)]
    ]
    configured = directory_backup.load_servers(directory).values()
    url = next(filter(None, (each.settings.public_url for each in configured)), servers[0].api)
    command = f"{licraft_shell_command()} pool restore {quote_argument(str(file))} --server {url}"
    if surviving is not None:
        command += f" --dir {quote_path(directory, '')}"
    if ttl_s is not None:
        command += f" --ttl {ttl_s:g}"
    last = ("When all servers are running, restore their state:", [command])
    print_next_steps(
        [
            *_manual_restore_steps(directory_backup, directory),
            *steps_to_start_servers(directory, planned),
            last,
        ]
    )


def _unpack_pod_backup(backup: Backup, directory_backup: DirectoryBackup, directory: Path) -> None:
    """Write a pod's files to `directory`, and print how to install the Helm chart with them."""
    named = next(iter(directory_backup.named.values()), {})
    keys = {
        "admin.token": "tokens.admin",
        "client.token": "tokens.client",
        POOL_SECRET_FILE: "pool_secret",
        "vendor.pub": "vendor_keys.0",
    }
    if missing := [name for name, key in keys.items() if not named.get(key)]:
        raise CommandError(f"the backup is missing {join_names(missing)}: use your own Secrets")
    unpack_files(directory_backup.files, directory)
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


def _warn_of_existing_pool_directory(backup: Backup, directory: Path) -> None:
    """Warn if the directory that was backed up still exists and differs from the backup.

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
                print_message(
                    f"{place} still exists, and these files differ from the backup: "
                    f"{join_names(changed)}. Clients may depend on them. To keep them, restore "
                    f"into an empty directory with --dir {quote_path(place, '')}"
                )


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


if TYPE_CHECKING:
    from licraft.client import Client

_POLL_S = 0.5
_ATTEMPTS = 5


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
@with_connection_options
def restore(
    pool_options: PoolOptions,
    file: Path,
    directory: Path | None,
    surviving: Path | None,
    ttl_s: float | None,
    now: bool,
) -> None:
    """Restore a pool from a backup after losing all its servers (administrator).

    First run this command with --into to recreate the pool's directory. Start all servers from that
    directory, with empty data directories. Then run the command again without --into. It restores
    the pool's state, waits one ttl for the lost servers' checkouts to expire, and installs the
    license. If it is interrupted, run it again.

    The directory for --into must be empty or not exist yet. A pool that already has a license is
    refused, unless an interrupted restore has yet to upload the usage log. JSON fields: `pool` and
    `time`.

    \b
    licraft pool restore acme.tgz --into pool
    licraft pool restore acme.tgz --server http://10.0.0.11:7700
    """
    if now and ttl_s is not None:
        raise click.UsageError("--now skips the wait that --ttl extends: give only one of them")
    backup = read_backup(file)
    directory_backup = (
        merge_existing_pool_files(backup, surviving) if surviving else backup.directory
    )
    _warn_of_unrestored_changes(backup, older_files=surviving is None)
    if directory is not None:
        restore_directory(backup, file, directory, directory_backup, surviving, ttl_s)
        return
    _use_backup_credentials(pool_options, directory_backup)
    pool_options.directory = surviving
    with pool_options.create_client() as client:
        pool_view = _wait_for_servers(pool_options, client)
        index = 0
        if not pool_view.license.sequence:
            if (
                pool_view.pool_key != backup.state.pool_key
                and backup.state.pool_key in public_pool_keys(directory_backup)
            ):
                advice = (
                    "uninstall the chart, delete its volumes, and run this command with --into"
                    if directory_backup.is_from_pod
                    else "stop the servers, empty their data_dir, copy that file to them, run "
                    "`licraft pool allow-empty`, and start them again"
                )
                raise CommandError(
                    f"the servers formed a pool without {POOL_SECRET_FILE}, so the pool key does "
                    f"not match the licenses: {advice}"
                )
            # The parent keeps the seats of a site's lost servers until their lease ends.
            wait_s = (
                0.0
                if now or backup.is_site
                else _announce_seat_expiry_wait(backup, pool_view, ttl_s)
            )
            index = _restore_pool_state(client, backup, wait_s)
        elif not _is_only_usage_log_missing(pool_options, client, pool_view, backup, file):
            has = "a lease" if pool_view.site else "a license"
            raise CommandError(
                f"cannot restore: this pool already has {has}, so its seats may be in use. To"
                " restore again, stop all servers, empty their data_dir, run"
                " `licraft pool allow-empty`, and start them without a license file"
            )
        codes = client.license(index).codes
    _restore_usage_log(pool_options, pool_view, file)
    saved = backup.saved
    pool_options.print_result(
        {"pool": saved.pool, "time": saved.time},
        f"restored the pool {sanitize_for_terminal(saved.pool)} from the backup of {saved.time}, "
        f"{format_age(saved.time)} ago\nRedo any changes made since then, and back up the pool "
        "again.",
    )
    if backup.is_site:
        _report_restored_site(pool_options)
    elif backup.state.sites:
        print_message(
            "the seats that sites may hold are withheld until each site has reported, which it "
            "does by itself: see `licraft site list`"
        )
    if bound := [code for code in codes if code.status == "other_pool"]:
        print_message(
            f"{format_count(len(bound), 'license code is', 'license codes are')} invalid, being "
            "bound to the key of the lost pool."
            " Send the vendor the output of `licraft license request`"
        )


def _report_restored_site(pool_options: PoolOptions) -> None:
    """Say whether a restored site has a lease again, and what becomes of its earlier seats."""
    with pool_options.create_client() as client:
        link = wait_for_lease(client, client.pool().applied_index, FIRST_LEASE_WAIT_S)
    print_message(describe_parent(link) if link.verified else explain_missing_lease(link))
    if link.state == "superseded":
        return  # The original pool is running, so its seats must not be written off.
    print_message(
        "the parent keeps the seats of the lost servers until their lease ends. To free them "
        f"sooner, run `licraft site write-off {link.site} --earlier` against the parent"
    )


def _warn_of_unrestored_changes(backup: Backup, *, older_files: bool) -> None:
    when = backup.saved.time
    print_message(f"the backup is from {when}, {format_age(when)} ago. It does not restore:")
    if older_files:
        print_message(
            "- access tokens that were created or revoked since, and renewed certificates"
        )
    if backup.is_site:
        print_message("- the lease: the site grants no seats until it has reached its parent")
        print_message("- later changes to the settings and bookings")
    else:
        print_message("- later changes to the license, policy, settings and bookings")
        print_message(
            "- seats checked out offline or renewed since: until they expire, usage can exceed "
            "the license"
        )
    if backup.state.sites:
        print_message(
            "- sites that were added, revoked or given higher limits since: until their lease "
            "ends, usage can exceed the license"
        )
        print_message("- later revocations of sites' credentials: run `licraft site revoke` again")
    people = backup.manifest.administrators
    if people is None or people:
        names = f" ({join_names(people)})" if people else ""
        print_message(f"- named administrators{names}: add them again with `licraft admin add`")


def _use_backup_credentials(pool_options: PoolOptions, backup: DirectoryBackup) -> None:
    """Use the backup's admin token if none was given, and trust the backup's CA certificates."""
    named = [keys.get("tokens.admin", "") for keys in backup.named.values()]
    for name in filter(backup.get_content, ["admin.token", *named]):
        data = backup.get_content(name)
        pool_options.given_token = pool_options.given_token or next(
            iter(parse_access_tokens(decode_text(data, name, len(data)), name)), None
        )
    for name in filter(backup.get_content, CA_FILE_NAMES):
        pool_options.trust_ca(backup.get_content(name))


def _wait_for_servers(pool_options: PoolOptions, client: Client) -> PoolView:
    """Wait until all servers are up; raise CommandError if one has the old pool's data."""
    said = ""
    urls = set(pool_options.urls)
    while True:
        try:
            seen = client.pool()
        except PoolUnavailable as error:
            message = f"{error}. A new server exits if an old one still runs: see its log"
            if error.cause == DATA_MISSING:
                message = f"{error}. To restore without it, run `licraft pool allow-empty`"
        else:
            missing = [server.name for server in seen.servers if server.state != "up"]
            if seen.leader and seen.pool_key and not missing:
                return seen
            if not seen.public_url:
                urls.update(server.url for server in seen.servers)
            message = f"waiting for {join_names(missing) or 'the pool to be formed'}"
        for url in sorted(urls):
            _reject_server_with_old_data(pool_options.with_urls(url))
        if message != said:
            print_message(message)
            said = message
        time.sleep(_POLL_S)  # Servers that are not running yet can only be polled.


def _reject_server_with_old_data(server: PoolOptions) -> None:
    with suppress(LicraftError), server.create_client() as client:
        seen = client.pool()
        if seen.license.sequence:
            raise CommandError(
                f"cannot restore: {seen.server} still runs with the data of a licensed pool, and "
                "refuses servers that start empty. Either recover from it, which loses less than "
                'a backup ("Recover from a loss of quorum" in docs/operate/backup.rst), '
                "or stop it, "
                "empty its data_dir, run `licraft pool allow-empty`, and start all servers again"
            )


def _announce_seat_expiry_wait(backup: Backup, pool_view: PoolView, given_s: float | None) -> float:
    """Print how long the restore must wait until the lost servers' checkouts have expired.

    Until then, clients may still be using those seats, so no new seats may be granted. Return the
    wait in seconds, including an allowance for clock drift.
    """
    known = {
        "the backup": backup.state.longest_ttl_s,
        "the new servers": max(pool_view.ttl, pool_view.former_ttl),
        "--ttl": given_s or 0.0,
    }
    source = max(known, key=known.__getitem__)
    wait_s = known[source] * (1 + backup.state.drift)
    print_message(
        f"no seats are granted for {format_duration(math.ceil(wait_s))}: clients may use seats of"
        f" the lost servers for a ttl of {format_duration(known[source])} (from {source}). If the"
        " lost pool had a longer ttl, interrupt this and run it again with --ttl"
    )
    return wait_s


def _restore_pool_state(client: Client, backup: Backup, wait_s: float) -> int:
    """Restore the pool's state and policy from a backup, and then install its license.

    The license is installed only after `wait_s` seconds, so that no seats are granted while clients
    may still be using seats from the lost servers. Return the log index of its installation, or 0.
    """
    safe_s = time.monotonic() + wait_s
    _retry_request(lambda: client.restore(backup.saved))
    if backup.policy and not backup.is_site:
        _retry_request(lambda: client.install_policy(backup.policy, anyway=True))
    # Clients may use seats from the lost servers until `safe_s`, so grant none before then.
    time.sleep(max(0.0, safe_s - time.monotonic()))
    if not backup.license:
        return 0
    return _retry_request(lambda: client.install_license(backup.license)).index


def _retry_request[T](request: Callable[[], T]) -> T:
    """Send an idempotent request with retries, since a large request may time out."""
    for _ in range(_ATTEMPTS - 1):
        try:
            return request()
        except PoolUnavailable as error:
            print_message(f"{error}; retrying")
            time.sleep(4 * _POLL_S)  # Lets the pool finish the last attempt or an election.
    return request()


def _is_only_usage_log_missing(
    pool_options: PoolOptions, client: Client, pool_view: PoolView, backup: Backup, file: Path
) -> bool:
    """Return whether an interrupted restore has only the usage log left to upload.

    That is the case if a restore of this backup has already installed the license.
    """
    saved_begin = first_usage_time(file)
    if not saved_begin or not backup.was_used_to_restore(decode_backup(client.saved().state)):
        return False
    begins = (
        fetch_longest_log(pool_options.for_server(pool_view, server.name), LONG_AGO).begin
        for server in pool_view.servers
    )
    return any(begin > max(backup.time, saved_begin) for begin in begins)


def _restore_usage_log(pool_options: PoolOptions, pool_view: PoolView, file: Path) -> None:
    """Upload the usage log to all servers in parallel.

    Each server stores the log once its last chunk has arrived.
    """
    with ExitStack() as stack:
        clients = [
            stack.enter_context(pool_options.for_server(pool_view, server.name).create_client())
            for server in pool_view.servers
        ]
        threads = stack.enter_context(ThreadPoolExecutor(len(clients)))
        try:
            for part, data in enumerate(chain(read_usage_chunks(file), [b""])):
                if part == 10:
                    print_message(
                        "the pool is granting seats; the usage log is still being restored"
                    )
                lines = data.decode("utf-8", "replace")
                for sent in [threads.submit(c.restore_usage, part, lines) for c in clients]:
                    sent.result()
        except LicraftError:
            print_message(
                "everything but the usage log is restored: run this command again to add it"
            )
            raise
