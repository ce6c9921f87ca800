"""Failover: taking over checkouts whose clients have switched to this server.

A client whose server does not respond sends its heartbeat to the next server, and a load balancer
sends it to any server.
`FailoverHandler.heartbeat` uses the token to find the server that owns the checkout.

* If the owner is up, the heartbeat is forwarded to it (see `heartbeat_forwarding`).
* If it is up but silent or draining, it is asked to hand the checkout over.
* If the owner is down, this server adopts the checkout once the client confirms that it is valid.
* If the owner's seats were reclaimed, the heartbeat is converted into a request for new seats.

A checkout is not restored if this server knows that it was checked in or revoked. If its records
are incomplete, it may grant new seats, subject to the policy (see `Tombstones`).
"""

import asyncio
from collections.abc import Awaitable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace

from msgspec import structs

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.log.events import CheckoutMoved
from licraft.core.pool.state import ServerState, ServerStatus
from licraft.core.rules.checkout_moves import is_fenced
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import job_of_checkout
from licraft.errors import ProposalError
from licraft.schema.checkouts import CheckoutRequest, HeartbeatResult
from licraft.schema.license_proofs import parse_vendor_fingerprints
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import public_client_id
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.acquisition.remote_seats import RemoteSeatBroker
from licraft.server.checkout.eligibility.client_origin import act_from_address
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.checkout.ending.duplicates import DuplicateRemover
from licraft.server.checkout.heartbeat_forwarding import CheckoutHeartbeat, HeartbeatForwarder
from licraft.server.checkout.model.acquire_request import (
    AcquireRequest,
    Granted,
)
from licraft.server.checkout.model.grant_plan import AdmissionOptions, GrantPlan
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.checkout.modes.time_limits import TimeLimitTracker
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.missing_claims import MissingClaimFinder
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.license.code_selection import CodeFilter
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.checkout_ownership import (
    derive_unused_id,
    is_same_request,
    locate_checkout,
)
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tombstones import EndState

_RETRY_S = 1.0


