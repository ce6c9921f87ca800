"""Checkouts for job steps, which take their seats from the job's booking.

Booked seats are held by the pool, so each step's checkout requires a commit. When a step ends, its
seats stay in use on this server until their return to the booking is committed, so nobody else can
get them in between. Steps are admitted and queued like any other request (see `AdmissionController`
and `SeatAcquirer`).
"""

from dataclasses import replace
from functools import partial

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.counting.admission import find_shortage
from licraft.core.log.commands import LendBooked, ReturnBooked
from licraft.core.pool.state import PoolState
from licraft.core.prices import requested_feature
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import (
    booked_seats_id,
    job_of_checkout,
    job_step_checkout_id,
)
from licraft.policies.policy import QuotaDemand
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.client_origin import capture_origin
from licraft.server.checkout.model.denial_helpers import build_feature_denial, describe_owner
from licraft.server.checkout.model.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeFilter, filter_for_request
from licraft.server.seats.checkout_ownership import is_same_request
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import TokenFields, origin_details
from licraft.server.seats.transfer import propose_seat_transfer
from licraft.util.clock import format_timestamp
from licraft.util.text_input import sanitize_name
from licraft.util.user_host_matching import is_same_user

_BOOKED_PLAN = GrantPlan(GrantKind.BOOKED)


