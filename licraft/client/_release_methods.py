"""The `AsyncClient` and `Client` methods with which users release their own seats remotely."""

from __future__ import annotations

from licraft.client._api_paths import with_query
from licraft.client._blocking import make_blocking
from licraft.client.administration import AdminMethods, AsyncAdminMethods
from licraft.schema.release_own_seats import OwnSeat, OwnSeatList, ReleaseRequest

_PATH = "/v1/releases"


class AsyncSeatReleaseMethods(AsyncAdminMethods):
    """The methods of `AsyncClient` that list and release its user's seats on any machine."""

    async def own_seats(self, feature: str | None = None) -> list[OwnSeat]:
        """List the checkouts that this client's user holds on any machine.

        Each entry's `refusal` says why the user may not release it, and is empty if the user may.
        """
        path = with_query(_PATH, user=self.info.user, feature=feature)
        return (await self._send_request("GET", path, OwnSeatList)).seats

    async def release_seat(self, checkout: str) -> OwnSeat:
        """Release a checkout of this client's user, if the pool's policy allows it.

        The seats become free once the holding application has been notified or its TTL has expired,
        so pass `wait` to the next `checkout`. Raises Denied or InvalidRequest, with the reason, if
        the release is not allowed.
        """
        return await self._send_mutating_request(
            "POST", _PATH, OwnSeat, ReleaseRequest(checkout, self.info.user)
        )


class SeatReleaseMethods(AdminMethods):
    """The methods of `Client` that list and release its user's seats on any machine."""

    own_seats = make_blocking(AsyncSeatReleaseMethods.own_seats)
    release_seat = make_blocking(AsyncSeatReleaseMethods.release_seat)
