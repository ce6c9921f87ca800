"""Routes that book seats for batch jobs."""

from collections.abc import Mapping
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.http.list_encoding import encode_rows
from licraft.api.route_declaration import Parameter, Route, RouteWithBody
from licraft.api.routes.common import (
    HOST_FILTER,
    UNAVAILABLE_OR_UNKNOWN,
    USER_FILTER,
    after_catching_up,
    filter_by_client,
)
from licraft.core.command_outcomes import DenialCode
from licraft.schema.bookings import (
    BookingChange,
    BookingEnd,
    BookingList,
    BookingRequest,
    BookingView,
)
from licraft.schema.fields import JobName
from licraft.server.license_server import LicenseServer

_ID = Parameter("id", "path", JobName, "The job's id", "4711")


async def _list_bookings(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> BookingList:
    await server.read_barrier.wait()
    rows = filter_by_client(server.clients.bookings.iter_bookings(), parameters)
    return BookingList(await encode_rows(rows))


ROUTES: tuple[Route, ...] = (
    RouteWithBody(
        name="book",
        method="POST",
        path="/v1/bookings",
        access=AccessLevel.ANY,
        summary="Book seats of several features for a job, all or nothing",
        details="Returns 201, or 200 for a repeated request. Repeating it with different "
        "`seconds` extends or shortens the booking. Returns 400 if the job has already "
        "booked different seats, or if `from` is in the year 9000 or later.",
        handler=lambda server, body, _: after_catching_up(server, lambda: server.book(body)),
        request=BookingRequest,
        responses={201: BookingView, 200: BookingView},
        problems={
            403: (DenialCode.NOT_LICENSED, DenialCode.LIMIT_REACHED, DenialCode.EXCLUDED),
            404: (DenialCode.UNKNOWN_FEATURE,),
            409: (DenialCode.NO_SEATS,),
            **UNAVAILABLE_OR_UNKNOWN,
        },
    ),
    Route(
        name="bookings",
        method="GET",
        path="/v1/bookings",
        access=AccessLevel.ANY,
        summary="List all bookings, the earliest to expire first",
        handler=_list_bookings,
        responses={200: BookingList},
        problems={},
        parameters=(USER_FILTER, HOST_FILTER),
    ),
    RouteWithBody(
        name="change_booking",
        method="POST",
        path="/v1/bookings/{id}/change",
        access=AccessLevel.ANY,
        summary="Change the seat counts or the end time of a booking",
        details="client.user must match the booking's user. Returns 409 and changes nothing if "
        "too few seats are free, or if the job is using more seats than the new count.",
        handler=lambda server, body, parameters: after_catching_up(
            server, lambda: server.change_booking(parameters["id"], body)
        ),
        request=BookingChange,
        responses={200: BookingView},
        problems={
            403: (
                DenialCode.NOT_AUTHORIZED,
                DenialCode.NOT_LICENSED,
                DenialCode.LIMIT_REACHED,
                DenialCode.EXCLUDED,
            ),
            404: (DenialCode.NOT_FOUND, DenialCode.UNKNOWN_FEATURE),
            409: (DenialCode.NO_SEATS,),
            **UNAVAILABLE_OR_UNKNOWN,
        },
        parameters=(_ID,),
    ),
    RouteWithBody(
        name="end_own_booking",
        method="POST",
        path="/v1/bookings/{id}/end",
        access=AccessLevel.ANY,
        summary="End your own booking and free its seats; idempotent, on any server",
        details="Returns 403 unless client.user matches the booking's user.",
        handler=lambda server, body, parameters: after_catching_up(
            server, lambda: server.clients.bookings.end_as_owner(parameters["id"], body)
        ),
        request=BookingEnd,
        responses={204: None},
        problems={403: (DenialCode.NOT_AUTHORIZED,), **UNAVAILABLE_OR_UNKNOWN},
        parameters=(_ID,),
    ),
    Route(
        name="end_booking",
        method="DELETE",
        path="/v1/bookings/{id}",
        access=AccessLevel.ADMIN,
        summary="End any user's booking and free its seats; idempotent",
        handler=lambda server, _, parameters: server.clients.bookings.end(parameters["id"]),
        responses={204: None},
        problems=UNAVAILABLE_OR_UNKNOWN,
        parameters=(_ID,),
    ),
)

_CLIENT = {"user": "ann", "host": "login1", "app": "licraft"}
_BOOKING = {
    "id": "4711",
    "state": "booked",
    "features": [{"name": "cad", "count": 2, "used": 1}, {"name": "sim", "count": 1, "used": 0}],
    "client": _CLIENT,
    "until": "2026-12-24T11:00:00Z",
    "from": None,
}

EXAMPLES: dict[str, Any] = {
    "BookingRequest": {
        "id": "4711",
        "features": {"cad": 2, "sim": 1},
        "seconds": 7200.0,
        "client": _CLIENT,
    },
    "BookingChange": {
        "features": {"cad": 3},
        "until": "2026-12-24T13:00:00Z",
        "client": _CLIENT,
    },
    "BookingEnd": {"client": _CLIENT},
    "BookingView": _BOOKING,
    "BookingList": {"bookings": [_BOOKING]},
}
