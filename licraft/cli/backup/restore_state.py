"""The second half of a restore: loading an archive into new servers that are running."""

import math
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import chain
from pathlib import Path

from licraft.cli.backup.archive import read_usage_chunks
from licraft.cli.backup.contents import ArchivedBackup, Backup, first_usage_time
from licraft.cli.backup.directory import (
    DirectoryBackup,
)
from licraft.cli.backup.usage_log import LONG_AGO
from licraft.cli.common.connection.connection_settings import CA_FILE_NAMES
from licraft.cli.common.parameters.options import (
    PoolOptions,
)
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import (
    format_age,
    join_names,
    print_message,
    sanitize_for_terminal,
)
from licraft.cli.common.views.site_summary import describe_parent
from licraft.cli.report.usage_logs import fetch_longest_log
from licraft.cli.site.join import FIRST_LEASE_WAIT_S, explain_missing_lease, wait_for_lease
from licraft.client import Client
from licraft.core.backup_parts import decode_backup
from licraft.errors import LicraftError, PoolUnavailable
from licraft.provisioning.pool_directory import POOL_SECRET_FILE
from licraft.schema.pool import PoolView
from licraft.schema.problems import DATA_MISSING
from licraft.util.plurals import format_count
from licraft.util.text_input import decode_text, parse_access_tokens
from licraft.util.value_parsing import format_duration

_POLL_S = 0.5
_ATTEMPTS = 5


def load_archive(
    pool_options: PoolOptions, backup: ArchivedBackup, ttl_s: float | None, *, now: bool
) -> None:
    """Restore the state, the license and the usage log, or finish an interrupted restore.

    `ttl_s` and `now` are the options of `licraft pool restore`.
    """
    _use_backup_credentials(pool_options, backup.directory)
    with pool_options.create_client() as client:
        pool_view = _wait_for_servers(pool_options, client)
        index = 0
        if not pool_view.license.sequence:
            _require_same_key(backup, pool_view)
            ttls_s = {
                "the backup": backup.state.longest_ttl_s,
                "the new servers": max(pool_view.ttl, pool_view.former_ttl),
                "--ttl": ttl_s or 0.0,
            }
            # The parent keeps the seats of a site's lost servers until their lease ends.
            wait_s = 0.0 if now or backup.is_site else announce_wait(ttls_s, backup.state.drift)
            index = _restore_pool_state(client, backup, wait_s)
        elif not _is_only_usage_log_missing(pool_options, client, pool_view, backup):
            has = "a lease" if pool_view.site else "a license"
            raise CommandError(
                f"cannot restore: this pool already has {has}, so its seats may be in use. To"
                " restore again, stop all servers, empty their data_dir, run"
                " `licraft pool allow-empty`, and start them without a license file"
            )
        codes = client.license(index).codes
    _restore_usage_log(pool_options, pool_view, backup.path)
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


def _require_same_key(backup: Backup, pool_view: PoolView) -> None:
    if backup.has_pool_key and pool_view.pool_key != backup.state.pool_key:
        advice = (
            "uninstall the chart, delete its volumes, and run this command with --into"
            if backup.directory.is_from_pod
            else "stop the servers, empty their data_dir, copy that file to them, run "
            "`licraft pool allow-empty`, and start them again"
        )
        raise CommandError(
            f"the servers formed a pool without {POOL_SECRET_FILE}, so the pool key does not "
            f"match the licenses: {advice}"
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


def _use_backup_credentials(pool_options: PoolOptions, backup: DirectoryBackup) -> None:
    """Use the backup's admin token if none was given, and trust the backup's CA certificates."""
    named = [keys.get("tokens.admin", "") for keys in backup.named.values()]
    for name in filter(backup.get_content, ["admin.token", *named]):
        data = backup.get_content(name)
        tokens = parse_access_tokens(decode_text(data, name, len(data)), name)
        if tokens and not pool_options.given_token:
            pool_options.given_token = tokens[0]
            if pool_options.given_urls:  # LICRAFT_SERVERS may be left over from another pool.
                pool_options.is_token_unverified = True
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


def announce_wait(ttls_s: Mapping[str, float], drift: float) -> float:
    """Print how long the restore must wait until the lost servers' checkouts have expired.

    Until then, clients may still be using those seats, so no new seats may be granted. `ttls_s` has
    each known ttl by its source. Return the wait in seconds, with an allowance for clock drift.
    """
    source = max(ttls_s, key=ttls_s.__getitem__)
    wait_s = ttls_s[source] * (1 + drift)
    print_message(
        f"no seats are granted for {format_duration(math.ceil(wait_s))}: clients may use seats of"
        f" the lost servers for a ttl of {format_duration(ttls_s[source])} (from {source}). If the"
        " lost pool had a longer ttl, interrupt this and run it again with --ttl"
    )
    return wait_s


def _restore_pool_state(client: Client, backup: ArchivedBackup, wait_s: float) -> int:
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
    pool_options: PoolOptions, client: Client, pool_view: PoolView, backup: Backup
) -> bool:
    """Return whether an interrupted restore has only the usage log left to upload.

    That is the case if a restore of this backup has already installed the license.
    """
    saved_begin = first_usage_time(backup.path)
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
