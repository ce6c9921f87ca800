"""The calls about the process of a server: its log, and orders to reload, restart or stop."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any

from msgspec import Meta

from licraft.api.access import Access
from licraft.api.call import Call, Parameter
from licraft.core.outcomes import Code
from licraft.monitoring.reload import ReloadReport, failures
from licraft.pool_bodies import ServerLog
from licraft.server.license_server import LicenseServer
from licraft.wire import Problem, ServerName

_SERVER = Parameter("server", "path", ServerName, "The server's name", "beta")
# Not a Literal: of that, openapi-generator makes C that does not compile for these calls.
_True = Annotated[str, Meta(pattern=r"^true$(?!\n)")]
_ANYWAY = Parameter("anyway", "query", _True, "Also without a majority left", "true")
_REPORT = Parameter("report", "query", _True, "Answer with the result of each step", "true")
_NOT_REACHED = {404: (Code.NOT_FOUND,), 409: (Code.INVALID_REQUEST,)}


def _order(order: str, summary: str, *more: Parameter) -> Call:
    return Call(
        name=f"{order}_server",
        method="POST",
        path=f"/v1/servers/{{server}}/{order}",
        access=Access.ADMIN,
        summary=summary,
        ask=lambda server, _, parameters: server.services.order(
            parameters["server"], order, anyway="anyway" in parameters
        ),
        answers={204: None},
        problems={
            **_NOT_REACHED,
            429: (Code.OVERLOADED,),
            503: (Code.NO_QUORUM, Code.DRAINING, Code.OUTCOME_UNKNOWN),
        },
        parameters=(_SERVER, *more),
    )


async def _reload(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> tuple[int, ReloadReport] | Problem | None:
    """Without `report` a reload is 204, as in earlier releases, or 409 if a step failed."""
    report = await server.services.reload(parameters["server"])
    if isinstance(report, Problem):
        return report
    if "report" in parameters:
        return 200, report
    if failures(report.steps):
        detail = f"{report.server} reloaded only in part: {'; '.join(map(str, report.steps))}"
        return Problem(409, Code.INVALID_REQUEST, detail)
    return None


SERVICE_CALLS = (
    Call(
        name="server_log",
        method="GET",
        path="/v1/servers/{server}/log",
        access=Access.ADMIN,
        summary="The last lines of a server's own log",
        ask=lambda server, _, parameters: server.services.log(parameters["server"]),
        answers={200: ServerLog},
        problems=_NOT_REACHED,
        parameters=(_SERVER,),
    ),
    replace(
        _order("reload", "Have a server reread its tokens, certificates and licenses", _REPORT),
        ask=_reload,
        answers={204: None, 200: ReloadReport},
    ),
    _order("restart", "Have a server stop in an orderly way, and start anew", _ANYWAY),
    _order("stop", "Have a server stop in an orderly way; no call starts it again", _ANYWAY),
)

EXAMPLES: dict[str, Any] = {
    "ReloadReport": {
        "server": "beta",
        "steps": [{"name": "api.tls", "status": "skipped", "detail": "not configured"}],
    },
    "ServerLog": {
        "lines": [{"time": "2026-11-21T12:00:00Z", "level": "info", "text": "connected to beta"}]
    },
}
