"""The administrator's changes to /etc/licraft, which deploying the pool directory would undo."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from licraft.cli.deploy import own_files
from licraft.cli.deploy.deployment import validate_certificates
from licraft.cli.setup.layout import SYSTEM_CONFIG_DIR, Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import read_vendor_keys
from licraft.config.loading import load_settings
from licraft.errors import LicraftError, SettingsError
from licraft.provisioning.pool_directory import ROLES, ConfiguredServer, read_servers
from licraft.util.atomic_files import write_atomically
from licraft.util.portable.accounts import change_owner

INSTALLED_CONFIG = SYSTEM_CONFIG_DIR / "server.yaml"
_PUBLIC_SUFFIXES = (".crt", ".pub")


def is_installed(layout: Layout) -> bool:
    """Return whether /etc/licraft has the files of a server that is still in this pool."""
    if not (layout.is_system and INSTALLED_CONFIG.exists()):
        return False
    is_member = read_record(layout.pool).server in (x.name for x in read_servers(layout.pool))
    return is_member and bool(own_files.has_same_secret(layout.pool, SYSTEM_CONFIG_DIR))


def adopt_edited_files(layout: Layout) -> list[str]:
    """Copy the installed files that were edited into the pool directory, and return advice.

    If both copies were edited, the later one wins. Either way, the other is set aside.
    """
    if not is_installed(layout):
        return []
    pool = layout.pool
    own = read_own_server(pool)
    record = own_files.read_file(SYSTEM_CONFIG_DIR / own_files.format_record_name(own)) or b""
    deployed = record.decode(errors="replace").splitlines()
    try:
        installed = ConfiguredServer(INSTALLED_CONFIG, load_settings(INSTALLED_CONFIG, {}))
        files = installed.referenced_files().values()
        copies = {path: pool / path.relative_to(SYSTEM_CONFIG_DIR) for path in files}
        copies[INSTALLED_CONFIG] = own.config
        edited = [path for path, copy in copies.items() if _is_edited(path, copy, deployed)]
        if INSTALLED_CONFIG in edited:  # It may name new files.
            known = own.referenced_files().values()
            edited[:0] = [
                path
                for path, copy in copies.items()
                if path.is_file() and not copy.exists() and copy not in known
            ]
        if edited:
            _require_usable(installed, own)
    except LicraftError as error:
        reason = " ".join(str(error).split())
        return [f"Setup has installed the files of {pool} again, because of this error: {reason}"]
    for path in edited:
        if (copy := copies[path]).exists():
            write_atomically(own_files.name_aside(copy), copy.read_bytes())
        copy.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(copy, path.read_bytes(), 0o600 | path.stat().st_mode & stat.S_IXUSR)
    return [
        f"Setup has copied your changes from {path} to {copies[path]}. Edit that file from now "
        "on, because backups and `licraft deploy` use it."
        for path in edited
    ]


def _is_edited(path: Path, copy: Path, deployed: list[str]) -> bool:
    content, original = own_files.read_file(path), own_files.read_file(copy)
    if not content or original in (None, content):
        return False
    if own_files.format_record_line(path, content) in deployed:
        return False
    is_later = path.stat().st_mtime_ns > copy.stat().st_ctime_ns  # 1.0 kept no record.
    return is_later or own_files.format_record_line(path, original or b"") in deployed


def _require_usable(installed: ConfiguredServer, own: ConfiguredServer) -> None:
    """Raise LicraftError for damaged files, which the deployment then repairs."""
    if (installed.name, installed.settings.pool) != (own.name, own.settings.pool):
        raise SettingsError(str(installed.config), ["is for another server"])
    validate_certificates(installed)
    read_vendor_keys(installed)
    for role in ROLES:
        installed.read_tokens(role)


@contextmanager
def keep_directory_mode(layout: Layout, advice: list[str]) -> Iterator[None]:
    """Give /etc/licraft its owner and mode back after the block, unless the server is locked out.

    A release before 1.1 has left no record of installed files, and its own mode is not kept.
    Without a record, the deployment closes the directory and takes other users' access to its
    files away. Certificates and public keys that they could read get that access back.
    """
    directory = SYSTEM_CONFIG_DIR
    old = directory.stat() if is_installed(layout) else None
    has_record = any(directory.glob(own_files.RECORD_PATTERN))
    public = _stat_public_files(directory) if old and old.st_mode & stat.S_IXOTH else {}
    yield
    if old is None or old.st_mode & stat.S_IWOTH:
        return
    if not has_record and old.st_mode & 0o777 in (0o750, 0o751):
        return
    is_open = old.st_mode & stat.S_IXOTH
    if is_open or (old.st_mode & stat.S_IXGRP and old.st_gid == directory.stat().st_gid):
        change_owner(directory, old.st_uid, old.st_gid)
        directory.chmod(stat.S_IMODE(old.st_mode))
        for path in filter(Path.exists, public):
            change_owner(path, public[path].st_uid, public[path].st_gid)
            path.chmod(stat.S_IMODE(public[path].st_mode))
        if not is_open:
            advice.append(
                f"Users of this machine cannot read the files in {directory / 'licenses'}. To let "
                f"them, run:\nchmod o+x {directory}"
            )


def _stat_public_files(directory: Path) -> dict[Path, os.stat_result]:
    """Return the certificates and public keys that other users may read, but not change."""
    files = {path: path.lstat() for path in directory.iterdir() if path.suffix in _PUBLIC_SUFFIXES}
    return {
        path: status
        for path, status in files.items()
        if stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IRWXO == stat.S_IROTH
    }
