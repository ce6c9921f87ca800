"""Selects the function that handles client heartbeats.

Extra checks, such as those needed while the server is draining, are added to that function only
while they apply, so that normal heartbeats stay fast.
"""

from __future__ import annotations

from collections.abc import Awaitable

from licraft.schema.checkouts import HeartbeatRequest
from licraft.server.admin.changes.release_requests import HeartbeatHandler, ReleaseRequests
from licraft.server.checkout.heartbeat import HeartbeatsResult
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.draining import ServerDrainer
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.grants import GrantManager

_Result = HeartbeatsResult | Awaitable[HeartbeatsResult]


class HeartbeatHandlerSelector:
    """Wraps the normal heartbeat handler while a special case applies.

    The special cases are a drain, an expired license, and requests that a holder release its seats.
    """

    def __init__(
        self,
        lease: ServerLease,
        grants: GrantManager,
        license_manager: LicenseManager,
        renew: HeartbeatHandler,
        drainer: ServerDrainer,
        release_requests: ReleaseRequests,
    ) -> None:
        self._lease = lease
        self._grants = grants
        self._license_manager = license_manager
        self._renew = renew
        self._drainer = drainer
        self._release_requests = release_requests

    def select_handler(self) -> HeartbeatHandler:
        """Return the function that handles heartbeats until the next tick."""
        if self._lease.draining:
            return self._release_requests.wrap_heartbeat_handler(self._handle_while_draining)
        if self._license_manager.expiry.is_any_grace_ending():
            return self._release_requests.wrap_heartbeat_handler(self._handle_after_expiry)
        return self._release_requests.wrap_heartbeat_handler(self._renew)

    def _handle_while_draining(self, request: HeartbeatRequest) -> _Result:
        refusal = self._drainer.redirect_heartbeat(request.tokens)
        if refusal is not None:
            return refusal.status, refusal
        return self._handle_after_expiry(request)

    def _handle_after_expiry(self, request: HeartbeatRequest) -> _Result:
        """Renew checkouts, but warn before the end of a grace period, and refuse after it."""
        return self._license_manager.expiry.reject_expired_in_heartbeat(
            request, self._grants.token_issuer, self._renew
        )
