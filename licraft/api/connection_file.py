"""Handles `GET /v1/connection`, which returns the connection file for applications."""

from typing import Any

import msgspec

from licraft.api.access import AccessLevel
from licraft.api.credentials import CredentialsInUse
from licraft.api.http.response import Response
from licraft.api.route_declaration import Route
from licraft.core.command_outcomes import DenialCode
from licraft.offline.connection_file import SUFFIX, PoolConnection, add_aliases, format_connection
from licraft.provisioning.directory_connection import list_aliases
from licraft.schema.pool import ConnectionFile, PoolView
from licraft.schema.problems import Problem
from licraft.system.client_trust import select_client_cas
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.system.server_process_names import parse_machine_name

EXAMPLES: dict[str, Any] = {
    "ConnectionFile": {
        "file_name": "acme.licraft",
        "text": "This file connects a computer to the licraft pool acme:\n...",
    },
}


def build_connection_route(credentials: CredentialsInUse) -> Route:
    """Return the route, which uses the tokens and certificates that the server has loaded."""
    return Route(
        name="connection_file",
        method="GET",
        path="/v1/connection",
        access=AccessLevel.ADMIN,
        summary="Get the file that connects a desktop to this pool; it includes the client token",
        handler=lambda server, *_: _build_response(server.admin.views.pool_status(), credentials),
        responses={200: ConnectionFile},
        problems={503: (DenialCode.NO_QUORUM,)},
    )


async def _build_response(pool: PoolView, credentials: CredentialsInUse) -> Response | Problem:
    urls = _list_client_urls(pool, credentials.client_urls)
    if not urls:
        detail = f"server {pool.server} has not joined its pool yet"
        return Problem(503, DenialCode.NO_QUORUM, detail, retry_after=1.0)
    ca = ""
    if any(url.startswith("https:") for url in urls):
        ca = await run_in_daemon_thread(
            select_client_cas, credentials.https_pem, credentials.peer_ca_pem
        )
    own = [each.url for each in pool.servers if each.name == pool.server and not pool.public_url]
    aliases = [alias for url in own for alias in list_aliases(url, credentials.https_pem)]
    connection = PoolConnection(pool.pool, urls, credentials.newest_client_token, ca)
    text = format_connection(add_aliases(connection, aliases))
    body = msgspec.json.encode(ConnectionFile(pool.pool + SUFFIX, text))
    return Response(200, body, extra=((b"cache-control", b"no-store"),))


def _list_client_urls(pool: PoolView, own_urls: list[str]) -> tuple[str, ...]:
    """Return the public URL, or the URLs of each machine that can hold seats."""
    if pool.public_url:
        return (pool.public_url,)
    urls = {s.name: s.url for s in pool.servers if not s.witness and s.state != "removing"}
    # A machine's processes share the port of the first, which stays if their number changes.
    listed = dict.fromkeys(urls.get(parse_machine_name(name), url) for name, url in urls.items())
    own = urls.get(parse_machine_name(pool.server))
    return tuple(each for url in listed for each in (url == own and own_urls) or [url])
