"""Backup and restore of the files in a pool directory."""

import os
import stat
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from licraft.cli.backup.archive import ArchivedFile, is_archive
from licraft.config.loading import MAX_CONFIG_BYTES, parse_settings
from licraft.errors import SettingsError, TextError
from licraft.provisioning.formed_marker import MARKER_SUFFIX, PERMIT_NAME
from licraft.provisioning.pool_directory import (
    POOL_SECRET_FILE,
    ConfiguredServer,
    list_configured_files,
)
from licraft.provisioning.pool_files import (
    ListedServer,
    require_empty_directory,
    rewrite_config_for_new_pool,
)
from licraft.util.portable.files import create_descriptor, is_valid_name, read_permissions
from licraft.util.strict_yaml import repair_yaml
from licraft.util.text_input import decode_text

POD_MARKER_FILE = "kubernetes.txt"
"""Marks the directory of a Helm chart's pod, which has only that pod's configuration."""
EXTERNAL_DIR = "external"
"""The subdirectory that holds copies of files from outside the pool directory, by full path."""

_LICENSE_FILE_KEY = "license_file"


@dataclass(frozen=True, slots=True)
class DirectoryBackup:
    """An in-memory copy of the files in a pool directory, keyed by relative path."""

    files: dict[str, ArchivedFile] = field(default_factory=dict)
    named: dict[str, dict[str, str]] = field(default_factory=dict)
    """Maps server name and configuration key to a path in `files`, or to "" for a missing file."""

    @property
    def is_from_pod(self) -> bool:
        """Whether the Helm chart, and not this directory, configures the pool's servers."""
        return POD_MARKER_FILE in self.files

    def get_content(self, name: str) -> bytes:
        """Return the content of a file, or empty bytes if the backup does not contain it."""
        return self.files[name].data if name in self.files else b""

    def load_servers(self, directory: Path) -> dict[str, ConfiguredServer]:
        """Parse the backup's valid configuration files, and return the servers by name.

        Relative paths are resolved as if the files were in `directory`.
        """
        found: dict[str, ConfiguredServer] = {}
        for name in sorted(self.files):
            with suppress(SettingsError, TextError):
                if name.endswith(".yaml") and "/" not in name:
                    server = self.read_server_config(name, directory)
                    if server.name not in found or name == f"{server.name}.yaml":
                        found[server.name] = server
        return found

    def read_server_config(self, name: str, directory: Path) -> ConfiguredServer:
        """Parse one configuration file from the backup. Raises SettingsError or TextError."""
        text = _decode_config(self.get_content(name), name)
        settings = parse_settings(text, source=name, directory=directory.absolute(), environ={})
        return ConfiguredServer(directory / name, settings)


def back_up_directory(
    directory: Path, *, is_site: bool = False
) -> tuple[DirectoryBackup, list[str]]:
    """Copy a pool directory into memory, with every file that its configurations refer to.

    Earlier backups in the directory are skipped. Also returns a warning for each referenced file
    that is missing, except for the vendor keys of a site, which needs none. Raises SettingsError.
    """
    backup = DirectoryBackup()
    warnings = {}
    try:
        for path in sorted(directory.iterdir()):
            # These describe the servers' data directories, which a restored pool does not have.
            if path.suffix == MARKER_SUFFIX or path.name == PERMIT_NAME:
                continue
            if path.is_file() and not _is_backup(path):
                backup.files[path.name] = read_regular_file(path)
    except OSError as error:
        raise SettingsError(str(error.filename), [f"cannot be read: {error.strerror}"]) from error
    for server in backup.load_servers(directory).values():
        named = backup.named[server.name] = {}
        for key, path in list_configured_files(server.settings).items():
            place = server.locate_in_pool_directory(path) or server.locate_in_pool_directory(
                Path(os.path.abspath(path))
            )
            name = place.relative_to(directory).as_posix() if place else _name_external_file(path)
            try:
                backup.files[name] = read_regular_file(server.locate_file(path))
                named[key] = name
            except OSError as error:
                # The license file is optional, because the backup has the installed license.
                if key != _LICENSE_FILE_KEY and not (is_site and key.startswith("vendor_keys")):
                    named[key] = ""
                    warnings[path] = (
                        f"{path} (`{key}` in {server.config.name}) is not in the backup:"
                        f" {error.strerror}"
                    )
        # Windows has no executable bit.
        if (command := named.get("notify.command")) and sys.platform == "win32":
            backup.files[command] = replace(backup.files[command], mode=0o700)
    return backup, list(warnings.values())


