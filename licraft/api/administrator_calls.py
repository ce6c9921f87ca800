"""The calls about administrators who have tokens of their own, and about the caller."""

from __future__ import annotations

from typing import Any

from licraft.api.access import Access
from licraft.api.call import Call, Parameter
from licraft.api.roles import ME
from licraft.core.outcomes import Code
from licraft.monitoring.administrators import (
    AdministratorList,
    AdministratorName,
    AdministratorRequest,
    AdministratorToken,
    Me,
)

_NOT_COMMITTED = {
    429: (Code.OVERLOADED,),
    503: (Code.NO_QUORUM, Code.DRAINING, Code.OUTCOME_UNKNOWN),
}

ADMINISTRATOR_CALLS = (
    Call(
        name="me",
        method="GET",
        path="/v1/me",
        access=Access.OPEN,
        summary="Who the caller is by its token, or what it may see without one",
        ask=lambda *_: ME.get(),
        answers={200: Me},
        problems={401: (Code.NOT_AUTHORIZED,)},
    ),
    Call(
        name="administrators",
        method="GET",
        path="/v1/administrators",
        access=Access.ADMIN,
        summary="The people who have tokens of their own",
        ask=lambda server, *_: server.administrators.listed(),
        answers={200: AdministratorList},
        problems={},
    ),
    Call(
        name="add_administrator",
        method="POST",
        path="/v1/administrators",
        access=Access.ADMIN,
        summary="Make a token for a person who reads or administers",
        ask=lambda server, body, _: server.administrators.add(body),
        request=AdministratorRequest,
        answers={201: AdministratorToken},
        problems={409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
    ),
    Call(
        name="remove_administrator",
        method="DELETE",
        path="/v1/administrators/{name}",
        access=Access.ADMIN,
        summary="Withdraw a person's token",
        ask=lambda server, _, parameters: server.administrators.remove(parameters["name"]),
        answers={204: None},
        problems={404: (Code.NOT_FOUND,), **_NOT_COMMITTED},
        parameters=(Parameter("name", "path", AdministratorName, "The person's name", "erika"),),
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
