"""The connection file: a pool's addresses, access token and CA certificates as one text.

The content is JSON, preceded by its CRC-32 and encoded as unpadded Base64 between two marker
lines. Readers ignore all other characters, so the file survives quoting and rewrapping.
"""

from __future__ import annotations

import base64
import os
import re
import sys
import textwrap
import zlib
from collections.abc import Iterable
from contextlib import suppress

import msgspec

from licraft.errors import InvalidRequest
from licraft.offline.license_files import (
    CONNECTION_SUFFIXES,
    MAX_FILE_BYTES,
    UntrustedOwnerError,
    license_directories,
    read_regular_file,
)
from licraft.util.conventions import POOL_CA_PREFIX
from licraft.util.portable.ownership import is_untrusted_link
from licraft.util.saved_email import decode_email_parts
from licraft.util.value_parsing import NAME_PATTERN, parse_pool_url

SUFFIX = CONNECTION_SUFFIXES[0]
VARIABLE = "LICRAFT_CONNECTION"
"""Names the one connection file to use, instead of those in the license directories."""
MAX_SERVERS = 16
BEGIN_LINE = "BEGIN LICRAFT CONNECTION"
_END = "END LICRAFT CONNECTION"
_IGNORED = re.compile(rb"=[0-9A-F]{2}|[^A-Za-z0-9+/]")
"""Everything but Base64, including the quoted-printable escapes of such characters."""
GET_NEW_COPY = "get a new copy from your license administrator"
_PEM_BODY = re.compile("-----BEGIN CERTIFICATE-----([^-]+)")
_MAX_ALIASES = 64
_MAX_STRAY_ENTRIES = 50
_DAMAGED = f"is incomplete or was changed: {GET_NEW_COPY}"
# The command omits the path: another user has chosen it, and an elevated shell would expand it.
_UNTRUSTED_OWNER = (
    "is ignored because another user owns it: have an administrator delete it or, if it is "
    "genuine, run `takeown /a /f FILE`"
)
_UNTRUSTED_LINK = (
    "is ignored because it is reached through another user's link or junction: have an "
    "administrator remove the link"
)
ANY_USER_CAN_INSTALL = sys.platform == "win32"
"""Whether the system lets ordinary users create files in the machine's license directory."""


class PoolConnection(msgspec.Struct, frozen=True, omit_defaults=True):
    """Everything that a client needs to reach one pool."""

    pool: str
    servers: tuple[str, ...]
    token: str = ""
    ca: str = ""
    """PEM certificates, which are trusted for these servers in addition to the system's."""
    admin: bool = False
    """Whether `token` is an administrator's. Applications never use such a file by themselves."""
    aliases: tuple[str, ...] = ()
    """Other URLs of these servers. A client uses one only if its application names it."""

    def __repr__(self) -> str:
        """Leave out the token."""
        return f"PoolConnection({self.pool!r}, {self.servers!r})"


class LoadedConnection(msgspec.Struct, frozen=True):
    """A connection and its file. `path` is empty if the application passed the content."""

    path: str
    content: PoolConnection
    check_owner: bool = False
    """Whether a replacement of the file needs a trusted owner: see `needs_owner_check`."""

    def __str__(self) -> str:
        return f"the connection file {self.path or f'of the pool {self.content.pool}'}"

    def reload(self) -> LoadedConnection:
        """Return the file as it is now, unless it is unusable or for another pool."""
        with suppress(InvalidRequest):
            new = read_connection(self.path, check_owner=self.check_owner)
            if is_same_pool(new, self.content) and new.admin == self.content.admin:
                return LoadedConnection(self.path, new, self.check_owner)
        return self


def add_aliases(connection: PoolConnection, urls: Iterable[str]) -> PoolConnection:
    """Return a connection that also recognizes these URLs as those of its servers."""
    new = [
        url for url in dict.fromkeys((*connection.aliases, *urls)) if url not in connection.servers
    ]
    return msgspec.structs.replace(connection, aliases=tuple(new[:_MAX_ALIASES]))


