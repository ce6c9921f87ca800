"""Routes for offline checkouts."""

from collections.abc import Mapping
from itertools import islice
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.http.list_encoding import encode_rows
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import (
    HOST_FILTER,
    NOT_COMMITTED,
    UNAVAILABLE_OR_UNKNOWN,
    USER_FILTER,
    Limit,
    after_catching_up,
    filter_by_client,
)
from licraft.core.command_outcomes import DenialCode
from licraft.schema.fields import RequestId
from licraft.schema.offline import (
    OfflineList,
    OfflineRenewal,
    OfflineRequest,
    OfflineReturn,
    OfflineSeat,
)
from licraft.server.license_server import LicenseServer

_ID = Parameter("id", "path", RequestId, "The id of the offline checkout", "k3m97qpx")
_FORBIDDEN_CODES = (DenialCode.NOT_LICENSED, DenialCode.LIMIT_REACHED, DenialCode.EXCLUDED)


async def _list_offline_seats(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> OfflineList:
    await server.read_barrier.wait()
    rows = filter_by_client(server.clients.offline.iter_seats(), parameters)
    limit = parameters.get("limit")
    seats = await encode_rows(islice(rows, int(limit) if limit else None))
    return OfflineList(seats, truncated=next(rows, None) is not None)


ROUTES: tuple[Route, ...] = (
    RouteWithBody(
        name="take_offline",
        method="POST",
        path="/v1/offline",
        access=AccessLevel.ANY,
        summary="Check out seats for offline use",
        details="Returns 201, or 200 for a repeated request.",
        handler=lambda server, body, _: after_catching_up(
            server, lambda: server.take_offline(body)
        ),
        request=OfflineRequest,
        responses={201: OfflineSeat, 200: OfflineSeat},
        problems={
            403: _FORBIDDEN_CODES,
            404: (DenialCode.UNKNOWN_FEATURE,),
            409: (DenialCode.NO_SEATS,),
            **UNAVAILABLE_OR_UNKNOWN,
        },
    ),
    RouteWithBody(
        name="renew_offline",
        method="POST",
        path="/v1/offline/{id}/renewal",
        access=AccessLevel.ANY,
        summary="Extend an offline checkout",
        details="The default duration is 7 days. A longer duration than the rules allow is "
        "shortened.",
        handler=lambda server, body, parameters: server.renew_offline(parameters["id"], body),
        request=OfflineRenewal,
        responses={200: OfflineSeat},
        problems={
            403: _FORBIDDEN_CODES,
            404: (DenialCode.NOT_FOUND,),
            409: (DenialCode.REMOVED,),
            **UNAVAILABLE_OR_UNKNOWN,
        },
        parameters=(_ID,),
    ),
    RouteWithBody(
        name="return_offline",
        method="POST",
        path="/v1/offline/{id}/return",
        access=AccessLevel.ANY,
        summary="Check in offline seats early; idempotent, on any server",
        details="Returns 404 if the key is wrong. After 503 `outcome_unknown`, do not use the "
        "seats again, and repeat the request.",
        handler=lambda server, body, parameters: server.clients.offline.check_in(
            parameters["id"], body
        ),
        request=OfflineReturn,
        responses={204: None},
        problems={
            404: (DenialCode.NOT_FOUND,),
            **UNAVAILABLE_OR_UNKNOWN,
        },
        parameters=(_ID,),
    ),
    Route(
        name="offline",
        method="GET",
        path="/v1/offline",
        access=AccessLevel.ANY,
        summary="List the offline checkouts, the earliest to expire first",
        handler=_list_offline_seats,
        responses={200: OfflineList},
        problems={},
        parameters=(
            Parameter("limit", "query", Limit, "Maximum number of results", "100"),
            USER_FILTER,
            HOST_FILTER,
        ),
    ),
    Route(
        name="write_off",
        method="DELETE",
        path="/v1/offline/{id}",
        access=AccessLevel.ADMIN,
        summary="Free a lost machine's offline seats, although it can use them until expiry",
        details="Returns 403 if the seats have a proof from a code that forbids write-offs.",
        handler=lambda server, _, parameters: server.admin.change_handlers.write_off_offline_seats(
            parameters["id"]
        ),
        responses={204: None},
        problems={403: (DenialCode.NOT_LICENSED,), 404: (DenialCode.NOT_FOUND,), **NOT_COMMITTED},
        parameters=(_ID, IF_MATCH),
    ),
)

_SEAT = {
    "id": "k3m97qpx",
    "feature": "cad",
    "count": 1,
    "until": "2026-12-30T12:00:00Z",
}
_MACHINE = ["8f14e4", "c9f0f8", "45c48c"]
_KEY = "mzxw6ytboi2dknrt"

EXAMPLES: dict[str, Any] = {
    "OfflineRequest": {
        "feature": "cad",
        "id": "k3m97qpx",
        "machine": _MACHINE,
        "seconds": 604800.0,
        "client": {"user": "ann", "host": "lap7", "app": "cad.exe"},
    },
    "OfflineRenewal": {"key": _KEY, "machine": _MACHINE, "seconds": 604800.0},
    "OfflineReturn": {"key": _KEY},
    "OfflineSeat": {**_SEAT, "ticket": "OFF1.eyJpZCI6Imxh.c2lnbmF0dXJl"},
    "OfflineList": {
        "seats": [
            {
                **_SEAT,
                "client": {"user": "ann", "host": "lap7", "app": "cad"},
                "since": "2026-12-23T12:00:00Z",
            }
        ]
    },
}
