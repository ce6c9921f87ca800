"""The calls by which users release their own seats, for `AsyncClient` and for `Client`."""

from __future__ import annotations

from licraft.client.administration import AsyncPoolCalls, PoolCalls, blocking
from licraft.client.paths import asking
from licraft.monitoring.releases import OwnSeat, OwnSeatList, ReleaseRequest

_PATH = "/v1/releases"


class AsyncReleaseCalls(AsyncPoolCalls):
    """The calls of `AsyncClient` about its user's seats on any machine."""

    async def own_seats(self, feature: str | None = None) -> list[OwnSeat]:
        """The seats of this client's user; `refusal` is empty for those that may be released."""
        path = asking(_PATH, user=self.info.user, feature=feature)
        return (await self._request("GET", path, OwnSeatList)).seats

    async def release_seat(self, checkout: str) -> OwnSeat:
        """Release a checkout of this client's user, if the pool's policy allows it.

        Its seats are free when its program has been notified, or its ttl has passed: pass a `wait`
        to the next `checkout`. Raises Denied or InvalidRequest with the reason for a refusal.
        """
        return await self._change("POST", _PATH, OwnSeat, ReleaseRequest(checkout, self.info.user))


class ReleaseCalls(PoolCalls):
    """The same calls for `Client`."""

    own_seats = blocking(AsyncReleaseCalls.own_seats)
    release_seat = blocking(AsyncReleaseCalls.release_seat)