@dataclass(eq=False, repr=False)
class FailoverHandler:
    """Handles heartbeats for checkouts that this server does not have, as in a failover."""

    _server: str
    _grants: GrantManager
    _lease: ServerLease
    _mover: CheckoutMover
    _responses: ResponseBuilder
    _sharing: SharedSeatManager
    _time_limits: TimeLimitTracker
    _job_steps: JobStepManager
    _admission: AdmissionController
    _acquirer: SeatAcquirer
    _remote_seats: RemoteSeatBroker
    _forwarder: HeartbeatForwarder
    _duplicates: DuplicateRemover
    _missing_claims: MissingClaimFinder

    def heartbeat(
        self, fields: TokenFields, heartbeat: CheckoutHeartbeat, confirm: Mapping[str, int]
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        """Handle a heartbeat for a verified token that is not in this server's ledger.

        Before this server adopts a checkout from a failed server, the client must confirm that the
        checkout was still valid when the client learned of the failure. `confirm` holds these
        confirmations. It maps each checkout ID to the Raft log index at which the failed server was
        marked down.
        """
        # The owner comes before a local checkout with the same ID. That may be a duplicate from a
        # repeated request, which must not be renewed.
        owner = self._owning_peer(fields)
        if owner is not None and self._forwarder.should_forward_to(owner.name):
            return self._forward_or_take_over(fields, heartbeat, confirm, owner.name)
        return self._take_over(fields, heartbeat, confirm)

    async def _forward_or_take_over(
        self,
        fields: TokenFields,
        heartbeat: CheckoutHeartbeat,
        confirm: Mapping[str, int],
        owner: str,
    ) -> HeartbeatResult:
        """Have the owning server renew a checkout, and take the checkout over if that fails."""
        if fields.id in confirm:
            heartbeat = structs.replace(heartbeat, confirm={fields.id: confirm[fields.id]})
        began_s = asyncio.get_running_loop().time()
        renewed = await self._forwarder.forward(owner, heartbeat)
        if renewed is not None:
            return renewed
        # Both the lease and the owner may have changed during the wait.
        now_at = self._locate_checkout(fields)
        if now_at not in (owner, self._server) or self._responses.check_can_serve() is not None:
            return self._build_pending_result(fields)
        waited_s = asyncio.get_running_loop().time() - began_s
        result = self._take_over(fields, heartbeat, confirm, waited_s)
        return result if isinstance(result, HeartbeatResult) else await result

    def _take_over(
        self,
        fields: TokenFields,
        heartbeat: CheckoutHeartbeat,
        confirm: Mapping[str, int],
        waited_s: float = 0.0,
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        """Bring a checkout to this server, or find that it is already here or has ended.

        The order matters. A local checkout comes first, so that a repeated heartbeat takes no more
        seats. A running owner comes before this server's tombstones, because it knows best whether
        the checkout has ended. The tombstones come before every path that has no owner to ask.
        """
        self._duplicates.note_failover(fields.id)
        known = self._sharing.find_by_old_token(fields)
        token = heartbeat.token
        # The next checks for an end are about one client of a shared checkout, which may live on.
        if known is not None and self._grants.tombstones.is_permanently_ended(token):
            return HeartbeatResult(fields.id, "lost", code=DenialCode.REMOVED)
        if known is not None:
            return self._renew_with_current_token(fields, known)
        if self._sharing.has_ended(fields):
            return HeartbeatResult(fields.id, "lost", code=DenialCode.REMOVED)
        if self._is_id_taken(fields):
            return HeartbeatResult(fields.id, "lost", code=DenialCode.NOT_AUTHORIZED)
        if self._grants.ledger.is_being_handed_over(fields.id):
            return self._build_pending_result(fields)
        owner = self._owning_peer(fields)
        if owner is not None and owner.is_active:
            return self._request_handover(fields, heartbeat.nonce, owner.name, waited_s)
        # This one also covers the end of the whole checkout.
        if self._sharing.end_state(fields) is EndState.FINAL:
            return HeartbeatResult(fields.id, "lost", code=DenialCode.REMOVED)
        if not self._locate_checkout(fields):  # The pool holds its seats: offline, or in a booking.
            if self._job_steps.may_reacquire(fields) and not self._is_fenced(fields, fields.server):
                return self._reacquire_job_step_seats(fields)
            return HeartbeatResult(fields.id, "lost", code=DenialCode.REMOVED)
        return self._take_over_without_owner(fields, heartbeat, confirm)

    def _take_over_without_owner(
        self, fields: TokenFields, heartbeat: CheckoutHeartbeat, confirm: Mapping[str, int]
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        """Restore, adopt or replace a checkout that no running server has in its ledger."""
        owner = self._owning_peer(fields)
        at = self._locate_checkout(fields)
        is_ledger_lost = at == self._server and self._lease.recovery_remaining_s() > 0
        # Tombstones can miss a revocation just before a failure, but the log has it (`Revoker`).
        if (is_ledger_lost or owner is not None) and self._is_fenced(fields, at):
            self._grants.tombstones.mark_permanently_ended(fields.id, fields.client)
            return HeartbeatResult(fields.id, "lost", code=DenialCode.REMOVED)
        if is_ledger_lost:
            return self._restore_from_token(fields, heartbeat.token, confirm)
        if owner is not None and _can_adopt_from(owner) and self._is_paid_for(fields, owner.name):
            # A checkin is not in the log, but its client does not confirm the checkout.
            if confirm.get(fields.id) != owner.down_index:
                return HeartbeatResult(fields.id, "confirm", down_index=owner.down_index)
            return self._adopt_checkout(fields, owner.name, owner.down_index)
        return self._convert_to_new_request(fields, heartbeat.nonce)

    def _is_fenced(self, fields: TokenFields, server: str) -> bool:
        return is_fenced(self._grants.state, fields.id, server, public_client_id(fields.client.id))

    def _is_paid_for(self, fields: TokenFields, server: str) -> bool:
        """Return False if the quotas show that a checkout had ended before `server` failed."""
        product = fields.product
        quotas = self._grants.state.quotas
        if product is None or not product.is_leveled:
            return not self._missing_claims.is_claim_released(fields)
        if fields.id in quotas.claims:
            return quotas.pays_for(fields.id, product, server)
        return quotas.find_cached_claim(product, server) is not None

    def _is_id_taken(self, fields: TokenFields) -> bool:
        """Return whether a token points here, where its ID belongs to an unrelated checkout."""
        other = self._grants.ledger.get(fields.id)
        if other is None or fields.sharer or self._locate_checkout(fields) != self._server:
            return False
        return not self._sharing.is_former_sharer(other, fields)

    def _renew_with_current_token(
        self, fields: TokenFields, checkout: LedgerCheckout
    ) -> HeartbeatResult:
        """Renew a checkout whose client sent an outdated token, and return the current token."""
        return self._build_reacquired_result(
            checkout, self._sharing.reissue_token(checkout, fields)
        )

    def _locate_checkout(self, fields: TokenFields) -> str:
        return locate_checkout(self._grants.state, fields)

    def _owning_peer(self, fields: TokenFields) -> ServerState | None:
        """Return the peer that owns the checkout, or None if it is local or the owner has left."""
        at = self._locate_checkout(fields)
        return None if at == self._server else self._grants.state.servers.get(at)

    async def merge_duplicate_seat(
        self, checkout: LedgerCheckout, token: str, nonce: str | None, ttl_s: float
    ) -> HeartbeatResult:
        """Move a client off a duplicate shared seat, and return the heartbeat result.

        Clients that may share a seat normally all use the same one, but they can end up with two
        while a server is unreachable. This method moves the client to the seat that is being kept.
        If the move is not possible, the client's current checkout is renewed for `ttl_s`.
        """
        merged = await self._remote_seats.merge_duplicate_seat(checkout, token, nonce)
        return merged or HeartbeatResult(checkout.id, "renewed", ttl_s)

    def _request_handover(
        self, fields: TokenFields, nonce: str, owner: str, waited_s: float
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        """Ask the server that owns the checkout to hand it over.

        Clients expect a result within half a lease, of which forwarding has used `waited_s`.
        """
        timeout_s = max(0.0, self._grants.state.lease_s / 2 - waited_s)
        handover = self._mover.request_handover(fields, owner)
        return (
            self._await_handover(fields, nonce, owner, handover, timeout_s)
            if handover is not None
            else self._build_pending_result(fields)
        )

    async def _await_handover(
        self,
        fields: TokenFields,
        nonce: str,
        server: str,
        handover: asyncio.Future[CheckoutMoved],
        timeout_s: float,
    ) -> HeartbeatResult:
        """Wait for the server `server` to hand a checkout over, and return the heartbeat result."""
        done, _ = await asyncio.wait([handover], timeout=timeout_s)
        owner = self._owning_peer(fields)
        if handover.cancelled() and owner is not None and _can_adopt_from(owner):
            return HeartbeatResult(fields.id, "confirm", down_index=owner.down_index)
        if not done or handover.cancelled():
            return self._build_pending_result(fields)
        if handover.result().has_moved:
            return self._build_adopted_result(fields)
        known = self._sharing.find_by_old_token(fields)
        if known is not None:  # A duplicate of this heartbeat got new seats meanwhile.
            return self._renew_with_current_token(fields, known)
        has_moved_on = owner is not None and owner.name != server
        if handover.result().revoked or (
            self._sharing.end_state(fields) is EndState.FINAL and not has_moved_on
        ):
            return HeartbeatResult(fields.id, "lost", code=DenialCode.REMOVED)
        if has_moved_on:
            return self._build_pending_result(fields)
        result = self._convert_to_new_request(fields, nonce)
        return result if isinstance(result, HeartbeatResult) else await result

    async def _adopt_checkout(
        self, fields: TokenFields, issuer: str, down_index: int
    ) -> HeartbeatResult:
        """Take over a checkout from a server that was marked down at log index `down_index`."""
        try:
            outcome = await asyncio.shield(self._mover.adopt(fields, issuer, down_index))
        except ProposalError:
            return self._build_pending_result(fields)
        return (
            self._build_adopted_result(fields)
            if outcome.effect is CommandEffect.DONE
            else self._build_pending_result(fields)
        )

    def _build_adopted_result(self, fields: TokenFields) -> HeartbeatResult:
        """Build the heartbeat result for a checkout that has moved to this server.

        The result is `pending` if the checkout has ended since it moved.

        A full `ttl` is safe after a wait: `reissue_token` renews the checkout, and
        `HeartbeatCheckinHandler` checks the lease again before it responds.
        """
        known = self._sharing.find_by_old_token(fields)
        if known is None:
            return self._build_pending_result(fields)
        token = self._sharing.reissue_token(known, fields)
        if known.id != fields.id:
            return self._build_reacquired_result(
                known, token
            )  # Another client's checkout has the same id here.
        ttl_s = self._grants.state.ttl_s
        return HeartbeatResult(known.id, "adopted", ttl_s, token, self._server)

    def _restore_from_token(
        self, fields: TokenFields, token: str, confirm: Mapping[str, int]
    ) -> HeartbeatResult:
        """Rebuild a checkout from its token after this server has lost its checkout ledger.

        The token alone is not enough: the checkout may have expired before the ledger was lost, and
        its seats may have gone to another client. The server therefore first asks the client to
        confirm that the checkout is still valid.
        """
        if not self._is_paid_for(fields, self._server):
            return self._build_pending_result(fields)
        # Identifies this incarnation's recovery in `confirm`. It is negative so that it cannot be
        # mistaken for a log index.
        recovery = -self._grants.incarnation
        if confirm.get(fields.id) != recovery:
            return HeartbeatResult(fields.id, "confirm", down_index=recovery)
        if self._grants.ledger.get(fields.id) is not None:  # Another client has restored this ID.
            seat = self._sharing.rejoin_restored_seat(fields)
            if seat is None:
                return self._build_pending_result(fields)
            return self._renew_with_current_token(fields, seat)
        if not self._grants.confirm_lost_checkout(fields.feature, fields.id, fields.count):
            return self._build_pending_result(fields)
        # It had moved here, but the client never got the new token.
        if fields.server != self._server:
            known = self._grants.grant(
                fields.feature, fields.id, fields.count, fields.client, fields.details
            )
            self._sharing.inherit(known)
            return self._renew_with_current_token(fields, known)
        known = self._grants.add_to_ledger(
            fields.feature, fields.id, fields.count, token, product=fields.product
        )
        self._sharing.inherit(known)
        self._sharing.record_heartbeat(token, known)
        self._grants.tombstones.mark_reacquired(known.id, known.client)
        return HeartbeatResult(known.id, "renewed", self._grants.state.ttl_s)

    def _convert_to_new_request(
        self, fields: TokenFields, nonce: str
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        """Convert a heartbeat for a lost checkout into a request for new seats."""
        # `may_return_seats` means that this server has a lease and knows which seats are unused.
        # `may_grant` would also exclude a draining server, which `SeatAcquirer` checks by itself.
        if self._grants.has_moved_away(fields.id) or not self._lease.may_return_seats():
            return self._build_pending_result(fields)
        if self._job_steps.may_reacquire(fields):
            return self._reacquire_job_step_seats(fields)
        if (left_s := self._time_limits.seconds_left(fields)) is not None and left_s <= 0:
            return HeartbeatResult(fields.id, "lost", code=DenialCode.TIME_LIMIT)
        seats = self._grants.state.table.features.get(fields.feature)
        ledger = self._grants.ledger
        id = fields.id
        if ledger.get(id) is not None:  # Another client's checkout has the same id here.
            id = derive_unused_id(ledger, id, fields.client)
        # If the token does not record the required version, assume the newest.
        newest = (seats and seats.version) or ""
        client_request = CheckoutRequest(
            fields.feature,
            fields.count,
            version=newest if fields.needs == "" else fields.needs,
            id=id,
            client=self._sharing.original_client_info(fields),
        )
        request = request_own_seats(client_request)
        if (product := fields.product) is not None:
            client_request = structs.replace(
                client_request,
                feature=product.feature,
                count=product.seats,
                version=product.version,
            )
            client_request.nonce = nonce or None  # A proof needs the vendor's price, cap and group.
            paid = self._admission.pricing.find_request_to_continue(
                client_request, fields.feature, product.terms
            )
            if paid is None:
                return HeartbeatResult(fields.id, "lost", code=DenialCode.NOT_LICENSED)
            request = paid
        # If the old checkout may have been checked in, apply the policy as for a new request.
        is_reacquiring = self._sharing.end_state(fields) is not EndState.UNKNOWN
        # Only a nonce gets new seats counted as proved. A sharer may have inherited that mark.
        lost = fields if nonce else structs.replace(fields, is_proved=False, signer="")
        options = AdmissionOptions(is_reacquiring=is_reacquiring, lost=lost)
        if fields.license_terms:
            code_filter = CodeFilter(fields.needs or None, succeeds=fields.license_terms)
            if product is not None and product.is_leveled and nonce:
                # Its group's units cannot be counted as proved afterward.
                code_filter = structs.replace(code_filter, vendors=parse_vendor_fingerprints(nonce))
            options = replace(options, code_filter=code_filter)
        plan = self._admission.admit(
            request, fields.client, options=replace(options, may_share=False)
        )
        if isinstance(plan, Problem):
            return HeartbeatResult(fields.id, "lost", code=plan.code)
        return self._acquire_new_seats(fields, request, options)

    async def _reacquire_job_step_seats(self, fields: TokenFields) -> HeartbeatResult:
        """Take seats from the booking again for a job step whose checkout has expired."""
        feature, count = fields.requested
        product = fields.product
        version = product.version if product else fields.needs or None
        client_request = CheckoutRequest(
            feature, count, version=version, id=fields.id, client=fields.client_info
        )
        client_request.booking = job_of_checkout(fields.id)
        code_filter = CodeFilter(fields.needs or None, succeeds=fields.license_terms)
        alternatives = [
            seat_request
            for seat_request in self._admission.pricing.list_alternatives(client_request)
            if self._job_steps.find_booked_entry(seat_request)
        ]
        request = next(
            (seat_request for seat_request in alternatives if seat_request.product == product),
            alternatives[0] if alternatives else None,
        )
        plan = request and self._admission.admit(
            request, fields.client, options=AdmissionOptions(code_filter=code_filter)
        )
        if request is None or not isinstance(plan, GrantPlan) or plan.new_user:
            return HeartbeatResult(fields.id, "lost", code=DenialCode.NOT_LICENSED)
        with _act_as_sender(fields):
            await self._job_steps.take_booked_seats(request, fields.client, code_filter)
        taken = self._grants.ledger.get(fields.id)
        if taken is None or not is_same_request(taken, feature, count, fields.client):
            return HeartbeatResult(fields.id, "lost", code=DenialCode.NO_SEATS)
        return self._build_reacquired_result(taken)

    async def _acquire_new_seats(
        self, fields: TokenFields, request: SeatRequest, options: AdmissionOptions
    ) -> HeartbeatResult:
        """Acquire new seats for a lost checkout, and return the heartbeat result."""
        sent_id = request.client.id if request.client else ""
        client = fields.client._replace(id=sent_id or fields.client.id)
        acquire_request = AcquireRequest(
            [request], client, 0.0, BorrowReason.FAILOVER, options=options, term=fields.term
        )
        with _act_as_sender(fields):
            acquired = await self._acquirer.acquire_all(acquire_request)
        if isinstance(acquired, Granted):
            checkout = acquired.checkouts[0].checkout
            server = acquired.checkouts[0].server
            if server in ("", self._server):
                return self._build_reacquired_result(checkout)
            ttl_s = self._grants.state.ttl_s
            return HeartbeatResult(checkout.id, "converted", ttl_s, checkout.token, server)
        known = self._sharing.find_by_old_token(fields)
        if known is not None:  # A duplicate of this heartbeat may have got new seats meanwhile.
            return self._renew_with_current_token(fields, known)
        return self._build_denied_result(fields, acquired.problem.code)

    def _build_denied_result(self, fields: TokenFields, code: str) -> HeartbeatResult:
        """Build the heartbeat result for a lost checkout that could not get new seats.

        The result is normally a final denial. It is `pending` instead if the denial is transient,
        or if the server that had the checkout may still come back with the old seats. `pending`
        makes the client retry for as long as its checkout is valid.
        """
        issuer = self._grants.state.servers.get(fields.server)
        may_return = issuer is not None and fields.server != self._server and not issuer.reclaimed
        if may_return or code not in (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED):
            return self._build_pending_result(fields)
        return HeartbeatResult(fields.id, "lost", code=code)

    def _build_pending_result(self, fields: TokenFields) -> HeartbeatResult:
        """Build the `pending` heartbeat result, which tells the client to retry.

        The client retries for as long as its checkout is valid. If the checkout has moved to
        another server, the result names that server.
        """
        at = self._locate_checkout(fields)
        hint = None if at in (fields.server, self._server) else at
        return HeartbeatResult(fields.id, "pending", server=hint, retry_after=_RETRY_S)

    def _build_reacquired_result(
        self, checkout: LedgerCheckout, token: str = ""
    ) -> HeartbeatResult:
        """Build the heartbeat result for a lost checkout that has been given new seats.

        The checkout is no longer recorded as lost afterward.
        """
        self._grants.tombstones.mark_reacquired(checkout.id, checkout.client)
        ttl_s = self._grants.state.ttl_s
        return HeartbeatResult(
            checkout.id, "converted", ttl_s, token or checkout.token, self._server
        )


def _act_as_sender(fields: TokenFields) -> AbstractContextManager[None]:
    """Count new seats by the heartbeat's address. A forwarded one has only that of its token."""
    return act_from_address(CLIENT_ADDRESS.get() or fields.address)


def _can_adopt_from(owner: ServerState) -> bool:
    """Return whether the given server is down and clients may still rely on its checkouts."""
    return owner.status is ServerStatus.DOWN and not owner.reclaimed
