"""User accounts and administrator rights. Only Unix lets a process act as another user."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from licraft.util.portable.files import is_root
from licraft.util.portable.ownership import is_elevated


class Account(NamedTuple):
    """A Unix user."""

    name: str
    uid: int
    gid: int
    home: Path


def find_account(name_or_uid: str | int) -> Account | None:
    """Return a Unix user, or None if there is no such user."""
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):
            key = name_or_uid
            entry = pwd.getpwnam(key) if isinstance(key, str) else pwd.getpwuid(key)
            return Account(entry.pw_name, entry.pw_uid, entry.pw_gid, Path(entry.pw_dir))
    return None


def read_user_id() -> int:
    """Return the effective Unix user ID, or -1 on Windows."""
    if sys.platform == "win32":
        return -1
    return os.geteuid()


def is_administrator() -> bool:
    """Return whether this process runs as root, or on Windows, is elevated."""
    return is_root() or is_elevated()


def change_owner(path: Path, uid: int, gid: int, *, follow_symlinks: bool = True) -> None:
    """Give a file to a Unix user."""
    if sys.platform != "win32":
        os.chown(path, uid, gid, follow_symlinks=follow_symlinks)


@contextmanager
def acting_as(user: Account | None) -> Iterator[None]:
    """Access files as `user`, whose links root must not follow, and whose file server may not
    trust root.
    """
    if sys.platform == "win32" or user is None:
        yield
        return
    uid = os.geteuid()
    gid = os.getegid()
    try:
        os.setegid(user.gid)
        os.seteuid(user.uid)
        yield
    finally:
        os.seteuid(uid)
        os.setegid(gid)
