"""Client-side state of a checkout: `HeldCheckout` is the internal state, and `SeatView` the public
API.

The event loop that renews a checkout and the application threads that query it share one
`HeldCheckout`.
"""

from __future__ import annotations

import math
import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Hashable, Iterable, Iterator, Mapping
from contextvars import Context, copy_context
from typing import Any, NoReturn, Protocol, TypeVar

from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.argument_validation import CallSite, SeatCallbacks
from licraft.client.callbacks import call_and_report_errors
from licraft.client.checkouts.validity import SeatState, SeatValidity
from licraft.client.clock import Clock
from licraft.client.proofs.license_terms import LicenseTerms, count_days_left, utc_now
from licraft.errors import SeatLost
from licraft.offline.checkout_records import RecordedSeat
from licraft.schema.checkouts import Authorization, CheckoutRequest, FeatureCount

MAX_TTL_S = 366 * 86400.0
"""The longest TTL that the client accepts from a server."""
REACQUIRE_POLL_S = 0.1
"""How often `wait_until_valid` checks a seat."""
FORKED = "forked"
"""The loss reason in a forked child process, where the seat still belongs to the parent."""

_LOSS_MESSAGES = {
    FORKED: "the seat belongs to the parent process",
    "removed": "an administrator revoked the checkout",
    "not_licensed": "the license has expired",
    "unknown_feature": "the pool has no license for this feature any more",
    "no_seats": "the server failed, and the others have no seats left",
    "not_authorized": "the server no longer knows this checkout",
    "idle": "the seat was idle for too long",
    "time_limit": "the checkout has reached the time limit of the pool's policy",
    "released": "its user released it with `licraft release` or in the web UI",
}
"""The human-readable message for each loss reason code."""


class CallbackScheduler(Protocol):
    """A function that schedules an application callback to run soon."""

    def __call__(
        self, function: Callable[..., object], *about: object, context: Context | None
    ) -> None: ...


