"""Verifying backups with the server's own readers, and choosing one from a directory."""

from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from licraft.cli.backup import cold
from licraft.cli.backup.contents import Backup, read_backup
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message
from licraft.cli.setup.layout import read_record
from licraft.config.settings import TokenFiles
from licraft.daemon.token_files import AccessTokens
from licraft.errors import LicenseError, LicraftError
from licraft.licensing.keys import load_public_keys
from licraft.licensing.license_file import read_license_file
from licraft.provisioning.certificate_renewal import RENEW_BEFORE, list_expiring_certificates
from licraft.provisioning.pool_directory import (
    POOL_SECRET_FILE,
    ConfiguredServer,
    list_configured_files,
    read_servers,
)
from licraft.provisioning.pool_files import load_pool_ca
from licraft.replication.peer_credentials import PeerCredentials
from licraft.system.certificate_checks import check_https_certificate
from licraft.system.server_process_names import parse_machine_name

UNUSABLE = (LicraftError, CommandError)


def list_problems(
    backup: Backup, directory: Path, *, needs_ca: bool = False, checks_license: bool = True
) -> Iterator[str]:
    """Yield each reason why a pool would not come back whole from a backup.

    `directory` has the files of `backup.directory`. Expired certificates pass, because a restore
    renews them. So do files that are kept elsewhere. With `needs_ca`, the CA's key is checked even
    if no renewal is due.
    """
    files = backup.directory
    if not backup.has_pool_key:
        loss = "licenses that are bound to this pool are invalid"
        yield (
            f"{directory / POOL_SECRET_FILE} is missing or belongs to another pool: without it, "
            f"{'the site must join again' if backup.is_site else loss} after a restore. Copy it "
            "from the data_dir of any server"
        )
    servers = files.load_servers(directory)
    yield from _check_configurations(backup, directory, servers.keys())
    if checks_license and backup.license and not backup.is_site:
        yield from _check_license(backup, list(servers.values()))
    if files.is_from_pod:  # The chart has the certificates.
        return
    data = backup.path / cold.DATA_DIR  # An archive has none, so its servers start without data.
    for server in (servers[name] for name in backup.state.servers if name in servers):
        yield from _catch(_load_credentials, server, data)
    if servers:  # Other configuration files must be valid too.
        yield from _catch(read_servers, directory)
    yield from _catch(read_record, directory)
    if isinstance(backup, cold.ColdBackup):
        for name in backup.changed_token_files:
            yield f"{name} has changed since the backup was made, and may be missing a token"
    is_due = list_expiring_certificates(servers.values(), datetime.now(UTC) + RENEW_BEFORE)
    if (is_due or needs_ca) and (directory / "ca.key").exists():
        yield from _catch(_load_ca, directory)


def _catch[*Ts](check: Callable[[*Ts], object], *arguments: *Ts) -> Iterator[str]:
    """Run a check, and yield its error in one line if it fails."""
    try:
        check(*arguments)
    except UNUSABLE as error:
        yield " ".join(str(error).split())


def _check_configurations(backup: Backup, directory: Path, valid: Container[str]) -> Iterator[str]:
    files = backup.directory
    for name in backup.state.servers:
        if name in valid or parse_machine_name(name) != name:
            continue
        if f"{name}.yaml" in files.files:
            for error in _catch(files.read_server_config, f"{name}.yaml", directory):
                yield f"files that {name}.yaml refers to may be missing from the backup: {error}"
        elif not files.is_from_pod:
            yield (
                f"{directory} has no configuration for {name}, so a restored pool would not "
                "include that server"
            )


def _check_license(backup: Backup, servers: list[ConfiguredServer]) -> Iterator[str]:
    keys = []
    for server in servers:
        for path in server.settings.vendor_keys:
            if not (server.locate_in_pool_directory(path) or path.exists()):
                return  # The key is on another machine.
            with suppress(LicraftError):
                keys += load_public_keys(server.locate_file(path))
    if servers:
        try:
            read_license_file(backup.license, keys, backup.state.pool)
        except LicenseError as error:
            yield f"a restored pool would refuse the license with the saved `vendor_keys`: {error}"


def _load_credentials(server: ConfiguredServer, data: Path) -> None:
    """Load the tokens and certificates in the pool directory, as the server does at its start."""
    inside = server.referenced_files()
    configured = list_configured_files(server.settings)

    def find(section: str, *keys: str) -> list[Path]:
        names = [f"{section}.{key}" for key in keys]
        is_inside = inside.keys() >= {*names}
        return [server.locate_file(configured[name]) for name in names] if is_inside else []

    if tokens := find("tokens", "admin", "client"):
        AccessTokens(TokenFiles.model_construct(admin=tokens[0], client=tokens[1]), data)
    if peer := find("peer_tls", "ca", "cert", "key"):
        PeerCredentials(*peer).load()
    if https := find("api.tls", "cert", "key"):
        list(check_https_certificate(https[0], https[1], [server.host], None))


def _load_ca(directory: Path) -> None:
    with load_pool_ca(directory):
        pass


def open_backup(path: Path) -> Backup:
    """Read a backup of either format. Raises one of `UNUSABLE` if its state is unreadable."""
    return cold.read_cold_backup(path) if cold.is_cold_backup(path) else read_backup(path)


def choose_backup(
    source: Path, find_problem: Callable[[Backup], str]
) -> tuple[Backup, list[Backup]]:
    """Return the backup to restore, and the others beside it that are readable. Changes no file.

    From a directory, take the newest without a problem, and prefer those with a license. One with a
    damaged key or token is the last resort, because such a file can be replaced.
    """
    if source.is_dir() and not cold.is_cold_backup(source):
        found = _open_backups(source)
        keys = {each.state.pool_key for each in [x for x in found if x.license] or found}
        if len(keys) != 1:
            problem = "backups of several pools" if keys else "no usable backup"
            raise CommandError(f"{source} has {problem}: give --restore the file to use")
        ranked = [each for each in found if each.state.pool_key in keys]
        # Times are in whole seconds. In a tie, the later backup has the later name.
        ranked.sort(key=lambda x: (bool(x.license), x.time, x.is_cold, x.path), reverse=True)
    else:
        ranked = [open_backup(source)]
        found = _open_backups(source.parent) if ranked[0].is_cold else []
    problems: list[str] = []
    for each in ranked:
        if not (problem := find_problem(each)):
            for skipped in problems:
                print_message(f"skipping a file: {skipped}")
            return each, found
        problems.append(f"{each.path} is damaged: {problem}")
    print_message(f"{problems[0]}. If the restore fails, fix that file, and repeat setup")
    return ranked[0], found


def _open_backups(directory: Path) -> list[Backup]:
    """Read the backups in a directory, and name those that are unreadable."""
    found = []
    for path in sorted([*directory.glob("*.tgz"), *directory.glob(f"*{cold.SUFFIX}")]):
        try:
            found.append(open_backup(path))
        except UNUSABLE as error:
            print_message(f"skipping a file: {error}")
    return found
