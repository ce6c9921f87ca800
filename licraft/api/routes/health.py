"""Routes for liveness probes, readiness probes and Prometheus metrics."""

from msgspec import Struct

from licraft.api.access import AccessLevel
from licraft.api.metrics.server_metrics import render_metrics
from licraft.api.route_declaration import Route
from licraft.schema.servers import Readiness
from licraft.server.license_server import LicenseServer


class Health(Struct):
    """The response of the liveness probe, which shows only that the process is running."""

    alive: bool = True
    """Whether the process is responding."""


def _check_readiness(server: LicenseServer) -> tuple[int, Readiness]:
    readiness = server.admin.views.readiness()
    return (200 if readiness.ready or server.lease.is_last_resort() else 503), readiness


ROUTES: tuple[Route, ...] = (
    Route(
        name="metrics",
        method="GET",
        path="/metrics",
        access=AccessLevel.ANY,
        summary="Get this server's Prometheus metrics",
        handler=lambda server, *_: render_metrics(server),
        responses={200: str},
        problems={},
        media_type="text/plain; version=0.0.4; charset=utf-8",
    ),
    Route(
        name="healthz",
        method="GET",
        path="/healthz",
        access=AccessLevel.OPEN,
        summary="Liveness probe: check that the process is running",
        handler=lambda *_: Health(),
        responses={200: Health},
        problems={},
    ),
    Route(
        name="readyz",
        method="GET",
        path="/readyz",
        access=AccessLevel.OPEN,
        summary="Readiness probe: check that this server holds a lease and may grant seats",
        details="A witness is never ready. A drained server responds with 200, although `ready` is "
        "false, while all servers that are not drained have failed. Monitors must therefore "
        "read `ready`, and not only the status.",
        handler=lambda server, *_: _check_readiness(server),
        responses={200: Readiness, 503: Readiness},
        problems={},
    ),
)
