"""Routes that check seats out, renew them, check them in, list them and revoke them."""

from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Annotated

from msgspec import UNSET, Meta

from licraft.api.access import AccessLevel
from licraft.api.http.list_encoding import encode_rows
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import (
    HOST_FILTER,
    NOT_COMMITTED,
    SITES,
    UNAVAILABLE,
    SmallLimit,
    after_catching_up,
    includes_sites,
    is_guest,
)
from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import (
    Authorization,
    AuthorizationList,
    CheckinAnswer,
    CheckinRequest,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
)
from licraft.schema.fields import Name, ShortText
from licraft.schema.problems import PREFER_REFERRAL, Problem
from licraft.server.admin.company import is_at_site
from licraft.server.license_server import LicenseServer
from licraft.server.sites.operations import ListHolders

_Seconds = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,6}$(?!\n)")]
_PageCursor = Annotated[str, Meta(pattern=r"^[0-9]{1,12}(\.[0-9]{1,20})?$(?!\n)")]
_CheckoutId = Annotated[str, Meta(min_length=1, max_length=256)]
_PREFER = Parameter(
    "Prefer",
    "header",
    str,
    'with "referral", a site denies at once, instead of waiting, what its parent pool may grant',
    PREFER_REFERRAL,
    is_argument=False,  # In Java and C, one more argument would break every call of `checkout`.
)


def _check_out(server: LicenseServer, body: CheckoutRequest, params: Mapping[str, str]) -> object:
    if body.booking or body.feature in server.license_manager.terms.leveled_choices:
        return after_catching_up(server, partial(_check_out_now, server, body, params))
    return _check_out_now(server, body, params) if params else server.checkout(body)


def _check_out_now(
    server: LicenseServer, body: CheckoutRequest, params: Mapping[str, str]
) -> object:
    if params and not body.booking:
        return server.clients.referrals.apply_preference(server.checkout, body, params["Prefer"])
    return server.checkout(body)


def _check_out_all(
    server: LicenseServer, body: CheckoutsRequest, params: Mapping[str, str]
) -> object:
    if body.booking or not server.license_manager.terms.leveled_choices.isdisjoint(body.features):
        return after_catching_up(server, partial(_check_out_all_now, server, body, params))
    return _check_out_all_now(server, body, params)


def _check_out_all_now(
    server: LicenseServer, body: CheckoutsRequest, params: Mapping[str, str]
) -> object:
    if params and not body.booking:
        return server.clients.referrals.apply_preference(
            server.checkout_all, body, params["Prefer"]
        )
    return server.checkout_all(body)


def list_checkouts(
    server: LicenseServer, params: Mapping[str, str]
) -> Awaitable[AuthorizationList | Problem]:
    """List the checkouts that the query parameters select."""
    feature = params.get("feature")
    user = params.get("user")
    at = params.get("server")
    search = params.get("search", "")
    limit = int(params.get("limit", "0"))
    silent_s = int(params.get("silent", "0"))
    from_s = float(params.get("from", "0"))
    host = params.get("host", "")
    if includes_sites(server, params):
        query = ListHolders(
            feature or "", user or "", search, limit, silent_s, from_s, host or UNSET
        )
        return server.admin.company.list_checkouts(query, at or "", is_guest=is_guest())
    return server.admin.views.list_checkouts(
        feature, user, at, search, limit, silent_s, from_s, host
    )


async def _encode_checkouts_in_batches(
    pending: Awaitable[AuthorizationList | Problem],
) -> AuthorizationList | Problem:
    """Encode a long list of checkouts in batches, so that other requests run in between."""
    found = await pending
    if isinstance(found, AuthorizationList):
        found.authorizations = await encode_rows(found.authorizations)
    return found


