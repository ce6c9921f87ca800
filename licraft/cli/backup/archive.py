"""Reading and writing of the backup file of `licraft pool save`, a gzipped tar archive.

In the archive, `pool/` holds the files of the pool directory, `saved/` holds the state exported by
the running servers, and `saved/usage/` holds the usage log, which may be larger than memory.
"""

import gzip
import hashlib
import os
import secrets
import shutil
import tarfile
import time
import zlib
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import IO

from licraft.errors import SettingsError
from licraft.util.atomic_files import atomic_write
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.portable.durability import sync_file
from licraft.util.portable.files import drop_cached_pages

FOLDER = "pool/"
STATE = "saved/"
USAGE = "saved/usage/"
PREVIOUS_SUFFIX = ".previous"
"""The file name suffix under which the previous backup is retained."""

_PRIVATE = 0o600
_CHUNK_BYTES = 512 * 1024
_MAX_LINE_BYTES = 2 * 1024 * 1024
"""Longer usage log lines are treated as corrupt; they would not fit into a restore request."""
_READ_ERRORS = (OSError, EOFError, tarfile.TarError, zlib.error)


@dataclass(frozen=True, slots=True)
class ArchivedFile:
    """The content and permission bits of one file in a backup."""

    data: bytes
    mode: int = _PRIVATE


@dataclass(frozen=True, slots=True)
class BackupArchive:
    """The contents of a backup, except for the usage log.

    `pool_files` maps relative paths to the files of the pool directory. `state` holds the files
    exported by the running servers.
    """

    pool_files: dict[str, ArchivedFile]
    state: dict[str, bytes]


def write_archive(path: Path, archive: BackupArchive, usage: Iterable[tuple[str, bytes]]) -> None:
    """Write a backup to a temporary file, verify it, then rename it to `path`.

    `usage` yields the name and content of each usage log file. An existing backup is retained with
    `PREVIOUS_SUFFIX` appended to its name. Raises OSError.
    """
    written = hashlib.sha256()
    with atomic_write(path, suffix=f".{secrets.token_hex(4)}.new") as file:
        with tarfile.open(fileobj=file, mode="w:gz", compresslevel=6) as tar:
            for name, saved in archive.pool_files.items():
                _add_to_tar(tar, FOLDER + name, saved)
            for name, data in archive.state.items():
                _add_to_tar(tar, STATE + name, ArchivedFile(data))
            for name, data in usage:
                _add_to_tar(tar, USAGE + name, ArchivedFile(data))
                written.update(data)
        file.flush()
        sync_file(file.fileno())
        drop_cached_pages(file.fileno())
        if _read_with_usage_digest(Path(file.name)) != (archive, written.digest()):
            raise SettingsError(
                str(path),
                ["was not replaced: the new backup failed verification when it was read back"],
            )
        _retain_previous_backup(path)


def read_archive(path: Path) -> BackupArchive:
    """Read a backup and verify its checksum.

    Raises SettingsError if the file is corrupt or is not a backup.
    """
    # A damaged backup may be recognizable only as a gzip file.
    if reason := explain_wrong_file(path, FileKind.BACKUP, FileKind.GZIP):
        raise SettingsError(str(path), [reason])
    archive, _ = _read_with_usage_digest(path)
    if not archive.pool_files or not archive.state:
        raise SettingsError(str(path), ["expected a file that `licraft pool save` wrote"])
    return archive


def read_usage_chunks(path: Path) -> Generator[bytes]:
    """Yield a backup's usage log in chunks of whole lines, for upload to a server.

    Each chunk is small enough for one HTTP request.
    """
    with _open_archive_members(path) as members:
        for entry, file in members:
            while entry.name.startswith(USAGE) and (lines := file.readlines(_CHUNK_BYTES)):
                if part := b"".join(line for line in lines if len(line) <= _MAX_LINE_BYTES):
                    yield part


def is_archive(path: Path) -> bool:
    """Return whether a file starts like a backup archive, even if the file is truncated."""
    with suppress(*_READ_ERRORS), tarfile.open(path, "r|gz") as tar:
        first = tar.next()
        return first is not None and f"{first.name}/".startswith(FOLDER)
    return False


def _add_to_tar(tar: tarfile.TarFile, name: str, saved: ArchivedFile) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(saved.data)
    entry.mode = saved.mode
    entry.mtime = int(time.time())
    tar.addfile(entry, BytesIO(saved.data))


def _read_with_usage_digest(path: Path) -> tuple[BackupArchive, bytes]:
    """Read a whole backup, and return its contents and the SHA-256 digest of its usage log."""
    archive = BackupArchive({}, {})
    usage = hashlib.sha256()
    with _open_archive_members(path) as members:
        for entry, file in members:
            if {"", ".", ".."} & set(entry.name.split("/")):
                raise tarfile.TarError(f"it has the unsafe path {entry.name!r}")
            if entry.name.startswith(USAGE):
                while data := file.read(_CHUNK_BYTES):
                    usage.update(data)
            elif entry.name.startswith(FOLDER):
                archive.pool_files[entry.name.removeprefix(FOLDER)] = ArchivedFile(
                    file.read(), entry.mode
                )
            elif entry.name.startswith(STATE):
                archive.state[entry.name.removeprefix(STATE)] = file.read()
    return archive, usage.digest()


@contextmanager
def _open_archive_members(path: Path) -> Iterator[Iterator[tuple[tarfile.TarInfo, IO[bytes]]]]:
    """Yield an iterator over an archive's regular files. Raise SettingsError if it is corrupt."""
    try:
        with gzip.open(path) as stream, tarfile.open(fileobj=stream, mode="r:") as tar:
            files = ((entry, tar.extractfile(entry)) for entry in tar if entry.isfile())
            yield ((entry, file) for entry, file in files if file is not None)
            while stream.read(_CHUNK_BYTES):  # tarfile stops short of gzip's checksum.
                pass
    except _READ_ERRORS as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise SettingsError(str(path), [f"cannot be read: {reason}"]) from error


def _retain_previous_backup(path: Path) -> None:
    """Hard-link or copy an existing backup to its `.previous` name, leaving `path` in place."""
    if not path.exists() or not path.stat().st_size:
        return
    previous = path.with_name(path.name + PREVIOUS_SUFFIX)
    previous.unlink(missing_ok=True)
    try:
        os.link(path, previous)
    except OSError:  # Some network file systems have no hard links.
        with path.open("rb") as source, atomic_write(previous) as copy:
            shutil.copyfileobj(source, copy)
