"""Routes for the requests that wait for seats."""

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import Parameter, Route
from licraft.api.routes.common import (
    HOST_FILTER,
    NOT_COMMITTED,
    SITES,
    USER_FILTER,
    Limit,
    filter_by_client,
    includes_sites,
    is_guest,
)
from licraft.core.command_outcomes import DenialCode
from licraft.schema.fields import Name
from licraft.schema.queue import QueueList
from licraft.server.admin.queue.pool_queue import DEFAULT_LIMIT
from licraft.server.license_server import LicenseServer
from licraft.server.seats.wait_queue import MAX_QUEUE

_ClientId = Annotated[str, Meta(min_length=1, max_length=128)]
_EXAMPLE_CLIENT_ID = "c-17"


async def list_waiting(server: LicenseServer, params: Mapping[str, str]) -> QueueList:
    """List the waiting requests that the query parameters select."""
    feature = params.get("feature", "")
    limit = int(params.get("limit", DEFAULT_LIMIT))
    is_filtered = "user" in params or "host" in params
    searched = max(limit, MAX_QUEUE) if is_filtered else limit
    if includes_sites(server, params) and "id" not in params:  # A secret ID stays in its own pool.
        found = await server.admin.company.list_waiting(feature, searched, is_guest=is_guest())
    else:
        found = await server.admin.queue.list_waiting(feature, params.get("id", ""), searched)
    if not is_filtered:
        return found
    rows = list(filter_by_client(found.waiting, params))
    return replace(found, waiting=rows[:limit], total=len(rows))


ROUTES: tuple[Route, ...] = (
    Route(
        name="queue",
        method="GET",
        path="/v1/queue",
        access=AccessLevel.ANY,
        summary="List the whole pool's waiting requests in the order of each feature's queue",
        details="`id` is either a client.id or the `id` shown in this list, and leaves sites "
        "out. Requests that wait for `seats`, a `reservation` or a `version` compete for "
        "seats. Those that wait for a `limit`, for `hours` or for their `booking` do not: "
        "they delay nobody, and `usual` and `pace` ignore them. With `sites=true`, a row "
        "from a site has an ID of the form `ID~SITE` and a `server` of the form "
        "SITE/SERVER.",
        handler=lambda server, _, parameters: list_waiting(server, parameters),
        responses={200: QueueList},
        problems={},
        parameters=(
            Parameter("feature", "query", Name, "Filter by feature", "cad"),
            Parameter("id", "query", _ClientId, "Filter by client id", _EXAMPLE_CLIENT_ID),
            Parameter("limit", "query", Limit, "Maximum results; 1,000 by default", "200"),
            SITES,
            USER_FILTER,
            HOST_FILTER,
        ),
    ),
    Route(
        name="serve_first",
        method="POST",
        path="/v1/queue/{id}/first",
        access=AccessLevel.ADMIN,
        summary="Move a waiting client to the front of the queue",
        handler=lambda server, _, parameters: server.admin.queue.move_to_front(parameters["id"]),
        responses={204: None},
        problems={404: (DenialCode.NOT_FOUND,), **NOT_COMMITTED},
        parameters=(
            Parameter("id", "path", _ClientId, "The client's id in the queue", _EXAMPLE_CLIENT_ID),
        ),
    ),
)
