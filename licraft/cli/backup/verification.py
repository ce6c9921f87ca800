"""Verifying backups with the server's own readers, and choosing one for `setup --restore`."""

from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from licraft.cli.backup import cold
from licraft.cli.backup.contents import Backup, public_pool_keys, read_backup
from licraft.cli.backup.directory import (
    DirectoryBackup,
    back_up_directory,
    unpack_files,
)
from licraft.cli.backup.restore import merge_existing_pool_files
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message
from licraft.cli.deploy import own_files
from licraft.cli.setup.daily import RENEW_BEFORE
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.config.settings import TokenFiles
from licraft.core.pool.state import PoolState
from licraft.daemon.token_files import AccessTokens
from licraft.errors import LicraftError
from licraft.licensing.keys import load_trusted_keys
from licraft.provisioning.external_certificates import read_certificates
from licraft.provisioning.pool_directory import POOL_SECRET_FILE, read_servers
from licraft.provisioning.pool_files import load_pool_ca
from licraft.replication.inspection import replay_data
from licraft.replication.journal import REPLACE_SERVER_ADVICE, has_stored_log
from licraft.replication.peer_credentials import PeerCredentials
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.system.certificate_checks import check_https_certificate

_UNUSABLE = (LicraftError, CommandError)


class Candidate(NamedTuple):
    """A backup whose state is readable."""

    path: Path
    time: datetime
    state: PoolState
    files: DirectoryBackup
    has_license: bool
    backup: Backup | None
    """None for a cold backup."""


def read_stopped_server(data: Path, pool: str, server: str) -> tuple[PoolState, bool]:
    """Return the state in a data directory, and whether its journal is whole."""
    replicated = ReplicatedState()
    is_whole = has_stored_log(data) and replay_data(data, pool, server, replicated)
    if not replicated.state.is_formed:
        raise CommandError(f"{data.parent} has none of the server's data")
    return replicated.state, is_whole


def _read_candidate(path: Path) -> Candidate:
    if not (path.is_dir() and (time := cold.read_time(path))):
        saved = read_backup(path)
        return Candidate(path, saved.time, saved.state, saved.directory, bool(saved.license), saved)
    pool = path / cold.POOL_DIR
    data = path / cold.DATA_DIR
    try:
        cold.refuse_links(path)
        server = read_own_server(pool)
        state, is_whole = read_stopped_server(data, server.settings.pool, server.name)
    except (LicraftError, OSError) as error:
        cause = str(error).partition(REPLACE_SERVER_ADVICE)[0].removesuffix(": restore it, or ")
        raise CommandError(f"{path} is damaged: {cause.rstrip(': ')}") from None
    if not is_whole:  # After a crash, a torn write looks like a truncated file.
        time = min(time, datetime.fromtimestamp(state.time_s, UTC))
        print_message(f"the journal in {path} has lost its end: it reaches {time:%F %T} UTC")
    files = back_up_directory(pool)[0]
    return Candidate(path, time, state, files, bool(state.license.sequence), None)


def _list_candidates(directory: Path) -> list[Candidate]:
    """Read the backups in a directory, and name those that are unreadable."""
    found = []
    for path in sorted([*directory.glob("*.tgz"), *directory.glob(f"*{cold.SUFFIX}")]):
        try:
            found.append(_read_candidate(path))
        except _UNUSABLE as error:
            print_message(f"skipping a file: {error}")
    return found


