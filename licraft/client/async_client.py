"""`AsyncClient`: the asyncio client, which runs on the application's event loop.

Applications without an event loop use `Client` from `licraft.client.sync_client`.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import weakref
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Generator,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar
from uuid import uuid4

from msgspec.structs import replace

from licraft.client.admin.conditional import BASIS, Basis
from licraft.client.admin.parent_pool import AT_SITE
from licraft.client.argument_validation import (
    CallSite,
    check_callbacks,
    collect_callbacks,
    find_call_site,
    validate_client_arguments,
)
from licraft.client.callbacks import (
    CALLBACK_SHUTDOWN_TIMEOUT_S,
    CallbackDispatcher,
    log,
    make_clean_context,
    report_callback_error,
    warn_at_call_site,
)
from licraft.client.checkouts.checkout import CheckoutRequester
from licraft.client.checkouts.checkout_requests import (
    Wish,
    acceptable_seat_counts,
    build_multi_feature_request,
    build_single_feature_request,
    requested_seat_counts,
)
from licraft.client.checkouts.crash_recovery import CrashRecovery
from licraft.client.checkouts.held_seats import LOCAL, CheckoutManager
from licraft.client.checkouts.pool_router import PoolLink, PoolRouter
from licraft.client.checkouts.seats import REACQUIRE_POLL_S, HeldCheckout, SeatsView, SeatView
from licraft.client.checkouts.shared_checkouts import SharedCheckouts
from licraft.client.client_info import build_client_info
from licraft.client.clock import Clock, ForwardOnlyClock, boottime
from licraft.client.decorator import with_async_seat
from licraft.client.local.offline_calls import AsyncOfflineMethods
from licraft.client.local.offline_errors import is_wrong_pool
from licraft.client.network.answers import RetryableFailure, build_unavailable_error
from licraft.client.network.configured_pools import ConnectionArgument, resolve_pools
from licraft.client.network.hedging import HANG_S, SLOW_READ_S, HedgedSender
from licraft.client.network.servers import ServerSelector, resolve_ca
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
    Verify,
)
from licraft.client.place import OnWaiting, report_queue_position
from licraft.client.proofs.license_terms import encode_options
from licraft.client.proofs.proof import LicenseProofVerifier, VendorKey
from licraft.client.tasks import end
from licraft.client.typing_compat import P
from licraft.errors import ClientError, Denied, LicraftError, LimitReached, PoolUnavailable
from licraft.offline.checkout_records import CheckoutRecord
from licraft.offline.connection_file import LoadedConnection
from licraft.offline.saved_servers import FileServers, list_server_urls
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.events import PoolEvent
from licraft.util.process_identity import detect_identity

if TYPE_CHECKING:
    from licraft.client.local.local_licenses import LocalLicenseManager

T = TypeVar("T")

MAX_CLIENT_CHECKOUTS = 10_000
"""The maximum number of checkouts that one client can hold."""
_IDEMPOTENT_PATHS = ("/v1/offline", "/v1/bookings")
"""Changes below these paths count once, whichever servers they are sent to."""
_inherited_from_parent: list[object] = []
"""Client state inherited across a fork. It stays referenced so the child never finalizes it."""


class AsyncSeat(SeatView):
    """A seat checked out through an `AsyncClient`. `async with` checks it in on exit."""

    def __init__(
        self, client: AsyncClient, checkout: HeldCheckout, call_site: CallSite | None = None
    ) -> None:
        super().__init__(checkout, call_site)
        self._client = client

    async def wait_until_valid(self) -> None:
        """Pause while the client reacquires the expired seat, for `grace` or a minute after sleep.

        Return at once if the seat is valid. Raise SeatLost if it is lost or was checked in.
        """
        while not self.valid:
            if not self._is_being_reacquired():
                self.ensure()
            await asyncio.sleep(REACQUIRE_POLL_S)

    async def checkin(self) -> bool:
        """Check the seat in, and return whether a server confirmed the checkin.

        Without a confirmation, the seat becomes available to others when its TTL expires.

        If the task is canceled during the checkin, the seat is still returned.
        """
        return await self._client._check_in_seats(self)

    async def __aenter__(self) -> Self:
        self._checkout.in_with_block = True
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.checkin()


class AsyncSeats(SeatsView[AsyncSeat]):
    """The seats of several features, keyed by feature. `async with` checks them in on exit."""

    def __init__(self, client: AsyncClient, seats: Iterable[AsyncSeat]) -> None:
        super().__init__(seats)
        self._client = client

    async def wait_until_valid(self) -> None:
        """Pause until all the seats are valid. Raise SeatLost if one is lost or was checked in."""
        while not self.valid:
            for seat in self.values():
                await seat.wait_until_valid()

    async def checkin(self) -> bool:
        """Check in all the seats, and return whether the servers confirmed every checkin."""
        return await self._client._check_in_seats(*self.values())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.checkin()


SeatResult = TypeVar("SeatResult", bound=AsyncSeat | AsyncSeats)


class AwaitableCheckout(Coroutine[Any, Any, SeatResult]):
    """A checkout that has not started yet. `await` it for the seat, or use it with `async with`.

    It implements the coroutine protocol because `asyncio.create_task` accepts only coroutines.
    """

    def __init__(self, acquiring: Coroutine[Any, Any, SeatResult]) -> None:
        self._acquiring = acquiring
        self._seat: SeatResult | None = None

    def __await__(self) -> Generator[Any, None, SeatResult]:
        return self._acquiring.__await__()

    def send(self, value: Any) -> Any:
        """Resume the underlying coroutine until its next suspension point."""
        return self._acquiring.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception, such as a cancellation, inside the underlying coroutine."""
        return self._acquiring.throw(*error)

    def close(self) -> None:
        """Close the underlying coroutine."""
        self._acquiring.close()

    async def __aenter__(self) -> SeatResult:
        self._seat = seat = await self._acquiring
        return seat

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._seat is not None:
            await self._seat.checkin()


