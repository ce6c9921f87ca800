"""Handles `GET /v1/pool`, redacting the response according to the caller's role."""

from collections.abc import Mapping

from msgspec.structs import replace

from licraft.alerts.alerts import redact_admin_alerts
from licraft.alerts.verdict import judge_pool
from licraft.api.roles import CURRENT_CALLER
from licraft.schema.administrators import ADMINISTERS, READS, Me
from licraft.schema.pool import PoolView
from licraft.server.license_server import LicenseServer


def get_pool_status(server: LicenseServer, _: Mapping[str, str]) -> PoolView:
    """Return the pool's status, as the caller is allowed to see it.

    Alerts about weak secrets are shown only to administrators, including read-only ones.
    """
    caller = CURRENT_CALLER.get()
    view = server.admin.views.pool_status()
    is_trusted = isinstance(caller, Me) and caller.role in (ADMINISTERS, READS)
    view = view if is_trusted else redact_admin_alerts(view)
    return replace(view, health=judge_pool(view))
