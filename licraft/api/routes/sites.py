"""Routes that manage sites, and those that a site's leader calls at its parent."""

from collections.abc import Mapping
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import (
    INDEX,
    NOT_COMMITTED,
    UNAVAILABLE,
    Flag,
    wrap_with_log_index_wait,
    wrap_with_site_refresh,
)
from licraft.core.command_outcomes import DenialCode
from licraft.schema.site_status import ParentView, SiteList, SiteView
from licraft.schema.sites import (
    SiteChange,
    SiteFile,
    SiteMessage,
    SiteName,
    SiteReply,
    SiteSettings,
    SiteWriteOff,
)
from licraft.server.license_server import LicenseServer

SITE = Parameter("name", "path", SiteName, "The site's name", "lyon")
_EXCEPTIONS = Parameter(
    "exceptions",
    "query",
    Flag,
    "`true` adds `exceptions`, the ways in which the site differs from this pool",
    "true",
)
_REFUSED = {409: (DenialCode.INVALID_REQUEST,), **NOT_COMMITTED}
_UNKNOWN_OR_REFUSED = {404: (DenialCode.NOT_FOUND,), **_REFUSED}
_BEHIND = {503: (DenialCode.NO_QUORUM,)}
SITE_PROBLEMS = {
    403: (DenialCode.NOT_AUTHORIZED,),
    409: (DenialCode.STALE_SEQUENCE, DenialCode.SUPERSEDED),
    **UNAVAILABLE,
}


def _get_site(server: LicenseServer, parameters: Mapping[str, str]) -> Any:
    views = server.admin.site_views
    name = parameters["name"]
    if parameters.get("exceptions") == "true":
        return views.get_site_with_exceptions(name)
    return views.get_site(name)


ROUTES: tuple[Route, ...] = (
    Route(
        name="sites",
        method="GET",
        path="/v1/sites",
        access=AccessLevel.ANY,
        summary="List the sites and their seats, and what cannot be used at sites",
        details="The first 100 policy rules that cannot be used at sites are listed.",
        handler=wrap_with_site_refresh(
            wrap_with_log_index_wait(lambda server, _: server.admin.site_views.list_sites())
        ),
        responses={200: SiteList},
        problems=_BEHIND,
        parameters=(INDEX,),
        has_etag=True,
    ),
    Route(
        name="site",
        method="GET",
        path="/v1/sites/{name}",
        access=AccessLevel.ANY,
        summary="Get a site's state, seats and limits",
        handler=wrap_with_site_refresh(wrap_with_log_index_wait(_get_site)),
        responses={200: SiteView},
        problems={404: (DenialCode.NOT_FOUND,), **_BEHIND},
        parameters=(SITE, INDEX, _EXCEPTIONS),
        has_etag=True,
    ),
    Route(
        name="parent",
        method="GET",
        path="/v1/parent",
        access=AccessLevel.ANY,
        summary="Get this site's connection to its parent pool, and its leased seats",
        details="Pools that are not sites return 404. In the states lease_ended, "
        "clock_unknown (the server cannot tell how old the lease is) and leaving, the "
        "site grants no seats. In `revoked` and `superseded` (another pool is this site), "
        "its seats last until the lease ends. In left, it has returned all seats and "
        "uploaded its usage.",
        handler=wrap_with_log_index_wait(lambda server, _: server.admin.site_views.get_parent()),
        responses={200: ParentView},
        problems={404: (DenialCode.NOT_FOUND,), **_BEHIND},
        parameters=(INDEX,),
    ),
    RouteWithBody(
        name="add_site",
        method="POST",
        path="/v1/sites/{name}",
        access=AccessLevel.ADMIN,
        summary="Add a site, and return its credential",
        details="For a revoked site, this creates a new credential. The credential cannot be read "
        "again.",
        handler=lambda server, body, parameters: server.admin.sites.add(parameters["name"], body),
        request=SiteSettings,
        responses={201: SiteFile},
        problems=_REFUSED,
        parameters=(SITE, IF_MATCH),
    ),
    RouteWithBody(
        name="set_site_limits",
        method="PUT",
        path="/v1/sites/{name}/limits",
        access=AccessLevel.ADMIN,
        summary="Change a site's floors, caps and lease times",
        handler=lambda server, body, parameters: server.admin.sites.set_limits(
            parameters["name"], body
        ),
        request=SiteSettings,
        responses={200: SiteChange},
        problems=_UNKNOWN_OR_REFUSED,
        parameters=(SITE, IF_MATCH),
    ),
    Route(
        name="revoke_site",
        method="DELETE",
        path="/v1/sites/{name}/credential",
        access=AccessLevel.ADMIN,
        summary="Revoke a site's credential",
        details="The seats come back when their lease ends.",
        handler=lambda server, _, parameters: server.admin.sites.revoke(parameters["name"]),
        responses={200: SiteChange},
        problems=_UNKNOWN_OR_REFUSED,
        parameters=(SITE, IF_MATCH),
    ),
    RouteWithBody(
        name="write_off_site",
        method="POST",
        path="/v1/sites/{name}/write-off",
        access=AccessLevel.ADMIN,
        summary="Free the seats of a lost site, which could use them until its lease ends",
        details="Seats whose vendor forbids write-offs are not freed.",
        handler=lambda server, body, parameters: server.admin.sites.write_off(
            parameters["name"], body
        ),
        request=SiteWriteOff,
        responses={200: SiteChange},
        problems=_UNKNOWN_OR_REFUSED,
        parameters=(SITE, IF_MATCH),
    ),
    Route(
        name="remove_site",
        method="DELETE",
        path="/v1/sites/{name}",
        access=AccessLevel.ADMIN,
        summary="Remove a site that holds no seats",
        handler=lambda server, _, parameters: server.admin.sites.remove(parameters["name"]),
        responses={200: SiteChange},
        problems=_UNKNOWN_OR_REFUSED,
        parameters=(SITE, IF_MATCH),
    ),
    RouteWithBody(
        name="join_parent",
        method="PUT",
        path="/v1/parent",
        access=AccessLevel.ADMIN,
        summary="Make this pool a site of a parent pool",
        details="The body is the response to adding the site, and may have other `urls`, a `ca` "
        "and a `proxy`. Send it again to change how the site reaches its parent.",
        handler=lambda server, body, _: server.admin.sites.join(body),
        request=SiteFile,
        responses={200: SiteChange},
        problems=_REFUSED,
    ),
    Route(
        name="leave_parent",
        method="DELETE",
        path="/v1/parent",
        access=AccessLevel.ADMIN,
        summary="Stop granting seats at this site, and return them to its parent",
        handler=lambda server, *_: server.admin.sites.leave(),
        responses={200: SiteChange},
        problems=_REFUSED,
    ),
    RouteWithBody(
        name="site_lease",
        method="POST",
        path="/v1/site/lease",
        access=AccessLevel.OPEN,
        summary="Renew a site's lease. Only sites call this",
        details="The signatures take the place of an access token. A bad signature or a revoked "
        "credential gets 403, a replay gets 409 `stale_sequence`, and a site that sends "
        "too much gets 429.",
        handler=lambda server, body, _: server.sites.serve_lease(body),
        request=SiteMessage,
        responses={200: SiteReply},
        problems=SITE_PROBLEMS,
    ),
    RouteWithBody(
        name="site_watch",
        method="POST",
        path="/v1/site/watch",
        access=AccessLevel.OPEN,
        summary="Wait for news for a site. Only sites call this",
        details="This is a long poll for recalls.",
        handler=lambda server, body, _: server.sites.serve_watch(body),
        request=SiteMessage,
        responses={200: SiteReply},
        problems=SITE_PROBLEMS,
    ),
    RouteWithBody(
        name="site_result",
        method="POST",
        path="/v1/site/result",
        access=AccessLevel.OPEN,
        summary="Return the result of the parent's call to a site. Only sites call this",
        details="A result that is late, repeated or too large is acknowledged and ignored.",
        handler=lambda server, body, _: server.sites.serve_result(body),
        request=SiteMessage,
        responses={200: SiteReply},
        problems=SITE_PROBLEMS,
    ),
    RouteWithBody(
        name="site_usage",
        method="POST",
        path="/v1/site/usage",
        access=AccessLevel.OPEN,
        summary="Upload a part of a site's usage log. Only sites call this",
        details="A part that is malformed, or has more than 256 KiB of events, gets 400. A server "
        "that is busy with other uploads, or short of disk space, responds with 429.",
        handler=lambda server, body, _: server.sites.serve_usage(body),
        request=SiteMessage,
        responses={200: SiteReply},
        problems=SITE_PROBLEMS,
    ),
)

