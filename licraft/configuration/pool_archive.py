"""The file of `licraft pool save`: the folder of a pool, and the state of its servers.

In it `pool/` has the files of the folder, and `saved/` the answers of the running pool.
"""

from __future__ import annotations

import os
import tarfile
import tempfile
import time
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path

from licraft.configuration.loading import parse_settings
from licraft.configuration.pool_files import ListedServer, needs_empty, with_servers
from licraft.errors import SettingsError

SECRET = "pool.secret"
FOLDER, KNOWN, USAGE = "pool/", "saved/", "saved/usage/"
_PRIVATE, _OPEN = 0o600, 0o644
_PART_BYTES = 512 * 1024


@dataclass(frozen=True, slots=True)
class PoolArchive:
    """A saved pool: the files of its folder, and those from its servers but the usage log."""

    folder: dict[str, bytes] = field(default_factory=dict)
    known: dict[str, bytes] = field(default_factory=dict)
    private: frozenset[str] = frozenset()
    """The files of the folder that others may not read."""

    def configurations(self) -> list[str]:
        """The names of the servers whose configuration is there."""
        return [name.removesuffix(".yaml") for name in self.folder if name.endswith(".yaml")]


def write_archive(
    path: Path, folder: Path, known: Mapping[str, bytes], usage: tuple[str, Iterable[bytes]]
) -> None:
    """Write a file for its owner alone, in the place of the one before; raises OSError.

    `usage` is the name of the usage log, and its lines, which may be more than memory holds.
    """
    aside = path.with_name(f"{path.name}.new")
    aside.unlink(missing_ok=True)
    descriptor = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _PRIVATE)
    try:
        with (
            os.fdopen(descriptor, "wb") as file,
            tarfile.open(fileobj=file, mode="w:gz", dereference=True) as archive,
            tempfile.TemporaryFile(dir=path.parent) as lines,
        ):
            for entry in sorted(folder.iterdir()):
                if entry.is_file() and entry.resolve() not in (path.resolve(), aside.resolve()):
                    archive.add(entry, FOLDER + entry.name)
            for name, data in known.items():
                archive.addfile(_described(KNOWN + name, len(data)), BytesIO(data))
            name, parts = usage
            lines.writelines(parts)
            size = lines.tell()
            lines.seek(0)
            archive.addfile(_described(USAGE + name, size), lines)
        aside.replace(path)
    finally:
        aside.unlink(missing_ok=True)


def _described(name: str, size: int) -> tarfile.TarInfo:
    described = tarfile.TarInfo(name)
    described.size, described.mode, described.mtime = size, _PRIVATE, int(time.time())
    return described


def read_archive(path: Path) -> PoolArchive:
    """Read a file of `write_archive`; raises SettingsError if it is another one."""
    folder: dict[str, bytes] = {}
    known: dict[str, bytes] = {}
    private = set()
    try:
        with tarfile.open(path, "r:gz") as archive:
            for entry in archive:
                place, _, name = entry.name.rpartition("/")
                file = archive.extractfile(entry) if entry.isfile() else None
                if file is None or not name or f"{place}/" not in (FOLDER, KNOWN):
                    continue
                (folder if f"{place}/" == FOLDER else known)[name] = file.read()
                if not entry.mode & 0o004:
                    private.add(name)
    except (OSError, EOFError, tarfile.TarError, zlib.error) as fault:
        reason = fault.strerror if isinstance(fault, OSError) and fault.strerror else str(fault)
        raise SettingsError(str(path), [f"cannot be read: {reason}"]) from fault
    if not folder or not known:
        raise SettingsError(str(path), ["expected a file that `licraft pool save` wrote"])
    return PoolArchive(folder, known, frozenset(private))


def usage_in(path: Path) -> Iterator[bytes]:
    """The usage log in a file that `read_archive` has read, many whole lines at a time."""
    with tarfile.open(path, "r:gz") as archive:
        for entry in archive:
            if entry.name.startswith(USAGE) and (file := archive.extractfile(entry)) is not None:
                while lines := file.readlines(_PART_BYTES):
                    yield b"".join(lines)


def write_folder(archive: PoolArchive, folder: Path, servers: Sequence[ListedServer]) -> list[str]:
    """Write the folder of a saved pool anew; returns the files that are left out.

    The configurations name the `servers` that the pool had in the end, and have them form a new
    one. License files that servers would offer are left out: the pool gets its license last.
    Raises SettingsError, with nothing written, if the folder is not empty.
    """
    files, offered = dict(archive.folder), set()
    for server in servers:
        name = f"{server.name}.yaml"
        text = with_servers(files[name].decode("utf-8", "replace"), servers)
        place = folder.absolute()
        settings = parse_settings(text, source=name, folder=place, environ={})
        if settings.license_file is not None and settings.license_file.parent == place:
            offered.add(settings.license_file.name)
        if settings.pool_secret is None and SECRET in files:
            text = f"{text.rstrip()}\n\npool_secret: {SECRET}\n"
        files[name] = text.encode()
    left_out = sorted(offered & files.keys())
    # Without this, `licraft deploy` would start the servers that were removed.
    for name in set(archive.configurations()) - {server.name for server in servers}:
        if f"{name}.crt" in files:
            files[f"{name}.yaml.removed"] = files.pop(f"{name}.yaml")
    with needs_empty(folder):
        for name in files.keys() - offered:
            mode = _PRIVATE if name in archive.private else _OPEN
            descriptor = os.open(folder / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
            with os.fdopen(descriptor, "wb") as file:
                file.write(files[name])
    return left_out
