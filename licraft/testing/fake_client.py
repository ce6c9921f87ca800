"""A fake client for testing applications that use seats, without a pool.

Pass a `FakeClient` wherever your application expects a `Client`. Its seats are real `Seat` objects
that stay valid until the test ends them. Callbacks run synchronously, before the method that
triggered them returns.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextvars import Context
from typing import Any, NoReturn, TypeVar
from uuid import uuid4

from msgspec import UNSET

from licraft.client import (
    Client,
    ClientError,
    Denied,
    PoolUnavailable,
    Seat,
    Seats,
)
from licraft.client.argument_validation import SeatCallbacks, collect_callbacks
from licraft.client.checkouts.checkout_requests import (
    build_multi_feature_request,
    build_single_feature_request,
    list_choices,
    required_terms,
)
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.client_info import build_client_info
from licraft.client.default_client import seat as default_seat
from licraft.client.loop_thread import Undo, Work
from licraft.client.place import OnWaiting
from licraft.client.proofs.license_terms import encode_options
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.servers import ServerList
from licraft.testing.clock import ManualClock
from licraft.testing.fake_license import FakeGrant, FakeLicense, choose_denial, make_no_seats_error
from licraft.testing.price_codes import PriceCode

T = TypeVar("T")

TTL_S = 60.0
_SEAT_SIGNATURE = inspect.signature(default_seat)


def _invoke_callback(
    function: Callable[..., object], *about: object, context: Context | None
) -> None:
    """Invoke an application callback synchronously."""
    function(*about)


class FakeClient(Client):
    """A `Client` that grants seats from memory, without a server.

    By default every request is granted. If `seats` is given, it limits the seats of each feature.
    A feature whose count is None is uncounted::

        client = FakeClient({"cad": 1})
        seat = client.checkout("cad")
        client.lose(seat)  # as if an administrator revoked it
        client.deny("cad")  # deny all further checkouts

    `held` lists the seats that are checked out. `asked` lists the feature of every checkout
    request.

    `versions` and `options` map a feature to the version and the options that its seats report.
    Requested options are checked against these, but requested versions are not.
    `prices` is a list of `PriceCode`, for products that are paid with units.
    """

    def __init__(
        self,
        seats: Mapping[str, int | None] | None = None,
        *,
        versions: Mapping[str, str] | None = None,
        options: Mapping[str, Mapping[str, str]] | None = None,
        prices: Sequence[PriceCode] = (),
    ) -> None:
        """Create a fake client.

        `versions` and `options` map a feature to the licensed version and the vendor-defined
        options that its seats report. A request for other options raises NotLicensed. `prices`
        declares products, which are paid with the seats of other features.
        """
        self._clock = ManualClock()
        super().__init__("http://fake.invalid", clock=self._clock.now)
        self._license = FakeLicense(seats, versions or {}, options or {}, prices)
        self._info = build_client_info(None, None, None)
        self._denied: dict[str, ClientError] = {}
        self._outage_error: PoolUnavailable | None = None
        self.held: list[Seat] = []
        self.asked: list[str] = []

    def connect(
        self,
        user: str | None = None,
        host: str | None = None,
        *,
        app: str | None = None,
        project: str | None = None,
        display: str | None = None,
    ) -> FakeClient:
        """Return the client of another application, which uses the same seats and prices.

        Its identity decides with whom it is leveled. It has its own `held`, denials and outages.
        """
        other = FakeClient()
        other._license = self._license
        other._info = build_client_info(user, host, app, project, display)
        return other

    def in_use(self, feature: str) -> int:
        """Return the seats of a feature that are in use, including the units paid for products."""
        return self._license.count_in_use(feature)

    def checkout(
        self,
        feature: str,
        count: int = 1,
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[Seat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[Seat, float], object] | None = None,
        on_resumed: Callable[[Seat], object] | None = None,
        on_waiting: OnWaiting | None = None,
        shared: bool = False,
        on_asked: Callable[[Seat, str, str], object] | None = None,
        on_ending: Callable[[Seat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> Seat:
        """Check out seats like `Client.checkout`, but never wait for them."""
        self._raise_if_closed()
        required = encode_options(options)
        request = build_single_feature_request(
            feature, count, wait, version, id, self._info, "wait", required, alternatives
        )
        self.asked.append(feature)
        callbacks = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        what = (*list_choices(request), count, version, id, required) if shared else None
        if what and (
            others := [each._checkout for each in self.held if each._checkout.sharing_key == what]
        ):
            return self._register_seat(Seat(self, others[0]), callbacks)
        grant = self._decide(request)
        granted = Authorization(
            id=id or str(uuid4()),
            token=f"fake-{uuid4()}",
            feature=grant.feature,
            count=count,
            server="fake",
            ttl=TTL_S,
            heartbeat=TTL_S / 3,
            granted_at="2026-11-21T12:00:00Z",
            servers=ServerList(1, []),
            version=grant.version,
            options=dict(grant.options),
            paid=grant.paid or UNSET,
        )
        self._license.grants[granted.token] = grant
        checkout = HeldCheckout(granted, "http://fake.invalid", self._clock.now(), self._clock.now)
        checkout.sharing_key = what
        return self._register_seat(Seat(self, checkout), callbacks)

    def checkout_soon(self, *wish: Any, **options: Any) -> Future[Seat]:
        """Check out seats like `Client.checkout_soon`. The returned future is already done."""
        taken: Future[Seat] = Future()
        try:
            taken.set_result(self.checkout(*wish, **options))
        except ClientError as refusal:
            taken.set_exception(refusal)
        return taken

    def seat(
        self,
        feature: str,
        *wish: Any,
        vendor_key: object = None,
        license: object = None,
        **options: Any,
    ) -> Seat:
        """Check out a shared seat like `licraft.client.seat`, without `vendor_key` or `license`."""
        given = _SEAT_SIGNATURE.bind(feature, *wish).arguments
        given.pop("vendor_key", None)
        given.pop("license", None)
        return self.checkout(**given, **{**options, "shared": True})

    def _register_seat(self, seat: Seat, callbacks: SeatCallbacks) -> Seat:
        seat._register_callbacks(self._seats_with_callbacks, _invoke_callback, callbacks)
        self.held.append(seat)
        return seat

    def checkout_all(
        self,
        features: Mapping[str, int],
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[Seat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[Seat, float], object] | None = None,
        on_resumed: Callable[[Seat], object] | None = None,
        on_asked: Callable[[Seat, str, str], object] | None = None,
        on_waiting: OnWaiting | None = None,
        on_ending: Callable[[Seat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
    ) -> Seats:
        """Check out seats of several features, all or nothing, like `Client.checkout_all`."""
        build_multi_feature_request(features, wait, version, id, self._info)
        called: Any = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        if options is not None:
            called = {**called, "options": options}
        taken: list[Seat] = []
        try:
            for feature, count in features.items():
                taken += [self.checkout(feature, count, wait, version, grace=grace, **called)]
        except ClientError:
            self._check_in_seats(*taken)
            raise
        return Seats(self, taken)

    def deny(self, feature: str, refusal: ClientError | None = None) -> None:
        """Deny all further checkouts of a feature with `refusal` (default: NoSeatsAvailable).

        `refusal` can be any client exception.
        """
        seats = (self._license.seats or {}).get(feature)
        text = f"{feature}: none left, all seats are in use"
        self._denied[feature] = refusal or make_no_seats_error(text, seats, seats)

    def allow(self, feature: str) -> None:
        """Undo `deny`, so that the feature can be checked out again."""
        self._denied.pop(feature, None)

    def lose(self, seat: Seat, reason: str = "removed") -> None:
        """Revoke a seat, as an administrator would. `reason` becomes the seat's `lost_reason`.

        This calls `on_lost`.
        """
        if seat in self.held:
            sharing = [each for each in self.held if each._checkout is seat._checkout]
            self.held = [each for each in self.held if each not in sharing]
            seat._checkout.mark_lost(reason)
            del self._license.grants[seat.token]
            for each in sharing:
                each._fire_callback("on_lost")

    def ask_for(self, seat: Seat, by: str, note: str = "") -> None:
        """Simulate a request from the user `by` to release the seat.

        This calls `on_asked`.
        """
        seat._checkout.fire_callbacks("on_asked", by, note)

    def warn_of_end(self, seat: Seat, left_s: float = 900.0) -> None:
        """Warn that a seat is about to reach its time limit. `lose(seat, "time_limit")` ends it.

        This calls `on_ending`.
        """
        seat._checkout.set_time_limit(left_s)
        seat._checkout.warn_of_time_limit(
            "The license policy", "this checkout ends soon; save your work"
        )

    def suspend(self, left_s: float = 40.0) -> None:
        """Simulate a server outage: suspend all seats, which stay valid for `left_s` seconds.

        `left_s` is capped at their TTL of 60 s. This calls `on_suspended`.
        """
        self._outage_error = PoolUnavailable("no license server could answer", "no_quorum")
        passed_s = min((seat.remaining for seat in self.held), default=0.0) - left_s
        self._clock.advance(max(0.0, passed_s))
        for seat in self.held:
            seat._checkout.mark_suspended()
            seat._fire_callback("on_suspended", seat.remaining)

    def resume(self) -> None:
        """End the simulated server outage and renew all seats."""
        self._outage_error = None
        for seat in self.held:
            seat._checkout.mark_renewed(self._clock.now(), TTL_S)
            seat._fire_callback("on_resumed")

    def start(self) -> None:
        """Do nothing, because a fake client has no background thread."""
        self._raise_if_closed()

    def close(self) -> None:
        """Check in all seats and close the client."""
        self._closed = True
        for seat in list(self.held):
            seat.checkin()

    def _decide(self, request: CheckoutRequest) -> FakeGrant:
        """Return the first of a request's features that is available, or raise the denial."""
        if self._outage_error:
            raise self._outage_error
        denials = []
        for feature in list_choices(request):
            answer = self._denied.get(feature) or self._license.decide(
                feature, request.count, required_terms(request), self._info
            )
            if isinstance(answer, FakeGrant):
                return answer
            if not isinstance(answer, Denied):
                raise answer
            denials.append(answer)
        denial = choose_denial(denials)
        denial.feature = request.feature
        denial.count = request.count
        raise denial

    def _check_in_seats(self, *seats: Seat) -> bool:
        returned = []
        for seat in seats:
            seat._checked_in = True
            self.held = [each for each in self.held if each is not seat]
            is_still_shared = bool(seat._checkout.live_seat_views())
            if not is_still_shared:
                self._license.grants.pop(seat.token, None)
            returned.append(is_still_shared or seat._checkout.mark_checked_in())
        return all(returned)

    def _raise_if_closed(self) -> None:
        if self._closed:
            raise ClientError("this client is closed", "closed")

    def _run_blocking(self, work: Work[T], undo: Undo[T] = None) -> NoReturn:
        raise ClientError(
            "a FakeClient has no pool: use the fixture `licraft_pool` instead", "fake"
        )
