"""Routes for the pool as a whole: its status, settings, clock and leader."""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from licraft.alerts.alerts import redact_admin_alerts
from licraft.alerts.verdict import judge_pool
from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Route, RouteWithBody
from licraft.api.routes.common import INDEX, NOT_COMMITTED, get_caller, wrap_with_log_index_wait
from licraft.core.command_outcomes import DenialCode
from licraft.schema.pool import PoolSettings, PoolView
from licraft.schema.servers import ClockAnswer, LeaderAnswer, LeaderRequest
from licraft.server.license_server import LicenseServer


def get_pool_status(server: LicenseServer, _: Mapping[str, str]) -> PoolView:
    """Return the pool's status, as the caller is allowed to see it.

    Alerts about weak secrets are shown only to administrators, including read-only ones.
    """
    view = server.admin.shared_status.get()
    view = view if get_caller().sees_history else redact_admin_alerts(view)
    return replace(view, health=judge_pool(view))


ROUTES: tuple[Route, ...] = (
    Route(
        name="pool",
        method="GET",
        path="/v1/pool",
        access=AccessLevel.ANY,
        summary="Get the pool's status as this server sees it",
        handler=wrap_with_log_index_wait(get_pool_status),
        responses={200: PoolView},
        problems={503: (DenialCode.NO_QUORUM,)},
        parameters=(INDEX,),
        has_etag=True,
    ),
    RouteWithBody(
        name="set_pool",
        method="PUT",
        path="/v1/pool",
        access=AccessLevel.ADMIN,
        summary="Set the ttl, grace, name, contacts, guest access or notifications; idempotent",
        handler=lambda server, body, _: server.admin.change_handlers.update_pool_settings(body),
        request=PoolSettings,
        responses={200: PoolView},
        problems={
            404: (DenialCode.UNKNOWN_FEATURE,),
            409: (DenialCode.INVALID_REQUEST,),
            **NOT_COMMITTED,
        },
        parameters=(IF_MATCH,),
    ),
    Route(
        name="set_clock",
        method="POST",
        path="/v1/clock",
        access=AccessLevel.ADMIN,
        summary="Set the pool clock back to this server's time",
        handler=lambda server, body, _: server.admin.change_handlers.reset_pool_clock(),
        responses={200: ClockAnswer},
        problems=NOT_COMMITTED,
    ),
    RouteWithBody(
        name="lead",
        method="POST",
        path="/v1/leader",
        access=AccessLevel.ADMIN,
        summary="Transfer leadership to another server",
        details="Returns 409 for a witness.",
        handler=lambda server, body, _: server.admin.change_handlers.set_leader(body.server),
        request=LeaderRequest,
        responses={200: LeaderAnswer},
        problems={404: (DenialCode.NOT_FOUND,), **NOT_COMMITTED},
    ),
)

EXAMPLES: dict[str, Any] = {
    "PoolSettings": {"ttl": 600.0, "shown_as": "Acme Robotics"},
}
