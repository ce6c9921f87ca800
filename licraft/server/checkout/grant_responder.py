"""The last two steps of every checkout: sign its license proof, and build its response."""

from collections.abc import Sequence

from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.schema.checkouts import Authorization
from licraft.server.checkout.license_proofs import ProofIssuer
from licraft.server.checkout.model.acquire_request import AcquiredCheckout
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.undelivered_steps import UndeliveredSteps
from licraft.server.consensus.replicated_state import ReplicatedState


class GrantResponder:
    """Answers requests that have their seats. `asked` is always the ID that the client sent."""

    def __init__(
        self,
        replicated: ReplicatedState,
        responses: ResponseBuilder,
        proof_issuer: ProofIssuer,
        seat_modes: SeatModes,
        undelivered: UndeliveredSteps,
    ) -> None:
        self._replicated = replicated
        self._responses = responses
        self._proof_issuer = proof_issuer
        self._seat_modes = seat_modes
        self._undelivered = undelivered

    def respond(self, acquired: AcquiredCheckout, asked: str) -> Authorization:
        """Return the response for one checkout, with a proof if its request has a nonce."""
        state = self._replicated.state
        checkout, request = acquired.checkout, acquired.request
        ttl_s = self._responses.find_ttl(checkout, state.ttl_s)
        proof = None
        if request.nonce:
            proof, ttl_s = self._proof_issuer.sign_grant(acquired, asked, ttl_s)
        response = self._responses.build_grant(checkout, ttl_s)
        if proof is not None:
            response.proof = proof
        response.server = acquired.server or response.server
        is_step = is_step_checkout(checkout.id)
        if is_step and request.version and checkout.product is None:
            entry = state.find_lending_entry(checkout.id)
            self._responses.add_booked_version(response, request.version, entry)
        modes = self._seat_modes
        # A feature's profile leaves out the rules of products that are no longer licensed.
        if state.policy.number and (
            checkout.product or modes.find_profile(checkout.feature).has_modes
        ):
            if (after_s := modes.idle_timeouts.timeout_s(checkout, request.client)) is not None:
                response.idle_after = after_s
            left_s = None if is_step else modes.time_limits.seconds_left_at_grant(checkout)
            if left_s is not None:
                response.ends_in = round(max(0.0, left_s), 3)
                response.heartbeat = min(ttl_s / 3, modes.time_limits.heartbeat_interval_s(left_s))
        return response

    async def respond_to_all(
        self, checkouts: Sequence[AcquiredCheckout], asked: str
    ) -> list[Authorization]:
        """Return the responses for checkouts that may be job steps, whose proofs need a commit."""
        steps = [each for each in checkouts if is_step_checkout(each.checkout.id)]
        for step in steps:
            self._undelivered.mark_delivered(step.checkout.id)
        for step in (each for each in steps if each.request.nonce):
            await self._proof_issuer.count_job_step(step)
        return [self.respond(each, asked) for each in checkouts]
