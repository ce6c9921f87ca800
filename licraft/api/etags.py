"""Adds `ETag` to the responses on which changes are based, and reads `If-Match` for changes."""

from collections.abc import Mapping
from dataclasses import replace
from inspect import isawaitable
from typing import Any

import msgspec

from licraft.api.http.encoding import build_response
from licraft.api.http.response import Response
from licraft.api.route_declaration import IF_MATCH, Route, RouteHandler
from licraft.server.consensus.admin_identity import REQUESTER, Precondition
from licraft.server.consensus.preconditions import format_etag, parse_if_match
from licraft.server.license_server import LicenseServer

_POLLED_ROUTES = ("pool", "feature", "sites", "license")
"""The others first catch up with the leader, so that a script's next command sees its last one."""


def wrap_with_etag(route: Route) -> RouteHandler:
    """Return the route's handler, extended by the use that the route makes of entity tags."""

    def respond(server: LicenseServer, result: Any, number: int) -> Response:
        status = next(iter(route.responses))
        done = result if isinstance(result, Response) else build_response(status, result)
        if done.status >= 300:
            return done
        header = b"etag", format_etag(server.state, number).encode()
        return msgspec.structs.replace(done, extra=(*done.extra, header))

    async def read(server: LicenseServer, body: Any, parameters: Mapping[str, str]) -> Response:
        if route.name not in _POLLED_ROUTES:
            await server.read_barrier.wait()
        # A tag may be older than its response, but never newer. An older one causes a needless
        # conflict, so the handler runs again if, for example, it had to wait for a change.
        for _ in range(2):
            number = server.state.audit.count
            result = route.handler(server, body, parameters)
            result = await result if isawaitable(result) else result
            if server.state.audit.count == number:
                break
        return respond(server, result, number)

    async def change(server: LicenseServer, body: Any, parameters: Mapping[str, str]) -> Response:
        precondition = Precondition()
        if IF_MATCH.name in parameters:
            await server.read_barrier.wait()
            precondition = parse_if_match(server.state, parameters[IF_MATCH.name])
        if requester := REQUESTER.get():
            REQUESTER.set(replace(requester, precondition=precondition))
        number = server.state.audit.count
        result = route.handler(server, body, parameters)
        result = await result if isawaitable(result) else result
        return respond(server, result, precondition.committed or number)

    return change if IF_MATCH in route.parameters else read if route.has_etag else route.handler
