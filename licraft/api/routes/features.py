"""Routes that show features and change how their seats are allocated to servers."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any

from msgspec import Meta

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import (
    FEATURE,
    INDEX,
    NOT_COMMITTED,
    SITES,
    UNAVAILABLE,
    Number,
    includes_sites,
    is_guest,
    wrap_with_log_index_wait,
    wrap_with_site_refresh,
)
from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkout_dry_run import Check
from licraft.schema.features import (
    AllocationsRequest,
    BorrowingRequest,
    DistributionRequest,
    FeatureChanges,
    FeatureList,
    FeatureView,
)
from licraft.schema.fields import JobName, ShortText
from licraft.schema.policies import ReservationList, RuleList
from licraft.schema.problems import Problem
from licraft.server.license_server import LicenseServer

_Options = Annotated[str, Meta(max_length=2600)]
_Seats = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,5}$(?!\n)")]
_ALLOCATION_ERRORS = {
    404: (DenialCode.UNKNOWN_FEATURE, DenialCode.NOT_FOUND),
    409: (DenialCode.EXCEEDS_ENTITLEMENT, DenialCode.INVALID_REQUEST),
    **NOT_COMMITTED,
}
_ALTERNATIVES = Parameter(
    "alternatives", "query", _Options, "Further features, one per line", "cam", is_argument=False
)


async def _check(server: LicenseServer, _: None, given: Mapping[str, str]) -> Check | Problem:
    names = "version user host project app display id options booking alternatives"
    texts = (given.get(name, "") for name in names.split())
    check: Check | Problem = await server.check(given["name"], int(given.get("count", "1")), *texts)
    if isinstance(check, Check) and check.reason == "no_seats" and includes_sites(server, given):
        needs = given.get("version"), given.get("options", "").splitlines()
        await server.admin.company.add_holders(check, *needs, is_guest=is_guest())
    return check


ROUTES: tuple[Route, ...] = (
    Route(
        name="features",
        method="GET",
        path="/v1/features",
        access=AccessLevel.ANY,
        summary="List all features with their allocations and seats in use",
        details="So that you can add features up, a product is listed only if it also has seats "
        "of its own, and only those are counted.",
        handler=wrap_with_site_refresh(
            wrap_with_log_index_wait(lambda server, _: server.admin.views.list_features())
        ),
        responses={200: FeatureList},
        problems={503: (DenialCode.NO_QUORUM,)},
        parameters=(INDEX,),
    ),
    Route(
        name="feature",
        method="GET",
        path="/v1/features/{name}",
        access=AccessLevel.ANY,
        summary="Get one feature with its allocations and seats in use",
        details="This works for products too. If a product has no seats of its own, `in_use` "
        "counts its seats, `deployed` and `free` add the seats that one checkout could "
        "get for the unused units, and `entitled` is what it could get for all units. "
        "Changing such a product's allocation or borrowing returns 409.",
        handler=wrap_with_site_refresh(
            wrap_with_log_index_wait(
                lambda server, parameters: server.admin.views.get_feature(parameters["name"])
            )
        ),
        responses={200: FeatureView},
        problems={404: (DenialCode.UNKNOWN_FEATURE,), 503: (DenialCode.NO_QUORUM,)},
        parameters=(FEATURE, INDEX),
        has_etag=True,
    ),
    Route(
        name="feature_changes",
        method="GET",
        path="/v1/feature-changes",
        access=AccessLevel.ANY,
        summary="List the features that have changed since an earlier response",
        details="The first response, and the first from another server, has all features. The "
        "data is cached for up to 1 s, or until an administrator's change.",
        handler=wrap_with_site_refresh(
            lambda server, _, parameters: server.admin.feature_changes.changes_since(
                parameters.get("since", ""), int(parameters.get("index", "0"))
            )
        ),
        responses={200: FeatureChanges},
        problems={503: (DenialCode.NO_QUORUM,)},
        parameters=(
            Parameter("since", "query", ShortText, "The last `cursor`", "alpha.1797854400.125.17"),
            Parameter("index", "query", Number, "Wait for this log `index` first", "812"),
        ),
    ),
    Route(
        name="rules",
        method="GET",
        path="/v1/features/{name}/rules",
        access=AccessLevel.ANY,
        summary="List the policy rules for a feature, with the seats that they reserve",
        details="The reservations of a product without seats of its own are counted in units.",
        handler=lambda server, _, parameters: server.admin.views.list_rules(parameters["name"]),
        responses={200: RuleList},
        problems={404: (DenialCode.UNKNOWN_FEATURE,)},
        parameters=(FEATURE,),
    ),
    Route(
        name="reservations",
        method="GET",
        path="/v1/reservations",
        access=AccessLevel.ANY,
        summary="List the policy rules that have idle reserved seats, for all features",
        handler=lambda server, *_: server.admin.views.list_reservations(),
        responses={200: ReservationList},
        problems={},
    ),
    Route(
        name="check",
        method="GET",
        path="/v1/features/{name}/check",
        access=AccessLevel.ANY,
        summary="Dry-run a checkout: whether it would succeed, and if not, why and what to do",
        handler=wrap_with_site_refresh(_check),
        responses={200: Check},
        problems=UNAVAILABLE,
        parameters=(
            FEATURE,
            Parameter("count", "query", _Seats, "The number of seats", "1"),
            Parameter("version", "query", ShortText, "The application's version", "2026"),
            Parameter("user", "query", ShortText, "The client's user name", "ann"),
            Parameter("host", "query", ShortText, "The client's host name", "ws12"),
            Parameter("project", "query", ShortText, "The client's project", "bridge"),
            Parameter("app", "query", ShortText, "The application's name", "cad.exe"),
            Parameter("display", "query", ShortText, "The client's display", ":10"),
            Parameter("id", "query", ShortText, "The client id, for seat sharing", "5f0c"),
            Parameter(
                "options",
                "query",
                _Options,
                "Required license options, one per line",
                "edition=pro",
            ),
            Parameter("booking", "query", JobName, "The client's job", "4711", is_argument=False),
            _ALTERNATIVES,
            replace(SITES, is_argument=False),
        ),
    ),
    RouteWithBody(
        name="distribute",
        method="PUT",
        path="/v1/features/{name}/distribution",
        access=AccessLevel.ADMIN,
        summary="Distribute a feature's seats; those in use move when they are checked in",
        handler=lambda server, body, parameters: server.admin.change_handlers.set_distribution(
            parameters["name"], body
        ),
        request=DistributionRequest,
        responses={200: FeatureView},
        problems=_ALLOCATION_ERRORS,
        parameters=(FEATURE, IF_MATCH),
    ),
    RouteWithBody(
        name="add_allocations",
        method="POST",
        path="/v1/features/{name}/allocations",
        access=AccessLevel.ADMIN,
        summary="Return retired seats to service, or retire seats with a negative count",
        handler=lambda server, body, parameters: server.admin.change_handlers.add_or_retire_seats(
            parameters["name"], body
        ),
        request=AllocationsRequest,
        responses={200: FeatureView},
        problems=_ALLOCATION_ERRORS,
        parameters=(FEATURE, IF_MATCH),
    ),
    RouteWithBody(
        name="bound_borrowing",
        method="PUT",
        path="/v1/features/{name}/borrowing",
        access=AccessLevel.ADMIN,
        summary="Configure borrowing for a feature: on or off, threshold, floor and cap",
        handler=lambda server, body, parameters: server.admin.change_handlers.set_borrowing_limits(
            parameters["name"], body
        ),
        request=BorrowingRequest,
        responses={200: FeatureView},
        problems=_ALLOCATION_ERRORS,
        parameters=(FEATURE, IF_MATCH),
    ),
)

EXAMPLES: dict[str, Any] = {
    "ReservationList": {
        "features": {
            "cad": [{"line": 16, "text": "reserve cad for ann: 2", "people": "ann", "idle": 2}]
        }
    },
    "FeatureChanges": {
        "cursor": "alpha.1797854400.125.17",
        "whole": False,
        "features": [],
        "gone": ["mesh"],
        "index": 812,
    },
}
