"""Routes that preview a change to seats, the queue, named users or servers, and that make it."""

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta
from msgspec.structs import replace

from licraft.api.access import AccessLevel, refuse_helpdesk
from licraft.api.http.encoding import build_response
from licraft.api.http.response import Response
from licraft.api.route_declaration import IF_MATCH, Parameter, Route
from licraft.api.routes.common import NOT_COMMITTED, get_caller
from licraft.core.command_outcomes import DenialCode
from licraft.core.rules.preconditions import digest_facts
from licraft.schema.administrators import HELPDESK
from licraft.schema.changes import ChangePreview, ChangeResult
from licraft.schema.fields import Name
from licraft.schema.problems import Problem
from licraft.server.admin.previews.plans import ChangePlan
from licraft.server.consensus.preconditions import format_etag, parse_if_match
from licraft.server.license_server import LicenseServer

# Not a Literal, for which openapi-generator emits C code that does not compile.
_ACTIONS = "revoke|end-booking|write-off|move-to-front|remove-user|drain|undrain|restart|stop"
_HELPDESK_ACTIONS = (None, "revoke", "move-to-front", "remove-user")
"""None is the preview of a release, which has its own route."""
_Action = Annotated[str, Meta(pattern=rf"^({_ACTIONS})$(?!\n)")]
_Id = Annotated[str, Meta(min_length=1, max_length=256)]
_ACTION = Parameter("action", "path", _Action, f"One of {_ACTIONS.replace('|', ', ')}", "revoke")
_ID = Parameter(
    "id", "query", _Id, "The checkout, job, offline checkout, waiting client, user or server", "a-1"
)
_FEATURE = Parameter("feature", "query", Name, "The feature of a named user or of checkouts", "cad")
_CHECKOUT = Parameter("id", "path", _Id, "The checkout's id", "alpha-1-42")
_REFUSALS = {
    403: (DenialCode.NOT_LICENSED, DenialCode.EXCLUDED),
    404: (DenialCode.NOT_FOUND, DenialCode.UNKNOWN_FEATURE),
    409: (DenialCode.INVALID_REQUEST,),
    **NOT_COMMITTED,
}


async def _plan(server: LicenseServer, given: Mapping[str, str]) -> ChangePlan | Problem:
    seats = server.admin.seat_planner
    servers = server.admin.server_planner
    if get_caller().role == HELPDESK and given.get("action") not in _HELPDESK_ACTIONS:
        return refuse_helpdesk(get_caller())
    if (id := given.get("id")) is None:
        return Problem(400, DenialCode.INVALID_REQUEST, "an `id` is required", field="id")
    match action := given.get("action", "release"):
        case "release":
            return await seats.plan_release(id, given.get("user", ""))
        case "revoke":
            return await seats.plan_revocation(id)
        case "end-booking":
            return seats.plan_booking_end(id)
        case "write-off":
            return seats.plan_write_off(id)
        case "move-to-front":
            return await seats.plan_move_to_front(id)
        case "remove-user":
            return await seats.plan_user_removal(given.get("feature", ""), id)
        case "drain" | "undrain":
            return servers.plan_drain(id, on=action == "drain")
    # Whoever sends the tag of a preview has seen its warning.
    is_confirmed = bool(parse_if_match(server.state, given.get(IF_MATCH.name, "*")).digest)
    return await servers.plan_stop(id, action, anyway=is_confirmed)


async def _preview(
    server: LicenseServer, _: None, given: Mapping[str, str]
) -> Response | ChangePreview | Problem:
    await server.read_barrier.wait()
    user, host, feature = (given.get(name, "") for name in ("user", "host", "feature"))
    if given.get("action") == "revoke" and "id" not in given and (user or host):
        return await server.admin.seat_planner.preview_revocations(user, host, feature)
    seen = server.state.audit.count
    plan = await _plan(server, given)
    if isinstance(plan, Problem):
        return plan
    etag = plan.preview.etag = format_etag(server.state, seen, plan.digest or digest_facts(None))
    return replace(build_response(200, plan.preview), extra=((b"etag", etag.encode()),))


async def _execute(
    server: LicenseServer, _: None, given: Mapping[str, str]
) -> ChangeResult | Problem:
    await server.read_barrier.wait()
    plan = await _plan(server, given)
    if isinstance(plan, Problem):
        return plan
    precondition = parse_if_match(server.state, given.get(IF_MATCH.name, "*"))
    return await plan.execute(server.state, precondition, given["id"])


ROUTES: tuple[Route, ...] = (
    Route(
        name="preview_change",
        method="GET",
        path="/v1/changes/{action}",
        access=AccessLevel.ADMIN,
        summary="Say what a change to seats, the queue, named users or servers would do",
        details="A change that cannot be made has a `refusal`, with status 200. To preview the "
        "revocation of several checkouts, give `user`, `host` or both instead of `id`.",
        handler=_preview,
        responses={200: ChangePreview},
        problems={},
        parameters=(
            _ACTION,
            _ID,
            _FEATURE,
            Parameter("user", "query", Name, "Revoke this user's checkouts", "ann"),
            Parameter("host", "query", Name, "Revoke this host's checkouts", "ws12"),
        ),
    ),
    Route(
        name="make_change",
        method="POST",
        path="/v1/changes/{action}",
        access=AccessLevel.ADMIN,
        summary="Make a change that can be previewed, and say what it did",
        details="A restart or stop that would lose quorum needs the entity tag of its preview.",
        handler=_execute,
        responses={200: ChangeResult},
        problems=_REFUSALS,
        parameters=(_ACTION, _ID, _FEATURE, IF_MATCH),
    ),
    Route(
        name="preview_release",
        method="GET",
        path="/v1/releases/{id}",
        access=AccessLevel.ANY,
        summary="Say what the release of one of your own checkouts would do",
        handler=_preview,
        responses={200: ChangePreview},
        problems={},
        parameters=(_CHECKOUT,),
    ),
    Route(
        name="make_release",
        method="POST",
        path="/v1/releases/{id}",
        access=AccessLevel.ANY,
        summary="Release one of your own checkouts, and say when its seats become free",
        handler=_execute,
        responses={200: ChangeResult},
        problems=_REFUSALS,
        parameters=(
            _CHECKOUT,
            Parameter("user", "query", Name, "The user; required", "ann"),
            IF_MATCH,
        ),
    ),
)

EXAMPLES: dict[str, Any] = {
    "ChangePreview": {
        "title": "Revoke 1 seat of cad from ann?",
        "lines": ["This frees 1 seat of cad."],
        "refusal": "",
        "warning": "",
        "is_loss": True,
        "steps": [],
        "etag": '"3f9c0a7be214-17.5d41402abc4b2a76"',
    },
    "ChangeResult": {"message": "Revoked 1 seat of cad from ann."},
}
