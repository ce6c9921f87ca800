"""Which pools a client uses: those of its arguments, its variables or its connection files."""

from __future__ import annotations

import os
from collections.abc import Iterable

from msgspec import Struct

from licraft.client.network.servers import describe_setup, normalize_server_urls
from licraft.errors import InvalidRequest
from licraft.offline.connection_file import (
    VARIABLE,
    LoadedConnection,
    PoolConnection,
    describe_stray_connection,
    find_connections,
    needs_owner_check,
    read_connection,
    select_for_token,
)
from licraft.offline.saved_servers import match_server_urls
from licraft.offline.storage_directory import has_offline_seats
from licraft.util.value_parsing import is_scheme_omitted


class ConfiguredPools(Struct, frozen=True):
    """A client's `urls` or `files`, an explicit token, and why other files cannot be used.

    With both, the one file provides the token and the CA for the `urls`.
    """

    urls: tuple[str, ...] = ()
    token: str | None = None
    files: tuple[LoadedConnection, ...] = ()
    problems: tuple[str, ...] = ()
    is_token_unverified: bool = False
    """Whether the token may be another pool's, or may go to an HTTPS port in clear text."""

    def __repr__(self) -> str:
        """List the servers, and leave out the tokens."""
        return ", ".join(self.urls or [url for each in self.files for url in each.content.servers])


ConnectionArgument = str | os.PathLike[str] | PoolConnection | ConfiguredPools | None


def resolve_pools(
    urls: Iterable[str] | str | None,
    token: str | None,
    connection: ConnectionArgument,
    *,
    has_vendor_key: bool,
) -> ConfiguredPools:
    """Resolve the arguments of a client. Raises InvalidRequest.

    If `urls` is None, fall back to LICRAFT_SERVERS and LICRAFT_TOKEN. A client needs no servers if
    the machine has offline seats, or if it has a vendor key and can thus use local licenses.
    """
    if isinstance(connection, ConfiguredPools):
        return connection
    if connection is not None:
        if urls is not None:
            raise InvalidRequest("connection: pass either `urls` or `connection`, not both")
        return ConfiguredPools((), token, (_read_argument(connection),))
    if urls is None:
        urls = os.environ.get("LICRAFT_SERVERS", "").strip()
        token = os.environ.get("LICRAFT_TOKEN") if token is None else token
        if not urls:
            found = _find_files(token)
            if found.files or has_vendor_key or has_offline_seats():
                return found
            advice = f"no server specified: {describe_setup(has_vendor_key=False)}"
            raise InvalidRequest("; ".join(found.problems) or advice)
    if not urls and (has_vendor_key or has_offline_seats()):
        return ConfiguredPools((), token)
    given = urls if isinstance(urls, str) else list(urls)
    named = normalize_server_urls(given)
    for path, each in find_connections()[0].items():
        if matched := match_server_urls(each, named):
            return ConfiguredPools(matched, token, (_wrap_found_file(path, each),))
    text = given if isinstance(given, str) else ",".join(given)
    return ConfiguredPools(named, token, is_token_unverified=is_scheme_omitted(text))


def _read_argument(connection: object) -> LoadedConnection:
    if isinstance(connection, PoolConnection):
        return LoadedConnection("", connection)
    # An error must not repeat a file's text, which has a token.
    if not isinstance(connection, (str, os.PathLike)) or "\n" in str(connection):
        raise InvalidRequest("connection: expected the path of a connection file")
    path = os.path.abspath(connection)
    return LoadedConnection(path, read_connection(path))


def _wrap_found_file(path: str, connection: PoolConnection) -> LoadedConnection:
    return LoadedConnection(os.path.abspath(path), connection, needs_owner_check(path))


def _find_files(token: str | None) -> ConfiguredPools:
    found, problems = find_connections()
    if not (found or problems) and (stray := describe_stray_connection()):
        problems.append(stray)
    try:
        found = select_for_token(found, token if isinstance(token, str) else None)
    except InvalidRequest as error:
        return ConfiguredPools(
            problems=(str(error),)
        )  # Local licenses and offline seats still work.
    files = tuple(_wrap_found_file(path, each) for path, each in found.items())
    return ConfiguredPools((), token, files, tuple(problems), not os.environ.get(VARIABLE))
