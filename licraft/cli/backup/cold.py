"""Cold backups: copies of a stopped server's pool directory and data, among the other backups.

Only a running server can make an ordinary backup, so `setup --uninstall` falls back on these.
"""

import hashlib
import os
import shutil
import time
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

from licraft.cli.backup.directory import DirectoryBackup, back_up_directory, unpack_files
from licraft.cli.backup.retention import TIME_FORMAT
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy import own_files
from licraft.cli.deploy.release import parse_checksums
from licraft.cli.setup.installers import copy_data, copy_file
from licraft.cli.setup.layout import read_own_server, stage_directory
from licraft.provisioning.archive import CHECKSUM_FILE

SUFFIX = ".cold-backup"
POOL_DIR = "pool"
DATA_DIR = "data"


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


def find_changed_token_files(path: Path, files: DirectoryBackup) -> list[str]:
    """Return which token files among a cold backup's `files` differ from when it was written.

    Only a checksum shows that such a file has lost a line. Release 1.1 wrote none.
    """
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


def read_time(path: Path) -> datetime | None:
    """Return the time of a cold backup, or None if `path` is not named like one."""
    with suppress(ValueError):
        text = "-".join(path.name.split("-")[-5:])
        return datetime.strptime(f"{text}Z", f"{TIME_FORMAT}{SUFFIX}%z")
    return None


def copy_pool_files(path: Path, target: Path) -> None:
    """Copy a cold backup's pool directory. Root must not follow a link that a user has added."""
    shutil.copytree(
        path / POOL_DIR, target, symlinks=True, copy_function=copy_file, dirs_exist_ok=True
    )
    target.chmod(0o700)
    refuse_links(path, target)


def refuse_links(path: Path, *copies: Path) -> None:
    """Raise CommandError if a cold backup, or a copy of a part of it, has a symbolic link."""
    if any(each.is_symlink() for directory in (path, *copies) for each in directory.rglob("*")):
        raise CommandError(f"{path} has a symbolic link, so it has been changed: remove the link")