def is_same_pool(one: PoolConnection, other: PoolConnection) -> bool:
    """Return whether two connections are for one pool, whose address may have changed.

    Different pools often have the same name, and sometimes a company's CA.
    """
    if not set(one.servers).isdisjoint(other.servers):
        return True
    if one.pool != other.pool:
        return False
    if one.token and (one.token, one.ca) == (other.token, other.ca):
        return True
    shared = set(_PEM_BODY.findall(one.ca)).intersection(_PEM_BODY.findall(other.ca))
    with suppress(ValueError):
        return any(POOL_CA_PREFIX.encode() in base64.b64decode(body) for body in shared)
    return False


def describe_installation(directory: str) -> str:
    """Return the advice for a user whose computer knows no server."""
    return (
        f"put your administrator's connection file ({SUFFIX}) in {directory} or "
        f"{license_directories()[1]}, or set LICRAFT_SERVERS"
    )


def format_connection(connection: PoolConnection) -> str:
    """Return the text of a connection file."""
    content = msgspec.json.encode(connection)
    encoded = base64.b64encode(b"%08x%s" % (zlib.crc32(content), content)).decode().rstrip("=")
    if connection.admin:
        advice = "It gives full control of the pool. Keep it private."
    else:
        advice = "It lets applications take seats. Keep it within your organization."
    lines = [
        f"This file connects a computer to the licraft pool {connection.pool}:",
        *(f"    {url}" for url in connection.servers),
        advice,
        f"Install it with: licraft connect {connection.pool}{SUFFIX}",
        "Only the block below is read. To change it, create a new file.",
        "",
        BEGIN_LINE,
        *textwrap.wrap(encoded, 64),
        _END,
    ]
    return "\n".join(lines) + "\n"


def parse_connection(content: bytes, name: str) -> PoolConnection:
    """Read a connection file, however it was saved. Raises InvalidRequest, which names it."""
    begin, end = (marker.replace(" ", "").encode() for marker in (BEGIN_LINE, _END))
    found: list[PoolConnection | None] = []
    for part in (content, *decode_email_parts(content)):
        # Dropping the NULs decodes UTF-16 and UTF-32, with or without a byte order mark.
        _, *blocks = _IGNORED.sub(b"", part.replace(b"\0", b"")).split(begin)
        found += [_decode_block(block.partition(end)[0]) for block in blocks]
    intact = {each for each in found if each is not None}
    if len(intact) == 1:
        return intact.pop()
    if intact:
        problem = "contains several connections: save each in a file of its own"
    elif content.startswith(b"{\\rtf"):
        problem = "was saved as rich text: save it as plain text"
    else:
        problem = _DAMAGED if found else f"has no line `{BEGIN_LINE}`"
    raise InvalidRequest(f"the connection file {name} {problem}")


def _decode_block(block: bytes) -> PoolConnection | None:
    try:
        content = base64.b64decode(block + b"==")
        if content[:8] != b"%08x" % zlib.crc32(content[8:]):
            return None
        connection = msgspec.json.decode(content[8:], type=PoolConnection)
        servers = tuple(str(parse_pool_url(url)) for url in connection.servers)
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return None
    is_valid = (
        NAME_PATTERN.fullmatch(connection.pool)
        and 0 < len(servers) <= MAX_SERVERS
        and re.fullmatch("[!-~]*", connection.token)
    )
    return msgspec.structs.replace(connection, servers=servers) if is_valid else None


def needs_owner_check(path: str) -> bool:
    """Return whether another user may have created a file that `find_connections` has found."""
    if not ANY_USER_CAN_INSTALL or _read_variable():
        return False
    return os.path.dirname(os.path.abspath(path)) == os.path.abspath(license_directories()[1])


