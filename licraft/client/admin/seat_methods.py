"""The client's methods for checkouts, wait queues and the distribution of seats."""

from __future__ import annotations

from collections.abc import (
    Mapping,
)

from msgspec import UNSET, UnsetType

from licraft.client.admin.base import (
    AsyncMethodsBase,
    MethodsBase,
    build_path,
    make_blocking,
    seat_distribution_to_json,
    with_query,
)
from licraft.client.typing_compat import (
    OfflineView,
)
from licraft.schema.changes import ChangePreview, ChangeResult
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.features import (
    AllocationsRequest,
    BorrowingRequest,
    DistributionRequest,
    FeatureView,
)
from licraft.schema.queue import QueueList
from licraft.schema.release_own_seats import OwnSeat, OwnSeatList, ReleaseRequest
from licraft.schema.release_requests import Ask, AskList, AskRequest

_RELEASES_PATH = "/v1/releases"


class AsyncSeatMethods(AsyncMethodsBase):
    """The methods of `AsyncClient` for checkouts, wait queues and the distribution of seats."""

    async def authorizations(
        self,
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        limit: int = 0,
        search: str | None = None,
        start: str | None = None,
        *,
        sites: bool = False,
    ) -> AuthorizationList:
        """List the pool's online checkouts and their holders, optionally filtered.

        `limit` sets the page size; the oldest checkouts come first. To get the next page, pass the
        `next` field of the result as `start`; pages overlap. `search` matches part of a user, host
        or application name. With `sites`, a parent pool includes its sites, and names those that
        are `unreached`.
        """
        filters = {"feature": feature, "user": user, "server": server, "search": search}
        filters["from"] = start
        filters["sites"] = "true" if sites else None
        path = with_query("/v1/authorizations", limit=str(limit) if limit else None, **filters)
        return await self._send_request("GET", path, AuthorizationList)

    async def queue(
        self,
        feature: str | None = None,
        id: str | None = None,
        limit: int | None = None,
        *,
        sites: bool = False,
    ) -> QueueList:
        """List the requests that are waiting for seats, in the order of each feature's queue.

        To list only one client's requests, pass its client ID as `id`. The IDs appear in the
        result's `waiting` list. `limit` is the maximum number of entries (default: 1,000).
        With `sites` and no `id`, a parent pool includes its sites.

        Each entry has its position, `place`, and a `reason`. The result's `usual` maps each feature
        to its recent median wait in seconds.
        """
        maximum = None if limit is None else str(limit)
        path = with_query(
            "/v1/queue", feature=feature, id=id, limit=maximum, sites="true" if sites else None
        )
        return await self._send_request("GET", path, QueueList)

    async def preview_change(
        self,
        action: str,
        id: str | None = None,
        *,
        feature: str | None = None,
        user: str | None = None,
        host: str | None = None,
    ) -> ChangePreview:
        """Say what a change would do, or why it is refused. Nothing is changed.

        `action` is "revoke", "release", "end-booking", "write-off", "move-to-front", "remove-user"
        (with `feature`), "drain", "undrain", "restart" or "stop", and `id` names its subject.
        Instead of one checkout, "revoke" can select by `user`, `host` and `feature`.
        """
        path = with_query(
            build_path("changes", action), id=id, feature=feature, user=user, host=host
        )
        path = build_path("releases", id) if action == "release" and id else path
        return await self._send_request("GET", path, ChangePreview)

    async def make_change(self, action: str, id: str, *, feature: str | None = None) -> str:
        """Make a change that `preview_change` describes, and return what the server says it did."""
        path = with_query(build_path("changes", action), id=id, feature=feature)
        if action == "release":
            path = with_query(build_path("releases", id), user=self.info.user)
        return (await self._send_mutating_request("POST", path, ChangeResult)).message

    async def serve_first(self, id: str) -> None:
        """Move a waiting client to the front of the queue for as long as it keeps waiting.

        `id` is a client ID as listed by `queue`. Raises Denied with code `not_found` if no client
        with this ID is waiting.
        """
        await self._send_mutating_request("POST", build_path("queue", id, "first"), type(None))

    async def remove(self, id: str) -> None:
        """Revoke a checkout. The holder loses the seats, and they become available to others.

        The holder finds out at its next heartbeat.
        """
        await self._send_mutating_request("DELETE", build_path("authorizations", id), type(None))

    async def ask(self, checkout: str, note: str = "") -> Ask:
        """Ask the holder of a checkout to release its seats, on behalf of this client's user."""
        request = AskRequest(checkout, (self.info.user or "somebody")[:64], note)
        return await self._send_mutating_request("POST", "/v1/asks", Ask, request)

    async def asks(
        self, feature: str | None = None, user: str | None = None, *, sites: bool = False
    ) -> list[Ask]:
        """List recent release requests, in which one user asked another to give up seats.

        The list covers the last 10 minutes, or one TTL if that is longer, newest first. `user`
        filters by the holder who was asked. With `sites`, a parent pool includes its sites.
        """
        path = with_query("/v1/asks", feature=feature, user=user, sites="true" if sites else None)
        return (await self._send_request("GET", path, AskList)).asks

    async def own_seats(self, feature: str | None = None) -> list[OwnSeat]:
        """List the checkouts that this client's user holds on any machine.

        Each entry's `refusal` says why the user may not release it, and is empty if the user may.
        """
        path = with_query(_RELEASES_PATH, user=self.info.user, feature=feature)
        return (await self._send_request("GET", path, OwnSeatList)).seats

    async def release_seat(self, checkout: str) -> OwnSeat:
        """Release a checkout of this client's user, if the pool's policy allows it.

        The seats become free once the holding application has confirmed the loss or its TTL has
        expired, so pass `wait` to the next `checkout`. Raises Denied or InvalidRequest, with the
        reason, if the release is not allowed.
        """
        return await self._send_mutating_request(
            "POST", _RELEASES_PATH, OwnSeat, ReleaseRequest(checkout, self.info.user)
        )

    async def offline(self) -> list[OfflineView]:
        """List all offline checkouts in the pool, sorted by expiry, earliest first."""
        from licraft.schema.offline import OfflineList

        return (await self._send_request("GET", "/v1/offline", OfflineList)).seats

    async def write_off(self, id: str) -> None:
        """Free the seats of an offline checkout whose machine was lost.

        The pool can grant the seats again, although that machine can still use them until they
        expire. Raises Denied with code `not_found` if there is no offline checkout with this ID,
        and NotLicensed if the vendor forbids write-offs.
        """
        await self._send_mutating_request("DELETE", build_path("offline", id), type(None))

    async def distribute(
        self, feature: str, distribution: str | Mapping[str, int] | None
    ) -> FeatureView:
        """Set how many seats of a feature each server should have.

        `distribution` is "alpha:10^beta:20" or a mapping. Unused seats move immediately. Seats in
        use move when they are checked in, and `to_give` in the result counts them. With None, all
        seats stay where they are. Raises Denied with code `exceeds_entitlement`, or UnknownFeature.
        """
        request = DistributionRequest(seat_distribution_to_json(distribution))
        path = build_path("features", feature, "distribution")
        return await self._send_mutating_request("PUT", path, FeatureView, request)

    async def add_allocations(self, feature: str, count: int, to: str | None = None) -> FeatureView:
        """Put `count` more licensed seats of a feature in service, so that they can be granted.

        A negative `count` takes seats out of service. `to` is the server that gains or loses the
        seats. Without it, added seats go to the free pool, and retired seats may come from any
        server. Raises Denied with code `exceeds_entitlement`, or UnknownFeature.
        """
        path = build_path("features", feature, "allocations")
        return await self._send_mutating_request(
            "POST", path, FeatureView, AllocationsRequest(count, to)
        )

    async def set_borrowing(
        self,
        feature: str,
        server: str | None = None,
        *,
        enabled: bool | UnsetType | None = UNSET,
        threshold: float | UnsetType | None = UNSET,
        floor: int | UnsetType | None = UNSET,
        cap: int | UnsetType | None = UNSET,
    ) -> FeatureView:
        """Set the limits for borrowing a feature's seats between servers, on `server` or on all.

        An omitted argument is left unchanged, and None restores the default. A server borrows when
        the fraction of its seats in use exceeds `threshold`, such as 0.8. Borrowing never leaves a
        server with fewer than `floor` seats or raises it above `cap` seats.
        """
        request = BorrowingRequest(enabled, threshold, server, floor, cap)
        path = build_path("features", feature, "borrowing")
        return await self._send_mutating_request("PUT", path, FeatureView, request)


class SeatMethods(MethodsBase):
    """The blocking versions of `AsyncSeatMethods`."""

    authorizations = make_blocking(AsyncSeatMethods.authorizations)
    queue = make_blocking(AsyncSeatMethods.queue)
    preview_change = make_blocking(AsyncSeatMethods.preview_change)
    make_change = make_blocking(AsyncSeatMethods.make_change)
    serve_first = make_blocking(AsyncSeatMethods.serve_first)
    remove = make_blocking(AsyncSeatMethods.remove)
    ask = make_blocking(AsyncSeatMethods.ask)
    asks = make_blocking(AsyncSeatMethods.asks)
    own_seats = make_blocking(AsyncSeatMethods.own_seats)
    release_seat = make_blocking(AsyncSeatMethods.release_seat)
    offline = make_blocking(AsyncSeatMethods.offline)
    write_off = make_blocking(AsyncSeatMethods.write_off)
    distribute = make_blocking(AsyncSeatMethods.distribute)
    add_allocations = make_blocking(AsyncSeatMethods.add_allocations)
    set_borrowing = make_blocking(AsyncSeatMethods.set_borrowing)
