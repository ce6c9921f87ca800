"""Routes for personal access tokens and the caller's identity."""

from typing import Any

from msgspec import UNSET

from licraft.api.access import AccessLevel
from licraft.api.roles import CURRENT_CALLER
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import NOT_COMMITTED, get_caller
from licraft.core.command_outcomes import DenialCode
from licraft.schema.administrators import (
    ADMINISTERS,
    GUEST,
    MAX_SIGNED_IN_TOKEN_S,
    AdministratorList,
    AdministratorName,
    AdministratorRequest,
    AdministratorToken,
    Me,
)
from licraft.schema.problems import Problem
from licraft.server.license_server import LicenseServer


def _describe_caller(server: LicenseServer) -> Me | Problem:
    if isinstance(refused := CURRENT_CALLER.get(), Problem):
        return refused
    caller = get_caller()
    sees = caller.role != GUEST or server.state.public
    contact = server.state.contact_for("")
    return Me(caller.role, caller.name, sees, caller.sees_names, contact, caller.subject or UNSET)


def _add_token(server: LicenseServer, request: AdministratorRequest, _: object) -> object:
    """Create a token that is no stronger than its creator, and ends when their access would."""
    caller = get_caller()
    if not caller.subject:
        return server.admin.administrators.add(request, caller.expires_s)
    is_own = request.name == caller.name
    if caller.role != ADMINISTERS and not (is_own and request.role == caller.role):
        detail = f"{caller.name} may create only a token for {caller.name}, with role {caller.role}"
        return Problem(403, DenialCode.NOT_AUTHORIZED, detail)
    latest_s = server.clock.wall() + MAX_SIGNED_IN_TOKEN_S
    return server.admin.administrators.add(request, latest_s, caller.subject if is_own else "")


ROUTES: tuple[Route, ...] = (
    Route(
        name="me",
        method="GET",
        path="/v1/me",
        access=AccessLevel.OPEN,
        summary="Get the caller's role and name, or what a guest may see",
        details="Returns 401 for an invalid token.",
        handler=lambda server, *_: _describe_caller(server),
        responses={200: Me},
        problems={401: (DenialCode.NOT_AUTHORIZED,)},
    ),
    Route(
        name="administrators",
        method="GET",
        path="/v1/administrators",
        access=AccessLevel.ADMIN,
        summary="List the people who have personal access tokens",
        handler=lambda server, *_: server.admin.administrators.list_administrators(),
        responses={200: AdministratorList},
        problems={},
        has_etag=True,
    ),
    RouteWithBody(
        name="add_administrator",
        method="POST",
        path="/v1/administrators",
        access=AccessLevel.ADMIN,
        summary="Create a personal access token",
        details="Returns 409 if the name has a token that has not expired, or if 200 do. Names "
        "are case-insensitive and have at most 64 characters. They may contain spaces, "
        "but no slashes, parentheses or leading period. The token cannot outlive the caller's "
        "own. Anyone who has signed in at the identity provider can create one with their own "
        "name and role, which replaces their earlier one. Their tokens last at most 30 days.",
        handler=_add_token,
        request=AdministratorRequest,
        responses={201: AdministratorToken},
        problems={409: (DenialCode.INVALID_REQUEST,), **NOT_COMMITTED},
        parameters=(IF_MATCH,),
    ),
    Route(
        name="remove_administrator",
        method="DELETE",
        path="/v1/administrators/{name}",
        access=AccessLevel.ADMIN,
        summary="Revoke a personal access token",
        handler=lambda server, _, parameters: server.admin.administrators.remove(
            parameters["name"]
        ),
        responses={204: None},
        problems={404: (DenialCode.NOT_FOUND,), **NOT_COMMITTED},
        parameters=(
            Parameter("name", "path", AdministratorName, "The administrator's name", "erika"),
            IF_MATCH,
        ),
    ),
)

EXAMPLES: dict[str, Any] = {
    "Me": {"role": "reads", "name": "erika", "sees": True, "sees_names": True, "contact": ""},
    "AdministratorRequest": {"name": "erika", "role": "administers"},
    "AdministratorToken": {"name": "erika", "role": "administers", "token": "TOKEN"},
    "AdministratorList": {
        "administrators": [{"name": "erika", "role": "reads", "since": "2026-11-21T12:00:00Z"}]
    },
}
