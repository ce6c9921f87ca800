"""Which of the installed connections a command uses."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import structs

from licraft.cli.common.connection.installed import (
    admin_directory,
    list_admin_sources,
    read_source,
)
from licraft.cli.common.terminal.messages import print_message
from licraft.errors import InvalidRequest, LicraftError, NotAuthorized, UnknownFeature
from licraft.offline.connection_file import (
    VARIABLE,
    PoolConnection,
    find_connections,
    is_same_pool,
    needs_owner_check,
    select_for_token,
)
from licraft.offline.saved_servers import match_server_urls

if TYPE_CHECKING:
    from licraft.client import Client

_PROBE_TIMEOUT_S = 5.0
_MAX_PROBE_BYTES = 4096
_NO_FEATURE, _REJECTED, _NOT_LICENSED, _UNREACHABLE, _LICENSED = range(5)
"""How well a pool suits a command, worst first."""


@dataclass(frozen=True, slots=True)
class KnownPool:
    """A connection, and the file or pool directory that it comes from."""

    source: Path
    connection: PoolConnection
    check_owner: bool = False
    """As in `LoadedConnection`."""


@dataclass(frozen=True, slots=True)
class PoolFinder:
    """Finds the connection for a command. `PoolOptions` describes the fields."""

    urls: tuple[str, ...]
    token: str | None
    source: str | None
    directory: Path | None
    features: tuple[str, ...]
    takes_seats: bool
    as_json: bool
    create_client: Callable[[KnownPool], Client]
    deployed_config: str
    """Where a server on this machine would have its configuration."""
    default_url: str

    def find(self) -> KnownPool | None:
        """Return the connection to use, if any. Raises InvalidRequest if that is ambiguous."""
        if self.source is not None:
            return self._find_named_pool(self.source)
        if self.urls:
            known, _ = self._list_known_pools()
            return next(
                (each for each in known if match_server_urls(each.connection, self.urls)), None
            )
        if self.directory is not None:
            return self._read_pool(self.directory)
        known = self.list_candidates()
        if known:
            return _choose_pool(known, self._rate, takes_seats=self.takes_seats)
        return None if self.token else _find_deployed_pool(Path(self.deployed_config))

    def list_candidates(self) -> list[KnownPool]:
        """Return the installed connections that the command may use, and report damaged ones."""
        known, problems = self._list_known_pools()
        if (known or problems) and self._is_token_for_default_server(known):
            return []
        if problems and not known:
            raise InvalidRequest("; ".join(problems))
        for problem in () if self.as_json else problems:
            print_message(problem)
        by_path = {str(each.source): each.connection for each in known}
        allowed = select_for_token(by_path, self.token)
        return [each for each in known if str(each.source) in allowed]

    def _list_known_pools(self) -> tuple[list[KnownPool], list[str]]:
        """Return the installed connections, best first, and a message for each unusable one."""
        files, problems = find_connections()
        clients = [
            KnownPool(Path(path), each, needs_owner_check(path)) for path, each in files.items()
        ]
        admins = []
        for source in () if os.environ.get(VARIABLE) else list_admin_sources():
            try:
                admins.append(self._read_pool(source))
            except LicraftError as error:
                problems.append(f"{error}. To forget that pool, delete it from {admin_directory()}")
        return (clients + admins if self.takes_seats else admins + clients), problems

    def _find_named_pool(self, name: str) -> KnownPool:
        """Return the connection at the path `name`, or else the installed one of that pool."""
        if not os.path.exists(name):
            known, _ = self._list_known_pools()
            if named := [each for each in known if each.connection.pool == name]:
                return _require_one_pool(named)
        return self._read_pool(Path(name))

    def _read_pool(self, source: Path) -> KnownPool:
        """Aliases serve only to recognize the URLs that the command was given."""
        return KnownPool(source, read_source(source, with_aliases=bool(self.urls)))

    def _is_token_for_default_server(self, known: Sequence[KnownPool]) -> bool:
        """Return whether the given token is for the default server instead of a connection."""
        if not self.token or os.environ.get(VARIABLE):
            return False
        for each in known:
            if each.connection.token == self.token or self.default_url in each.connection.servers:
                return False
        return _expects_token(self.default_url, self.token)

    def _rate(self, known: KnownPool) -> int:
        if not self.features:
            return _LICENSED
        try:
            with self.create_client(known) as client:
                return max(_rate_feature(client, name) for name in self.features)
        except NotAuthorized:
            rating = _REJECTED
        except LicraftError:
            rating = _UNREACHABLE
        # An outage must not redirect a change to another pool.
        return _LICENSED if known.connection.admin and not self.takes_seats else rating


def _expects_token(url: str, token: str) -> bool:
    """Return whether a server responds at a plain HTTP URL, and may have this token."""
    from http.client import HTTPException

    from licraft.cli.common.connection.plain_http import PlainHttp
    from licraft.client.network.token_fingerprint import format_fingerprint, is_token_expected
    from licraft.util.outgoing_tls import create_outgoing_context

    create_context = partial(create_outgoing_context, system_cas=True)
    http = PlainHttp(create_context, _PROBE_TIMEOUT_S, _PROBE_TIMEOUT_S)
    with (
        suppress(OSError, HTTPException),
        http.open("GET", url, "/v1/pool", format_fingerprint(token)) as response,
    ):
        return is_token_expected(response.read(_MAX_PROBE_BYTES))
    return False


def _rate_feature(client: Client, feature: str) -> int:
    try:
        reason = client.check(feature).reason
    except UnknownFeature:
        return _NO_FEATURE
    return {"unknown_feature": _NO_FEATURE, "not_licensed": _NOT_LICENSED}.get(reason, _LICENSED)


def _find_deployed_pool(config: Path) -> KnownPool | None:
    """Return the pool of the server on this machine, if this user can read its admin token."""
    if sys.platform == "win32" or not os.access(config, os.R_OK):  # Anyone may create C:\etc.
        return None
    from licraft.provisioning.pool_directory import read_servers

    directory = config.parent
    with suppress(LicraftError):
        own = read_source(directory)
        others = [entry.api for entry in read_servers(directory)[0].settings.servers]
        if own.token:  # Otherwise, the default URL needs no connection.
            urls = tuple(dict.fromkeys((*own.servers, *others)))
            return KnownPool(directory, structs.replace(own, servers=urls))
    return None


def list_distinct_pools(known: Sequence[KnownPool]) -> list[KnownPool]:
    """Return the first connection for each pool."""
    return [
        each
        for at, each in enumerate(known)
        if not any(is_same_pool(each.connection, other.connection) for other in known[:at])
    ]


def _choose_pool(
    known: Sequence[KnownPool], rate: Callable[[KnownPool], int], *, takes_seats: bool
) -> KnownPool:
    """Return the connection that `rate` gives the most points.

    On a tie, a checkout takes the first. Any other command might change the wrong pool, so it
    fails, unless the user administers only one of them.
    """
    first = known[0]
    if len(known) == 1 or (first.connection.admin and len(list_distinct_pools(known)) == 1):
        return first
    points = []
    for each in known:
        points.append(rate(each))
        if takes_seats and points[-1] == _LICENSED:
            return each
    best = [each for each, its in zip(known, points, strict=True) if its == max(points)]
    if takes_seats:
        return best[0]
    return _require_one_pool([each for each in best if each.connection.admin] or best)


def _require_one_pool(known: Sequence[KnownPool]) -> KnownPool:
    first, *others = pools = list_distinct_pools(known)
    if others:
        choices = ", ".join(f"{each.connection.pool} ({each.source})" for each in pools)
        raise InvalidRequest(
            f"this machine is connected to several pools: {choices}. Choose one with "
            f"--connection NAME or {VARIABLE}=FILE"
        )
    return first
