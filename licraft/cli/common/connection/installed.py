"""The connections that are installed on this machine, for applications and for administrators."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from licraft.errors import InvalidRequest, LicraftError, TextError
from licraft.offline.connection_file import (
    ANY_USER_CAN_INSTALL,
    SUFFIX,
    PoolConnection,
    find_untrusted_link,
    format_connection,
    is_same_pool,
    list_connection_files,
    read_connection,
)
from licraft.offline.license_files import license_directories
from licraft.util.atomic_files import write_atomically
from licraft.util.portable.ownership import creates_trusted_files, has_trusted_owner, is_elevated
from licraft.util.text_input import read_text

_LINK_FILE_SUFFIX = ".pool-directory"
"""Marks a file with a directory's path. On Windows, a symbolic link would need a privilege."""


def admin_directory() -> Path:
    """Return where this user keeps administrator's connection files and links to directories."""
    return Path(license_directories()[0]).with_name("admin")


def read_source(path: Path, *, with_aliases: bool = True) -> PoolConnection:
    """Read a connection file, or the administrator's connection from a pool directory."""
    if not os.path.isdir(path):
        try:
            return read_connection(str(path))
        except InvalidRequest:
            from licraft.util.file_kinds import FileKind, explain_wrong_file

            if reason := explain_wrong_file(path, FileKind.CONNECTION):
                raise InvalidRequest(f"{path}: {reason}") from None
            raise
    from licraft.provisioning.directory_connection import read_directory_connection

    return read_directory_connection(path, admin=True, with_aliases=with_aliases)


def list_admin_sources() -> list[Path]:
    """Return the pool directories that this user has remembered, and then the private files.

    Windows has no root account that all administrators share. There, one who has no such sources
    gets the pool directory of this machine's server.
    """
    files = map(Path, list_connection_files(str(admin_directory())))
    sources = [*map(_read_link, _list_links()), *files]
    if sys.platform == "win32":
        from licraft.provisioning.windows_layout import POOL_DIR, ROOT

        if is_elevated() and has_trusted_owner(str(ROOT)) and has_trusted_owner(str(POOL_DIR)):
            return sources or [path.parent for path in POOL_DIR.glob("setup.json")]
        # After another administrator has uninstalled the server, any user can create its path.
        return [source for source in sources if source != POOL_DIR]
    return sources


def _list_links() -> list[Path]:
    try:
        entries = sorted(admin_directory().iterdir())
    except OSError:
        return []
    return [
        each
        for each in entries
        if (each.is_symlink() and each.suffix != SUFFIX) or each.suffix == _LINK_FILE_SUFFIX
    ]


def _read_link(link: Path) -> Path:
    with suppress(OSError, TextError):
        return link.readlink() if link.is_symlink() else Path(read_text(link).strip())
    return link


def install_connection(connection: PoolConnection, *, all_users: bool = False) -> Path:
    """Save a connection in place of earlier files for the same pool, and return its path."""
    if connection.admin and all_users:
        raise InvalidRequest("an administrator's connection cannot be installed for all users")
    directory = admin_directory() if connection.admin else Path(license_directories()[all_users])
    if all_users and ANY_USER_CAN_INSTALL:
        _require_trusted_installation(directory / f"{connection.pool}{SUFFIX}")
    with _writing_to(directory, is_public=all_users):
        files = [Path(each) for each in list_connection_files(str(directory))]
        earlier = [each for each in files if _is_replaced_by(each, connection)]
        path = _choose_path(directory, connection.pool, SUFFIX, earlier)
        content = format_connection(connection).encode()
        if all_users:
            from licraft.provisioning.machine_directory import write_for_all_users

            write_for_all_users(path.name, content)
        else:
            write_atomically(path, content)
        for each in set(earlier) - {path}:
            each.unlink()
    return path


def _require_trusted_installation(path: Path) -> None:
    """Raise InvalidRequest if other users would ignore a file that this process writes."""
    if not creates_trusted_files():
        raise InvalidRequest(
            f"other users would ignore a file that you put in {path.parent}: run this command as "
            "an administrator, or install the file only for yourself with --user"
        )
    if link := find_untrusted_link(str(path)):
        raise InvalidRequest(f"{link} is another user's link or junction: remove it, and try again")


def remember_pool_directory(directory: Path) -> Path:
    """Make this user's commands use a pool directory, and return the link to it."""
    connection = read_source(directory)
    with _writing_to(admin_directory(), is_public=False):
        for link in _list_links():
            if _is_replaced_by(link, connection):
                link.unlink()
        if sys.platform == "win32":
            link = _choose_path(admin_directory(), connection.pool, _LINK_FILE_SUFFIX, [])
            write_atomically(link, f"{directory.resolve()}\n".encode())
        else:
            link = _choose_path(admin_directory(), connection.pool, "", [])
            link.symlink_to(directory.resolve(), target_is_directory=True)
    return link


def list_installed_paths(connection: PoolConnection, *, all_users: bool) -> list[Path]:
    """Return this user's links to a pool's directory, and its files for the user or all users."""
    files = map(Path, list_connection_files(license_directories()[all_users]))
    return [path for path in (*_list_links(), *files) if _is_replaced_by(path, connection)]


def _is_replaced_by(path: Path, connection: PoolConnection) -> bool:
    with suppress(LicraftError):
        source = _read_link(path) if path.suffix == _LINK_FILE_SUFFIX else path
        return is_same_pool(read_source(source), connection)
    return path.name.removesuffix(SUFFIX).removesuffix(_LINK_FILE_SUFFIX) == connection.pool


def _choose_path(directory: Path, pool: str, suffix: str, reusable: list[Path]) -> Path:
    paths = (directory / f"{pool}{f'-{n}' if n > 1 else ''}{suffix}" for n in count(1))
    return next(each for each in paths if each in reusable or not os.path.lexists(each))


@contextmanager
def _writing_to(directory: Path, *, is_public: bool) -> Iterator[None]:
    """Create `directory`, with permissions that do not depend on the caller's umask."""
    before = os.umask(0o022 if is_public else 0o077)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        yield
    except OSError as error:
        raise InvalidRequest(f"{directory} cannot be written: {error.strerror}") from None
    finally:
        os.umask(before)
