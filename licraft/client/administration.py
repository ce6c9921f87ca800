"""The calls that look at a pool and change it, for `AsyncClient` and for `Client`.

Each is one request of the HTTP API. `AsyncPoolCalls` has it as a coroutine function, from which
`blocking` makes the call of `Client`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import suppress
from datetime import datetime
from functools import partial, update_wrapper
from inspect import signature
from typing import Any, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from licraft.client.hints import BookingView, Concatenate, OfflineView, P
from licraft.client.hints import OfflineSeat as OfflineSeat  # `get_type_hints` looks for it here.
from licraft.client.paths import asking, at_index, path_of
from licraft.errors import ClientError, InvalidRequest, NotAuthorized
from licraft.monitoring.administrators import (
    AdministratorList,
    AdministratorRequest,
    AdministratorToken,
    AdministratorView,
)
from licraft.monitoring.asks import Ask, AskList, AskRequest
from licraft.monitoring.check import Check
from licraft.monitoring.events import EventList, PoolEvent
from licraft.monitoring.history import History
from licraft.monitoring.license_preview import LicensePreview
from licraft.monitoring.queue import QueueList
from licraft.monitoring.releases import OwnSeat as OwnSeat  # For `get_type_hints`, too.
from licraft.monitoring.reload import ReloadReport
from licraft.monitoring.rules import RuleList
from licraft.pool_bodies import PoolSettings, SavedUsage, Topic
from licraft.wire import (
    MAX_LICENSE_BYTES,
    AllocationsRequest,
    AuditView,
    AuthorizationList,
    BorrowingRequest,
    ClientInfo,
    ClockAnswer,
    CodeRequest,
    DistributionRequest,
    FeatureList,
    FeatureView,
    Installed,
    LeaderAnswer,
    LeaderRequest,
    LicenseDocument,
    PolicyDocument,
    PolicyInstalled,
    PolicyRequest,
    PoolView,
    SavedPool,
    ServerAnswer,
    ServerRequest,
)

T = TypeVar("T")


class AsyncPoolCalls(ABC):
    """The calls of `AsyncClient` that concern the pool.

    A call that takes an `index` is answered by a server that knows the log up to there: with the
    `index` of a change's answer, the change is seen. `audit`, `preview_license` and the calls that
    change the pool need the admin token; those for bookings do not.
    """

    info: ClientInfo
    _chosen_id: str | None
    """The `client_id` that the program shares with others; None if it has a random one."""

    @abstractmethod
    async def _request(
        self,
        method: str,
        path: str,
        body_type: type[T],
        content: bytes | None = None,
        *,
        changes: bool = False,
        content_type: str = "application/json",
    ) -> T:
        """Send a request to the pool and read its answer; `changes` says that it may change it."""

    @abstractmethod
    def _follow(self, path: str) -> AsyncIterator[PoolEvent]:
        """Read the stream of events at `path`, at one server after another."""

    async def pool(self, index: int = 0) -> PoolView:
        """The pool as the first server that answers sees it."""
        return await self._request("GET", at_index("/v1/pool", index), PoolView)

    async def features(self, index: int = 0) -> list[FeatureView]:
        """Every feature, by name."""
        return (await self._request("GET", at_index("/v1/features", index), FeatureList)).features

    async def feature(self, name: str, index: int = 0) -> FeatureView:
        """One feature; raises UnknownFeature."""
        return await self._request("GET", at_index(path_of("features", name), index), FeatureView)

    async def authorizations(
        self,
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        limit: int = 0,
        search: str | None = None,
        start: str | None = None,
    ) -> AuthorizationList:
        """The checkouts of the pool, with their holders; each given filter narrows the list.

        With a `limit` there are at most so many: the checkouts held for the longest time.
        `search` is a part of a user's, a host's or a program's name. To get the following page of
        a list with a `limit`, pass its `next` as `start`.
        """
        filters = {"feature": feature, "user": user, "server": server, "search": search}
        filters["from"] = start
        path = asking("/v1/authorizations", limit=str(limit) if limit else None, **filters)
        return await self._request("GET", path, AuthorizationList)

    async def check(
        self,
        feature: str,
        count: int = 1,
        version: str | None = None,
        user: str | None = None,
        host: str | None = None,
        display: str | None = None,
    ) -> Check:
        """Whether `checkout` would get seats now; if not, `reason`, `detail` and `holders` say why.

        Takes no seat. `user`, `host` and, on this host, `display` default to this client's.
        """
        info = self.info
        if display is None and host in (None, info.host):
            display = info.display or None
        path = partial(
            asking,
            path_of("features", feature, "check"),
            count=str(count),
            version=version,
            user=info.user if user is None else user,
            host=info.host if host is None else host,
            project=info.project or None,
        )
        newer = {"app": info.app or None, "display": display or None, "id": self._chosen_id}
        try:
            return await self._request("GET", path(**newer), Check)
        except InvalidRequest as error:
            if error.field not in newer:
                raise
        return await self._request("GET", path(), Check)  # Released servers refuse these three.

    async def ask(self, checkout: str, note: str = "") -> Ask:
        """Ask the holder of a checkout for its seats, in the name of this client's user."""
        request = AskRequest(checkout, (self.info.user or "somebody")[:64], note)
        return await self._change("POST", "/v1/asks", Ask, request)

    async def asks(self, feature: str | None = None, user: str | None = None) -> list[Ask]:
        """The asks for seats of the last 10 minutes, the newest first; `user` is the holder."""
        path = asking("/v1/asks", feature=feature, user=user)
        return (await self._request("GET", path, AskList)).asks

    async def denials(self, feature: str | None = None, user: str | None = None) -> list[PoolEvent]:
        """The latest denials of the whole pool, the newest first, each with its `reason`."""
        path = asking("/v1/denials", feature=feature, user=user)
        return (await self._request("GET", path, EventList)).events

    async def queue(
        self, feature: str | None = None, id: str | None = None, limit: int | None = None
    ) -> QueueList:
        """The requests that wait for seats in the whole pool, in the order of serving.

        `id` is one of those in `waiting`: then only the requests of that client. `limit` lists more
        or fewer than 1,000.
        """
        most = None if limit is None else str(limit)
        path = asking("/v1/queue", feature=feature, id=id, limit=most)
        return await self._request("GET", path, QueueList)

    def events(
        self,
        kinds: Iterable[str] = (),
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        last: int = 0,
    ) -> AsyncIterator[PoolEvent]:
        """The events of the pool, as `Client.events` gives them; read them with `async for`."""
        filters = {"feature": feature, "user": user, "server": server}
        latest = str(last) if last else None
        kind = ",".join(kinds) or None
        return self._follow(asking("/v1/events", kind=kind, last=latest, **filters))

    async def history(self, hours: int = 24) -> History:
        """How much of each feature was in use in the last hours, at most 24."""
        return await self._request("GET", f"/v1/history?hours={hours}", History)

    async def audit(self, after: int = 0) -> AuditView:
        """The changes that administrators made, after record number `after`."""
        return await self._request("GET", f"/v1/audit?after={after}", AuditView)

    async def license(self, index: int = 0) -> LicenseDocument:
        """The installed license file; if there is none, its sequence is 0 and its text empty."""
        return await self._request("GET", at_index("/v1/license", index), LicenseDocument)

    async def install_license(self, text: str, *, alone: bool = False) -> Installed:
        """Install a license file on the pool; `alone` removes the codes of all other vendors.

        Raises LicenseError with code `stale_sequence` or `invalid_license`.
        """
        content = text.encode()
        if len(content) > MAX_LICENSE_BYTES:
            raise InvalidRequest(f"license file: more than {MAX_LICENSE_BYTES} bytes", "too_large")
        path, kind = asking("/v1/license", alone="true" if alone else None), "application/yaml"
        return await self._request("PUT", path, Installed, content, changes=True, content_type=kind)

    async def preview_license(self, text: str, *, alone: bool = False) -> LicensePreview:
        """Which features a license file, or license codes, would give fewer seats."""
        path = asking("/v1/license/preview", alone="true" if alone else None)
        return await self._request("POST", path, LicensePreview, text.encode(), changes=True)

    async def policy(self, index: int = 0) -> PolicyDocument:
        """The policy, with the rules for the use of features; number 0 if none are installed."""
        return await self._request("GET", at_index("/v1/policy", index), PolicyDocument)

    async def rules(self, feature: str) -> RuleList:
        """The rules of the policy that concern a feature, and the seats that they keep."""
        return await self._request("GET", path_of("features", feature, "rules"), RuleList)

    async def install_policy(self, text: str, *, anyway: bool = False) -> PolicyInstalled:
        """Install a policy on the pool; `anyway` also if something in it looks like a mistake.

        Raises InvalidRequest with the line that is wrong.
        """
        return await self._change("PUT", "/v1/policy", PolicyInstalled, PolicyRequest(text, anyway))

    async def saved(self) -> SavedPool:
        """The pool's state for a backup, without its license and policy."""
        return await self._request("GET", "/v1/saved", SavedPool)

    async def restore(self, saved: SavedPool) -> None:
        """Restore the `saved` state of a lost pool into a pool that has no license.

        Wait for the lost pool's `ttl`, then install the license. Idempotent. Raises InvalidRequest
        if the pool has a license.
        """
        await self._change("PUT", "/v1/saved", type(None), saved)

    async def restore_usage(self, part: int, lines: str) -> None:
        """Give one server of a restored pool a part of the lost pool's usage log.

        Parts are numbered from 0, and the last one has no lines.
        """
        await self._change("PUT", "/v1/saved/usage", type(None), SavedUsage(part, lines))

    async def add_code(
        self,
        code: str,
        distribution: str | Mapping[str, int] | None = None,
        threshold: float | None = None,
    ) -> Installed:
        """Add a license code to the pool's license file.

        `distribution` is the seats of each server, "alpha:10^beta:20" or a map; without it they
        are split evenly. Safe to repeat. Raises LicenseError with code `invalid_license`.
        """
        request = CodeRequest(code, _plain(distribution), threshold)
        return await self._change("POST", "/v1/license/codes", Installed, request)

    async def set_clock(self) -> ClockAnswer:
        """Set the pool's clock back to that of the server that answers.

        It goes back by at most its jumps ahead in the last 7 days.
        """
        return await self._change("POST", "/v1/clock", ClockAnswer)

    async def set_pool(
        self,
        *,
        ttl: float | None = None,
        shown_as: str | None = None,
        contact: str | None = None,
        contacts: Mapping[str, str] | None = None,
        public: bool | None = None,
        public_names: bool | None = None,
        muted: list[Topic] | None = None,
        mail_to: list[str] | None = None,
        old_ca_expires: str | None = None,
    ) -> PoolView:
        """Change settings of the pool, as `licraft pool set` does. Safe to repeat."""
        named = None if contacts is None else dict(contacts)
        request = PoolSettings(
            ttl, shown_as, contact, named, public, public_names, muted, mail_to, old_ca_expires
        )
        return await self._change("PUT", "/v1/pool", PoolView, request)

    async def administrators(self) -> list[AdministratorView]:
        """The people who have tokens of their own."""
        return (await self._request("GET", "/v1/administrators", AdministratorList)).administrators

    async def add_administrator(self, name: str, role: str) -> AdministratorToken:
        """Make a token for a person whose `role` is `reads` or `administers`."""
        request = AdministratorRequest(name, role)
        return await self._change("POST", "/v1/administrators", AdministratorToken, request)

    async def remove_administrator(self, name: str) -> None:
        """Withdraw a person's token."""
        await self._change("DELETE", path_of("administrators", name), type(None))

    async def lead(self, server: str) -> LeaderAnswer:
        """Make `server` the leader, and wait until it leads."""
        return await self._change("POST", "/v1/leader", LeaderAnswer, LeaderRequest(server))

    async def add_server(self, name: str, api: str, peer: str) -> ServerAnswer:
        """Have the server `name` join the pool.

        `api` is its URL, `peer` the `host:port` where the other servers reach it.
        """
        request = ServerRequest(name, api, peer)
        return await self._change("POST", "/v1/servers", ServerAnswer, request)

    async def remove_server(self, name: str) -> ServerAnswer:
        """Have the server `name` leave the pool."""
        return await self._change("DELETE", path_of("servers", name), ServerAnswer)

    async def reload_server(self, name: str) -> ReloadReport:
        """Have the server `name` reread its files; returns the result of each step."""
        path = path_of("servers", name, "reload")
        return await self._change("POST", f"{path}?report=true", ReloadReport)

    async def drain_server(self, name: str) -> ServerAnswer:
        """Have the server `name` give its seats and clients to the others.

        Returns as soon as that is committed. It is done when `pool` shows 0 `allocated` seats at
        the server.
        """
        return await self._change("POST", path_of("servers", name, "drain"), ServerAnswer)

    async def undrain_server(self, name: str) -> ServerAnswer:
        """Have the server `name`, which was drained, grant seats again."""
        return await self._change("POST", path_of("servers", name, "undrain"), ServerAnswer)

    async def distribute(
        self, feature: str, distribution: str | Mapping[str, int] | None
    ) -> FeatureView:
        """Set how many seats of a feature each server should have.

        `distribution` is "alpha:10^beta:20" or a map. Unused seats move at once, the others when
        they are checked in: `to_give` counts these. With None all seats stay where they are.
        Raises Denied with code `exceeds_entitlement`, or UnknownFeature.
        """
        request = DistributionRequest(_plain(distribution))
        path = path_of("features", feature, "distribution")
        return await self._change("PUT", path, FeatureView, request)

    async def add_allocations(self, feature: str, count: int, to: str | None = None) -> FeatureView:
        """Put `count` more seats of a feature in service, or retire some if it is negative.

        `to` is the server that gets or loses them; without it, it is the free pool. Raises
        Denied with code `exceeds_entitlement`, or UnknownFeature.
        """
        path = path_of("features", feature, "allocations")
        return await self._change("POST", path, FeatureView, AllocationsRequest(count, to))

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
        """Set the limits of borrowing for a feature, at `server` or at all servers.

        An argument that is left out changes nothing; None goes back to the default. A server
        borrows when more of its seats are in use than the part `threshold`, such as 0.8.
        Borrowing leaves each server at least `floor` seats, and gives none more than `cap`.
        """
        request = BorrowingRequest(enabled, threshold, server, floor, cap)
        path = path_of("features", feature, "borrowing")
        return await self._change("PUT", path, FeatureView, request)

    async def offline(self) -> list[OfflineView]:
        """The seats of the whole pool that are used offline, the first to end first."""
        from licraft.offline.bodies import OfflineList

        return (await self._request("GET", "/v1/offline", OfflineList)).seats

    async def write_off(self, id: str) -> None:
        """Free the offline seats of a machine that is lost, though it may use them until their end.

        Raises Denied with code `not_found` if there are none with this id.
        """
        await self._change("DELETE", path_of("offline", id), type(None))

    async def book(
        self,
        job: str,
        features: Mapping[str, int],
        seconds: float = 86_400.0,
        begins: datetime | None = None,
        wait: float = 0.0,
        user: str | None = None,
    ) -> BookingView:
        """Book seats for a job, such as {"cad": 2, "sim": 1}: all of them or none.

        The programs of the job take them if LICRAFT_BOOKING is the job. After `seconds` they are
        free again. Safe to repeat. `user` is that of the programs, if it is another one. Raises the
        errors of `checkout`.
        """
        from licraft.client.booking import book

        return await book(self._change, job, features, seconds, begins, wait, self._as(user))

    async def change_booking(
        self,
        job: str,
        features: Mapping[str, int] | None = None,
        until: datetime | None = None,
        wait: float = 0.0,
        user: str | None = None,
    ) -> BookingView:
        """Have a job book more or fewer seats, such as {"cad": 3}, or `until` another time.

        0 seats leave a feature out; the others stay as they are. Safe to repeat. Raises Denied with
        code `not_found` if the job has no booking, and the errors of `checkout`.
        """
        from licraft.client.booking import change_booking

        return await change_booking(self._change, job, features or {}, until, wait, self._as(user))

    async def bookings(self) -> list[BookingView]:
        """The bookings of all jobs, the first to end first."""
        from licraft.bookings import BookingList

        return (await self._request("GET", "/v1/bookings", BookingList)).bookings

    async def end_booking(self, job: str, user: str | None = None) -> None:
        """Free the booked seats of a job; its programs keep the seats that they have.

        Safe to repeat. For the booking of another user it needs the admin token.
        """
        from licraft.bookings import BookingEnd

        end = BookingEnd(self._as(user))
        try:
            await self._change("POST", path_of("bookings", job, "end"), type(None), end)
        except NotAuthorized as refused:
            try:
                await self._change("DELETE", path_of("bookings", job), type(None))
            except NotAuthorized:
                raise refused from None

    def _as(self, user: str | None) -> ClientInfo:
        return self.info if user is None else msgspec.structs.replace(self.info, user=user)

    async def serve_first(self, id: str) -> None:
        """Have a client that waits for seats served before all others, as long as it waits.

        `id` is that of `queue`. Raises Denied with code `not_found` if nobody waits under it.
        """
        await self._change("POST", path_of("queue", id, "first"), type(None))

    async def remove(self, id: str) -> None:
        """Revoke a checkout: its seats are free for others, and its holder loses them."""
        await self._change("DELETE", path_of("authorizations", id), type(None))

    async def _change(
        self, method: str, path: str, body_type: type[T], request: msgspec.Struct | None = None
    ) -> T:
        content = None if request is None else msgspec.json.encode(request)
        return await self._request(method, path, body_type, content, changes=True)


