"""Routes that list, assign and remove the named users of a feature.

The user is named in the body, because a client may have claimed a name that cannot be in a path.
"""

from collections.abc import Mapping
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Route, RouteWithBody
from licraft.api.routes.common import (
    FEATURE,
    INDEX,
    NOT_COMMITTED,
    get_caller,
    wrap_with_log_index_wait,
)
from licraft.core.command_outcomes import DenialCode
from licraft.errors import TextError
from licraft.schema.administrators import HELPDESK
from licraft.schema.named_users import (
    HIDDEN_TIME,
    NamedUserChange,
    NamedUserRequest,
    NamedUsersView,
    UserList,
    UserListText,
)
from licraft.schema.problems import Problem
from licraft.server.license_server import LicenseServer
from licraft.util.user_lists import parse_typed_users


async def _list_users(server: LicenseServer, given: Mapping[str, str]) -> NamedUsersView | Problem:
    """List named users. Callers who may not see past use get no time that reveals a first use."""
    caller = get_caller()
    view = await server.admin.named_users.list_users(given["name"])
    if isinstance(view, Problem) or caller.sees_history:
        return view
    for user in filter(lambda each: each.first_used_at, view.users):
        user.first_used_at = user.reassignable_at = HIDDEN_TIME
        if user.assigned_by == "first_use":
            user.assigned_at = HIDDEN_TIME
        if user.free_at and caller.role != HELPDESK:  # It has to know when it can reassign a place.
            user.free_at = HIDDEN_TIME
    return view


def _parse_users(text: str) -> UserList | Problem:
    try:
        return UserList(parse_typed_users(text))
    except TextError as error:
        return Problem(409, DenialCode.INVALID_REQUEST, str(error))


ROUTES: tuple[Route, ...] = (
    Route(
        name="named_users",
        method="GET",
        path="/v1/features/{name}/named-users",
        access=AccessLevel.ANY,
        summary="List the named users of a feature",
        details="Without the role `reads`, times that reveal a first use are the word hidden.",
        handler=wrap_with_log_index_wait(_list_users),
        responses={200: NamedUsersView},
        problems={404: (DenialCode.UNKNOWN_FEATURE,), 503: (DenialCode.NO_QUORUM,)},
        parameters=(FEATURE, INDEX),
    ),
    RouteWithBody(
        name="add_named_user",
        method="POST",
        path="/v1/features/{name}/named-users",
        access=AccessLevel.ADMIN,
        summary="Assign a named user, or undo the user's removal",
        details="Returns 403 `limit_reached` if no place is free, 409 if the feature has no named "
        "users, and 400 for a `user` that looks like several names and is not listed.",
        handler=lambda server, body, parameters: server.admin.named_users.assign(
            parameters["name"], body
        ),
        request=NamedUserRequest,
        responses={200: NamedUserChange},
        problems={
            403: (DenialCode.LIMIT_REACHED,),
            404: (DenialCode.UNKNOWN_FEATURE,),
            409: (DenialCode.INVALID_REQUEST,),
            **NOT_COMMITTED,
        },
        parameters=(FEATURE,),
    ),
    RouteWithBody(
        name="remove_named_user",
        method="POST",
        path="/v1/features/{name}/named-users/remove",
        access=AccessLevel.ADMIN,
        summary="Remove a named user, and end the user's online checkouts",
        details="Returns 404 if the user is not listed, and 409 if the feature has no named users.",
        handler=lambda server, body, parameters: server.admin.named_users.remove(
            parameters["name"], body
        ),
        request=NamedUserRequest,
        responses={200: NamedUserChange},
        problems={
            404: (DenialCode.UNKNOWN_FEATURE, DenialCode.NOT_FOUND),
            409: (DenialCode.INVALID_REQUEST,),
            **NOT_COMMITTED,
        },
        parameters=(FEATURE, IF_MATCH),
    ),
    RouteWithBody(
        name="parse_user_list",
        method="POST",
        path="/v1/named-users/parse",
        access=AccessLevel.ADMIN,
        summary="Find the user names in a list or spreadsheet, without assigning them",
        details="Returns 409 with the line that is ambiguous.",
        handler=lambda _server, body, _: _parse_users(body.text),
        request=UserListText,
        responses={200: UserList},
        problems={409: (DenialCode.INVALID_REQUEST,)},
    ),
)

_LIST = {"feature": "cad", "limit": 10, "assigned": 1, "index": 812}
EXAMPLES: dict[str, Any] = {
    "UserListText": {"text": "ann; bob"},
    "UserList": {"users": ["ann", "bob"]},
    "NamedUserRequest": {"user": "ann"},
    "NamedUserChange": {**_LIST, "user": "ann", "status": "active", "free_at": None},
    "NamedUsersView": {
        **_LIST,
        "reassign_after": 86400,
        "users": [
            {
                "user": "ann",
                "status": "active",
                "assigned_by": "first_use",
                "assigned_at": "2026-11-21T12:00:00Z",
                "first_used_at": "2026-11-21T12:00:00Z",
                "reassignable_at": "2026-11-22T12:00:00Z",
                "free_at": None,
                "in_use": 1,
            }
        ],
    },
}