class JobStepManager:
    """Moves seats from a job's booking to its steps on this server, and back when a step ends."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        responses: ResponseBuilder,
        quota_claimer: QuotaClaimer,
    ) -> None:
        self._quota_claimer = quota_claimer
        self._context = context
        self._grants = grants
        self._responses = responses
        self._returns_to_retry: list[LedgerCheckout] = []

    @property
    def _state(self) -> PoolState:
        return self._context.state

    # -- starting a step ----------------------------------------------------------------------

    def find_booked_entry(self, request: SeatRequest) -> str:
        """Return the ID of the booked seats, held or planned, that serve a request, or ""."""
        job = request.booking or ""
        booked = self._state.bookings[job].features if job in self._state.bookings else ()
        name = request.feature if request.uses_booked_units else request.client_request.feature
        return booked_seats_id(job, name) if name in booked else ""

    def step_checkout_id(self, job: str, id: str) -> str:
        """Return the checkout id for a step of `job` whose client sent `id`."""
        return job_step_checkout_id(job, self._state.bookings[job], id)

    def admit(
        self, request: SeatRequest, entry: str, client: ClientIdentity
    ) -> GrantPlan | Problem:
        """Decide whether a job step may use the booked seats `entry`.

        Return a grant plan, which may require the step to wait for the seats, or a denial.
        """
        feature = request.feature
        id = request.id
        state = self._state
        known = self._grants.ledger.get(id)
        client_request = request.client_request
        job = job_of_checkout(entry)
        if known is not None and is_same_request(
            known, client_request.feature, client_request.count, client
        ):
            return GrantPlan(GrantKind.ALREADY_GRANTED, known)
        if known is not None:
            return self._responses.duplicate_id_error()
        seats = state.table.features.get(feature)
        user = sanitize_name(state.bookings[job].client.user)
        if seats is None:
            return self._responses.unknown_feature_error(feature, state)
        if not is_same_user(user, client.user):
            detail = f"the booking of job {job} is for {describe_owner(state, state.bookings[job])}"
            return build_feature_denial(
                403, DenialCode.NOT_AUTHORIZED, feature, detail, field="booking"
            )
        holding = state.pool_held.get(entry)
        if holding is not None and holding.feature != feature:
            summary = "no price code covers the seats that were booked"
            return build_feature_denial(403, DenialCode.NOT_LICENSED, feature, summary)
        lent = holding.lent.get(id) if holding is not None else None
        if lent is not None and lent.server != self._context.name:
            return self._responses.failover_error(
                DenialCode.NO_QUORUM, f"{id} is checked out on {lent.server}: try that server"
            )
        if holding is None:
            return _BOOKED_PLAN
        return self._responses.check_license(seats, request.version) or _BOOKED_PLAN

    def find_demand(
        self, request: SeatRequest, entry: str, code_filter: CodeFilter | None = None
    ) -> QuotaDemand:
        """Return the quotas of a step: those of the license, because its booking has the rest."""
        state = self._state
        code_filter = structs.replace(code_filter or filter_for_request(request), is_step=True)
        demand = self._quota_claimer.required_claim(request, code_filter)
        if demand is None:
            return QuotaDemand()
        product = demand.product
        terms = demand.terms
        if product is not None and state.pool_held[entry].product is not None:
            product = replace(
                product, claim=replace(product.claim, keys=()), limits=(), reserved=()
            )
        if terms is not None and entry in state.quotas.claims:
            booked = dict(state.quotas.claims[entry].terms)
            eligible = sorted(terms.eligible, key=lambda key: key not in booked)
            terms = replace(terms, eligible=tuple(eligible))
        keys = demand.keys if demand.newer else ()
        return replace(demand, keys=keys, limits=(), reserved=(), terms=terms, product=product)

    def check_availability(self, request: SeatRequest, job: str) -> Problem | None:
        """Return a denial if the job's booking cannot supply the step's seats now, else None."""
        state = self._state
        entry = self.find_booked_entry(request)
        if not entry:
            return None  # It has just ended, so a retry is an ordinary checkout.
        if entry not in state.pool_held:
            detail = (
                f"the booking of job {job} begins at "
                f"{format_timestamp(state.bookings[job].from_s)}, or as soon after that as "
                "its seats are free"
            )
            return build_feature_denial(
                409, DenialCode.NO_SEATS, request.client_request.feature, detail
            )
        demand = self.find_demand(request, entry)
        shortage = find_shortage(state, self._quota_claimer.build_claim(request, demand, [entry]))
        return shortage and self._quota_claimer.denials.explain(request, demand, shortage)

    async def take_booked_seats(
        self,
        request: SeatRequest,
        client: ClientIdentity,
        code_filter: CodeFilter | None = None,
        demand: QuotaDemand | None = None,
    ) -> CommandEffect | Problem:
        """Commit the move of seats from a job's booking to one of its steps on this server.

        `demand` replaces the result of `find_demand`, to narrow the choice of license codes.
        Return REFUSED if the step does not fit, and NONE if that cannot be decided yet.
        """
        state = self._state
        entry = self.find_booked_entry(request)
        if entry not in state.pool_held or request.feature not in state.table.features:
            return CommandEffect.REFUSED
        demand = demand or self.find_demand(request, entry, code_filter)
        if demand.terms is not None and state.table.features[request.feature].recounts_terms:
            return CommandEffect.NONE  # The limits would be computed from incomplete counts.
        claim = self._quota_claimer.build_claim(request, demand, [entry]).to_command(
            self._context.name
        )
        origin = capture_origin(request.client)
        command = LendBooked(
            claim.server,
            claim.id,
            claim.feature,
            claim.count,
            client,
            request.product,
            claim,
            origin,
        )
        details = origin_details(request.client, origin.address, request.version)
        self._grants.step_origins[claim.id] = details
        try:
            return await self._quota_claimer.await_effect(self._context.proposer.submit(command))
        finally:
            self._grants.step_origins.pop(claim.id, None)

    # -- resuming a step ----------------------------------------------------------------------

    def may_reacquire(self, lost: TokenFields) -> bool:
        """Return whether a lost checkout was a job step whose booked seats still exist."""
        job = job_of_checkout(lost.id)
        booking = self._state.bookings.get(job)
        if booking is None or booking.features.keys().isdisjoint((lost.feature, lost.product_name)):
            return False
        return lost.id.startswith(job_step_checkout_id(job, booking, ""))

    # -- ending a step ------------------------------------------------------------------------

    def return_to_booking(self, checkout: LedgerCheckout) -> None:
        """Propose returning the seats of an ended step to its job's booking."""
        booked = self._state.pool_held.get(self._state.find_lending_entry(checkout.id))
        name = requested_feature(checkout.feature, (booked or checkout).product)
        command = ReturnBooked(self._context.name, checkout.id, name)
        propose_seat_transfer(
            self._context.proposer, command, partial(self._on_return_to_booking_done, checkout)
        )

    def _on_return_to_booking_done(
        self, checkout: LedgerCheckout, effect: CommandEffect | None
    ) -> None:
        """Handle the result of returning a finished job step's seats to the job's booking.

        Normally the `ReturnBooked` command succeeded, and there is nothing left to do. If the
        booking no longer exists, the seats are freed. If the command failed, it is retried.

        If the server stops before the result is known, the step's checkout is still in the ledger
        after the restart.
        """
        if effect is CommandEffect.NONE and self._grants.ledger.is_being_handed_over(checkout.id):
            self._grants.complete_handover(checkout.id)
            self._grants.serve_queue(self._grants.queue(checkout.feature))
        elif effect not in (CommandEffect.DONE, CommandEffect.NONE):
            self._returns_to_retry.append(checkout)

    def tick(self) -> None:
        """Retry failed attempts to return seats to their bookings."""
        again = self._returns_to_retry
        self._returns_to_retry = []
        for checkout in again:
            if self._grants.ledger.is_being_handed_over(checkout.id):
                self.return_to_booking(checkout)