def find_untrusted_link(path: str) -> str | None:
    """Return another user's link among a machine-wide file and the two directories above it.

    Such a link could lead to any file with a trusted owner, such as one of this user's downloads.
    """
    directory = os.path.dirname(path)
    return next(filter(is_untrusted_link, (os.path.dirname(directory), directory, path)), None)


def read_connection(path: str, *, check_owner: bool = False) -> PoolConnection:
    """Read the connection file at `path`. Raises InvalidRequest, which names it."""
    if check_owner and find_untrusted_link(path):
        raise InvalidRequest(f"the connection file {path} {_UNTRUSTED_LINK}")
    try:
        content = read_regular_file(path, MAX_FILE_BYTES, check_owner=check_owner)
        return parse_connection(content, path)
    except UntrustedOwnerError:
        raise InvalidRequest(f"the connection file {path} {_UNTRUSTED_OWNER}") from None
    except OSError as error:
        raise InvalidRequest(
            f"the connection file {path} cannot be read: {error.strerror}"
        ) from error


def list_connection_files(directory: str) -> list[str]:
    """Return the paths of the connection files in a directory, sorted by name."""
    try:
        names = sorted(os.listdir(directory))
    except (OSError, ValueError):
        return []
    return [
        os.path.join(directory, name)
        for name in names
        if name.lower().endswith(CONNECTION_SUFFIXES) and not name.startswith(".")
    ]


def _read_variable() -> str:
    return os.environ.get(VARIABLE, "").strip().strip('"')


def find_connections() -> tuple[dict[str, PoolConnection], list[str]]:
    """Return the connections that applications use, by path, and a message for each bad file.

    The user's files come before the machine's.
    """
    named = _read_variable()
    installed = (path for each in license_directories() for path in list_connection_files(each))
    found: dict[str, PoolConnection] = {}
    problems = []
    for path in [named] if named else installed:
        try:
            connection = read_connection(path, check_owner=needs_owner_check(path))
        except InvalidRequest as error:
            problems.append(str(error))
            continue
        if connection.admin and not named:
            problems.append(
                f"the connection file {path} has an administrator's token: remove it from there"
            )
        elif connection not in found.values():
            found[path] = connection
    return found, problems


def describe_stray_connection() -> str:
    """Return how to fix an unused connection file in or near a license directory, or ""."""

    def list_paths(directory: str) -> list[str]:
        with suppress(OSError, ValueError):
            names = sorted(os.listdir(directory))[:_MAX_STRAY_ENTRIES]
            return [os.path.join(directory, name) for name in names]
        return []

    # Nobody should be advised to install a file that another user has put there.
    for directory, check_owner in zip(
        license_directories(), (False, ANY_USER_CAN_INSTALL), strict=False
    ):
        for entry in list_paths(os.path.dirname(directory)):
            for path in list_paths(entry) or [entry]:
                with suppress(InvalidRequest):
                    if not (found := read_connection(path, check_owner=check_owner)).admin:
                        right = os.path.join(directory, found.pool + SUFFIX)
                        return f"the connection file {path} is not used: save it as {right}"
    return ""


def select_for_token(
    connections: dict[str, PoolConnection], token: str | None
) -> dict[str, PoolConnection]:
    """Return the connections to which a token from an argument or LICRAFT_TOKEN may be sent.

    If the token is not the file's own, the pool must first recognize its fingerprint. Raises
    InvalidRequest if they are for several pools, and the token is in none of them.
    """
    token = (token or "").strip().partition("\n")[0].rstrip()
    if not token or _is_one_pool(list(connections.values())):
        return connections
    if matching := {path: each for path, each in connections.items() if each.token == token}:
        return matching
    raise InvalidRequest(
        "an access token is given, but this computer has connection files for several pools: "
        f"remove the token, or set {VARIABLE} to one of {', '.join(connections)}"
    )


def _is_one_pool(connections: list[PoolConnection]) -> bool:
    return all(is_same_pool(one, other) for one in connections for other in connections)
