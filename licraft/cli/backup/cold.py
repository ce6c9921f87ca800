"""Cold backups: copies of a stopped server's pool directory and data, among the other backups.

Only a running server can make an ordinary backup, so `setup --uninstall` falls back on these.
"""

import hashlib
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import ClassVar

from licraft.cli.backup.contents import Backup
from licraft.cli.backup.directory import (
    DirectoryBackup,
    back_up_directory,
    read_regular_file,
    unpack_files,
)
from licraft.cli.backup.retention import TIME_FORMAT
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message
from licraft.cli.deploy import own_files
from licraft.cli.deploy.release import parse_checksums
from licraft.cli.setup.layout import copy_data, read_own_server, stage_directory
from licraft.core.pool.state import PoolState
from licraft.errors import LicraftError
from licraft.provisioning.archive import CHECKSUM_FILE
from licraft.replication.inspection import replay_data
from licraft.replication.journal import REPLACE_SERVER_ADVICE, has_stored_log
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.health.restore_mark import write_restore_mark

SUFFIX = ".cold-backup"
POOL_DIR = "pool"
DATA_DIR = "data"


@dataclass(frozen=True, slots=True)
class ColdBackup(Backup):
    """A copy of a stopped server, with its personal tokens and all its logs."""

    is_cold: ClassVar[bool] = True

    changed_token_files: list[str]
    """Only a checksum shows that such a file has lost a line. Release 1.1 wrote none."""

    def restore_data(self, target: Path) -> None:
        """Copy the server's data into an empty data directory."""
        copy_data(self.path / DATA_DIR, target)
        write_restore_mark(target, self.time.timestamp(), time.time())


def write_cold_backup(pool: Path, data: Path, directory: Path) -> Path:
    """Copy a stopped server into `directory`, and return the copy. Raises OSError or SettingsError.

    The name has the time of the server's last write, because a server that was retired long ago
    must not seem newer than the backups of its successor.
    """
    times_s = (path.lstat().st_mtime for path in own_files.list_data_files(data))
    first_s = int(max(times_s, default=time.time()))
    name = read_own_server(pool).settings.pool
    paths = (
        directory / f"{name}-{datetime.fromtimestamp(time_s, UTC):{TIME_FORMAT}}{SUFFIX}"
        for time_s in count(first_s)
    )
    path = next(each for each in paths if not os.path.lexists(each))
    with stage_directory(path) as staged:
        saved = back_up_directory(pool)[0]
        unpack_files(saved.files, staged / POOL_DIR)
        lines = (f"{digest}  {name}\n" for name, digest in _hash_token_files(saved).items())
        (staged / CHECKSUM_FILE).write_bytes("".join(lines).encode())
        copy_data(data, staged / DATA_DIR)
    return path


def is_cold_backup(path: Path) -> bool:
    """Return whether `path` is a directory that is named like a cold backup."""
    return path.is_dir() and _read_time(path) is not None


def read_cold_backup(path: Path) -> ColdBackup:
    """Read a cold backup as its server would, or raise CommandError if its state is unreadable."""
    pool = path / POOL_DIR
    try:
        # Root must not follow a link that a user has added.
        if any(each.is_symlink() for each in path.rglob("*")):
            raise CommandError(f"{path} has a symbolic link, so it has been changed: remove it")
        server = read_own_server(pool)
        state, is_whole = read_stopped_server(path / DATA_DIR, server.settings.pool, server.name)
        files = {
            file.relative_to(pool).as_posix(): read_regular_file(file)
            for file in pool.rglob("*")
            if file.is_file()
        }
        directory = DirectoryBackup(files, back_up_directory(pool)[0].named)
    except (LicraftError, OSError) as error:
        cause = str(error).partition(REPLACE_SERVER_ADVICE)[0].removesuffix(": restore it, or ")
        raise CommandError(f"{path} is damaged: {cause.rstrip(': ')}") from None
    written = _read_time(path)
    assert written
    if not is_whole:  # After a crash, a torn write looks like a truncated file.
        written = min(written, datetime.fromtimestamp(state.time_s, UTC))
        print_message(f"the journal in {path} has lost its end: it reaches {written:%F %T} UTC")
    changed = _find_changed_token_files(path, directory)
    return ColdBackup(path, written, directory, state, state.license.text, changed)


def read_stopped_server(data: Path, pool: str, server: str) -> tuple[PoolState, bool]:
    """Return the state in a data directory, and whether its journal is whole."""
    replicated = ReplicatedState()
    is_whole = has_stored_log(data) and replay_data(data, pool, server, replicated)
    if not replicated.state.is_formed:
        raise CommandError(f"{data.parent} has none of the server's data")
    return replicated.state, is_whole


def _find_changed_token_files(path: Path, files: DirectoryBackup) -> list[str]:
    with suppress(ValueError):
        written = parse_checksums(own_files.read_file(path / CHECKSUM_FILE) or b"")
        return [
            name for name, now in _hash_token_files(files).items() if written.get(name, now) != now
        ]
    return []


def _hash_token_files(files: DirectoryBackup) -> dict[str, str]:
    return {
        f"{POOL_DIR}/{name}": hashlib.sha256(files.get_content(name)).hexdigest()
        for named in files.named.values()
        for key, name in named.items()
        if name and key.startswith("tokens.")
    }


def _read_time(path: Path) -> datetime | None:
    """Return the time of a cold backup, or None if `path` is not named like one."""
    with suppress(ValueError):
        text = "-".join(path.name.split("-")[-5:])
        return datetime.strptime(f"{text}Z", f"{TIME_FORMAT}{SUFFIX}%z")
    return None
