"""For commands that run without a person: the machine's access token, reliable figures."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from licraft.cli.common.options import PoolOptions, read_token
from licraft.errors import PoolUnavailable
from licraft.wire import PoolView

if TYPE_CHECKING:
    from licraft.client import Client

TOKEN_FILE = Path("/etc/licraft/client.token")
"""The access token of this machine, for programs that give none."""

_IN_TOUCH = ("serving", "draining", "recovering", "removing")
"""The states of a server that has heard from a majority within its lease."""


def with_token(pool: PoolOptions) -> PoolOptions:
    """The same pool, with the access token of this machine if none was given."""
    if pool.token is None and os.access(TOKEN_FILE, os.R_OK):
        return PoolOptions(pool.urls, pool.as_json, pool.ca, read_token(TOKEN_FILE))
    return pool


@contextmanager
def led(pool: PoolOptions, timeout_s: float = 5.0) -> Iterator[tuple[Client, PoolView]]:
    """A client of the pool, and the pool as seen by a server that is in touch with the leader.

    Raises PoolUnavailable if there is none: a server that is cut off may have old figures.
    """
    from licraft.client import Client

    connect_s = min(1.0, timeout_s)
    for urls in (pool.urls, *((url,) for url in pool.urls if len(pool.urls) > 1)):
        with Client(
            urls,
            pool.token,
            verify=pool.ca,
            connect_timeout_s=connect_s,
            read_timeout_s=timeout_s,
        ) as client:
            try:
                view = client.pool()
            except PoolUnavailable:
                if urls is pool.urls:
                    raise
                continue
            if view.leader is not None and view.state in _IN_TOUCH:
                yield client, view
                return
    raise PoolUnavailable(
        "the pool has no leader, and its figures may be old: more than half of its servers must"
        " run and reach each other",
        "no_quorum",
    )


def every_pool(servers: PoolOptions, timeout_s: float = 5.0) -> Iterator[tuple[Client, PoolView]]:
    """The client and view of `led` for each pool among the servers; use them before the next.

    Raises PoolUnavailable if a pool has no leader, or no server answers at all.
    """
    left = servers.urls
    seen: set[tuple[str, str]] = set()
    while left:
        try:
            with led(servers.at(*left), timeout_s) as (client, view):
                if (view.pool, view.pool_key) not in seen:
                    yield client, view
        except PoolUnavailable as fault:
            if not seen or fault.code != "unreachable":
                raise
            return
        seen.add((view.pool, view.pool_key))
        known = {server.url for server in view.servers}
        # The first one goes in any case: a pool may know it by another name.
        left = tuple(url for url in left[1:] if url not in known)
