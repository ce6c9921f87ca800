"""Selects the function that handles client heartbeats.

Extra checks, such as those needed while the server is draining, are added to that function only
while they apply, so that normal heartbeats stay fast.
"""

from collections.abc import Awaitable
from dataclasses import dataclass

from licraft.schema.checkouts import HeartbeatRequest
from licraft.server.admin.changes.release_requests import HeartbeatHandler, ReleaseRequests
from licraft.server.checkout.heartbeat import HeartbeatsResult
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.draining import ServerDrainer

type _Result = HeartbeatsResult | Awaitable[HeartbeatsResult]


@dataclass(eq=False, repr=False)
class HeartbeatHandlerSelector:
    """Wraps the normal heartbeat handler while a special case applies.

    The special cases are a drain, and requests that a holder release its seats.
    """

    _lease: ServerLease
    _renew: HeartbeatHandler
    _drainer: ServerDrainer
    _release_requests: ReleaseRequests

    def select_handler(self) -> HeartbeatHandler:
        """Return the function that handles heartbeats until the next tick."""
        handler = self._handle_while_draining if self._lease.draining else self._renew
        return self._release_requests.wrap_heartbeat_handler(handler)

    def _handle_while_draining(self, request: HeartbeatRequest) -> _Result:
        refusal = self._drainer.redirect_heartbeat(request.tokens)
        if refusal is not None:
            return refusal.status, refusal
        return self._renew(request)
