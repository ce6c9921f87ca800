"""Routes for the event stream, recent denials, failovers, transfers and the audit log."""

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import Parameter, Route
from licraft.api.routes.common import HOST_FILTER, Number, SmallLimit, filter_by_client
from licraft.core.command_outcomes import DenialCode
from licraft.schema.audit import AuditView
from licraft.schema.events import EventList, PoolEvent
from licraft.schema.failovers import FailoverList, TransferList
from licraft.schema.fields import Name
from licraft.server.license_server import LicenseServer

_StreamPosition = Annotated[str, Meta(max_length=1024)]
_EventKinds = Annotated[str, Meta(max_length=1024)]
"""Long enough for a list of every kind."""


def _list_denials(server: LicenseServer, _: None, parameters: Mapping[str, str]) -> EventList:
    found = server.activity.denials.list_recent(
        parameters.get("feature", ""), parameters.get("user", "")
    )
    return EventList(list(filter_by_client(found.events, parameters)))


ROUTES: tuple[Route, ...] = (
    Route(
        name="events",
        method="GET",
        path="/v1/events",
        access=AccessLevel.ANY,
        summary="Stream the whole pool's events as server-sent events, each a `PoolEvent`",
        details="Without the role `reads`, only the events after the request have names.",
        handler=lambda server, _, parameters: server.admin.subscriptions.subscribe(parameters),
        responses={200: PoolEvent},
        problems={429: (DenialCode.OVERLOADED,)},
        parameters=(
            Parameter(
                "Last-Event-ID",
                "header",
                _StreamPosition,
                "Resume after this value of the last `id:` line; by default, start with the next "
                "event",
                "alpha.1797854400.812,beta.1797854400.77,",
            ),
            Parameter("last", "query", SmallLimit, "Start with this many recent events", "50"),
            Parameter("kind", "query", _EventKinds, "Filter by event kinds", "granted,denied"),
            Parameter("feature", "query", Name, "Filter by feature", "cad"),
            Parameter("user", "query", Name, "Filter by user", "ann"),
            Parameter("server", "query", Name, "Filter by server", "alpha"),
        ),
        media_type="text/event-stream",
    ),
    Route(
        name="denials",
        method="GET",
        path="/v1/denials",
        access=AccessLevel.ANY,
        summary="List the whole pool's recent denials with their reasons, newest first",
        details="Without the role `reads`, only the denials of the last 15 minutes have names.",
        handler=_list_denials,
        responses={200: EventList},
        problems={},
        parameters=(
            Parameter("feature", "query", Name, "Filter by feature", "cad"),
            Parameter("user", "query", Name, "Filter by user", "ann"),
            HOST_FILTER,
        ),
    ),
    Route(
        name="failovers",
        method="GET",
        path="/v1/failovers",
        access=AccessLevel.ANY,
        summary="List the pool's failovers, and what became of the checkouts, newest first",
        handler=lambda server, *_: server.admin.failovers.records.list_all(),
        responses={200: FailoverList},
        problems={},
    ),
    Route(
        name="transfers",
        method="GET",
        path="/v1/transfers",
        access=AccessLevel.ANY,
        summary="List the recent transfers of seats between servers, newest first",
        handler=lambda server, *_: server.activity.transfers.list_recent(
            server.clients.responses.unit_of
        ),
        responses={200: TransferList},
        problems={},
    ),
    Route(
        name="audit",
        method="GET",
        path="/v1/audit",
        access=AccessLevel.ADMIN,
        summary="List recent records of the hash-chained audit log",
        details="Returns the last 256 records.",
        handler=lambda server, _, parameters: server.admin.views.list_audit_records(
            int(parameters.get("after", "0"))
        ),
        responses={200: AuditView},
        problems={},
        parameters=(Parameter("after", "query", Number, "Only records after this number", "40"),),
    ),
)

EXAMPLES: dict[str, Any] = {
    "FailoverList": {
        "failovers": [
            {
                "id": "alpha.3",
                "server": "alpha",
                "failed_at": "2026-11-21T09:14:03Z",
                "was_leader": True,
                "leader": "beta",
                "leader_since": "2026-11-21T09:14:04Z",
                **{"checkouts": 42, "moved": 41, "ended": 0, "kept": 0, "expired": 1, "pending": 0},
                "expired_holders": [{"user": "ann", "host": "ws7", "feature": "cad"}],
                "final": True,
                "text": "alpha failed at 2026-11-21 09:14:03 UTC; beta became leader at 09:14:04; "
                "41 of 42 checkouts moved, and 1 expired (ann on ws7)",
            }
        ]
    },
    "TransferList": {
        "transfers": [
            {
                "time": "2026-11-21T12:00:00.125000Z",
                "feature": "cad",
                "count": 4,
                "source": "alpha",
                "target": "beta",
                "reason": "request",
                "why": "requests at beta needed more seats",
                "text": "beta borrowed 4 seats of cad from alpha "
                "(requests at beta needed more seats)",
            }
        ]
    },
}
