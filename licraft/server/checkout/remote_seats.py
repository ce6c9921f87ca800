"""Use of shared and lingering seats that another server holds.

A shared seat stays on the server that owns it, so that one server knows all its clients. Other
servers forward checkouts to the owner.

A lingering seat is one that is held for its last user after checkin. It has no clients, and moves
to whichever server receives that user's next request.

Servers find both kinds of seat through `seats.reusable_seat_offers`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
from msgspec import structs

from licraft.schema.checkouts import ClientInfo
from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect
from licraft.core.commands import OfferSeats
from licraft.core.ledger import LedgerCheckout
from licraft.schema.checkouts import (
    CheckoutRequest,
    HeartbeatResult,
)
from licraft.server.checkout.acquire_request import (
    RETRY,
    AcquireAttempt,
    AcquiredCheckout,
    Denied,
    Retry,
    Setback,
)
from licraft.server.checkout.checkin import CheckinProcessor
from licraft.server.checkout.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.responses import ResponseBuilder
from licraft.server.checkout.seat_modes import SeatModes
from licraft.server.checkout.seat_request import SeatRequest, request_own_seats
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.consensus.table_publisher import is_publishing_enabled
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeFilter, filter_for_request
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.reusable_seat_offers import SeatOffer
from licraft.server.seats.token_fields import CheckoutTerm, TokenDetails
from licraft.server.seats.tokens import decode_trusted_token

_RPC_TIMEOUT_S = 0.5
_PENDING_TIMEOUT_S = 1.0
"""How long to wait for a seat that another request in the same group is about to get."""
_POLL_INTERVAL_S = 0.02
_OFFER_RETRY_DELAY_S = 2.0
"""The delay before retrying an offer whose server gave no definite response."""


class _JoinSharedSeatRequest(msgspec.Struct, tag="join", array_like=True):
    """An RPC that asks a peer to let a client use a shared or lingering seat there.

    `names` holds the client's attributes, such as user and host, that decide which seats it may
    use.
    """

    group: str
    feature: str
    count: int
    client: ClientIdentity
    details: tuple[str, str, str | None]
    names: dict[str, str]
    dry_run: bool = False
    term: CheckoutTerm | None = None
    options: tuple[str, ...] = ()
    vendors: tuple[str, ...] | None = None
    product: str = ""
    """The product that the seats pay for. Such seats may linger, but are never shared."""


class _SharedSeatResponse(msgspec.Struct, omit_defaults=True):
    """A peer's response to a request to join a shared seat.

    It is empty if the peer has no such seat.
    """

    shared: StoredCheckout | None = None
    """The shared checkout with the client's own token, or with no token for a dry run."""
    lingering: StoredCheckout | None = None
    pending: bool = False
    """Whether the server is about to have a seat for the group."""
    busy: bool = False
    """Whether the server is unreachable or out of service."""


SHARE_RPC: Rpc[_JoinSharedSeatRequest, _SharedSeatResponse] = Rpc(
    b"share:",
    msgpack_codec(_JoinSharedSeatRequest),
    msgpack_codec(_SharedSeatResponse),
    since=4,
    flushes_ledger=True,
)
"""Joins a shared seat at the server that has it."""