def blocking(
    call: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[PoolCalls, P], T]:
    """Make the call of `Client` from that of `AsyncClient`: the same, but that it waits."""

    def called(self: PoolCalls, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._call(lambda client: call(client, *args, **kwargs))

    update_wrapper(called, call)
    called.__qualname__ = call.__qualname__.replace("Async", "")
    # Some frameworks await a function whose `__wrapped__` is a coroutine function.
    vars(called)["__signature__"] = signature(vars(called).pop("__wrapped__"))
    return called


class PoolCalls(ABC):
    """The calls of `Client` that concern the pool: those of `AsyncPoolCalls`, which wait."""

    @abstractmethod
    def _call(self, work: Callable[[AsyncPoolCalls], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the `AsyncClient` that does the work, and wait for its result."""

    pool = blocking(AsyncPoolCalls.pool)
    features = blocking(AsyncPoolCalls.features)
    feature = blocking(AsyncPoolCalls.feature)
    authorizations = blocking(AsyncPoolCalls.authorizations)
    check = blocking(AsyncPoolCalls.check)
    ask = blocking(AsyncPoolCalls.ask)
    asks = blocking(AsyncPoolCalls.asks)
    denials = blocking(AsyncPoolCalls.denials)
    queue = blocking(AsyncPoolCalls.queue)
    history = blocking(AsyncPoolCalls.history)
    audit = blocking(AsyncPoolCalls.audit)
    license = blocking(AsyncPoolCalls.license)
    preview_license = blocking(AsyncPoolCalls.preview_license)
    install_license = blocking(AsyncPoolCalls.install_license)
    policy = blocking(AsyncPoolCalls.policy)
    rules = blocking(AsyncPoolCalls.rules)
    install_policy = blocking(AsyncPoolCalls.install_policy)
    saved = blocking(AsyncPoolCalls.saved)
    restore = blocking(AsyncPoolCalls.restore)
    restore_usage = blocking(AsyncPoolCalls.restore_usage)
    add_code = blocking(AsyncPoolCalls.add_code)
    set_clock = blocking(AsyncPoolCalls.set_clock)
    set_pool = blocking(AsyncPoolCalls.set_pool)
    administrators = blocking(AsyncPoolCalls.administrators)
    add_administrator = blocking(AsyncPoolCalls.add_administrator)
    remove_administrator = blocking(AsyncPoolCalls.remove_administrator)
    lead = blocking(AsyncPoolCalls.lead)
    add_server = blocking(AsyncPoolCalls.add_server)
    remove_server = blocking(AsyncPoolCalls.remove_server)
    reload_server = blocking(AsyncPoolCalls.reload_server)
    drain_server = blocking(AsyncPoolCalls.drain_server)
    undrain_server = blocking(AsyncPoolCalls.undrain_server)
    distribute = blocking(AsyncPoolCalls.distribute)
    add_allocations = blocking(AsyncPoolCalls.add_allocations)
    set_borrowing = blocking(AsyncPoolCalls.set_borrowing)
    offline = blocking(AsyncPoolCalls.offline)
    write_off = blocking(AsyncPoolCalls.write_off)
    book = blocking(AsyncPoolCalls.book)
    change_booking = blocking(AsyncPoolCalls.change_booking)
    bookings = blocking(AsyncPoolCalls.bookings)
    end_booking = blocking(AsyncPoolCalls.end_booking)
    serve_first = blocking(AsyncPoolCalls.serve_first)
    remove = blocking(AsyncPoolCalls.remove)

    def events(
        self,
        kinds: Iterable[str] = (),
        feature: str | None = None,
        user: str | None = None,
        server: str | None = None,
        last: int = 0,
    ) -> Iterator[PoolEvent]:
        """The events of the pool, as they happen, after the `last` events of before.

        It goes on at another server when one is lost, and does not end. `kinds` are those of
        `licraft.monitoring.events.EventKind`. If too much happens to tell all, an event `missed`
        says how many are left out. Raises PoolUnavailable if no server answers at first.
        """
        stream: AsyncIterator[PoolEvent] | None = None

        async def following(client: AsyncPoolCalls) -> PoolEvent:
            nonlocal stream
            stream = stream or client.events(kinds, feature, user, server, last)
            return await stream.__anext__()

        async def over(client: AsyncPoolCalls) -> None:
            if isinstance(stream, AsyncGenerator):
                await stream.aclose()

        try:
            while True:
                yield self._call(following)
        finally:
            with suppress(ClientError):
                self._call(over)


def _plain(distribution: str | Mapping[str, int] | None) -> str | dict[str, int] | None:
    return dict(distribution) if isinstance(distribution, Mapping) else distribution
