"""The table of all calls of the HTTP API: the request, the callers and the answers of each.

To add a call, add it here, and give `LicenseServer` the method that answers it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from inspect import isawaitable
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from licraft.api.access import Access
from licraft.api.administrator_calls import ADMINISTRATOR_CALLS
from licraft.api.booking_calls import BOOKING_CALLS
from licraft.api.call import Ask, Call, Parameter
from licraft.api.desk_calls import DESK_CALLS
from licraft.api.long_lists import encode_rows
from licraft.api.metrics import metrics_text
from licraft.api.offline_calls import OFFLINE_CALLS
from licraft.api.pool_calls import POOL_CALLS
from licraft.api.pool_view import pool_view
from licraft.api.queue_calls import QUEUE_CALLS
from licraft.api.report_calls import REPORT_CALLS
from licraft.api.service_calls import SERVICE_CALLS
from licraft.api.watchers import watch_events
from licraft.core.outcomes import Code
from licraft.monitoring.check import Check
from licraft.monitoring.events import EventList, PoolEvent
from licraft.monitoring.history import History
from licraft.monitoring.license_preview import LicensePreview
from licraft.monitoring.rules import RuleList
from licraft.server.license_server import LicenseServer
from licraft.wire import (
    AllocationsRequest,
    AuditView,
    Authorization,
    AuthorizationList,
    BorrowingRequest,
    CheckinAnswer,
    CheckinRequest,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    CodeRequest,
    DistributionRequest,
    FeatureList,
    FeatureView,
    HeartbeatAnswer,
    HeartbeatRequest,
    Installed,
    LeaderAnswer,
    LeaderRequest,
    LicenseDocument,
    Name,
    PolicyDocument,
    PolicyInstalled,
    PolicyRequest,
    PoolView,
    Problem,
    Readiness,
    ServerAnswer,
    ServerName,
    ServerRequest,
    ShortText,
)


class Health(Struct):
    """`GET /healthz`: the process answers; it need not hold its lease."""

    alive: bool = True


def _when_reached(view: Callable[[LicenseServer, Mapping[str, str]], Any]) -> Ask:
    """Show a view once the server has applied the log up to the parameter `index`, if given."""

    async def later(server: LicenseServer, parameters: Mapping[str, str]) -> Any:
        if (problem := await server.reached(int(parameters["index"]))) is not None:
            return problem
        found = view(server, parameters)
        return await found if isawaitable(found) else found

    def ask(server: LicenseServer, _: None, parameters: Mapping[str, str]) -> Any | Awaitable[Any]:
        return later(server, parameters) if "index" in parameters else view(server, parameters)

    return ask


async def _in_turns(
    asked: Awaitable[AuthorizationList | Problem],
) -> AuthorizationList | Problem:
    """Encode a long list some lines at a time: meanwhile others have their turn."""
    found = await asked
    if isinstance(found, AuthorizationList):
        found.authorizations = await encode_rows(found.authorizations)
    return found


def _readiness(server: LicenseServer) -> tuple[int, Readiness]:
    readiness = server.readiness()
    return (200 if readiness.ready else 503), readiness


_Number = Annotated[str, Meta(pattern=r"^[0-9]{1,15}$(?!\n)")]
_Hours = Annotated[str, Meta(pattern=r"^([1-9]|1[0-9]|2[0-4])$(?!\n)")]
_Seats = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,5}$(?!\n)")]
_Seconds = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,6}$(?!\n)")]
_Most = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,3}$(?!\n)")]
_Next = Annotated[str, Meta(pattern=r"^[0-9]{1,12}(\.[0-9]{1,20})?$(?!\n)")]
_Place = Annotated[str, Meta(max_length=1024)]
_Time = Annotated[str, Meta(pattern=r"^[0-9]{4}-[0-9]{2}-[0-9]{2}(T[0-9:.]{5,15}Z)?$(?!\n)")]
_CheckoutId = Annotated[str, Meta(min_length=1, max_length=256)]

_FEATURE = Parameter("name", "path", Name, "The feature's name", "cad")
_SERVER = Parameter("server", "path", ServerName, "The server's name", "delta")
_INDEX = Parameter(
    "index",
    "query",
    _Number,
    "Answer once the log is applied here up to this `index` of a change's answer; 503 `no_quorum`"
    " if it is not within five seconds",
    "812",
)

_ALONE = Parameter(
    "alone",
    "query",
    Literal["true"],
    "Remove the codes of all other vendors, too",
    "true",
)

_SENT_ELSEWHERE = {
    429: (Code.OVERLOADED,),
    503: (Code.NO_QUORUM, Code.RECOVERING, Code.DRAINING),
}
_NOT_COMMITTED = {
    429: (Code.OVERLOADED,),
    503: (Code.NO_QUORUM, Code.DRAINING, Code.OUTCOME_UNKNOWN),
}
_NOT_SHARED = {
    404: (Code.UNKNOWN_FEATURE, Code.NOT_FOUND),
    409: (Code.EXCEEDS_ENTITLEMENT, Code.INVALID_REQUEST),
    **_NOT_COMMITTED,
}
_NOT_INSTALLED = {409: (Code.STALE_SEQUENCE,), 422: (Code.INVALID_LICENSE,), **_NOT_COMMITTED}
_NOT_CHANGED = {404: (Code.NOT_FOUND,), 409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED}

CLIENT_CALLS = (
    Call(
        name="checkout",
        method="POST",
        path="/v1/authorizations",
        access=Access.ANY,
        summary="Check out seats of a feature, waiting for them if asked to",
        ask=lambda server, body, _: server.checkout(body),
        request=CheckoutRequest,
        answers={201: Authorization, 200: Authorization},
        problems={
            403: (Code.NOT_LICENSED, Code.LIMIT_REACHED, Code.EXCLUDED),
            404: (Code.UNKNOWN_FEATURE,),
            409: (Code.NO_SEATS,),
            **_SENT_ELSEWHERE,
        },
    ),
    Call(
        name="checkout_all",
        method="POST",
        path="/v1/checkouts",
        access=Access.ANY,
        summary="Check out seats of several features, all of them or none",
        ask=lambda server, body, _: server.checkout_all(body),
        request=CheckoutsRequest,
        answers={201: CheckoutsAnswer, 200: CheckoutsAnswer},
        problems={
            403: (Code.NOT_LICENSED, Code.LIMIT_REACHED, Code.EXCLUDED),
            404: (Code.UNKNOWN_FEATURE,),
            409: (Code.NO_SEATS,),
            **_SENT_ELSEWHERE,
        },
    ),
    Call(
        name="heartbeat",
        method="POST",
        path="/v1/heartbeats",
        access=Access.ANY,
        summary="Renew everything that a client holds",
        ask=lambda server, body, _: server.heartbeat(body),
        request=HeartbeatRequest,
        answers={200: HeartbeatAnswer},
        problems=_SENT_ELSEWHERE,
    ),
    Call(
        name="checkin",
        method="POST",
        path="/v1/checkins",
        access=Access.ANY,
        summary="Give seats back; safe to repeat, at any server",
        ask=lambda server, body, _: server.checkin(body),
        request=CheckinRequest,
        answers={200: CheckinAnswer},
        problems=_SENT_ELSEWHERE,
    ),
)

_VIEWS = (
    Call(
        name="pool",
        method="GET",
        path="/v1/pool",
        access=Access.ANY,
        summary="The pool as this server sees it",
        ask=_when_reached(pool_view),
        answers={200: PoolView},
        problems={503: (Code.NO_QUORUM,)},
        parameters=(_INDEX,),
    ),
    Call(
        name="features",
        method="GET",
        path="/v1/features",
        access=Access.ANY,
        summary="Every feature, with its allocations and the seats in use",
        ask=_when_reached(lambda server, _: server.features()),
        answers={200: FeatureList},
        problems={503: (Code.NO_QUORUM,)},
        parameters=(_INDEX,),
    ),
    Call(
        name="feature",
        method="GET",
        path="/v1/features/{name}",
        access=Access.ANY,
        summary="One feature, with its allocations and the seats in use",
        ask=_when_reached(lambda server, parameters: server.feature(parameters["name"])),
        answers={200: FeatureView},
        problems={404: (Code.UNKNOWN_FEATURE,), 503: (Code.NO_QUORUM,)},
        parameters=(_FEATURE, _INDEX),
    ),
    Call(
        name="rules",
        method="GET",
        path="/v1/features/{name}/rules",
        access=Access.ANY,
        summary="The rules of the policy that concern a feature, with the seats that they keep",
        ask=lambda server, _, parameters: server.rules(parameters["name"]),
        answers={200: RuleList},
        problems={404: (Code.UNKNOWN_FEATURE,)},
        parameters=(_FEATURE,),
    ),
    Call(
        name="list_authorizations",
        method="GET",
        path="/v1/authorizations",
        access=Access.ANY,
        summary="List the checkouts of the whole pool",
        ask=lambda server, _, parameters: _in_turns(
            server.authorizations(
                parameters.get("feature"),
                parameters.get("user"),
                parameters.get("server"),
                parameters.get("search", ""),
                int(parameters.get("limit", "0")),
                int(parameters.get("silent", "0")),
                float(parameters.get("from", "0")),
            )
        ),
        answers={200: AuthorizationList},
        problems={404: (Code.NOT_FOUND,), 503: (Code.NO_QUORUM, Code.OUTCOME_UNKNOWN)},
        parameters=(
            Parameter("feature", "query", Name, "Only of this feature", "cad"),
            Parameter("user", "query", Name, "Only of this user", "ann"),
            Parameter("server", "query", Name, "Only granted by this server", "alpha"),
            Parameter("search", "query", ShortText, "Only with this in user, host or app", "ws1"),
            Parameter("limit", "query", _Most, "At most so many, the longest held first", "200"),
            Parameter("silent", "query", _Seconds, "Only if not heard for so many seconds", "45"),
            Parameter("from", "query", _Next, "The `next` of the last answer", "1797854400.125"),
        ),
    ),
    Call(
        name="license",
        method="GET",
        path="/v1/license",
        access=Access.ANY,
        summary="The installed license file",
        ask=_when_reached(lambda server, _: server.license()),
        answers={200: LicenseDocument},
        problems={503: (Code.NO_QUORUM,)},
        parameters=(_INDEX,),
    ),
    Call(
        name="policy",
        method="GET",
        path="/v1/policy",
        access=Access.ANY,
        summary="The rules that say who may use which features",
        ask=_when_reached(lambda server, _: server.policy()),
        answers={200: PolicyDocument},
        problems={503: (Code.NO_QUORUM,)},
        parameters=(_INDEX,),
    ),
    Call(
        name="audit",
        method="GET",
        path="/v1/audit",
        access=Access.ADMIN,
        summary="The last changes by administrators, each record chained to the one before",
        ask=lambda server, _, parameters: server.audit(int(parameters.get("after", "0"))),
        answers={200: AuditView},
        problems={},
        parameters=(Parameter("after", "query", _Number, "Only records after this number", "40"),),
    ),
    Call(
        name="events",
        method="GET",
        path="/v1/events",
        access=Access.ANY,
        summary="What happens in the whole pool, as server-sent events, each a `PoolEvent`",
        ask=watch_events,
        answers={200: PoolEvent},
        problems={429: (Code.OVERLOADED,)},
        parameters=(
            Parameter(
                "Last-Event-ID",
                "header",
                _Place,
                "Begin after the stream's last `id:` line; without it, with the next event",
                "alpha.1797854400.812,beta.1797854400.77,",
            ),
            Parameter("last", "query", _Most, "Begin with so many of the latest ones", "50"),
            Parameter("kind", "query", ShortText, "Only these kinds", "granted,denied"),
            Parameter("feature", "query", Name, "Only of this feature", "cad"),
            Parameter("user", "query", Name, "Only of this user", "ann"),
            Parameter("server", "query", Name, "Only from this server", "alpha"),
        ),
        media="text/event-stream",
    ),
    Call(
        name="history",
        method="GET",
        path="/v1/history",
        access=Access.ANY,
        summary="How much of each feature was in use in the last hours",
        ask=lambda server, _, parameters: server.history(float(parameters.get("hours", "24"))),
        answers={200: History},
        problems={},
        parameters=(Parameter("hours", "query", _Hours, "How many hours, at most 24", "8"),),
    ),
    Call(
        name="check",
        method="GET",
        path="/v1/features/{name}/check",
        access=Access.ANY,
        summary="Whether a checkout would be granted now, and if not, why and what would help",
        ask=lambda server, _, parameters: server.check(
            parameters["name"],
            int(parameters.get("count", "1")),
            parameters.get("version", ""),
            parameters.get("user", ""),
            parameters.get("host", ""),
            *(parameters.get(name, "") for name in ("project", "app", "display", "id")),
        ),
        answers={200: Check},
        problems=_SENT_ELSEWHERE,
        parameters=(
            _FEATURE,
            Parameter("count", "query", _Seats, "How many seats", "1"),
            Parameter("version", "query", ShortText, "For this version", "2026"),
            Parameter("user", "query", ShortText, "For this user", "ann"),
            Parameter("host", "query", ShortText, "For this machine", "ws12"),
            Parameter("project", "query", ShortText, "For this project", "bridge"),
            Parameter("app", "query", ShortText, "For this program", "cad.exe"),
            Parameter("display", "query", ShortText, "For this display", ":10"),
            Parameter("id", "query", ShortText, "For this client id, to share a seat", "5f0c"),
        ),
    ),
    Call(
        name="usage",
        method="GET",
        path="/v1/usage",
        access=Access.ADMIN,
        summary="The usage log of the whole pool: a `PoolEvent` a line",
        ask=lambda server, _, parameters: server.usage(
            parameters.get("from", ""), parameters.get("to", "")
        ),
        answers={200: PoolEvent},
        problems={},
        parameters=(
            Parameter("from", "query", _Time, "Events from this time on", "2026-11-01"),
            Parameter("to", "query", _Time, "Events before this time", "2026-12-01"),
        ),
        media="application/x-ndjson",
    ),
    Call(
        name="metrics",
        method="GET",
        path="/metrics",
        access=Access.ANY,
        summary="The figures of this server for Prometheus",
        ask=lambda server, *_: metrics_text(server),
        answers={200: str},
        problems={},
        media="text/plain; version=0.0.4; charset=utf-8",
    ),
    Call(
        name="denials",
        method="GET",
        path="/v1/denials",
        access=Access.ANY,
        summary="The latest denials of the whole pool, each with its reason, the newest first",
        ask=lambda server, _, parameters: server.latest_denials(
            parameters.get("feature", ""), parameters.get("user", "")
        ),
        answers={200: EventList},
        problems={},
        parameters=(
            Parameter("feature", "query", Name, "Only of this feature", "cad"),
            Parameter("user", "query", Name, "Only of this user", "ann"),
        ),
    ),
    Call(
        name="healthz",
        method="GET",
        path="/healthz",
        access=Access.OPEN,
        summary="Whether the process is alive",
        ask=lambda *_: Health(),
        answers={200: Health},
        problems={},
    ),
    Call(
        name="readyz",
        method="GET",
        path="/readyz",
        access=Access.OPEN,
        summary="Whether this server holds its lease and may grant",
        ask=lambda server, *_: _readiness(server),
        answers={200: Readiness, 503: Readiness},
        problems={},
    ),
)

_CHANGES = (
    Call(
        name="remove_authorization",
        method="DELETE",
        path="/v1/authorizations/{id}",
        access=Access.ADMIN,
        summary="End a checkout, whichever server granted it",
        ask=lambda server, _, parameters: server.remove_authorization(parameters["id"]),
        answers={204: None},
        problems={404: (Code.NOT_FOUND,), **_NOT_COMMITTED},
        parameters=(Parameter("id", "path", _CheckoutId, "The checkout's id", "alpha-1-42"),),
    ),
    Call(
        name="install_license",
        method="PUT",
        path="/v1/license",
        access=Access.ADMIN,
        summary="Install a license file with a greater sequence number",
        ask=lambda server, text, parameters: server.install_license(text, "alone" in parameters),
        request=str,
        answers={200: Installed},
        problems=_NOT_INSTALLED,
        parameters=(_ALONE,),
    ),
    Call(
        name="preview_license",
        method="POST",
        path="/v1/license/preview",
        access=Access.ADMIN,
        summary="Which features a license file, or license codes, would give fewer seats",
        ask=lambda server, text, parameters: server.preview_license(text, "alone" in parameters),
        request=str,
        answers={200: LicensePreview},
        problems={409: (Code.STALE_SEQUENCE,), 422: (Code.INVALID_LICENSE,)},
        parameters=(_ALONE,),
    ),
    Call(
        name="add_code",
        method="POST",
        path="/v1/license/codes",
        access=Access.ADMIN,
        summary="Add a license code to the license file; safe to repeat",
        ask=lambda server, body, _: server.add_code(body),
        request=CodeRequest,
        answers={200: Installed},
        problems=_NOT_INSTALLED,
    ),
    Call(
        name="install_policy",
        method="PUT",
        path="/v1/policy",
        access=Access.ADMIN,
        summary="Install the rules that say who may use which features",
        ask=lambda server, body, _: server.install_policy(body),
        request=PolicyRequest,
        answers={200: PolicyInstalled},
        problems={409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
    ),
    Call(
        name="distribute",
        method="PUT",
        path="/v1/features/{name}/distribution",
        access=Access.ADMIN,
        summary="Share a feature's seats out: unused ones at once, the rest as they come back",
        ask=lambda server, body, parameters: server.distribute(parameters["name"], body),
        request=DistributionRequest,
        answers={200: FeatureView},
        problems=_NOT_SHARED,
        parameters=(_FEATURE,),
    ),
    Call(
        name="add_allocations",
        method="POST",
        path="/v1/features/{name}/allocations",
        access=Access.ADMIN,
        summary="Put retired seats into service again, or with a negative count retire some",
        ask=lambda server, body, parameters: server.add_allocations(parameters["name"], body),
        request=AllocationsRequest,
        answers={200: FeatureView},
        problems=_NOT_SHARED,
        parameters=(_FEATURE,),
    ),
    Call(
        name="bound_borrowing",
        method="PUT",
        path="/v1/features/{name}/borrowing",
        access=Access.ADMIN,
        summary="Limit the borrowing of a feature: on or off, threshold, floor, cap",
        ask=lambda server, body, parameters: server.bound_borrowing(parameters["name"], body),
        request=BorrowingRequest,
        answers={200: FeatureView},
        problems=_NOT_SHARED,
        parameters=(_FEATURE,),
    ),
    Call(
        name="lead",
        method="POST",
        path="/v1/leader",
        access=Access.ADMIN,
        summary="Hand leadership to another server",
        ask=lambda server, body, _: server.lead(body.server),
        request=LeaderRequest,
        answers={200: LeaderAnswer},
        problems={404: (Code.NOT_FOUND,), **_NOT_COMMITTED},
    ),
    Call(
        name="add_server",
        method="POST",
        path="/v1/servers",
        access=Access.ADMIN,
        summary="Let a server join the pool; it counts once it runs and has the log",
        ask=lambda server, body, _: server.add_server(body),
        request=ServerRequest,
        answers={200: ServerAnswer},
        problems={403: (Code.LIMIT_REACHED,), 409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
    ),
    Call(
        name="remove_server",
        method="DELETE",
        path="/v1/servers/{server}",
        access=Access.ADMIN,
        summary="Remove a server from the pool; it is gone when no client relies on its seats",
        ask=lambda server, _, parameters: server.remove_server(parameters["server"]),
        answers={200: ServerAnswer},
        problems=_NOT_CHANGED,
        parameters=(_SERVER,),
    ),
    Call(
        name="drain_server",
        method="POST",
        path="/v1/servers/{server}/drain",
        access=Access.ADMIN,
        summary="Have a server give its seats and clients to the others, as they come free",
        ask=lambda server, _, parameters: server.drain(parameters["server"], on=True),
        answers={200: ServerAnswer},
        problems=_NOT_CHANGED,
        parameters=(_SERVER,),
    ),
    Call(
        name="undrain_server",
        method="POST",
        path="/v1/servers/{server}/undrain",
        access=Access.ADMIN,
        summary="Have a server that was drained grant seats again",
        ask=lambda server, _, parameters: server.drain(parameters["server"], on=False),
        answers={200: ServerAnswer},
        problems=_NOT_CHANGED,
        parameters=(_SERVER,),
    ),
)

_OTHERS = (*OFFLINE_CALLS, *BOOKING_CALLS, *QUEUE_CALLS, *DESK_CALLS, *POOL_CALLS, *REPORT_CALLS)
CALLS = (*CLIENT_CALLS, *_OTHERS, *_VIEWS, *_CHANGES, *ADMINISTRATOR_CALLS, *SERVICE_CALLS)