class AsyncClient(AsyncOfflineMethods):
    """An asyncio client for a pool of license servers. Use each instance on one event loop.

    * `urls`: 1 to 16 servers of the pool, such as `http://host:port` or `https://host:port`, with
      an optional path prefix. One URL may be given as a string. They are tried in order until a
      server sends the pool's own server list. The servers of a site may be followed by those of its
      parent pool, which then gets the requests that the site cannot serve. If `urls` is omitted,
      the client reads `LICRAFT_SERVERS`, or else the connection file that `LICRAFT_CONNECTION`
      names, or else all those in the user's and the machine's license directories. If one of
      these files has all the `urls`, it provides the defaults for `token` and `verify`.
    * `connection`: the path of a connection file, instead of `urls`. A connection file provides
      the servers, and the defaults for `token` and `verify`.
    * `token`: the access token. The default is `LICRAFT_TOKEN`, but only if `urls` and
      `connection` are omitted.
    * `user`, `host` and `app`: the names that administrators see, each truncated to 128 characters.
      The defaults are the login name, the host name, and `LICRAFT_APP` or the script's file name.
    * `verify`: a PEM file with one or more CA certificates, which replaces the system trust store,
      or an `ssl.SSLContext`. The default is the file that `LICRAFT_CA` names, or else the system
      trust store.
    * `connect_timeout_s`: the timeout for connecting to one server. TLS connections are allowed
      three times as long. For heartbeats, each client adds a random amount of up to a third.
    * `read_timeout_s`: the timeout for one server's response, in addition to any `wait`.
      Administrative changes are allowed three times as long, and backups 60 times. Heartbeats have
      their own timeouts.
    * `close_timeout_s`: the timeout for checking in the remaining seats when the client closes.
    * `clock`: a function that returns monotonic time in seconds. Tests can replace it.
    * `vendor_key`: the vendor's public key, as a path or as PEM text, or a list of up to 5 keys. If
      it is set, the client accepts seats only from servers that prove, on every checkout and
      heartbeat, that their pool has a license code from this vendor. Checkouts without a valid
      proof raise NotProved.
    * `license`: node-locked or trial codes, as text or as a path. A client with a `vendor_key`
      needs no servers, because it first looks for such a license: here, then at the paths in
      `LICRAFT_LICENSE`, and then in the user's and the machine's license directories. A trial is
      used only if no offline seat and no pool grants the checkout at once.
    * `project`: the project that uses the seats, which the pool's policy may require. The default
      is `LICRAFT_PROJECT`.
    * `display`: the user's desktop session, for policies and seat sharing. The default is
      `LICRAFT_DISPLAY` or the current session, and an empty string omits it.
    * `client_id`: a secret. If the license has the option `share=id`, applications with the same ID
      share one seat. The default is `LICRAFT_CLIENT_ID`, or else a random ID.
    * `proxy`: the URL of an HTTP proxy for all servers, `http://[user:password@]host:port`. The
      default is `LICRAFT_PROXY`, and an empty string means no proxy.

    The attribute `info` has the details that the client sends, such as `user`, `host`, `pid`, `app`
    and the secret `id`.

    Most monitoring methods work with any of the pool's access tokens. The attributes of their
    results match the fields of the HTTP API's responses. To read your own writes, pass the `index`
    of a change's result to a method that takes one: the server then waits until it has applied that
    change.

    Administrative changes require the administrator token, and each is sent to one server. If the
    response is lost, or a proxy responds instead of the server, the call raises PoolUnavailable
    with the code `outcome_unknown`. Check the pool's state before you retry.

    Raises InvalidRequest for invalid arguments. All errors derive from
    `licraft.errors.LicraftError`.
    """

    def __init__(
        self,
        urls: Sequence[str] | str | None = None,
        token: str | None = None,
        *,
        user: str | None = None,
        host: str | None = None,
        app: str | None = None,
        verify: Verify = None,
        connect_timeout_s: float = 1.0,
        read_timeout_s: float = 5.0,
        close_timeout_s: float = 3.0,
        clock: Clock = boottime,
        vendor_key: VendorKey = None,
        project: str | None = None,
        display: str | None = None,
        client_id: str | None = None,
        proxy: str | None = None,
        license: str | os.PathLike[str] | None = None,
        connection: ConnectionArgument = None,
    ) -> None:
        validate_client_arguments(locals())
        self._verifier = proofs = None if vendor_key is None else LicenseProofVerifier(vendor_key)
        self._explicit_client_id = detect_identity(client_id=client_id).get("id")
        self.info = build_client_info(user, host, app, project, display, client_id)
        is_simulated = clock is not boottime
        self._clock = clock = ForwardOnlyClock(clock)
        self._pools = pools = resolve_pools(
            urls, token, connection, has_vendor_key=proofs is not None
        )
        self._read_timeout_s = read_timeout_s
        self._close_timeout_s = close_timeout_s
        settings = pools.token, resolve_ca(verify), connect_timeout_s, clock, proxy
        self._links = [
            self._create_link(
                file, Transport(*settings, file, pools.is_token_unverified), is_simulated
            )
            for file in pools.files or (None,)
        ]
        self._router = PoolRouter(self._links, pools.problems)
        self._has_several_pools = len(self._links) > 1
        self._managers = [link.manager for link in self._links]
        # The first pool's manager also holds the seats that need no server.
        first = self._links[0]
        self._server_selector = first.selector
        self._transport = first.transport
        self._checkout_manager = first.manager
        self._requester = first.requester
        self._local_licenses: LocalLicenseManager | None = None
        if proofs is not None:
            from licraft.client.local import local_licenses

            self._checkout_manager.sources[LOCAL] = self._local_licenses = (
                local_licenses.LocalLicenseManager(
                    license,
                    proofs,
                    clock,
                    has_pool=bool(pools.urls or pools.files),
                    connection_problems=pools.problems,
                )
            )
        self._sharing = SharedCheckouts(self._managers)
        self._checkout_tasks: set[asyncio.Task[list[HeldCheckout]]] = set()
        self._callback_tasks: set[asyncio.Task[None]] = set()
        self._seats_with_callbacks: set[SeatView] = set()
        self._dispatcher: CallbackDispatcher | None = None
        """Runs the application's callbacks. Set only when this instance works for a `Client`."""
        self._closed = False
        self._closing: asyncio.Task[None] | None = None
        self._call_site = find_call_site()
        # The event loop and process that use this client. Connections cannot move to others.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = 0

    def _create_link(
        self, file: LoadedConnection | None, transport: Transport, is_simulated: bool
    ) -> PoolLink:
        clock = self._clock
        named = self._pools.urls
        selector = ServerSelector(list_server_urls(file.content) if file and not named else named)
        shared: dict[str, Any] = {
            "read_timeout_s": self._read_timeout_s,
            "verifier": self._verifier,
        }
        manager = CheckoutManager(transport, selector, clock, client_id=self.info.id, **shared)
        is_unique = not self._explicit_client_id
        requester = CheckoutRequester(
            transport, selector, manager, clock, has_unique_client_id=is_unique, **shared
        )
        sender = HedgedSender(transport, selector, clock)
        link = PoolLink(file, selector, transport, sender, manager, requester)
        if file:
            servers = FileServers(file)
            selector.on_new_list = servers.save
            selector.reload_urls = None if named else servers.reload
            manager.token_source = "" if self._pools.token else str(file)
        if not is_simulated:
            manager.recorder.record = CheckoutRecord(selector.configured_urls)
            link.crash_recovery = CrashRecovery(requester, manager, selector)
        return link

    def checkout(
        self,
        feature: str,
        count: int = 1,
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[AsyncSeat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[AsyncSeat, float], object] | None = None,
        on_resumed: Callable[[AsyncSeat], object] | None = None,
        on_waiting: OnWaiting | None = None,
        shared: bool = False,
        on_asked: Callable[[AsyncSeat, str, str], object] | None = None,
        on_ending: Callable[[AsyncSeat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> AwaitableCheckout[AsyncSeat]:
        """Check out seats of a feature. `await` the result for an `AsyncSeat`, or use `async with`.

        The arguments and errors are the same as for `Client.checkout`. Callbacks run on the event
        loop and may be coroutine functions.

        The result can also be passed to `asyncio.create_task`.
        """
        callbacks = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        check_callbacks(on_waiting=on_waiting, **callbacks)
        call_site = find_call_site()

        async def acquire() -> AsyncSeat:
            tell = on_waiting and partial(
                self._dispatch_callback, on_waiting, context=copy_context()
            )
            with report_queue_position(self, [feature], tell, alternatives):
                checkout = await self.acquire(
                    feature, count, wait, version, id, grace, shared, options, alternatives
                )
            seat = AsyncSeat(self, checkout, call_site)
            seat._register_callbacks(self._seats_with_callbacks, self._dispatch_callback, callbacks)
            return seat

        acquire.__qualname__ = "AsyncClient.checkout"
        return AwaitableCheckout(acquire())

    def checkout_all(
        self,
        features: Mapping[str, int],
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[AsyncSeat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[AsyncSeat, float], object] | None = None,
        on_resumed: Callable[[AsyncSeat], object] | None = None,
        on_asked: Callable[[AsyncSeat, str, str], object] | None = None,
        on_waiting: OnWaiting | None = None,
        on_ending: Callable[[AsyncSeat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
    ) -> AwaitableCheckout[AsyncSeats]:
        """Atomically check out seats of several features, such as {"cad": 1, "sim": 2}.

        No seats are held while the request waits. `await` the result, or use `async with`, to get
        the seats keyed by feature. The other arguments and the errors are the same as for
        `checkout`; seat callbacks are called for each seat. Raises Denied if the servers are too
        old to support multi-feature checkouts.
        """
        callbacks = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        check_callbacks(on_waiting=on_waiting, **callbacks)
        call_site = find_call_site()

        async def acquire() -> AsyncSeats:
            holds = await self._check_out_multiple_features(
                features, wait, version, id, grace, on_waiting, options
            )
            seats = AsyncSeats(self, [AsyncSeat(self, checkout, call_site) for checkout in holds])
            for seat in seats.values():
                seat._register_callbacks(
                    self._seats_with_callbacks, self._dispatch_callback, callbacks
                )
            return seats

        acquire.__qualname__ = "AsyncClient.checkout_all"
        return AwaitableCheckout(acquire())

    def licensed(
        self,
        feature: str,
        count: int = 1,
        wait: float = 0.0,
        version: str | None = None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Awaitable[T]]]:
        """Return a decorator that holds seats during each call of a coroutine function."""
        return with_async_seat(self, feature, count, wait, version, options, alternatives)

    async def acquire(
        self,
        feature: str,
        count: int,
        wait: float,
        version: str | None,
        id: str | None,
        grace: float = 0.0,
        shared: bool = False,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> HeldCheckout:
        """Check out seats and start renewing them. This is the low-level basis of `checkout`."""
        required = encode_options(options)
        request = build_single_feature_request(
            feature,
            count,
            wait,
            version,
            id,
            self.info,
            options=required,
            alternatives=alternatives,
        )
        if shared:
            what = feature, count, version, id, required, tuple(request.alternatives or ())
            return await self._sharing.get_or_check_out(
                what, wait, lambda: self._check_out_and_start_renewing(request, grace)
            )
        (checkout,) = await self._check_out_and_start_renewing(request, grace)
        return checkout

    async def acquire_all(
        self,
        features: Mapping[str, int],
        wait: float,
        version: str | None,
        id: str | None,
        grace: float = 0.0,
        options: Mapping[str, str] | None = None,
    ) -> list[HeldCheckout]:
        """Check out several features and return one checkout each. Used by `checkout_all`."""
        return await self._check_out_multiple_features(
            features, wait, version, id, grace, None, options
        )

    async def _check_out_multiple_features(
        self,
        features: Mapping[str, int],
        wait: float,
        version: str | None,
        id: str | None,
        grace: float,
        on_waiting: OnWaiting | None,
        options: Mapping[str, str] | None,
    ) -> list[HeldCheckout]:
        request = build_multi_feature_request(
            features, wait, version, id, self.info, encode_options(options)
        )
        tell = on_waiting and partial(self._dispatch_callback, on_waiting, context=copy_context())
        with report_queue_position(self, request.features, tell):
            return await self._check_out_and_start_renewing(request, grace)

    async def _check_out_and_start_renewing(
        self, request: Wish, grace: float
    ) -> list[HeldCheckout]:
        """Check out seats and start sending heartbeats for them.

        There is no `await` between receiving the seats and registering them, so canceling the
        caller cannot leak a seat.
        """
        self._ensure_open()
        wanted = requested_seat_counts(request)
        # A running application keeps its feature, so these requests name no alternatives.
        reacquire_requests = {
            feature: build_single_feature_request(
                feature,
                count,
                grace,
                request.version,
                None,
                self.info,
                "grace",
                request.options or (),
            )
            for feature, count in acceptable_seat_counts(request).items()
        }
        total = sum(map(len, self._managers)) + len(self._checkout_tasks) + len(wanted)
        if total > MAX_CLIENT_CHECKOUTS:
            raise LimitReached(
                f"this client already holds {MAX_CLIENT_CHECKOUTS} seats", "limit_reached"
            )
        # Use a separate task, so that closing the client can cancel it. Run it in a clean context,
        # because the connections that it opens are shared by all checkouts.
        granting = make_clean_context().run(
            asyncio.get_running_loop().create_task, self._check_out_anywhere(request)
        )
        self._checkout_tasks.add(granting)
        try:
            holds = await granting
        except BaseException:
            self._cancel_checkout(granting)
            raise
        finally:
            self._checkout_tasks.discard(granting)
        if self._closed:
            self._cancel_checkout(granting)
        return [
            self._start_renewing(
                checkout, reacquire_requests[checkout.feature], repeated=request.id is not None
            )
            for checkout in holds
        ]

    def _start_renewing(
        self, checkout: HeldCheckout, reacquire_request: CheckoutRequest, *, repeated: bool
    ) -> HeldCheckout:
        """Start renewing a checkout. If the client already holds it, return the existing
        `HeldCheckout`.
        """
        manager = self._router.link_of(checkout).manager
        known = manager.find_by_token(checkout.token) if repeated else None
        if known is not None:
            # The server returned, and renewed, a checkout that this client already holds.
            again = checkout.current_validity()
            if not known.mark_renewed(again.sent_at, again.ttl_s).has_ended:
                return known
        checkout.request = reacquire_request
        checkout.is_repeatable = repeated and bool(self._explicit_client_id)
        reacquire: Callable[[CheckoutRequest, str], Coroutine[Any, Any, HeldCheckout]]
        if checkout.local_model or checkout.is_activation:
            reacquire = partial(self._reacquire_local_seats, weakref.proxy(checkout))
        else:
            reacquire = partial(self._router.reacquire, weakref.proxy(checkout))
        checkout.reacquire = partial(reacquire, reacquire_request)
        checkout.grace_s = reacquire_request.wait
        manager.start_renewing(checkout)
        return checkout

    async def _reacquire_local_seats(
        self, expired: HeldCheckout, request: CheckoutRequest, token: str
    ) -> HeldCheckout:
        """Replace seats whose local license or activation has ended, as a new checkout would."""
        if token and self._has_several_pools:  # The token must stay with the pool that issued it.
            return await self._router.reacquire(expired, request, token)

        async def check_out(request: CheckoutRequest) -> HeldCheckout:
            (checkout,) = await self._check_out_anywhere(request)
            return checkout

        if expired.is_activation:
            return await self._reacquire_activation(expired, request, check_out)
        return await check_out(replace(request, instead_of=token) if token else request)

    def _check_out_anywhere(self, request: Wish) -> Coroutine[Any, Any, list[HeldCheckout]]:
        local = self._local_licenses
        fall_back = self._check_out_offline_or_online
        return fall_back(request) if local is None else local.check_out(request, fall_back)

    def _cancel_checkout(self, granting: asyncio.Task[list[HeldCheckout]]) -> None:
        """Cancel a checkout task whose caller is gone, and check in any seats that it was granted.

        Raises ClientError if the checkout was interrupted because the client was closed.
        """

        def take_back(granting: asyncio.Task[list[HeldCheckout]]) -> None:
            if not granting.cancelled() and granting.exception() is None:
                for (manager, url), tokens in self._router.group_tokens(granting.result()).items():
                    manager.check_in_in_background(tokens, url)

        if granting.done():
            take_back(granting)
        else:
            granting.cancel()
            granting.add_done_callback(take_back)
        caller = asyncio.current_task()
        if not (caller and caller.cancelling()):
            self._ensure_open()

    async def release(self, hold: HeldCheckout, *others: HeldCheckout) -> bool:
        """Check in the given checkouts, and return whether the servers confirmed it. Idempotent.

        The checkin continues even if the caller is canceled.
        """
        if self._closed:
            return False
        self._ensure_open()
        held = [each for each in (hold, *others) if each.mark_checked_in()]
        for each in (hold, *others):
            self._router.link_of(each).manager.stop_renewing(each)
        returning = [
            manager.run_in_background(manager.check_in(tokens, url))
            for (manager, url), tokens in self._router.group_tokens(held).items()
        ]
        if returning:
            await asyncio.wait(returning)
        return bool(held) and all(not each.cancelled() and each.result() for each in returning)

    async def _check_in_seats(self, *seats: SeatView) -> bool:
        """Check in the checkouts behind `seats`, except shared checkouts that are still in use."""
        for seat in seats:
            seat._checked_in = True
            seat._strong_refs.discard(seat)
        holds = [
            seat._checkout
            for seat in seats
            if not (seat._checkout.sharing_key and seat._checkout.live_seat_views())
        ]
        return await self.release(*holds) if holds else True

    def _dispatch_callback(
        self, function: Callable[..., object], *args: object, context: Context | None
    ) -> None:
        """Schedule an application callback, which may be a coroutine function."""
        if self._dispatcher is not None:
            self._dispatcher.dispatch(function, *args, context=context)
            return

        async def call() -> None:
            result = function(*args)
            if inspect.isawaitable(result):
                await result

        # This is not one of the keeper's tasks, which `aclose` cancels, because the callback itself
        # may close this client.
        context = Context() if context is None else context.copy()
        task = context.run(asyncio.get_running_loop().create_task, call())
        self._callback_tasks.add(task)
        task.add_done_callback(self._on_callback_done)

    def _on_callback_done(self, task: asyncio.Task[None]) -> None:
        self._callback_tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            report_callback_error(error)

    async def _send_request(
        self,
        method: str,
        path: str,
        body_type: type[T],
        content: bytes | None = None,
        *,
        changes: bool = False,
        is_slow: bool = False,
        content_type: str = "application/json",
    ) -> T:
        self._ensure_open()
        if not self._server_selector.configured_urls:
            raise PoolUnavailable(self._describe_missing_servers(), "unreachable")
        send = partial(
            self._send_to_selected_pool,
            method,
            path,
            body_type,
            content,
            changes,
            is_slow,
            content_type,
        )
        if self._router.selected:
            return await send()
        return await self._router.send(send, path, changes, self.check)

    async def _send_to_selected_pool(
        self,
        method: str,
        path: str,
        body_type: type[T],
        content: bytes | None,
        changes: bool,
        is_slow: bool,
        content_type: str,
    ) -> T:
        """Send an API request to the pool's servers in turn until one responds.

        If a server is slow, a read-only request is also sent to the next server. A request that
        changes the pool goes to another server only if the previous one certainly did not execute
        it. The exception is an idempotent change that failed at a possible load balancer.
        """
        link = self._router.selected
        assert link is not None
        basis = BASIS.get() or Basis()
        is_backup = path == "/v1/saved"  # A backup of a large pool is slow.
        timeout_s = self._read_timeout_s * (60 if is_backup or is_slow else 3 if changes else 1)

        def send(
            url: str, gate: SingleServerLatch
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            return link.transport.request(
                method,
                url,
                path,
                content,
                read_timeout_s=timeout_s,
                repeat=not changes,
                content_type=content_type,
                user=f"{self.info.user}@{self.info.host}" if changes else "",
                gate=gate,
                if_match=basis.etag if changes else "",
            )

        walk = link.selector.iter_servers(self._clock)
        if (at_site := AT_SITE.get()) is not None:
            walk = (url for url in walk if (url in link.selector.site_urls) == at_site)
        refusals: list[RetryableFailure] = []
        wrong_pool: list[LicraftError] = []
        maybe_executed = False

        def build_unknown_outcome_error() -> LicraftError:
            error = build_unavailable_error(refusals)
            return type(error)(f"{error}; the change may or may not be made", "outcome_unknown")

        def heard(outcome: ReceivedResponse | NoResponse) -> tuple[T] | None:
            nonlocal maybe_executed
            response = link.sender.process_response(outcome, body_type)
            if isinstance(response, LicraftError):
                is_for_ticket = path.endswith(("/renewal", "/return"))
                has_others = link.selector.may_list_other_pool(outcome.url)
                if is_for_ticket and is_wrong_pool(response) and has_others:
                    wrong_pool.append(response)
                    return None
                raise build_unknown_outcome_error() if maybe_executed else response
            if not isinstance(response, RetryableFailure):
                link.record_success(outcome.url, path, response)
                basis.note(outcome)
                return (response,)
            refusals.append(response)
            may_repeat = response.is_repeatable and not link.selector.is_direct(outcome.url)
            if may_repeat and path.endswith("/return"):
                # A load balancer may have resent the request after another server executed it. A
                # machine that trusted this refusal would keep using an offline seat that is free.
                maybe_executed = True
            elif changes and not response.was_not_executed:
                maybe_executed = True
                if not (may_repeat and path.startswith(_IDEMPOTENT_PATHS)):
                    raise build_unknown_outcome_error()
            return None

        pause_s = None if changes or is_backup else HANG_S
        found = await link.sender.send_with_failover(
            walk, send, heard, refusals, pause_s, silence_s=SLOW_READ_S
        )
        if found is None:
            if wrong_pool and not refusals:
                raise wrong_pool[0]
            raise (
                build_unknown_outcome_error()
                if maybe_executed
                else build_unavailable_error(refusals)
            )
        return found[0]

    async def _route(
        self,
        call: Callable[[], Awaitable[T]],
        features: Collection[str] = (),
        is_there: Callable[[], Awaitable[bool]] | None = None,
    ) -> T:
        if self._router.selected:
            return await call()
        self._ensure_open()  # Its background task must not inherit a selected pool.

        async def call_if_there() -> T:
            if is_there is not None and not await is_there():
                raise Denied("not found in this pool", "not_found")
            return await call()

        return await self._router.run(call_if_there, features)

    def _may_list_parent(self) -> bool:
        return any(link.selector.may_list_parent for link in self._links)

    def _stream_events(self, path: str) -> AsyncIterator[PoolEvent]:
        from licraft.client.admin.events import EventSubscription  # Few applications need it.

        link = self._links[0]
        parts = link.transport, link.sender, link.selector, self._clock
        return EventSubscription(
            *parts, path, self._ensure_open, self._checkout_manager.run_unless_closed
        ).iter_events()

    async def aclose(self) -> None:
        """Check in all seats that are still held, within `close_timeout_s`, and disconnect.

        Also waits up to 30 s for running callbacks, because they may be saving the user's work.
        """
        if self._closing is None:
            if self._closed:
                return
            self._ensure_open()
        closing = self._start_closing()
        self._callback_tasks.discard(asyncio.current_task())  # A callback must not wait for itself.
        await asyncio.shield(closing)

    def _start_closing(self) -> asyncio.Task[None]:
        closing = self._closing
        if closing is None or (closing.done() and (closing.cancelled() or closing.exception())):
            self._closed = True
            self._closing = closing = asyncio.get_running_loop().create_task(
                self._check_in_and_disconnect()
            )
        return closing

    async def _check_in_and_disconnect(self) -> None:
        await end(self._checkout_tasks)
        for manager in self._managers:
            await manager.stop_heartbeats()
        held = [
            checkout
            for manager in self._managers
            for checkout in manager.list_checkouts()
            if checkout.mark_checked_in()
        ]
        for (manager, url), tokens in self._router.group_tokens(held).items():
            manager.check_in_in_background(tokens, url)
        waits = (each.wait_for_background_tasks(self._close_timeout_s) for each in self._managers)
        checkins = asyncio.gather(*waits)
        if self._offline_seats is not None:
            await self._offline_seats.activations.close(self._close_timeout_s)
        is_complete = all(await checkins)
        for manager in self._managers:
            manager.recorder.close()
        if not is_complete:
            log.warning(
                "not every seat could be checked in; the remaining seats will expire on "
                "their servers"
            )
        if self._callback_tasks:
            await asyncio.wait(self._callback_tasks, timeout=CALLBACK_SHUTDOWN_TIMEOUT_S)
        for link in self._links:
            await link.transport.close()

    def _has_checkouts(self) -> bool:
        """Return whether this client holds any checkouts that it has not checked in yet."""
        return sum(map(len, self._managers)) > 0

    def __del__(self) -> None:
        if getattr(self, "_closed", True) or self._loop is None or os.getpid() != self._pid:
            return
        if self._has_checkouts():
            text = f"{self!r} was never closed: use `async with`"
            warn_at_call_site(text, ResourceWarning, self._call_site)
        with suppress(RuntimeError):  # The event loop may already be closed.
            self._loop.call_soon_threadsafe(self._start_closing)

    def _ensure_open(self) -> None:
        """Raise ClientError if the client is closed or is in use on another event loop."""
        if self._closed and not self._checkout_manager.is_in_background_task():
            raise ClientError("this client is closed", "closed")
        loop = asyncio.get_running_loop()
        if self._loop is not loop or self._pid != os.getpid():
            self._bind_to_loop(loop)

    def _bind_to_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Make the client use the event loop `loop` from now on.

        A client that already has a loop may switch in two cases. If the previous loop was closed,
        the client keeps its seats. If the process has forked, the seats stay with the parent
        process.
        """
        if self._loop is not None:
            if self._pid != os.getpid():
                # Finalizing the inherited connections would break them for the parent.
                _inherited_from_parent.append(
                    (self._loop, [vars(link.transport).copy() for link in self._links])
                )
                self.info = replace(
                    self.info, id=self._explicit_client_id or str(uuid4()), pid=os.getpid()
                )
            elif not self._loop.is_closed():
                text = "this AsyncClient is in use on another event loop: create one for each loop"
                raise ClientError(f"{text}, or use Client", "other_loop")
            for link in self._links:
                link.transport.reset_connections()
                link.manager.restart_on_new_loop(self.info.id)
            self._sharing = SharedCheckouts(self._managers)
            self._checkout_tasks = set()
            self._callback_tasks = set()
        self._loop, self._pid = loop, os.getpid()
        self._start_offline_recovery()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._pools!r}: {sum(map(len, self._managers))} seats>"
