"""Routes that add, remove, rank, drain, reload, restart and stop servers, and read their logs."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any

from msgspec import Meta

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import NOT_COMMITTED
from licraft.core.command_outcomes import DenialCode
from licraft.schema.config_reload import ReloadReport, failed_steps
from licraft.schema.problems import Problem
from licraft.schema.servers import (
    PriorityAnswer,
    PriorityRequest,
    ServerAnswer,
    ServerLog,
    ServerName,
    ServerRequest,
)
from licraft.server.license_server import LicenseServer

_SERVER = Parameter("server", "path", ServerName, "The server's name", "delta")
_MEMBERSHIP_ERRORS = {
    404: (DenialCode.NOT_FOUND,),
    409: (DenialCode.INVALID_REQUEST,),
    **NOT_COMMITTED,
}

_RUNNING_SERVER = Parameter("server", "path", ServerName, "The server's name", "beta")
# Not a Literal, for which openapi-generator emits C code that does not compile for these routes.
_True = Annotated[str, Meta(pattern=r"^true$(?!\n)")]
_ANYWAY = Parameter("anyway", "query", _True, "Proceed even if quorum would be lost", "true")
_REPORT = Parameter("report", "query", _True, "Return the result of each step", "true")
_PROCESS_ERRORS = {404: (DenialCode.NOT_FOUND,), 409: (DenialCode.INVALID_REQUEST,)}


def _build_process_control_route(
    action: str, summary: str, details: str, *more: Parameter
) -> Route:
    return Route(
        name=f"{action}_server",
        method="POST",
        path=f"/v1/servers/{{server}}/{action}",
        access=AccessLevel.ADMIN,
        summary=summary,
        details=details,
        handler=lambda server, _, parameters: server.admin.process_control.send_action(
            parameters["server"], action, anyway="anyway" in parameters
        ),
        responses={204: None},
        problems={**_PROCESS_ERRORS, **NOT_COMMITTED},
        parameters=(_RUNNING_SERVER, *more),
    )


async def _reload_server(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> tuple[int, ReloadReport] | Problem | None:
    """Make a server reload its configuration files.

    If the request has the `report` parameter, respond with the result of each step. Otherwise
    respond with 204 on success, or with 409 if a step failed.
    """
    report = await server.admin.process_control.reload(parameters["server"])
    if isinstance(report, Problem):
        return report
    if "report" in parameters:
        return 200, report
    if failed_steps(report.steps):
        detail = f"{report.server} reloaded only in part: {'; '.join(map(str, report.steps))}"
        return Problem(409, DenialCode.INVALID_REQUEST, detail)
    return None


ROUTES: tuple[Route, ...] = (
    RouteWithBody(
        name="add_server",
        method="POST",
        path="/v1/servers",
        access=AccessLevel.ADMIN,
        summary="Add a server to the pool; it votes once it is running and has caught up",
        details="Returns 403 `limit_reached` if the pool already has nine servers. If the name "
        "was used before, configure the server with the `generation` in the response.",
        handler=lambda server, body, _: server.admin.change_handlers.add_server(body),
        request=ServerRequest,
        responses={200: ServerAnswer},
        problems={
            403: (DenialCode.LIMIT_REACHED,),
            409: (DenialCode.INVALID_REQUEST,),
            **NOT_COMMITTED,
        },
    ),
    Route(
        name="remove_server",
        method="DELETE",
        path="/v1/servers/{server}",
        access=AccessLevel.ADMIN,
        summary="Remove a server; this completes when no client relies on its seats",
        handler=lambda server, _, parameters: server.admin.change_handlers.remove_server(
            parameters["server"]
        ),
        responses={200: ServerAnswer},
        problems=_MEMBERSHIP_ERRORS,
        parameters=(_SERVER,),
    ),
    RouteWithBody(
        name="set_leader_priority",
        method="PUT",
        path="/v1/priority",
        access=AccessLevel.ADMIN,
        summary="Change the leader priority list permanently; idempotent",
        details="Returns 409 for a witness.",
        handler=lambda server, body, _: server.admin.change_handlers.set_leader_priority(
            body.servers
        ),
        request=PriorityRequest,
        responses={200: PriorityAnswer},
        problems=_MEMBERSHIP_ERRORS,
        parameters=(IF_MATCH,),
    ),
    Route(
        name="drain_server",
        method="POST",
        path="/v1/servers/{server}/drain",
        access=AccessLevel.ADMIN,
        summary="Drain a server: move its clients away, and its seats as they become free",
        handler=lambda server, _, parameters: server.admin.change_handlers.drain(
            parameters["server"], on=True
        ),
        responses={200: ServerAnswer},
        problems=_MEMBERSHIP_ERRORS,
        parameters=(_SERVER, IF_MATCH),
    ),
    Route(
        name="undrain_server",
        method="POST",
        path="/v1/servers/{server}/undrain",
        access=AccessLevel.ADMIN,
        summary="Let a drained server grant seats again",
        handler=lambda server, _, parameters: server.admin.change_handlers.drain(
            parameters["server"], on=False
        ),
        responses={200: ServerAnswer},
        problems=_MEMBERSHIP_ERRORS,
        parameters=(_SERVER,),
    ),
    Route(
        name="server_log",
        method="GET",
        path="/v1/servers/{server}/log",
        access=AccessLevel.ADMIN,
        summary="Get the last lines of a server's log",
        details="Returns the last 500 lines.",
        handler=lambda server, _, parameters: server.admin.process_control.read_log(
            parameters["server"]
        ),
        responses={200: ServerLog},
        problems=_PROCESS_ERRORS,
        parameters=(_RUNNING_SERVER,),
    ),
    replace(
        _build_process_control_route(
            "reload",
            "Reload a server's tokens, certificates and licenses",
            "Like SIGHUP. Returns 204, or 409 if a step failed. "
            "With `report=true`, it returns 200.",
            _REPORT,
        ),
        handler=_reload_server,
        responses={204: None, 200: ReloadReport},
    ),
    _build_process_control_route(
        "restart",
        "Restart a server gracefully",
        "Like SIGUSR2. Returns 409 if the server would fail to start again, if it runs with "
        "`--processes`, or if the pool would lose quorum.",
        _ANYWAY,
    ),
    _build_process_control_route(
        "stop",
        "Stop a server gracefully; the API cannot start it again",
        "Like SIGTERM. The responses are the same as for a restart, except that the server does "
        "not check whether it could start again.",
        _ANYWAY,
    ),
)

EXAMPLES: dict[str, Any] = {
    "PriorityRequest": {"servers": ["beta"]},
    "PriorityAnswer": {"leader_priority": ["beta", "alpha"], "index": 812},
    "ReloadReport": {
        "server": "beta",
        "steps": [{"name": "api.tls", "status": "skipped", "detail": "not configured"}],
    },
    "ServerLog": {
        "lines": [{"time": "2026-11-21T12:00:00Z", "level": "info", "text": "connected to beta"}]
    },
}
