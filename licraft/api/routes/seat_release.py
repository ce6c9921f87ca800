"""Routes that ask a holder to release seats, or release a user's own seats."""

from collections.abc import Awaitable, Mapping
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import SITES, includes_sites, is_guest
from licraft.core.command_outcomes import DenialCode
from licraft.schema.fields import Name
from licraft.schema.release_own_seats import OwnSeat, OwnSeatList, ReleaseRequest
from licraft.schema.release_requests import Ask, AskList, AskRequest
from licraft.server.admin.company import is_at_site
from licraft.server.consensus.preconditions import parse_if_match
from licraft.server.license_server import LicenseServer


def _list_asks(server: LicenseServer, params: Mapping[str, str]) -> AskList | Awaitable[AskList]:
    feature = params.get("feature", "")
    user = params.get("user", "")
    if includes_sites(server, params):
        return server.admin.company.list_asks(feature, user, is_guest=is_guest())
    return server.admin.release_requests.list_active(feature, user)


ROUTES: tuple[Route, ...] = (
    RouteWithBody(
        name="ask",
        method="POST",
        path="/v1/asks",
        access=AccessLevel.ANY,
        summary="Ask the holder of a checkout to release its seats voluntarily",
        details="The holder receives the request with its next heartbeat, and keeps the seats. "
        "The server does not verify `by`. In 10 minutes, or one `ttl` if that is longer, "
        "each checkout can receive one request, each server accepts 10 per client "
        "address, and the pool accepts 1,000. Further requests get 409 with "
        "`retry_after`. For a checkout at a site, the ID and errors are as for revoking it.",
        handler=lambda server, body, _: (
            server.admin.company.ask_at_site(body)
            if is_at_site(body.checkout)
            else server.admin.release_requests.create(body)
        ),
        request=AskRequest,
        responses={201: Ask},
        problems={
            404: (DenialCode.NOT_FOUND,),
            409: (DenialCode.INVALID_REQUEST,),
            503: (DenialCode.OUTCOME_UNKNOWN,),
        },
    ),
    Route(
        name="asks",
        method="GET",
        path="/v1/asks",
        access=AccessLevel.ANY,
        summary="List the release requests of the last 10 minutes, or one `ttl` if that is longer",
        details="A server forgets its release requests when it restarts. With `sites=true`, a row "
        "from a site has an ID of the form `ID~SITE` and a `server` of the form "
        "SITE/SERVER.",
        handler=lambda server, _, parameters: _list_asks(server, parameters),
        responses={200: AskList},
        problems={},
        parameters=(
            Parameter("feature", "query", Name, "Filter by feature", "cad"),
            Parameter("user", "query", Name, "Filter by the holder's user name", "ann"),
            SITES,
        ),
    ),
    RouteWithBody(
        name="release",
        method="POST",
        path="/v1/releases",
        access=AccessLevel.ANY,
        summary="Release one of your own checkouts, if the policy allows it",
        details="The request is idempotent. The seats become free when the holder has been "
        "notified or its `ttl` has expired. The `cause` of a 403 is no_rule or "
        "other_user, and that of a 409 is shared, `booked`, `offline` or too_many.",
        handler=lambda server, body, parameters: server.admin.self_release.release(
            body, parse_if_match(server.state, parameters.get(IF_MATCH.name, "*")).digest
        ),
        parameters=(IF_MATCH,),
        request=ReleaseRequest,
        responses={202: OwnSeat},
        problems={
            403: (DenialCode.EXCLUDED,),
            404: (DenialCode.NOT_FOUND,),
            409: (DenialCode.INVALID_REQUEST,),
            503: (DenialCode.NO_QUORUM, DenialCode.DRAINING, DenialCode.OUTCOME_UNKNOWN),
        },
    ),
    Route(
        name="own_seats",
        method="GET",
        path="/v1/releases",
        access=AccessLevel.ANY,
        summary="List a user's checkouts, and whether the user may release each one",
        details="Lists up to 1,000 checkouts per server.",
        handler=lambda server, _, parameters: server.admin.self_release.list_own_seats(
            parameters.get("user", ""), parameters.get("feature", "")
        ),
        responses={200: OwnSeatList},
        problems={},
        parameters=(
            Parameter("user", "query", Name, "The user; required", "ann"),
            Parameter("feature", "query", Name, "Filter by feature", "cad"),
        ),
    ),
)

_ASK = {
    "id": "alpha.1797854400.812",
    "time": "2026-11-21T12:00:00.125000Z",
    "checkout": "alpha-1-42",
    "feature": "cad",
    "client": {"id": "c-17", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad"},
    "by": "bob",
    "note": "for an hour, please",
}

_OWN_SEAT = {
    "checkout": "alpha-1-42",
    "feature": "cad",
    "count": 1,
    "client": _ASK["client"],
    "refusal": "",
    "releasing": True,
}

EXAMPLES: dict[str, Any] = {
    "ReleaseRequest": {"checkout": "alpha-1-42", "user": "ann"},
    "OwnSeat": _OWN_SEAT,
    "OwnSeatList": {"seats": [_OWN_SEAT]},
    "AskRequest": {"checkout": "alpha-1-42", "by": "bob", "note": "for an hour, please"},
    "Ask": _ASK,
    "AskList": {"asks": [_ASK]},
}
