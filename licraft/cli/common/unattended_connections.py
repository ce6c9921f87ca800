"""Pool connections for commands that other programs run, such as `lmstat` and `slurm`.

These commands fall back to the access token that is installed for the whole machine. To avoid stale
data, they query a server that is in contact with the pool's leader.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

from licraft.cli.common.parameters.options import PoolOptions, read_token
from licraft.errors import NotAuthorized, PoolUnavailable
from licraft.schema.pool import PoolView

if TYPE_CHECKING:
    from licraft.client import Client

MACHINE_TOKEN_FILES = (Path("/etc/licraft-client.token"), Path("/etc/licraft/client.token"))
"""Where a command that is not given a token looks for the machine-wide one.

Only root and the server can enter /etc/licraft once the Debian package or a server is installed.
"""

_STATES_WITH_QUORUM = ("serving", "draining", "recovering", "removing", "witness")
"""The states of a server that has been in contact with a quorum within its lease."""


def with_machine_token(pool_options: PoolOptions) -> PoolOptions:
    """Return the options with the machine-wide access token filled in if no token was given.

    Nothing says which pool that token is for, so a server must recognize its fingerprint first.
    """
    # On Windows, any user could create these paths.
    if pool_options.given_token or pool_options.known or os.name != "posix":
        return pool_options
    for path in MACHINE_TOKEN_FILES:
        if os.access(path, os.R_OK):
            options = pool_options.with_urls(*pool_options.urls)
            options.given_token = read_token(path)
            options.is_token_unverified = True
            return options
    return pool_options


def describe_error(error: Exception) -> str:
    """Return an error's message. If the pool wants a token, add how to provide one.

    An unreadable token file is reported only here, because a pool may not need a token.
    """
    if not isinstance(error, NotAuthorized):
        return str(error)
    if os.name != "posix":
        return f"{error}; provide a token with --token-file FILE or LICRAFT_TOKEN"
    where = f"machine-wide in {MACHINE_TOKEN_FILES[0]}, readable by this user"
    hint = f"provide a token with --token-file FILE or LICRAFT_TOKEN, or {where}"
    for path in MACHINE_TOKEN_FILES:
        try:
            path.open("rb").close()
        except PermissionError:
            return f"cannot read {path}: permission denied; {hint} ({error})"
        except OSError:
            continue
        break
    return f"{error}; {hint}"


@contextmanager
def connect_with_leader(
    pool_options: PoolOptions, timeout_s: float = 5.0
) -> Iterator[tuple[Client, PoolView]]:
    """Yield a client and the pool status from a server that is in contact with the leader.

    Raise PoolUnavailable if there is no such server, because an isolated server may have stale
    data.
    """

    def connect(urls: tuple[str, ...]) -> Client:
        return pool_options.with_urls(*urls).create_client(
            connect_timeout_s=min(1.0, timeout_s), read_timeout_s=timeout_s
        )

    attempts = [
        pool_options.urls,
        *((url,) for url in pool_options.urls if len(pool_options.urls) > 1),
    ]
    for number, urls in enumerate(attempts):
        with connect(urls) as client:
            try:
                view = client.pool()
            except PoolUnavailable:
                if not number:
                    raise
                continue
            if view.leader is None or view.state not in _STATES_WITH_QUORUM:
                if view.public_url and not number:  # A load balancer may choose a better server.
                    attempts += [urls] * len(view.servers)
                continue
            pinned = pool_options.with_urls(*urls).pinned_to_one_server(view).urls
            with nullcontext(client) if pinned == urls else connect(pinned) as chosen:
                yield chosen, view
            return
    raise PoolUnavailable(
        "the pool has no leader, so its data may be stale: more than half of its servers must be "
        "running and able to reach each other",
        "no_quorum",
    )


def connect_to_each_pool(
    servers: PoolOptions, timeout_s: float = 5.0
) -> Iterator[tuple[Client, PoolView]]:
    """Yield a client and the pool status for each distinct pool that `servers` belong to.

    Each client is closed when the iteration advances. Raise PoolUnavailable if a pool has no leader
    or no server responds at all.
    """
    left = servers.urls
    seen: set[tuple[str, str]] = set()
    while left:
        try:
            with connect_with_leader(servers.with_urls(*left), timeout_s) as (client, view):
                if (view.pool, view.pool_key) not in seen:
                    yield client, view
        except PoolUnavailable as error:
            if not seen or error.code != "unreachable":
                raise
            return
        seen.add((view.pool, view.pool_key))
        known = {server.url for server in view.servers}
        # Always drop the first URL, since the pool may know that server under another name.
        left = tuple(url for url in left[1:] if url not in known)