CLIENT_ROUTES: tuple[Route, ...] = (
    RouteWithBody(
        name="checkout",
        method="POST",
        path="/v1/authorizations",
        access=AccessLevel.ANY,
        summary="Check out seats of a feature, optionally waiting for them",
        details="Returns 201, or 200 for a repeated request. A waiting request with "
        "`alternatives` is served by whichever feature becomes available first.",
        handler=_check_out,
        parameters=(_PREFER,),
        request=CheckoutRequest,
        responses={201: Authorization, 200: Authorization},
        problems={
            403: (DenialCode.NOT_LICENSED, DenialCode.LIMIT_REACHED, DenialCode.EXCLUDED),
            404: (DenialCode.UNKNOWN_FEATURE,),
            409: (DenialCode.NO_SEATS, DenialCode.SUPERSEDED),
            **UNAVAILABLE,
        },
    ),
    RouteWithBody(
        name="checkout_all",
        method="POST",
        path="/v1/checkouts",
        access=AccessLevel.ANY,
        summary="Check out seats of several features, all or nothing",
        details="Takes 1 to 100 features, in order of name. `version` and `options` apply to all "
        "of them, and an error refers to the first that is denied. Each checkout has its own "
        "token, and its ID is the request's `id` followed by .1, .2 and so on.",
        handler=_check_out_all,
        parameters=(_PREFER,),
        request=CheckoutsRequest,
        responses={201: CheckoutsAnswer, 200: CheckoutsAnswer},
        problems={
            403: (DenialCode.NOT_LICENSED, DenialCode.LIMIT_REACHED, DenialCode.EXCLUDED),
            404: (DenialCode.UNKNOWN_FEATURE,),
            409: (DenialCode.NO_SEATS, DenialCode.SUPERSEDED),
            **UNAVAILABLE,
        },
    ),
    RouteWithBody(
        name="heartbeat",
        method="POST",
        path="/v1/heartbeats",
        access=AccessLevel.ANY,
        summary="Renew a client's checkouts",
        details="After an error, assume no renewal: send the same tokens to the next server.",
        handler=lambda server, body, _: server.heartbeat(body),
        request=HeartbeatRequest,
        responses={200: HeartbeatAnswer},
        problems=UNAVAILABLE,
    ),
    RouteWithBody(
        name="checkin",
        method="POST",
        path="/v1/checkins",
        access=AccessLevel.ANY,
        summary="Check seats in; idempotent, on any server",
        handler=lambda server, body, _: server.checkin(body),
        request=CheckinRequest,
        responses={200: CheckinAnswer},
        problems=UNAVAILABLE,
    ),
)
"""The routes on the hot path of licensed applications."""

ROUTES: tuple[Route, ...] = (
    *CLIENT_ROUTES,
    Route(
        name="list_authorizations",
        method="GET",
        path="/v1/authorizations",
        access=AccessLevel.ANY,
        summary="List the online checkouts of the whole pool",
        details="At most 10,000 checkouts are listed. The next page repeats the last entries of "
        "the previous one, so remove duplicates by `id`. The charge of a leveled group is "
        "split among its checkouts. With `sites=true`, a row from a site has an ID of the "
        "form `ID~SITE` and a `server` of the form SITE/SERVER. The `server` filter "
        "then also accepts a site's name.",
        handler=lambda server, _, parameters: _encode_checkouts_in_batches(
            list_checkouts(server, parameters)
        ),
        responses={200: AuthorizationList},
        problems={
            404: (DenialCode.NOT_FOUND,),
            503: (DenialCode.NO_QUORUM, DenialCode.OUTCOME_UNKNOWN),
        },
        parameters=(
            Parameter("feature", "query", Name, "Filter by feature", "cad"),
            Parameter("user", "query", Name, "Filter by user", "ann"),
            Parameter("server", "query", Name, "Filter by granting server", "alpha"),
            Parameter("search", "query", ShortText, "Substring of user, host or app", "ws1"),
            Parameter("limit", "query", SmallLimit, "Maximum results, oldest first", "200"),
            Parameter(
                "silent",
                "query",
                _Seconds,
                "Only checkouts without a heartbeat for this many seconds",
                "45",
            ),
            Parameter(
                "from", "query", _PageCursor, "The `next` of the previous page", "1797854400.125"
            ),
            SITES,
            HOST_FILTER,
        ),
    ),
    Route(
        name="remove_authorization",
        method="DELETE",
        path="/v1/authorizations/{id}",
        access=AccessLevel.ADMIN,
        summary="Revoke a checkout, regardless of which server granted it",
        details="Accepts the ID of a checkout at a site. If the site cannot be reached, the "
        "`cause` is site_unreached, with status 409 if nothing was done, or 503 "
        "`outcome_unknown` if the site may still act.",
        handler=lambda server, _, parameters: (
            server.admin.company.revoke_at_site(parameters["id"])
            if is_at_site(parameters["id"])
            else server.admin.change_handlers.revoke_checkout(parameters["id"])
        ),
        responses={204: None},
        problems={
            404: (DenialCode.NOT_FOUND,),
            409: (DenialCode.INVALID_REQUEST,),
            **NOT_COMMITTED,
        },
        parameters=(
            Parameter("id", "path", _CheckoutId, "The checkout's id", "alpha-1-42"),
            IF_MATCH,
        ),
    ),
)
