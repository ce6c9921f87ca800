"""The server lists that clients have learned from the pools of their connection files.

With them, a program reaches servers that joined after its file was written, even while the file's
own servers are down. The C client uses the same files. No failure here affects a checkout.
"""

from __future__ import annotations

import os
import sys
import zlib
from collections.abc import Iterable, Sequence
from contextlib import suppress

from licraft.offline.connection_file import MAX_SERVERS, LoadedConnection, PoolConnection
from licraft.offline.license_files import read_regular_file
from licraft.offline.storage_directory import state_directory
from licraft.util.value_parsing import parse_pool_url

_MAX_BYTES = 64 * 1024


class FileServers:
    """The servers of a connection file that may be replaced while a client runs."""

    def __init__(self, file: LoadedConnection) -> None:
        self._file = file

    def save(self, urls: Iterable[str]) -> None:
        """Save the server list that the pool has sent."""
        save_server_urls(self._file.content, urls)

    def reload(self) -> tuple[str, ...]:
        """Read the file again, and return its URLs if they have changed."""
        before = self._file.content.servers
        self._file = self._file.reload()
        return () if self._file.content.servers == before else list_server_urls(self._file.content)


def match_server_urls(connection: PoolConnection, urls: Sequence[str]) -> tuple[str, ...]:
    """Return `urls` with the schemes of a connection, or () unless all are its servers.

    `port@host` cannot say HTTPS, so `http` matches `https`. The reverse never does.
    """
    known = {*connection.aliases, *list_server_urls(connection)}
    matched = []
    for url in urls:
        secure = url.replace("http://", "https://", 1)
        if url not in known and secure not in known:
            return ()
        matched.append(url if url in known else secure)
    return tuple(dict.fromkeys(matched))


def list_server_urls(connection: PoolConnection) -> tuple[str, ...]:
    """Return the URLs in a connection file, followed by those that its pool has listed since."""
    return tuple(dict.fromkeys((*connection.servers, *_read_saved(connection))))[:MAX_SERVERS]


def save_server_urls(connection: PoolConnection, urls: Iterable[str]) -> None:
    """Save the pool's current server list, if it has changed."""
    learned = _filter_urls(connection, urls)
    own = set(connection.servers)
    path = _find_path(connection)
    if {*learned} - own == {*_read_saved(connection)} - own or not os.path.isabs(path):
        return
    lines = (",".join(connection.servers), *learned)
    # There is no fsync, which would make a checkout slow.
    temporary = f"{path}.{os.urandom(8).hex()}"
    try:
        os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write("".join(f"{line}\n" for line in lines).encode())
        os.replace(temporary, path)
    except OSError:
        with suppress(OSError):
            os.unlink(temporary)


def _read_saved(connection: PoolConnection) -> list[str]:
    path = _find_path(connection)
    try:
        if not os.path.isabs(path) or not _is_own(path):
            return []
        text = read_regular_file(path, _MAX_BYTES, follow_links=False).decode(errors="replace")
    except OSError:
        return []
    first, *lines = text.split("\n")
    # A last line without a line break is incomplete.
    return _filter_urls(connection, lines[:-1]) if first == ",".join(connection.servers) else []


def _is_own(path: str) -> bool:
    """Return whether no other user can have written the file, which decides where a token goes."""
    if sys.platform == "win32":
        return True
    status = os.lstat(path)
    return status.st_uid == os.geteuid() and not status.st_mode & 0o022


def _filter_urls(connection: PoolConnection, urls: Iterable[str]) -> list[str]:
    needs_https = any(url.startswith("https:") for url in connection.servers)
    valid = []
    for text in urls:
        with suppress(ValueError):
            if (url := parse_pool_url(text)).scheme == "https" or not needs_https:
                valid.append(str(url))
    return valid[:MAX_SERVERS]


def _find_path(connection: PoolConnection) -> str:
    key = f"{','.join(connection.servers)} {connection.token}"
    return os.path.join(state_directory(), "servers", f"{zlib.crc32(key.encode()):08x}")