class RemoteSeatBroker:
    """Both ends of the RPCs through which servers use each other's shared and lingering seats."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        grants: GrantManager,
        mover: CheckoutMover,
        responses: ResponseBuilder,
        modes: SeatModes,
        checkins: CheckinProcessor,
    ) -> None:
        self._context = context
        self._lease = lease
        self._grants = grants
        self._mover = mover
        self._responses = responses
        self._modes = modes
        self._checkins = checkins
        context.peers.register(SHARE_RPC, lambda _, join: self._handle_join_seat_request(join))

    # -- checkouts --------------------------------------------------------------------------

    async def commit_offer(self, attempt: AcquireAttempt, group: str) -> Setback | None:
        """Announce to the pool that this server will have a shared seat for `group`.

        `group` names the clients that may share the seat. Return None once the offer is committed,
        `RETRY` if another server's offer was committed first, or a denial.
        """
        if not is_publishing_enabled(self._context.state):
            return None
        seen = max(
            (offer.made_at for offer in attempt.tried_offers if offer.group == group), default=0
        )
        offering = self._context.proposer.submit(
            OfferSeats(self._context.name, (group,), seen=seen)
        )
        # If the request is canceled, the offer is withdrawn after it commits.
        self._modes.offers.expect_seat(group)
        offering.add_done_callback(lambda _: self._modes.offers.stop_expecting_seat(group))
        outcome = await wait_for_outcome(offering)
        effect = outcome.effect if outcome else None
        if effect in (CommandEffect.DONE, CommandEffect.REFUSED):
            return None if effect is CommandEffect.DONE else RETRY
        return Denied(attempt.acquire_request.parts[0], self._responses.commit_error())

    async def try_offers(
        self, attempt: AcquireAttempt, request: SeatRequest, offers: Sequence[SeatOffer]
    ) -> Retry | None:
        """Try in turn each shared or lingering seat that other servers offer.

        Return None if the request joined a shared seat. Otherwise the caller must plan the request
        again. If a lingering seat was found, it has been moved here for the new plan to use.
        """
        until_s = self._context.now() + _PENDING_TIMEOUT_S
        for offer in offers:
            join = self._build_join_request(
                offer.group, request, attempt.acquire_request.client, attempt.acquire_request.term
            )
            reply = await self._send_request(offer.server, join)
            while reply.pending and self._context.now() < until_s:
                await asyncio.sleep(
                    _POLL_INTERVAL_S
                )  # The other request needs a commit or a borrow.
                reply = await self._send_request(offer.server, join)
            if reply.shared is not None:
                acquired = AcquiredCheckout(request, reply.shared, GrantKind.SHARE, offer.server)
                attempt.remote_shares[request.feature] = acquired
                return None
            attempt.tried_offers.add(offer)
            if (reply.busy or reply.pending) and self._context.now() < attempt.timeouts.deadline_s:
                asyncio.get_running_loop().call_later(
                    _OFFER_RETRY_DELAY_S, self._retry_offer, attempt, offer
                )
            if reply.lingering is not None and offer.server != self._context.name:
                if (
                    handover := self._mover.request_handover(
                        decode_trusted_token(reply.lingering.token), offer.server
                    )
                ) is not None:
                    await asyncio.wait([handover], timeout=_PENDING_TIMEOUT_S)
                return RETRY
        return RETRY

    def _retry_offer(self, attempt: AcquireAttempt, offer: SeatOffer) -> None:
        """Let a waiting request try again to use the peer's seat that `offer` advertises."""
        attempt.tried_offers.discard(offer)
        self._grants.waiting.reevaluate_seat_groups(offer.group)

    async def dry_run_offers(
        self, request: SeatRequest, client: ClientIdentity, plan: GrantPlan
    ) -> GrantPlan:
        """Check whether a request could share or reuse a seat on a peer, without taking the seat.

        Return a plan that uses the first such seat, or `plan` unchanged if there is none.
        """
        for offer in plan.offers:
            join = structs.replace(
                self._build_join_request(offer.group, request, client), dry_run=True
            )
            reply = await self._send_request(offer.server, join)
            if reply.shared is not None:
                return GrantPlan(GrantKind.SHARE, reply.shared)
            if reply.lingering is not None:
                return GrantPlan(GrantKind.REPLACE, reply.lingering, plan.demand)
        return plan

    def release_shares(self, tokens: Sequence[str]) -> None:
        """Check in the shared seats that a request joined on peers before it was denied or failed.

        The checkins run in the background.
        """
        if tokens:
            self._checkins.forward_in_background(
                {token: decode_trusted_token(token) for token in tokens}, set()
            )

    def _build_join_request(
        self,
        group: str,
        request: SeatRequest,
        client: ClientIdentity,
        term: CheckoutTerm | None = None,
    ) -> _JoinSharedSeatRequest:
        names = self._modes.sharing.sharing_attributes(request.feature, request.client)
        term = term or self._modes.time_limits.new_checkout_term(request.feature, request.client)
        who, wanted = request.client or ClientInfo(), filter_for_request(request)
        details = who.project or "", who.display or "", wanted.version
        return _JoinSharedSeatRequest(
            group,
            request.feature,
            0 if request.is_leveled else request.count,
            client,
            details,
            names,
            term=term,
            options=wanted.options,
            vendors=wanted.vendors,
            product=request.product_name,
        )

    # -- heartbeats -------------------------------------------------------------------------

    async def merge_duplicate_seat(
        self, checkout: LedgerCheckout, token: str
    ) -> HeartbeatResult | None:
        """Move a client off a shared seat that duplicates another, so that only one is needed.

        Return None if the client keeps its current seat. The duplicate seat is left to expire,
        because the client will keep using it if the response is lost.
        """
        sharing, fields = self._modes.sharing, decode_trusted_token(token)
        request = CheckoutRequest(
            checkout.feature, checkout.count, client=sharing.original_client_info(fields)
        )
        for offer in sharing.preferred_offers(checkout):
            join = self._build_join_request(
                offer.group, request_own_seats(request), fields.client, fields.term
            )
            shared = (await self._send_request(offer.server, join)).shared
            if shared is not None:
                sharing.retire_duplicate_seat(checkout.id)
                ttl_s = self._context.state.ttl_s
                return HeartbeatResult(shared.id, "converted", ttl_s, shared.token, offer.server)
        return None

    # -- peer RPC -----------------------------------------------------------------------------

    async def _send_request(
        self, server: str, request: _JoinSharedSeatRequest
    ) -> _SharedSeatResponse:
        if server == self._context.name:
            return self._handle_join_seat_request(request)
        if not is_publishing_enabled(self._context.state):
            return _SharedSeatResponse()
        reply = await self._context.peers.try_call(server, SHARE_RPC, request, _RPC_TIMEOUT_S)
        return reply or _SharedSeatResponse(busy=True)

    def _handle_join_seat_request(self, join: _JoinSharedSeatRequest) -> _SharedSeatResponse:
        if self._responses.check_can_serve() is not None or self._lease.recovery_remaining_s():
            return _SharedSeatResponse(busy=True)
        sharing, feature = self._modes.sharing, join.feature
        wanted = CodeFilter(join.details[2], join.options, join.vendors)
        seat = sharing.find_joinable_checkout(join.group, join.names, wanted)
        if seat is not None and join.dry_run:
            return _SharedSeatResponse(
                shared=StoredCheckout(seat.id, feature, seat.count, "", seat.granted_at_s)
            )
        if seat is not None:
            details = TokenDetails(*join.details, join.term)
            return _SharedSeatResponse(shared=sharing.join(seat, join.client, details))
        lingering = self._modes.lingering.find_lingering_checkout(
            feature, join.count, join.client, wanted, join.product
        )
        if lingering is not None:
            return _SharedSeatResponse(
                lingering=StoredCheckout(lingering.id, feature, lingering.count, lingering.token, 0)
            )
        queue = self._grants.queues.get(feature)
        is_searching = queue is not None and (queue.is_searching_for_seats or bool(queue.set_aside))
        is_wanted = is_searching and self._grants.waiting.has_waiter_in_group(join.group)
        return _SharedSeatResponse(
            pending=is_wanted or self._modes.offers.is_seat_expected(join.group)
        )