def unpack_for_new_pool(
    backup: DirectoryBackup, directory: Path, servers: Sequence[ListedServer]
) -> list[str]:
    """Restore a pool's files into an empty directory, and return the names of the skipped files.

    The configuration files are rewritten so that `servers` form a new pool. License files that a
    server would install at startup are skipped, because a restore installs the license last. Raises
    SettingsError, with nothing written, if the directory is not empty.
    """
    files = dict(backup.files)
    offered = set()
    known = backup.load_servers(directory)
    for listed in servers:
        server = known.get(listed.name)
        name = f"{listed.name}.yaml"
        saved = files.pop(server.config.name if server else name)
        with suppress(TextError):
            text = rewrite_config_for_new_pool(_decode_config(saved.data, name), servers)
            if server and server.settings.pool_secret is None and POOL_SECRET_FILE in files:
                text = f"{text.rstrip()}\n\npool_secret: {POOL_SECRET_FILE}\n"
            saved = replace(saved, data=text.encode())
        files[name] = saved
        if server and (place := server.locate_in_pool_directory(server.settings.license_file)):
            offered.add(place.relative_to(directory).as_posix())
    # Without this, `licraft deploy` would start the servers that were removed.
    for removed in known.keys() - {server.name for server in servers}:
        name = known[removed].config.name
        files[f"{name}.removed"] = files.pop(name)
    unpack_files({name: files[name] for name in files.keys() - offered}, directory)
    return sorted(offered & files.keys())


def unpack_files(files: Mapping[str, ArchivedFile], directory: Path) -> None:
    """Write files into an empty directory. Raises SettingsError if it is not empty."""
    if invalid := [name for name in files if not is_valid_name(name)]:
        problem = f"this system cannot have a file named {min(invalid)!r}: restore on Linux"
        raise SettingsError(str(directory), [problem])
    with require_empty_directory(directory):
        for name, file in files.items():
            _restore_file(directory, name, file)


def find_misplaced_files(backup: DirectoryBackup, directory: Path) -> Iterator[tuple[Path, Path]]:
    """Find restored files that are not where a server's configuration expects them.

    Call this after `unpack_for_new_pool`. Yields the restored copy's path and the expected path.
    """
    for server in backup.load_servers(directory).values():
        for key, path in list_configured_files(server.settings).items():
            name = backup.named.get(server.name, {}).get(key)
            if key != _LICENSE_FILE_KEY and name in backup.files:
                expected = server.locate_in_pool_directory(path) or Path(os.path.normpath(path))
                if not os.path.exists(expected):
                    yield directory / name, expected


def find_changed_files(
    saved: Mapping[str, ArchivedFile], surviving: Mapping[str, ArchivedFile]
) -> list[str]:
    """Return the names of the files that were added or changed since a backup.

    `saved` holds the files in the backup, and `surviving` those in the original pool directory.
    Logs do not count, because they always change, and nothing depends on them.
    """
    return [
        name
        for name, file in sorted(surviving.items())
        if not name.endswith(".log") and (name not in saved or saved[name].data != file.data)
    ]


def _decode_config(data: bytes, name: str) -> str:
    return repair_yaml(decode_text(data, name, MAX_CONFIG_BYTES))


def _is_backup(path: Path) -> bool:
    """Return whether a file is an earlier backup, even a partial or encrypted one.

    An encrypted backup has a name such as `acme.tgz.gpg`.
    """
    unfinished = path.name.startswith(".") and path.suffix == ".new"
    return unfinished or ".tgz." in path.name or ".tar.gz." in path.name or is_archive(path)


def read_regular_file(path: Path) -> ArchivedFile:
    """Return a file's content and permissions. Raises OSError."""
    status = path.stat()
    if not stat.S_ISREG(status.st_mode):
        raise OSError(0, "it is not a regular file", str(path))
    return ArchivedFile(path.read_bytes(), read_permissions(status))


def _name_external_file(path: Path) -> str:
    """Return the name in a backup for a file from outside the pool directory, without its drive."""
    return "/".join([EXTERNAL_DIR, *Path(os.path.realpath(path)).parts[1:]])


def _restore_file(directory: Path, name: str, saved: ArchivedFile) -> None:
    with suppress(TextError):
        text = decode_text(saved.data, name, MAX_CONFIG_BYTES) if name.endswith(".yaml") else ""
        if (repaired := repair_yaml(text)) != text:
            saved = replace(saved, data=repaired.encode())
    # A backup does not store directory permissions, so restrict subdirectories to the owner.
    for parent in reversed(Path(name).parents):
        (directory / parent).mkdir(0o700, exist_ok=True)
    mode = 0o755 if saved.mode & stat.S_IXUSR else 0o644
    mode &= 0o777 if saved.mode & stat.S_IROTH else 0o700
    with os.fdopen(create_descriptor(directory / name, mode), "wb") as file:
        file.write(saved.data)