class HeldCheckout:
    """The internal, thread-safe state of one checkout, including its validity (`SeatValidity`).

    When the checkout expires, the client calls `reacquire` with its token to get a replacement, and
    keeps trying for up to `grace_s` seconds.

    Reads take no lock, because a signal handler or finalizer may read the state while the thread
    that it interrupted is doing the same.

    A forked child process inherits a copy of this object but has no right to the seat, because the
    parent can check it in at any time. In the child, the checkout therefore appears as lost.
    """

    def __init__(self, granted: Authorization, url: str, sent_at: float, clock: Clock) -> None:
        self.id = granted.id
        self.token = granted.token
        self.feature = granted.feature
        self.count = granted.count
        self.paid = granted.paid or None
        self.server = granted.server
        self.url = url
        self.manager: Any = None
        """The `CheckoutManager` of the pool that granted the seats, or None for the first pool."""
        self.heartbeat_ratio = _heartbeat_to_ttl_ratio(granted.heartbeat, granted.ttl)
        self.suspension_reported = False
        self.reacquire: Callable[[str], Coroutine[Any, Any, HeldCheckout]] | None = None
        self.grace_s = 0.0
        self.pool_grace_s = granted.grace
        """The pool's latest default grace. Only `licraft exec` applies it."""
        self.request: CheckoutRequest | None = None
        """The request with which the client can replace this checkout."""
        self.terms: LicenseTerms | None = None
        """The vendor's signed terms, if a server granted the seats with a license proof."""
        self.next_proof_at = -math.inf
        self.unanswered_proof_request: CheckoutRequest | None = None
        """A request that may have replaced this checkout. See `proof_renewal`."""
        self.is_repeatable = False
        """Whether another process can get this same checkout, by repeating its request."""
        self.application_id: str | None = None
        """The `id` that the application gave. Repeating it may return this same checkout."""
        self.runs_until_checkin = False
        """Whether the holder needs time to stop, so that only its checkin may confirm a loss."""
        self.is_loss_unconfirmed = False
        self.token_refused = False
        self.last_gap = ""
        self.until: str | None = None
        self.local_model = ""
        """`trial` or `node-locked` if the seats come from a local license."""
        self.is_activation = False
        self.renewal_problem: str | None = None
        self.show_terms(granted)
        self.idle_after = granted.idle_after or None
        self.ends_at = None if granted.ends_in is UNSET else clock() + granted.ends_in
        """When the checkout reaches its time limit, if it has one."""
        self.ending_cause = "time_limit"
        self.idle_since: float | None = None
        self.warned_idle_since: float | None = None
        """The start of the idle period about which the application has been warned."""
        self.delivered_release_requests: set[str] = set()
        self.sharing_key: Hashable = None
        """The request parameters under which this checkout is shared within the process, or
        None.
        """
        self._validity = SeatValidity(sent_at, granted.ttl)
        self.call_site: CallSite | None = None
        """The file and line at which the application checked out the seats."""
        self.in_with_block = False
        """Whether the application uses the seats in a `with` block, which checks them in on
        exit.
        """
        self.leak_reported = False
        self._observed_expiry: tuple[SeatValidity, SeatValidity] | None = None
        self._views: list[weakref.ref[SeatView]] = []
        self._clock = clock
        self._lock = threading.RLock()
        self._pid = os.getpid()

    def show_terms(self, granted: Authorization) -> None:
        """Set the terms of the license that the application sees."""
        self.expires = granted.expires or None
        self.expires_in_days = None if self.expires is None else granted.expires_in_days or 0
        self.version = granted.version or None
        self.options = dict(granted.options or {})

    @property
    def needs_no_server(self) -> bool:
        """Whether the seats are offline seats or come from a local license."""
        return bool(self.until or self.local_model)

    def to_recorded_seat(self) -> RecordedSeat:
        """Return what another process needs to recover the seats if this one crashes."""
        return RecordedSeat(self.feature, self.count, self.url, self.token)

    @property
    def heartbeat_s(self) -> float:
        """The heartbeat interval in seconds."""
        return self._validity.ttl_s * self.heartbeat_ratio

    @property
    def ttl_s(self) -> float:
        """The number of seconds for which each renewal keeps the checkout valid."""
        return self._validity.ttl_s

    @property
    def valid_until(self) -> float:
        """The time at which the checkout expires unless it is renewed."""
        return self._validity.valid_until

    def is_valid_and_active(self, now: float) -> bool:
        """Return whether the checkout is valid, is being renewed normally and is not idle.

        This is a fast check for the common case, in which the application needs no notification.
        """
        validity = self._validity
        held = validity.state is SeatState.HELD and not self.suspension_reported
        held = held and self.idle_since is None and self.warned_idle_since is None
        return held and now < validity.sent_at + validity.ttl_s

    def current_validity(self) -> SeatValidity:
        """Return the checkout's current `SeatValidity`, which says whether it may be used.

        Once any caller has seen the checkout as expired, a late renewal cannot make it valid again.
        """
        if os.getpid() != self._pid:
            return self._validity_after_fork()
        while True:
            validity = self._validity
            over = self._observed_expiry
            if over is not None and over[0] is validity:
                return over[1]
            now = validity.as_of(self._clock())
            if now is validity:
                return validity
            self._observed_expiry = validity, now
            if self._validity is validity:  # otherwise it was renewed concurrently
                return now

    def mark_renewed(self, sent_at: float, ttl_s: float | None) -> SeatValidity:
        """Record that a renewal request sent at `sent_at` has just succeeded."""
        return self._apply_validity_transition(
            lambda t, now: t.after_renewal(now, sent_at, t.ttl_s if ttl_s is None else ttl_s)
        )

    def mark_suspended(self) -> SeatValidity:
        """Record that a renewal attempt has just failed."""
        return self._apply_validity_transition(
            lambda validity, now: validity.after_failed_renewal(now)
        )

    def mark_lost(self, reason: str, detail: str = "") -> SeatValidity:
        """Record that the checkout has ended and must not be reacquired."""
        detail = detail or _LOSS_MESSAGES.get(reason, reason)
        return self._apply_validity_transition(
            lambda validity, now: validity.after_loss(now, reason, detail)
        )

    def finalize_loss(self, detail: str) -> SeatValidity:
        """Record that the expired checkout will not be reacquired. `detail` explains the loss."""
        return self._apply_validity_transition(
            lambda validity, now: validity.after_failed_reacquire(now, detail)
        )

    def replace_with(self, new: HeldCheckout) -> bool:
        """Replace the seats of this expired checkout with the reacquired seats of `new`.

        Return False, and change nothing, if the checkout has already been given up as lost.
        """
        with self._lock:
            if not self.current_validity().may_be_reacquired:
                return False
            self.update_owning_server(new.url, new.id, new.token, new.server)
            self.heartbeat_ratio, self._validity = new.heartbeat_ratio, new.current_validity()
            self.expires = new.expires
            self.expires_in_days = new.expires_in_days
            self.version = new.version
            self.options = new.options
            self.until = new.until
            self.pool_grace_s = new.pool_grace_s
            self.manager = new.manager
            self.idle_after = new.idle_after
            self.ends_at = new.ends_at
            self.terms = new.terms
            self.paid = new.paid
            self.local_model = new.local_model
            self.is_activation = new.is_activation
            self.renewal_problem = new.renewal_problem
            return True

    def set_terms(self, terms: LicenseTerms) -> None:
        """Record that the seats now run under the license code with these verified terms."""
        if terms == self.terms:
            return
        self.terms = terms
        self.version = terms.version or None
        self.options = terms.application_options
        last_day = terms.last_day
        self.expires = str(last_day) if last_day else None
        self.expires_in_days = count_days_left(last_day, utc_now().date()) if last_day else None

    def mark_checked_in(self) -> bool:
        """Record that the holder checked in, and return whether its server must be notified."""
        if self.is_loss_unconfirmed:
            self.is_loss_unconfirmed = False
            return True
        before = self.current_validity()
        after = self._apply_validity_transition(lambda validity, now: validity.after_checkin(now))
        self.finalize_loss("it had already expired when it was checked in")
        return not before.has_ended and after.state is SeatState.RETURNED

    def update_owning_server(self, url: str, id: str, token: str, server: str | None) -> None:
        """Record that the checkout is now on the server at `url`, with this ID and token."""
        if token != self.token:
            self.unanswered_proof_request = None
        self.url = url
        self.id = id
        self.token = token
        self.server = server or self.server

    def remaining_s(self) -> float:
        """Return the seconds until the checkout expires unless renewed, or 0 if it has ended."""
        validity = self.current_validity()
        return 0.0 if validity.has_ended else max(0.0, validity.valid_until - self._clock())

    def set_time_limit(self, ends_in: float | None, cause: str = "time_limit") -> None:
        """Record in how many seconds the pool will end this checkout, and why."""
        self.ending_cause = cause
        self.ends_at = None if ends_in is None else self._clock() + ends_in

    def seconds_until_time_limit(self) -> float | None:
        """Return the seconds until the checkout's time limit, or None if it has no limit."""
        ends_at = self.ends_at
        return None if ends_at is None else max(0.0, ends_at - self._clock())

    def warn_of_time_limit(self, by: str, note: str) -> None:
        """Warn the application that the policy's time limit will soon end the checkout.

        This calls the `on_ending` callback, or `on_asked` if `on_ending` is not set.
        """
        for view in self.live_seat_views():
            if "on_ending" in view._callbacks:
                call_and_report_errors(
                    view._fire_callback, "on_ending", self.seconds_until_time_limit() or 0.0
                )
            else:
                call_and_report_errors(view._fire_callback, "on_asked", by, note)

    def idle_s(self) -> float:
        """Return the number of seconds for which the application has left the seats idle."""
        since = self.idle_since
        return 0.0 if since is None else max(0.0, self._clock() - since)

    def _apply_validity_transition(
        self, step: Callable[[SeatValidity, float], SeatValidity]
    ) -> SeatValidity:
        if os.getpid() != self._pid:
            return self._validity_after_fork()
        with self._lock:
            before = self._validity
            # Read the clock under the lock, so that transitions are applied in time order.
            after = self._validity = step(self.current_validity(), self._clock())
            over = self._observed_expiry
            if over is not None and over[0] is before and not after.has_ended:
                after = self._validity = over[1]  # Another thread has already seen it expire.
            return after

    def _validity_after_fork(self) -> SeatValidity:
        """Return the validity state as seen in a forked child process, where the seat is lost."""
        validity = self._validity
        if validity.has_ended and not validity.may_be_reacquired:
            return validity
        return replace(validity, state=SeatState.LOST, reason=FORKED, detail=_LOSS_MESSAGES[FORKED])

    def register_seat_view(self, view: SeatView) -> None:
        """Keep a weak reference to a `Seat` or `AsyncSeat` that represents this checkout."""
        self._views = [each for each in self._views if each() is not None] + [weakref.ref(view)]

    def live_seat_views(self) -> list[SeatView]:
        """Return this checkout's `Seat` objects that are still referenced and not checked in."""
        views = [view() for view in self._views]
        return [view for view in views if view is not None and not view._checked_in]

    def is_leaked(self) -> bool:
        """Return whether the application has dropped every `Seat` object of this checkout.

        Return False if no `Seat` was ever created for it.
        """
        return bool(self._views) and not self.live_seat_views()

    def fire_callbacks(self, event: str, *args: object) -> None:
        """Schedule the callback `event`, such as `on_lost`, for each `Seat` of this checkout."""
        for view in self.live_seat_views():
            call_and_report_errors(view._fire_callback, event, *args)

    def caller_context(self) -> Context | None:
        """Return the `contextvars` context in which the application checked out the seat.

        Return None if no seat object is still in use.
        """
        return next((view._context for view in self.live_seat_views()), None)


