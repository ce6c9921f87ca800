"""Checkouts for job steps, which take their seats from the job's booking.

Booked seats are held by the pool, so each step's checkout requires a commit. When a step ends, its
seats stay in use on this server until their return to the booking is committed, so nobody else can
get them in between. Steps are admitted and queued like any other request (see `AdmissionController`
and `SeatAcquirer`).
"""

from __future__ import annotations

import asyncio
from functools import partial

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.commands import LendBooked, ReturnBooked
from licraft.core.ledger import LedgerCheckout
from licraft.core.pool_held_seats import booked_seats_id, job_of_checkout, job_step_checkout_id
from licraft.core.prices import Product, requested_feature
from licraft.core.state import PoolState
from licraft.schema.problems import Problem
from licraft.server.checkout.denial_helpers import build_feature_denial
from licraft.server.checkout.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.responses import ResponseBuilder
from licraft.server.checkout.seat_request import SeatRequest
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_ownership import is_same_request
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.transfer import propose_seat_transfer
from licraft.util.clock import format_timestamp
from licraft.util.text_input import sanitize_name
from licraft.util.user_host_matching import is_same_user

_COMMIT_TIMEOUT_S = 5.0
_BOOKED_PLAN = GrantPlan(GrantKind.BOOKED)


class JobStepManager:
    """Moves seats from a job's booking to its steps on this server, and back when a step ends."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        responses: ResponseBuilder,
    ) -> None:
        self._context = context
        self._grants = grants
        self._responses = responses
        self._returns_to_retry: list[LedgerCheckout] = []

    @property
    def _state(self) -> PoolState:
        return self._context.state

    # -- starting a step ----------------------------------------------------------------------

    def has_booking(self, job: str, feature: str) -> bool:
        """Return whether the job has a current or planned booking of the feature."""
        booking = self._state.bookings.get(job)
        return booking is not None and feature in booking.features

    def step_checkout_id(self, job: str, id: str) -> str:
        """Return the checkout id for a step of `job` whose client sent `id`."""
        return job_step_checkout_id(job, self._state.bookings[job], id)

    def admit(self, request: SeatRequest, job: str, client: ClientIdentity) -> GrantPlan | Problem:
        """Decide whether a job step may use its job's booked seats.

        Return a grant plan, which may require the step to wait for the seats, or a denial.
        """
        feature, id, state = request.feature, request.id, self._state
        known, asked = self._grants.ledger.get(id), request.asked
        if known is not None and is_same_request(known, asked.feature, asked.count, client):
            return GrantPlan(GrantKind.ALREADY_GRANTED, known)
        if known is not None:
            return self._responses.duplicate_id_error()
        seats, user = (
            state.table.features.get(feature),
            sanitize_name(state.bookings[job].client.user),
        )
        if seats is None:
            return self._responses.unknown_feature_error(feature, state)
        if not is_same_user(user, client.user):
            detail = f"the booking of job {job} is for {user or 'nobody'}"
            return build_feature_denial(
                403, DenialCode.NOT_AUTHORIZED, feature, detail, field="booking"
            )
        kept = state.kept.get(booked_seats_id(job, asked.feature))
        if kept is not None and kept.feature != feature:
            summary = "no price code covers the seats that were booked"
            return build_feature_denial(403, DenialCode.NOT_LICENSED, feature, summary)
        lent = kept.lent.get(id) if kept is not None else None
        if lent is not None and lent.server != self._context.name:
            return self._responses.failover_error(
                DenialCode.NO_QUORUM, f"{id} is checked out on {lent.server}: try that server"
            )
        unlicensed = kept and self._responses.check_license(
            seats,
            request.version,
            booked_seats_id(job, asked.feature),
            tuple(request.options or ()),
        )
        return unlicensed or _BOOKED_PLAN

    def check_availability(self, request: SeatRequest, job: str) -> Problem | None:
        """Return a denial if the job's booking cannot supply the step's seats now, else None."""
        asked, state = request.asked, self._state
        feature = asked.feature
        kept = state.kept.get(booked_seats_id(job, feature))
        if job not in state.bookings:
            return None  # It has just ended, so a retry is an ordinary checkout.
        if kept is None:
            detail = f"the booking of job {job} begins at"
            detail += (
                f" {format_timestamp(state.bookings[job].from_s)}, or as soon after that as "
                "its seats are free"
            )
            return build_feature_denial(409, DenialCode.NO_SEATS, feature, detail)
        if state.table.features[kept.feature].excess_seats:
            detail = "more seats are in use than are licensed"
            detail += ": none are granted until the excess is checked in"
            return build_feature_denial(409, DenialCode.NO_SEATS, feature, detail)
        if kept.can_lend(request.count, request.product) and request.id not in kept.lent:
            return None
        used, booked = kept.used_by_steps, kept.requested_count
        detail = f"{asked.count} requested, " if asked.count > 1 else ""
        detail += f"{used} of the {booked} seats of job {job} are in use"
        if used + asked.count <= booked and kept.product is not None:
            detail += (
                f", and leave {kept.idle_count} of the {request.count} {kept.feature} it needs"
            )
        return build_feature_denial(
            409, DenialCode.NO_SEATS, feature, detail, in_use=used, deployed=booked
        )

    async def take_booked_seats(
        self, id: str, feature: str, count: int, client: ClientIdentity, product: Product | None
    ) -> CommandEffect | Problem:
        """Commit the move of seats from a job's booking to one of its steps on this server.

        Return REFUSED if the booking cannot supply the seats.
        """
        lending = self._context.proposer.submit(
            LendBooked(self._context.name, id, feature, count, client, product)
        )
        await asyncio.wait([lending], timeout=_COMMIT_TIMEOUT_S)
        if not lending.done() or lending.exception() is not None:
            return self._responses.failover_error(
                DenialCode.NO_QUORUM,
                f"{self._context.name} cannot commit to the Raft log right now",
            )
        return (
            CommandEffect.DONE
            if lending.result().effect is CommandEffect.DONE
            else CommandEffect.REFUSED
        )

    # -- resuming a step ----------------------------------------------------------------------

    async def reacquire_booked_seats(
        self, id: str, feature: str, count: int, client: ClientIdentity, product: Product | None
    ) -> LedgerCheckout | None:
        """Take booked seats again for a step whose checkout has expired.

        Return None if none are available.
        """
        await self.take_booked_seats(id, feature, count, client, product)
        known = self._grants.ledger.get(id)
        asked = (feature, count) if product is None else product[:2]
        is_own = known is not None and is_same_request(known, *asked, client)
        return known if is_own else None

    def may_reacquire(self, id: str, feature: str) -> bool:
        """Return whether `id` was a job step's checkout whose booking still exists."""
        job = job_of_checkout(id)
        booking = self._state.bookings.get(job)
        if booking is None or feature not in booking.features:
            return False
        return id.startswith(job_step_checkout_id(job, booking, ""))

    # -- ending a step ------------------------------------------------------------------------

    def return_to_booking(self, checkout: LedgerCheckout) -> None:
        """Propose returning the seats of an ended step to its job's booking."""
        command = ReturnBooked(
            self._context.name, checkout.id, requested_feature(checkout.feature, checkout.product)
        )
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
        again, self._returns_to_retry = self._returns_to_retry, []
        for checkout in again:
            if self._grants.ledger.is_being_handed_over(checkout.id):
                self.return_to_booking(checkout)