class BackupChooser:
    """Finds the newest backup with which the server starts. It changes no backup."""

    def __init__(self, layout: Layout, *, is_moving: bool, adds_vendor_keys: bool) -> None:
        self._adds_vendor_keys = adds_vendor_keys
        self._layout = layout
        self._is_moving = is_moving
        self.found: list[Candidate] = []
        """The readable backups in the directory, unless an ordinary backup was named."""

    def choose(self, source: Path) -> Candidate:
        """Read a backup. From a directory, take the newest, and prefer those with a license.

        One with a damaged key or token is the last resort, because such a file can be replaced.
        """
        if not source.is_dir() or cold.read_time(source):
            ranked = [_read_candidate(source)]
            self.found = [] if ranked[0].backup else _list_candidates(source.parent)
        else:
            self.found = _list_candidates(source)
            licensed = [each for each in self.found if each.has_license]
            keys = {each.state.pool_key for each in licensed or self.found}
            if len(keys) != 1:
                problem = "backups of several pools" if keys else "no usable backup"
                raise CommandError(f"{source} has {problem}: give --restore the file to use")
            ranked = [each for each in self.found if each.state.pool_key in keys]
            # Times are in whole seconds. In a tie, the later backup has the later name.
            ranked.sort(key=lambda x: (x.has_license, x.time, not x.backup, x.path), reverse=True)
        problems: list[str] = []
        for each in ranked:
            if not (problem := self.find_problem(each)):
                for skipped in problems:
                    print_message(f"skipping a file: {skipped}")
                return each
            problems.append(f"{each.path} is damaged: {problem}")
        print_message(f"{problems[0]}. If the restore fails, fix that file, and repeat setup")
        return ranked[0]

    def find_problem(self, candidate: Candidate, surviving: Path | None = None) -> str:
        """Return what is wrong with a backup's pool directory, merged with `surviving`, or ""."""
        files = candidate.files
        scratch = own_files.name_temporary(self._layout.pool)
        own_files.delete_temporary(self._layout.pool)
        scratch.mkdir(0o700)
        try:
            if surviving and candidate.backup:
                try:
                    files = merge_existing_pool_files(candidate.backup, surviving)
                except _UNUSABLE as error:
                    return str(error)
            unpack_files(files.files, scratch)  # A full disk is not the backup's fault.
            try:
                self._check_files(scratch, candidate)
            except _UNUSABLE as error:
                return " ".join(str(error).replace(str(scratch), cold.POOL_DIR).split())
        finally:
            own_files.delete_temporary(self._layout.pool)
        if candidate.state.pool_key not in public_pool_keys(files):
            return f"its {POOL_SECRET_FILE} is not the key of the pool"
        if changed := cold.find_changed_token_files(candidate.path, files):
            return f"{changed[0]} has changed since the backup was made, and may be missing a token"
        return ""

    def _check_files(self, directory: Path, candidate: Candidate) -> None:
        """Expired certificates pass, because setup renews them. So do files kept elsewhere."""
        read_record(directory)
        server = read_servers(directory)[0]
        files = server.referenced_files()

        def find(section: str, *keys: str) -> list[Path]:
            names = [f"{section}.{key}" for key in keys]
            return [files[name] for name in names] if files.keys() >= {*names} else []

        if tokens := find("tokens", "admin", "client"):
            data = candidate.path / cold.DATA_DIR  # An ordinary backup starts without data.
            AccessTokens(TokenFiles.model_construct(admin=tokens[0], client=tokens[1]), data)
        if peer := find("peer_tls", "ca", "cert", "key"):
            PeerCredentials(*peer).load()
        if https := find("api.tls", "cert", "key"):
            list(check_https_certificate(https[0], https[1], [server.host], None))
        vendors = server.settings.vendor_keys
        inside = [path for key, path in files.items() if key.startswith("vendor_keys")]
        needs_keys = candidate.has_license and not (
            candidate.state.uplink or self._adds_vendor_keys
        )
        if not load_trusted_keys(inside)[0] and needs_keys and len(inside) == len(vendors) > 0:
            raise CommandError(f"{inside[0]} has no vendor key")
        is_due = any(
            certificate.not_valid_after_utc < datetime.now(UTC) + RENEW_BEFORE
            for path in (*peer[1:2], *https[:1])
            for certificate in read_certificates(path)[:1]
        )
        if (is_due or self._is_moving) and (directory / "ca.key").exists():
            with load_pool_ca(directory):
                pass