def _heartbeat_to_ttl_ratio(heartbeat_s: float, ttl_s: float) -> float:
    """Return the heartbeat interval as a fraction of the TTL, clamped to between 1/20 and 1/2."""
    ratio = heartbeat_s / ttl_s if ttl_s > 0 else 1 / 3
    return min(max(ratio, 0.05), 0.5)


class SeatView:
    """The application's view of one checkout, and the base class of `Seat` and `AsyncSeat`.

    None of its methods or properties sends a request.
    """

    def __init__(self, checkout: HeldCheckout, call_site: CallSite | None = None) -> None:
        self._checkout = checkout
        checkout.call_site = call_site
        self._checked_in = False
        self._context = copy_context()
        self._strong_refs: set[SeatView] = set()
        self._callbacks: SeatCallbacks = {}
        checkout.register_seat_view(self)

    def _register_callbacks(
        self, strong_refs: set[SeatView], call: CallbackScheduler, callbacks: SeatCallbacks
    ) -> None:
        """Register the application's callbacks for this seat, to be scheduled through `call`.

        A seat with callbacks must not be garbage-collected, so it is added to `strong_refs`, a set
        that the client owns. The renewal tasks refer to seats only weakly, so they do not keep a
        client alive after the application has dropped it.
        """
        self._strong_refs = strong_refs
        self._schedule_callback = call
        self._callbacks = {name: each for name, each in callbacks.items() if each is not None}
        if self._callbacks:
            strong_refs.add(self)

    def _fire_callback(self, event: str, *args: object) -> None:
        if event == "on_lost":
            self._strong_refs.discard(self)
        if (function := self._callbacks.get(event)) is not None:
            self._schedule_callback(function, self, *args, context=self._context)

    def _current_validity(self) -> SeatValidity:
        """Return the `SeatValidity` of this seat object, which says whether it may be used.

        Several seat objects can share one checkout. One that was checked in is no longer valid,
        although the checkout stays valid for the others.
        """
        validity = self._checkout.current_validity()
        if self._checked_in and not validity.has_ended:
            return replace(validity, state=SeatState.RETURNED)
        return validity

    @property
    def id(self) -> str:
        """The ID of the checkout, as shown to administrators."""
        return self._checkout.id

    @property
    def token(self) -> str:
        """The secret token that authenticates the holder of the checkout to the servers.

        Do not log it.
        """
        return self._checkout.token

    @property
    def feature(self) -> str:
        """The licensed feature. If the request named alternatives, the one that was granted."""
        return self._checkout.feature

    @property
    def count(self) -> int:
        """The number of seats in this checkout."""
        return self._checkout.count

    @property
    def paid(self) -> FeatureCount | None:
        """The units that the seats have cost, or None if they were not paid with another feature.

        For a leveled checkout, these are the units that it added to its group when it was granted.
        For an offline seat, they are the units of the whole offline checkout.
        """
        return self._checkout.paid

    @property
    def server(self) -> str:
        """The name of the server that currently owns the checkout.

        It is empty for an offline seat or a local license.
        """
        return self._checkout.server

    @property
    def state(self) -> SeatState:
        """The state of the seat: HELD, SUSPENDED, LOST or RETURNED.

        A SUSPENDED seat is still `valid` if its renewal is overdue or `until` is near. It is not if
        it has expired and the client is trying to reacquire it.
        """
        validity = self._current_validity()
        return SeatState.SUSPENDED if validity.may_be_reacquired else validity.state

    @property
    def valid(self) -> bool:
        """Whether the seat may be used now."""
        return not self._current_validity().has_ended

    @property
    def remaining(self) -> float:
        """The seconds for which the seat stays valid without a renewal, or 0 if it is not valid."""
        return 0.0 if self._checked_in else self._checkout.remaining_s()

    @property
    def ends_in(self) -> float | None:
        """Seconds until the pool ends the checkout, or None.

        `ending_cause` says why.
        """
        return self._checkout.seconds_until_time_limit()

    @property
    def ending_cause(self) -> str | None:
        """What `ends_in` counts down to, or None.

        The causes are `time_limit`, `license_expiry`, `site_lease` and `site_excess`.
        """
        return None if self._checkout.ends_at is None else self._checkout.ending_cause

    @property
    def lost(self) -> bool:
        """Whether the seat is permanently lost. False for a seat that was checked in."""
        return self.state is SeatState.LOST

    @property
    def lost_reason(self) -> str | None:
        """The code for why the seat was lost, or None.

        * `expired`: the seat was not renewed in time, for example because the pool was unreachable
          or the machine slept, or it has reached `until`.
        * `removed`: an administrator revoked the seat (`licraft revoke`), wrote it off or removed
          its named user. Or its activation key was canceled, or this machine was released.
        * `released`: the user released the seat from another machine (`licraft release`).
        * `idle`, `time_limit`: the seat reached an idle timeout or a time limit in the pool's
          policy.
        * `not_licensed`: the feature's last license code has expired, or the vendor's grace period
          or a site's lease has ended. Or a refund has shortened its activation key.
        * `unknown_feature`: the feature is no longer in the license, and the server that granted
          the seat is gone.
        * `no_seats`, `limit_reached`, `excluded`: the server that granted the seat has failed and
          lost its record of the checkout, and the pool denies a replacement. `no_seats` also ends a
          seat that a site holds in excess.
        * `not_authorized`: the servers do not recognize the seat's token, because they belong to a
          different or re-created pool.
        * `forked`: this is a child process, and the seat belongs to its parent.
        """
        return self._current_validity().reason or None

    @property
    def lost_detail(self) -> str | None:
        """A message that explains the loss, such as `this machine slept for 2 h`, or None."""
        return self._current_validity().detail or None

    @property
    def last_gap(self) -> str | None:
        """A message that explains why the seat last expired and had to be reacquired, or None."""
        return self._checkout.last_gap or None

    @property
    def offline(self) -> bool:
        """Whether the seat comes from an offline checkout, and so is valid without a server."""
        return self.license_model == "offline"

    @property
    def license_model(self) -> str:
        """Where the seat comes from: `trial`, `node-locked`, `offline` or `pool`."""
        return self._checkout.local_model or ("pool" if self._checkout.until is None else "offline")

    @property
    def until(self) -> str | None:
        """When an offline seat or a local license ends, such as `2026-12-30T12:00:00Z`, or None.

        `on_suspended` is called one hour before that time. For an offline period shorter than three
        hours, it is called when a third of the period is left.
        """
        return self._checkout.until

    @property
    def renewal_problem(self) -> str | None:
        """Why an activation is not being renewed, once a quarter of its ticket has passed, or None.

        Show it to the user, because the seat ends at `until` unless the problem is fixed.
        """
        return self._checkout.renewal_problem

    @property
    def expires(self) -> str | None:
        """The last valid day of the feature's license, or None if it is not known.

        Normally the day is known only if it was at most 30 days away at checkout, because servers
        do not report it earlier. A client with a `vendor_key` reads the day from the verified
        license code or its installed renewal, and has no such limit.

        The day looks like `2026-12-31`. It includes installed renewals and trial extensions that
        follow without a gap, except for an offline seat. For an activation, it is the last day that
        was paid for, or None if the key never expires.
        """
        return self._checkout.expires

    @property
    def version(self) -> str | None:
        """The highest licensed version of the feature, or None if all versions are licensed."""
        return self._checkout.version

    @property
    def options(self) -> dict[str, str]:
        """The vendor-defined options in the license code.

        With a `vendor_key`, `options`, `version` and `expires` are verified against the vendor's
        signature, and change when the seat moves to a renewal code.
        """
        return dict(self._checkout.options)

    @property
    def expires_in_days(self) -> int | None:
        """The days from the checkout or license renewal to `expires` (0 on that day), or None."""
        return self._checkout.expires_in_days

    def idle(self) -> float | None:
        """Mark the seat as idle until `used` is called.

        Return the seconds until the pool reclaims the idle seat, or None if there is no idle
        timeout.

        `on_suspended` is called one minute before the seat is reclaimed, or two heartbeat intervals
        before if that is longer. If `used` is called after that, `on_resumed` follows.
        """
        checkout = self._checkout
        if checkout.idle_since is None:
            checkout.idle_since = checkout._clock()
        return (
            None
            if checkout.idle_after is None
            else max(0.0, checkout.idle_after - checkout.idle_s())
        )

    def used(self) -> None:
        """Mark the seat as in use again after a call to `idle`."""
        self._checkout.idle_since = None

    def ensure(self) -> None:
        """Raise SeatLost unless the seat may be used now."""
        validity = self._current_validity()
        if validity.state is SeatState.LOST:
            reason = validity.detail or "it has expired, and the client is trying to reacquire it"
            raise SeatLost(f"the seat of {self.feature} was lost: {reason}", validity.reason)
        if validity.has_ended:
            raise SeatLost(f"the seat of {self.feature} was checked in", "returned")

    def _is_being_reacquired(self) -> bool:
        return self._current_validity().may_be_reacquired and not self._checked_in

    def __reduce__(self) -> NoReturn:
        raise TypeError("a seat cannot be copied or sent to another process: check out one there")

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} {self.id} {self.feature} x{self.count}"
            f" at {self.server or 'this machine'}: {self.state}>"
        )


S = TypeVar("S", bound=SeatView)


class SeatsView(Mapping[str, S]):
    """A mapping from feature name to seat, for features that were checked out together."""

    def __init__(self, seats: Iterable[S]) -> None:
        self._seats = {seat.feature: seat for seat in seats}

    @property
    def valid(self) -> bool:
        """Whether all the seats may be used now."""
        return all(seat.valid for seat in self._seats.values())

    def ensure(self) -> None:
        """Raise SeatLost unless all the seats may be used now."""
        for seat in self._seats.values():
            seat.ensure()

    def __getitem__(self, feature: str) -> S:
        return self._seats[feature]

    def __iter__(self) -> Iterator[str]:
        return iter(self._seats)

    def __len__(self) -> int:
        return len(self._seats)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {list(self._seats.values())}>"
