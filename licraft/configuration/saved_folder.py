"""Collects the files of a pool's directory for a backup, and writes them back."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from licraft.configuration.loading import MAX_CONFIG_BYTES, parse_settings
from licraft.configuration.pool_archive import SavedFile, is_archive
from licraft.configuration.pool_files import ListedServer, needs_empty, with_servers
from licraft.configuration.pool_folder import FolderServer, named_files
from licraft.errors import SettingsError, TextError
from licraft.texts import decode

SECRET = "pool.secret"
EXTERNAL = "external"
"""The subdirectory for copies of files from outside the pool's directory, by their full paths."""

_LICENSE = "license_file"


@dataclass(frozen=True, slots=True)
class SavedFolder:
    """The files of a pool's directory, by their relative paths."""

    files: dict[str, SavedFile] = field(default_factory=dict)
    named: dict[str, dict[str, str]] = field(default_factory=dict)
    """By server and configuration key, the path in `files`; empty if the file was missing."""

    def content(self, name: str) -> bytes:
        """The content of a file; empty if there is none."""
        return self.files[name].data if name in self.files else b""

    def servers(self, directory: Path) -> dict[str, FolderServer]:
        """The valid configurations by server, as they would be read in `directory`."""
        found: dict[str, FolderServer] = {}
        for name in sorted(self.files):
            with suppress(SettingsError, TextError):
                if name.endswith(".yaml") and "/" not in name:
                    server = self.read_server(name, directory)
                    if server.name not in found or name == f"{server.name}.yaml":
                        found[server.name] = server
        return found

    def read_server(self, name: str, directory: Path) -> FolderServer:
        """Read one configuration; raises SettingsError or TextError."""
        text = decode(self.content(name), name, MAX_CONFIG_BYTES)
        settings = parse_settings(text, source=name, folder=directory.absolute(), environ={})
        return FolderServer(directory / name, settings)


def collect_folder(directory: Path) -> tuple[SavedFolder, list[str]]:
    """Read a directory's files, except backups, and every file that a configuration names.

    Also returns a warning for each named file that is missing. Raises SettingsError.
    """
    folder, warnings = SavedFolder(), {}
    try:
        for path in sorted(directory.iterdir()):
            if path.is_file() and not _is_backup(path):
                folder.files[path.name] = _read(path)
    except OSError as fault:
        raise SettingsError(str(fault.filename), [f"cannot be read: {fault.strerror}"]) from fault
    for server in folder.servers(directory).values():
        named = folder.named[server.name] = {}
        for key, path in named_files(server.settings).items():
            place = server.place(path) or server.place(Path(os.path.abspath(path)))
            source = place if place and os.path.exists(place) else path
            name = str(place.relative_to(directory)) if place else EXTERNAL + os.path.realpath(path)
            try:
                folder.files[name], named[key] = _read(source), name
            except OSError as fault:
                if key != _LICENSE:  # It is optional, and the backup has the installed license.
                    named[key] = ""
                    warnings[path] = (
                        f"{path} (`{key}` in {server.config.name}) is not in the backup:"
                        f" {fault.strerror}"
                    )
    return folder, list(warnings.values())


def write_folder(
    folder: SavedFolder, directory: Path, servers: Sequence[ListedServer]
) -> list[str]:
    """Write a pool's files into an empty directory; returns the files that are left out.

    The configurations list the `servers`, and have them form a new pool. License files that servers
    would install at startup are left out: the restore installs the license last. Raises
    SettingsError, with nothing written, if the directory is not empty.
    """
    files, offered, known = dict(folder.files), set(), folder.servers(directory)
    for listed in servers:
        server, name = known.get(listed.name), f"{listed.name}.yaml"
        saved = files.pop(server.config.name if server else name)
        with suppress(TextError):
            text = with_servers(decode(saved.data, name, MAX_CONFIG_BYTES), servers)
            if server and server.settings.pool_secret is None and SECRET in files:
                text = f"{text.rstrip()}\n\npool_secret: {SECRET}\n"
            saved = replace(saved, data=text.encode())
        files[name] = saved
        if server and (place := server.place(server.settings.license_file)):
            offered.add(str(place.relative_to(directory)))
    # Without this, `licraft deploy` would start the servers that were removed.
    for removed in known.keys() - {server.name for server in servers}:
        name = known[removed].config.name
        files[f"{name}.removed"] = files.pop(name)
    with needs_empty(directory):
        for name in files.keys() - offered:
            _write(directory, name, files[name])
    return sorted(offered & files.keys())


def misplaced_files(folder: SavedFolder, directory: Path) -> Iterator[tuple[Path, Path]]:
    """After `write_folder`: each saved copy with the path where a server expects it in vain."""
    for server in folder.servers(directory).values():
        for key, path in named_files(server.settings).items():
            name = folder.named.get(server.name, {}).get(key)
            if key != _LICENSE and name in folder.files:
                expected = server.place(path) or Path(os.path.abspath(path))
                if not os.path.exists(expected):
                    yield directory / name, expected


def changed_files(saved: Mapping[str, SavedFile], surviving: Mapping[str, SavedFile]) -> list[str]:
    """The surviving files that the backup does not have, or has with other content."""
    return [
        name
        for name, file in sorted(surviving.items())
        if name not in saved or saved[name].data != file.data
    ]


def _is_backup(path: Path) -> bool:
    """Whether a file is an earlier backup: whole, unfinished, or encrypted as `acme.tgz.gpg`."""
    unfinished = path.name.startswith(".") and path.suffix == ".new"
    return unfinished or ".tgz." in path.name or ".tar.gz." in path.name or is_archive(path)


def _read(path: Path) -> SavedFile:
    mode = path.stat().st_mode
    if not stat.S_ISREG(mode):
        raise OSError(0, "it is not a regular file", str(path))
    return SavedFile(path.read_bytes(), stat.S_IMODE(mode))


def _write(directory: Path, name: str, saved: SavedFile) -> None:
    # A backup does not know who could enter the subdirectories, so only the owner may.
    for parent in reversed(Path(name).parents):
        (directory / parent).mkdir(0o700, exist_ok=True)
    mode = 0o755 if saved.mode & stat.S_IXUSR else 0o644
    mode &= 0o777 if saved.mode & stat.S_IROTH else 0o700
    descriptor = os.open(directory / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with os.fdopen(descriptor, "wb") as file:
        file.write(saved.data)
