"""Finds the servers that are waiting for their data. The pool knows only that they are down."""

from contextlib import suppress
from functools import partial

import msgspec

from licraft.alerts.alerts import make_alert
from licraft.alerts.pool_alerts import servers_for_display
from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.errors import LicraftError
from licraft.schema.pool import Concern, PoolView
from licraft.schema.problems import DATA_MISSING
from licraft.schema.servers import Readiness, ServerView

_TIMEOUT_S = 0.5
_MAX_BYTES = 4096


def find_waiting_servers(pool_options: PoolOptions, view: PoolView) -> list[Concern]:
    """Query the given servers that are down, and return an alert for each one without data."""
    down = [
        server
        for server in servers_for_display(view)
        if server.state in ("down", "unreachable") and server.url in pool_options.urls
    ]
    if not down or view.public_url:  # A load balancer does not pass requests on to them.
        return []
    from concurrent.futures import ThreadPoolExecutor  # A healthy pool's status starts faster.

    with ThreadPoolExecutor(len(down)) as threads:
        return list(filter(None, threads.map(partial(_query_server, pool_options), down)))


def _query_server(pool_options: PoolOptions, server: ServerView) -> Concern | None:
    from http.client import HTTPException

    from licraft.cli.common.connection.plain_http import PlainHttp
    from licraft.client.network.transport import tls_context

    http = PlainHttp(lambda: tls_context(pool_options.verify), _TIMEOUT_S, _TIMEOUT_S)
    with (
        suppress(OSError, HTTPException, LicraftError, msgspec.MsgspecError),
        http.open("GET", server.url, "/readyz", None) as response,
    ):
        readiness = msgspec.json.decode(response.read(_MAX_BYTES), type=Readiness)
        if readiness.state == DATA_MISSING:
            return make_alert("server_data_missing", readiness.detail, server.name)
    return None
