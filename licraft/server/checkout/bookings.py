"""Bookings: seats of one or more features that the pool holds for a job, all or nothing.

The seats are first checked out normally, subject to the whole policy. A single command then turns
those checkouts into pool-held seats, which `job_steps` lends to the job's steps.

A booking with a future start time holds no seats until then. At the start time the leader acquires
them, queued as if the request had arrived when the booking was made.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from msgspec import UNSET

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.counting.hold_periods import judge_booking_change
from licraft.core.counting.lease_admission import awaits_license_recount
from licraft.core.log.commands import ChangeBooking, Command, EndBooking, PlanBooking, StartBooking
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product
from licraft.core.rules.quota import awaits_policy_recount
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import (
    Booking,
    CheckoutsToBook,
    HoldEndReason,
    PoolHeldSeats,
    booked_seats_id,
)
from licraft.schema.bookings import (
    CONFIRM_INTERVAL_S,
    MAX_TIME_S,
    BookedFeature,
    BookingChange,
    BookingEnd,
    BookingList,
    BookingRequest,
    BookingView,
)
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, FeatureCount
from licraft.schema.events import EventKind
from licraft.schema.problems import SITE_LEASE, Problem
from licraft.schema.public_client_ids import public_client_info
from licraft.server.checkout.eligibility.client_origin import act_as_holder, capture_origin
from licraft.server.checkout.eligibility.named_users import check_named_user
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.hold_commits import HoldCommitter
from licraft.server.checkout.model.denial_helpers import describe_owner
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.multi_feature import MultiFeatureHandler
from licraft.server.checkout.quotas.quota_claimer import RECOUNT_TIMEOUT_S
from licraft.server.checkout.quotas.quota_denials import explain_refused_period
from licraft.server.consensus.admin_identity import wrap_with_requester
from licraft.server.consensus.preconditions import check_outcome
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import client_fields
from licraft.server.seats.transfer import transfer_checkouts
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.plurals import format_count
from licraft.util.text_input import sanitize_name
from licraft.util.user_host_matching import is_same_user
from licraft.util.value_parsing import format_duration

_CHECK_INTERVAL_S = 1.0
_START_LIMIT_S = 221_845_392_000
"""9000-01-01. A booking that starts later could end in a year that `datetime` cannot represent."""
_RETRY_DELAY_S = 30.0
"""The delay before retrying a planned booking that failed for a reason other than a seat
shortage.
"""

type _PlannedBooking = tuple[str, tuple[tuple[str, int], ...]]
"""A job id and the (feature, seats) pairs of its planned booking."""


@dataclass(eq=False, repr=False)
class BookingManager:
    """Creates, changes, starts, ends and lists the pool's bookings."""

    _context: ServerContext
    _grants: GrantManager
    _responses: ResponseBuilder
    _multi_feature: MultiFeatureHandler
    _events: EventStream
    _pricing: Pricing

    def __post_init__(self) -> None:
        self._committer = HoldCommitter(self._context, self._responses)
        self._next_check_s = 0.0
        self._start_tasks: dict[_PlannedBooking, asyncio.Task[None]] = {}

    @property
    def _state(self) -> PoolState:
        return self._context.state

    # -- creating a booking -------------------------------------------------------------------

    async def create(self, request: BookingRequest) -> tuple[int, BookingView | Problem]:
        """Book seats for a job, and return the HTTP status and body.

        The status is 201 for a new booking, and 200 if the job already has this booking. Any other
        status is an error.

        Repeating the request with the same seats and a different duration extends or shortens the
        booking.
        """
        client = client_fields(request.client)
        try:
            from_s = 0 if request.begins is None else _parse_timestamp(request.begins)
        except ValueError:
            return 400, _invalid_time_error(request.begins, "from")
        if request.begins is not None and from_s <= 0:  # 0 would stand for "now".
            return 400, self._time_in_past_error("from")
        if (known := await self._respond_if_already_booked(request, client, from_s)) is not None:
            return known
        until_s = (from_s or self._state.time_s) + round(request.seconds)
        if (denial := self._check_site_lease(request.id, request.features, until_s)) is not None:
            return denial.status, denial
        checkout_request = CheckoutsRequest(
            request.features, request.wait, client=request.client, waited=request.waited
        )
        if from_s:
            done = await self._commit_future_booking(request, client, from_s, checkout_request)
        else:
            done = await self._book_seats(
                request.id, checkout_request, client, round(request.seconds)
            )
        if (known := await self._respond_if_already_booked(request, client, from_s)) is not None:
            is_new = isinstance(done, CommandOutcome) and done.effect is CommandEffect.DONE
            return (201 if is_new else known[0]), known[1]
        denial = done if isinstance(done, Problem) else self._commit_failed_error()
        return denial.status, denial

    async def _respond_if_already_booked(
        self, request: BookingRequest, client: ClientIdentity, from_s: int
    ) -> tuple[int, BookingView | Problem] | None:
        """Return the job's existing booking, or an error if the request conflicts with it."""
        job = request.id
        booking = self._state.bookings.get(request.id)
        if booking is None:
            return None
        is_own = is_same_user(client.user, _booking_user(booking))
        if is_own and (request.features, from_s) == (booking.features, booking.from_s):
            until_s = booking.until_s - booking.duration_s + round(request.seconds)
            return await self._change_and_respond(job, booking, {}, until_s, request)
        whose = "" if is_own else f" for {describe_owner(self._state, booking)}"
        detail = f"job {job} already has a different booking{whose}: end that booking first"
        detail += ", or change it" if is_own and from_s == booking.from_s else ""
        return 400, Problem(400, DenialCode.INVALID_REQUEST, detail, field="id")

    async def _commit_future_booking(
        self,
        request: BookingRequest,
        client: ClientIdentity,
        from_s: int,
        checkout_request: CheckoutsRequest,
    ) -> CommandOutcome | Problem:
        """Commit a booking that starts in the future and holds no seats yet."""
        if from_s <= self._state.time_s:
            return self._time_in_past_error("from")
        if from_s >= _START_LIMIT_S:
            detail = "this time is too far ahead: a booking must begin before the year 9000"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="from")
        denial = self._multi_feature.check_admission(checkout_request, from_s)
        if denial is not None:
            return denial
        features = tuple(sorted(request.features.items()))
        command = PlanBooking(
            request.id,
            features,
            client,
            from_s,
            round(request.seconds),
            capture_origin(request.client),
        )
        return await self._committer.commit(request.id, command)

    async def _book_seats(
        self,
        job: str,
        checkout_request: CheckoutsRequest,
        client: ClientIdentity,
        duration_s: int,
        planned_index: int = 0,
    ) -> CommandOutcome | Problem:
        """Check out the seats of all features and commit them to the job's booking."""
        planned = planned_index > 0
        origin = capture_origin(checkout_request.client)

        def command(checkouts: CheckoutsToBook, products: dict[str, Product]) -> Command:
            return StartBooking(
                self._context.name, job, checkouts, client, duration_s, planned, products, origin
            )

        return await self._check_out_and_transfer_to_pool(
            job, checkout_request, command, {}, planned_index, 0 if planned else duration_s
        )

    async def _check_out_and_transfer_to_pool(
        self,
        job: str,
        checkout_request: CheckoutsRequest,
        command: Callable[[CheckoutsToBook, dict[str, Product]], Command],
        booked: dict[str, PoolHeldSeats],
        since: int = 0,
        duration_s: int = 0,
    ) -> CommandOutcome | Problem:
        """Check out a booking's seats, then commit `command` to transfer them to the pool.

        Seats that the pool holds belong to no single server. `duration_s` is the requested
        duration, which for a new booking begins only once it has its seats.
        """
        known = self._state.bookings.get(job)
        until_s = known.until_s if known and not duration_s else self._state.time_s + duration_s
        _, response = await self._multi_feature.checkout_for_booking(
            job, checkout_request, since, booked, lambda way: not self._check_lease_of(way, until_s)
        )
        if isinstance(response, Problem):
            return self._committer.mention_pending(job, response)
        ids = [each.id for each in response.authorizations]
        held = [each for id in ids if (each := self._grants.ledger.get(id))]
        for checkout in held:
            if denial := self._check_lease_of(checkout, self._state.time_s + duration_s):
                for id in ids:
                    self._grants.checkin(id)
                return denial
        checkouts = tuple((each.id, each.feature, each.count) for each in held)
        products = {each.id: each.product for each in held if each.product is not None}
        future = transfer_checkouts(
            self._grants,
            self._context.proposer,
            ids,
            command(checkouts, products),
            ends_checkouts=True,
        )
        if future is None:
            detail = "the seats were lost before they could be booked: try again"
            return self._responses.failover_error(DenialCode.NO_QUORUM, detail)
        future.add_done_callback(partial(self._on_seats_transferred, held))
        return await self._committer.wait(job, future)

    def _on_seats_transferred(
        self, checkouts: Sequence[LedgerCheckout], pending_outcome: asyncio.Future[CommandOutcome]
    ) -> None:
        """Emit checkin events for the temporary checkouts that gathered a booking's seats.

        This runs once the seats have been transferred from this server to the booking.
        """
        if not pending_outcome.cancelled() and pending_outcome.exception() is None:
            for checkout in (
                checkouts if pending_outcome.result().effect is CommandEffect.DONE else ()
            ):
                self._events.record_checkout_end(checkout, EventKind.RETURNED)

    def _check_site_lease(self, job: str, features: Iterable[str], until_s: int) -> Problem | None:
        """Return a denial if at this site, every way to pay for a feature would end too soon."""
        for feature in features if self._responses.site is not None else ():
            held = self._state.pool_held.get(booked_seats_id(job, feature))
            ways = self._pricing.list_alternatives(CheckoutRequest(feature), may_level=False)
            denials = [self._check_lease_of(each, until_s) for each in ([held] if held else ways)]
            if all(denials):
                return denials[0]
        return None

    def _check_lease_of(
        self, seats: SeatRequest | LedgerCheckout | PoolHeldSeats, until_s: int
    ) -> Problem | None:
        """Return a denial if this pool is a site, and its lease of the seats ends too soon."""
        site = self._responses.site
        left_s = None if site is None else site.seconds_left_for(seats.feature, seats.product)
        if not left_s or self._state.time_s + left_s >= until_s:
            return None
        detail = (
            f"{(seats.product or seats).feature}: a booking at this site must end with its lease, "
            f"within {format_duration(int(left_s))}: book less time, or use the parent pool"
        )
        return Problem(403, DenialCode.LIMIT_REACHED, detail, cause=SITE_LEASE)

    def _commit_failed_error(self) -> Problem:
        return self._responses.failover_error(
            DenialCode.OVERLOADED, "the pool could not commit the booking: try again"
        )

    def _time_in_past_error(self, field: str) -> Problem:
        detail = (
            f"the {'start' if field == 'from' else 'end'} must be in the future: the pool clock "
            f"reads {format_timestamp(self._state.time_s)}"
        )
        return Problem(400, DenialCode.INVALID_REQUEST, detail, field=field)

    # -- changing a booking -------------------------------------------------------------------

    async def change(self, job: str, request: BookingChange) -> tuple[int, BookingView | Problem]:
        """Change the seats or the end time of a job's booking."""
        booking = self._state.bookings.get(job)
        user = client_fields(request.client)[1]
        if booking is None:
            return 404, Problem(404, DenialCode.NOT_FOUND, f"job {job} has no booking")
        if not is_same_user(user, _booking_user(booking)):
            whose = describe_owner(self._state, booking)
            detail = f"the booking of job {job} is for {whose}, not for {user or 'nobody'}"
            return 403, Problem(403, DenialCode.NOT_AUTHORIZED, detail)
        try:
            until_s = None if request.until is None else _parse_timestamp(request.until)
        except ValueError:
            return 400, _invalid_time_error(request.until, "until")
        return await self._change_and_respond(job, booking, request.features, until_s, request)

    async def _change_and_respond(
        self,
        job: str,
        booking: Booking,
        seats: dict[str, int],
        until_s: int | None,
        request: BookingRequest | BookingChange,
    ) -> tuple[int, BookingView | Problem]:
        """Change a booking's seat counts and end time, and return the HTTP status and body."""
        features = {name: count for name, count in (booking.features | seats).items() if count}
        if features != booking.features or until_s not in (None, booking.until_s):
            denial = self._validate_change(job, booking, features, until_s)
            denial = denial or await self._commit_change(job, booking, seats, until_s, request)
            if denial is not None:
                return denial.status, denial
        elif booking.is_held and (booking.last_active_s + CONFIRM_INTERVAL_S <= self._state.time_s):
            # The request has succeeded even if this confirmation is not committed.
            confirm = ChangeBooking(self._context.name, job, booking.index)
            await self._committer.commit(job, confirm)
        return 200, self._build_view(job, booking)

    def _validate_change(
        self, job: str, booking: Booking, features: dict[str, int], until_s: int | None
    ) -> Problem | None:
        """Return an error if the booking cannot have these features and end time, else None."""
        if not features:
            detail = f"the booking of job {job} would have no seats left: end it instead"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="features")
        begins_s = max(self._state.time_s, booking.from_s)
        if until_s is not None and until_s <= self._state.time_s:
            return self._time_in_past_error("until")
        if until_s is not None and not begins_s < until_s <= begins_s + MAX_TIME_S:
            detail = (
                f"the end must be after {format_timestamp(begins_s)}, and at most 366 days later"
            )
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="until")
        if begins_s >= _START_LIMIT_S:  # An older release accepted this booking.
            detail = f"the booking of job {job} begins too far ahead: end it, and book again"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="id")
        is_longer = (until_s or 0) > booking.until_s
        grown = [
            name for name, n in features.items() if is_longer or n > booking.features.get(name, 0)
        ]
        if denial := self._check_site_lease(job, grown, until_s or booking.until_s):
            return denial
        for feature in booking.features:
            used = self._seats_in_use(job, feature)
            left = features.get(feature, 0)
            if used > left:
                detail = (
                    f"{feature}: cannot reduce the booking of job {job} to {left}: its steps "
                    f"are using {format_count(used, self._responses.unit_of(feature))}"
                )
                return Problem(409, DenialCode.NO_SEATS, detail, in_use=used)
        if booking.is_held:
            return None
        with act_as_holder(booking) as client:
            checkout_request = CheckoutsRequest(features, client=client)
            return self._multi_feature.check_admission(checkout_request, booking.from_s)

    async def _commit_change(
        self,
        job: str,
        booking: Booking,
        seats: dict[str, int],
        until_s: int | None,
        request: BookingRequest | BookingChange,
    ) -> Problem | None:
        """Commit a booking change, first checking out any extra seats as the booking's user."""
        index = booking.index
        if (until_s or 0) > booking.until_s and not await self._context.wait_until(
            partial(self._is_counted, job, booking), RECOUNT_TIMEOUT_S
        ):
            return self._responses.recount_error()
        changed = tuple(sorted(seats.items()))
        booked = {
            name: holding
            for name in seats
            if (holding := self._state.pool_held.get(booked_seats_id(job, name)))
        }
        reduced = {
            name: units
            for name, holding in booked.items()
            if holding.product is not None
            and 0 < seats[name] < holding.product.seats
            and (units := self._pricing.price_booking(holding, seats[name])) is not None
        }

        def command(checkouts: CheckoutsToBook, products: dict[str, Product]) -> ChangeBooking:
            return ChangeBooking(
                self._context.name, job, index, changed, until_s, checkouts, products, reduced
            )

        if (denial := self._check_extension(booking, command((), {}))) is not None:
            return denial
        more = {name: count - booking.features.get(name, 0) for name, count in changed}
        missing = {name: count for name, count in more.items() if count > 0}
        if missing and booking.is_held:
            with act_as_holder(booking) as client:
                checkout_request = CheckoutsRequest(
                    missing, request.wait, client=client, waited=request.waited
                )
                duration_s = until_s - self._state.time_s if until_s else 0
                done = await self._check_out_and_transfer_to_pool(
                    job, checkout_request, command, booked, duration_s=duration_s
                )
        else:
            done = await self._committer.commit(job, command((), {}))
        if isinstance(done, Problem):
            return done
        return None if done.effect is CommandEffect.DONE else self._commit_failed_error()

    def _is_counted(self, job: str, booking: Booking) -> bool:
        """Return False while the cap of a booked product may not count all running seats yet."""
        state = self._state
        for name in booking.features:
            holding = state.pool_held.get(booked_seats_id(job, name))
            seats = state.table.features.get(holding.feature) if holding else None
            if seats and name in seats.capped_products and awaits_license_recount(seats):
                return not awaits_policy_recount(state)
        return True

    def _check_extension(self, booking: Booking, change: ChangeBooking) -> Problem | None:
        """Return a denial if a change adds time to seats that the booking may no longer hold."""
        state = self._state
        if not booking.is_held or (change.until_s or 0) <= booking.until_s:
            return None
        for name, count in (booking.features | dict(change.features)).items():
            holding = state.pool_held.get(booked_seats_id(change.job, name)) if count else None
            if holding and (
                denial := check_named_user(state, holding.feature, booking.client.user)
            ):
                return denial
        refusal = judge_booking_change(state, change)
        return None if refusal is None else explain_refused_period(*refusal)

    # -- ending a booking ---------------------------------------------------------------------

    async def end_as_owner(self, job: str, request: BookingEnd) -> Problem | None:
        """End a job's booking if the requester owns it. Idempotent; return None on success."""
        client = client_fields(request.client)
        booking = self._state.bookings.get(job)
        if booking is not None and not is_same_user(client.user, _booking_user(booking)):
            whose = describe_owner(self._state, booking)
            detail = f"the booking of job {job} is for {whose}: this needs the admin token"
            return Problem(403, DenialCode.NOT_AUTHORIZED, detail)
        return await self.end(job)

    async def end(self, job: str) -> Problem | None:
        """End a job's booking and free its seats. Idempotent; return None on success."""
        # Always commit, because this server may not have applied the booking yet.
        command = EndBooking(job, HoldEndReason.RETURNED)
        earlier_records = self._state.audit.count
        outcome = await self._committer.commit(job, wrap_with_requester(command))
        if isinstance(outcome, Problem):
            return outcome
        return check_outcome(self._state, command, outcome, earlier_records)

    # -- starting planned bookings ------------------------------------------------------------

    def tick(self, *, is_leader: bool) -> None:
        """On the leader, start acquiring seats for advance bookings that are now due."""
        now = self._context.now()
        if now < self._next_check_s or not (self._state.bookings or self._start_tasks):
            return
        self._next_check_s = now + _CHECK_INTERVAL_S
        due = {
            (job, tuple(booking.features.items())): booking
            for job, booking in self._state.bookings.items()
            if is_leader and self._is_due_to_start(booking)
        }
        for plan in self._start_tasks.keys() - due.keys():
            self._start_tasks.pop(plan).cancel()
        for plan in due.keys() - self._start_tasks.keys():
            begin = self._start_planned_booking(plan[0], due[plan])
            self._start_tasks[plan] = self._context.tasks.start(begin)

    def _is_due_to_start(self, booking: Booking) -> bool:
        return not booking.is_held and booking.from_s <= self._state.time_s < booking.until_s

    async def _start_planned_booking(self, job: str, booking: Booking) -> None:
        """Keep trying to acquire the seats of an advance booking that is now due.

        The attempts continue until `tick` cancels this task.
        """
        while True:
            left_s = max(1, booking.until_s - self._state.time_s)
            since = booking.planned_index or 1  # Older releases and backups store no index.
            with act_as_holder(booking) as client:
                request = CheckoutsRequest(booking.features, float(left_s), client=client)
                done = await self._book_seats(
                    job, request, booking.client, booking.duration_s, since
                )
            is_transient = isinstance(done, Problem) and done.code in (
                DenialCode.NO_QUORUM,
                DenialCode.OUTCOME_UNKNOWN,
            )
            await asyncio.sleep(_CHECK_INTERVAL_S if is_transient else _RETRY_DELAY_S)

    # -- listing bookings ---------------------------------------------------------------------

    def list_bookings(self) -> BookingList:
        """Return all bookings, sorted by end time."""
        return BookingList(list(self.iter_bookings()))

    def iter_bookings(self) -> Iterator[BookingView]:
        """Iterate over all bookings in order of end time.

        Each view is built lazily, because there may be 100,000 bookings.
        """
        found = sorted(self._state.bookings.items(), key=lambda item: (item[1].until_s, item[0]))
        return (self._build_view(job, booking) for job, booking in found)

    def _build_view(self, job: str, booking: Booking) -> BookingView:
        due = booking.from_s <= self._state.time_s
        return BookingView(
            job,
            "booked" if booking.is_held else "waiting" if due else "planned",
            [self._describe_feature(job, name, n) for name, n in booking.features.items()],
            public_client_info(booking.client),
            format_timestamp(booking.until_s),
            format_known_time(booking.from_s),
            format_timestamp(booking.last_active_s) if booking.is_held else UNSET,
        )

    def _describe_feature(self, job: str, name: str, count: int) -> BookedFeature:
        view = BookedFeature(name, count, self._seats_in_use(job, name))
        holding = self._state.pool_held.get(booked_seats_id(job, name))
        if holding is not None and holding.product is not None:
            view.paid = FeatureCount(holding.feature, holding.count)
            view.units_used = holding.count - holding.idle_count
        return view

    def _seats_in_use(self, job: str, feature: str) -> int:
        """Return how many of the job's booked seats of `feature` its steps currently hold."""
        part = self._state.pool_held.get(booked_seats_id(job, feature))
        return part.used_by_steps if part else 0


def _booking_user(booking: Booking) -> str:
    """Return the booking's normalized user name. An older release stored it without normalizing."""
    return sanitize_name(booking.client.user)


def _invalid_time_error(text: str | None, field: str) -> Problem:
    detail = f"{text} is not a time such as 2026-12-24T09:00:00Z"
    return Problem(400, DenialCode.INVALID_REQUEST, detail, field=field)


def _parse_timestamp(moment: str) -> int:
    """Convert an ISO 8601 time such as 2026-12-24T09:00:00Z to Unix seconds."""
    return round(datetime.fromisoformat(moment).timestamp())