_KEY = "k" * 43
_SIGNATURE = "s" * 86
_LEASE = {
    "state": "connected",
    "last_contact": "2026-11-21T12:00:00Z",
    "features": [
        {
            "feature": "cad",
            "leased": 25,
            "in_use": 18,
            "until": "2026-11-24T12:00:00Z",
            "ends_in": 259180,
            "floor": 5,
            "cap": 50,
            "lease": 259200,
        }
    ],
    "defaults": {"lease": 259200},
    "limits": {"cad": {"floor": 5, "cap": 50}},
}
_RESTRICTIONS = [{"feature": "cam", "reason": "its named users are counted by the parent pool"}]
EXAMPLES: dict[str, Any] = {
    "SiteView": {"name": "lyon", **_LEASE},
    "SiteList": {
        "sites": [{"name": "lyon", **_LEASE}],
        "restrictions": _RESTRICTIONS,
        "index": 812,
    },
    "ParentView": {
        "site": "lyon",
        "parent": "acme",
        "error": "",
        "urls": ["https://alpha:7700"],
        "proxy": "",
        **_LEASE,
        "restrictions": _RESTRICTIONS,
        "index": 97,
    },
    "SiteSettings": {"defaults": {"lease": 259200}, "features": {"cad": {"floor": 5, "cap": 50}}},
    "SiteFile": {
        "site": "lyon",
        "parent": "acme",
        "parent_key": _KEY,
        "credential": "5e" * 32,
        "urls": ["https://alpha:7700"],
    },
    "SiteWriteOff": {"earlier": False},
    "SiteChange": {"site": "lyon", "index": 812, "freed": 0},
    "SiteMessage": {
        "site": "lyon",
        "key": _KEY,
        "certificate": _SIGNATURE,
        "body": "{}",
        "signature": _SIGNATURE,
    },
    "SiteReply": {"body": "{}", "signature": _SIGNATURE},
}
