"""Use of shared and lingering seats that another server holds.

A shared seat stays on the server that owns it, so that one server knows all its clients. Other
servers forward checkouts to the owner.

A lingering seat is one that is held for its last user after checkin. It has no clients, and moves
to the server of a request that is about to take it over.

Servers find both kinds of seat through `seats.reusable_seat_offers`.
"""

import asyncio
from collections.abc import Iterable, Sequence

import msgspec
from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect
from licraft.core.log.commands import OfferSeats
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.checkouts import (
    CheckoutRequest,
    HeartbeatResult,
)
from licraft.schema.events import LINGERING
from licraft.server.checkout.model.acquire_request import (
    AcquireAttempt,
    AcquiredCheckout,
    AcquireRequest,
    Denied,
    Retry,
    RetryReason,
    Setback,
)
from licraft.server.checkout.model.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.model.sharing_rules import JoinRequest
from licraft.server.checkout.modes.lingering import lingers_for
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.modes.sharing import with_token
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.checkout.quotas.shared_claims import NO_EXTENSION
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.consensus.table_publisher import is_publishing_enabled
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.reusable_seat_offers import SeatOffer
from licraft.server.seats.sharer_rosters import mark_of
from licraft.server.seats.token_fields import client_fields
from licraft.server.seats.tokens import decode_trusted_token

_RPC_TIMEOUT_S = 0.5
_PENDING_TIMEOUT_S = 1.0
"""How long to wait for a seat that another request in the same group is about to get."""
_POLL_INTERVAL_S = 0.02
_OFFER_RETRY_DELAY_S = 2.0
"""The delay before retrying an offer whose server gave no definite response."""


class _SharedSeatResponse(msgspec.Struct, omit_defaults=True):
    """A peer's response to a request to join a shared seat.

    It is empty if the peer has no such seat.
    """

    shared: StoredCheckout | None = None
    """The shared checkout with the client's own token, or with no token for a dry run."""
    all_lingering: tuple[StoredCheckout, ...] = ()
    pending: bool = False
    """Whether the server is about to have a seat for the group."""
    busy: bool = False
    """Whether the server is unreachable or out of service."""
    is_repeated: bool = False
    """Whether an earlier copy of the request had already got `shared`."""


SHARE_RPC: Rpc[JoinRequest, _SharedSeatResponse] = Rpc(
    b"share:",
    msgpack_codec(JoinRequest),
    msgpack_codec(_SharedSeatResponse),
    flushes_ledger=True,
)
"""Joins a shared seat at the server that has it."""
UNDO_JOIN_RPC = Rpc(b"undo join:", msgpack_codec(list[str]), EMPTY)
"""Takes back sharers' tokens that no client has received."""


class RemoteSeatBroker:
    """Both ends of the RPCs through which servers use each other's shared and lingering seats."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        grants: GrantManager,
        mover: CheckoutMover,
        responses: ResponseBuilder,
        seat_modes: SeatModes,
        quota_claimer: QuotaClaimer,
    ) -> None:
        self._quota_claimer = quota_claimer
        self._context = context
        self._lease = lease
        self._grants = grants
        self._mover = mover
        self._responses = responses
        self._seat_modes = seat_modes
        context.peers.register(SHARE_RPC, lambda _, join: self._handle_join_seat_request(join))
        context.peers.register(
            UNDO_JOIN_RPC, lambda _, tokens: seat_modes.sharing.rosters.undo_joins(tokens)
        )

    # -- checkouts --------------------------------------------------------------------------

    async def commit_offer(self, attempt: AcquireAttempt, group: str) -> Setback | None:
        """Announce to the pool that this server will have a shared seat for `group`.

        `group` names the clients that may share the seat. Return None once the offer is committed,
        `Retry` if another server's offer was committed first, or a denial.
        """
        if not is_publishing_enabled(self._context.state):
            return None
        tried = (offer.log_index for offer in attempt.tried_offers if offer.group == group)
        seen = max([0, *tried])  # An `UNADVERTISED` seat has no log index.
        offering = self._context.proposer.submit(
            OfferSeats(self._context.name, (group,), seen=seen)
        )
        # If the request is canceled, the offer is withdrawn after it commits.
        self._seat_modes.offers.expect_seat(group)
        offering.add_done_callback(lambda _: self._seat_modes.offers.stop_expecting_seat(group))
        outcome = await wait_for_outcome(offering)
        effect = outcome.effect if outcome else None
        if effect in (CommandEffect.DONE, CommandEffect.REFUSED):
            return None if effect is CommandEffect.DONE else Retry(RetryReason.OFFERS_CHANGED)
        return Denied(attempt.acquire_request.parts[0], self._responses.commit_error())

    async def try_offers(
        self, attempt: AcquireAttempt, request: SeatRequest, offers: Sequence[SeatOffer]
    ) -> Retry | None:
        """Try in turn each shared or lingering seat that other servers offer.

        Return None if the request joined a shared seat. Otherwise the caller must plan the request
        again. The new plan can use the lingering seats that were found.
        """
        until_s = self._context.now() + _PENDING_TIMEOUT_S
        for offer in offers:
            join = self.build_join_request(request, attempt.acquire_request)
            join.group = offer.group
            reply = await self._send_request(offer.server, join)
            while reply.pending and self._context.now() < until_s:
                # The other request needs a commit or a borrow.
                await asyncio.sleep(_POLL_INTERVAL_S)
                reply = await self._send_request(offer.server, join)
            if reply.shared is not None:
                kind = GrantKind.ALREADY_GRANTED if reply.is_repeated else GrantKind.SHARE
                acquired = AcquiredCheckout(request, reply.shared, kind, offer.server)
                attempt.held.remote_shared_seats[request.feature] = acquired
                return None
            attempt.tried_offers.add(offer)
            if (reply.busy or reply.pending) and self._context.now() < attempt.timeouts.deadline_s:
                asyncio.get_running_loop().call_later(
                    _OFFER_RETRY_DELAY_S, self._retry_offer, attempt, offer
                )
        return Retry(RetryReason.OFFERS_CHANGED)

    async def collect_lingering_seats(
        self, plans: Sequence[tuple[SeatRequest, GrantPlan]]
    ) -> Setback | None:
        """Bring the lingering seats that a request takes over to this server.

        Units cannot pass directly into or out of a leveled group. If they have to, the seats are
        freed instead, and the request starts over.
        """
        lingering = self._seat_modes.lingering
        ledger = self._grants.ledger
        seats = [
            (lingering.linger_group(request), old)
            for request, plan in plans
            for old in plan.takeover.ended
            if old.id.startswith(LINGERING)
        ]
        if away := [(group, old) for group, old in seats if ledger.get(old.id) is None]:
            await self._move_here(away)
        await self._grants.takeover_locks.wait_until_unlocked([old.id for _, old in seats])
        if any(ledger.get(old.id) is None for _, old in seats):
            return Retry(RetryReason.OFFERS_CHANGED)
        paying = {part.feature for part, _ in plans if part.is_leveled and part.count}
        if not (
            any(plan.takeover.leaves_groups for _, plan in plans)
            or any(old.count and old.feature in paying for _, old in seats)
        ):
            return None
        lingering.end([old.id for _, old in seats])
        await self._quota_claimer.catch_up()
        return Retry(RetryReason.SEATS_FREED)

    async def _move_here(self, seats: Sequence[tuple[str, LedgerCheckout]]) -> None:
        """Ask the servers that have these lingering seats of these groups to hand them over."""
        tokens = [(group, decode_trusted_token(seat.token)) for group, seat in seats]
        moves = [self._mover.request_handover(fields, fields.server) for _, fields in tokens]
        if any(moves):
            await asyncio.wait(filter(None, moves), timeout=_PENDING_TIMEOUT_S)
        for group, fields in tokens:
            self._seat_modes.lingering.forget_peer_seat(fields.server, group, fields.id)

    async def find_lingering_ids(self, request: SeatRequest) -> list[str]:
        """Return the IDs of the seats that linger for a request's client on any server."""
        client = client_fields(request.client)
        group = self._seat_modes.lingering.linger_group(request)
        await self.dry_run_offers(request, client, self._seat_modes.offers.peer_offers(group))
        seats = self._seat_modes.lingering.list_known(group)
        return [seat.id for seat in seats if lingers_for(seat, request.feature, client)]

    def _retry_offer(self, attempt: AcquireAttempt, offer: SeatOffer) -> None:
        """Let a waiting request try again to use the peer's seat that `offer` advertises."""
        attempt.tried_offers.discard(offer)
        self._grants.wait_queue.reevaluate_seat_groups(offer.group)

    async def dry_run_offers(
        self, request: SeatRequest, client: ClientIdentity, offers: Sequence[SeatOffer]
    ) -> GrantPlan | None:
        """Return a plan to share an offered seat, if there is one, without taking the seat.

        Otherwise the caller must plan again, with the lingering seats that were found.
        """
        for offer in offers:
            join = structs.replace(
                self.build_join_request(request, AcquireRequest([request], client, 0.0)),
                group=offer.group,
                dry_run=True,
            )
            reply = await self._send_request(offer.server, join)
            if reply.shared is not None:
                return GrantPlan(GrantKind.SHARE, reply.shared)
        return None

    def leave_shared_seats(self, checkouts: Iterable[AcquiredCheckout]) -> None:
        """Leave the shared seats that a request joined before it failed, in the background."""
        peers = self._context.peers
        for acquired in (each for each in checkouts if each.kind is GrantKind.SHARE):
            server = acquired.server
            token = acquired.checkout.token
            if server == self._context.name:
                self._seat_modes.sharing.rosters.undo_joins([token])
            else:
                self._context.tasks.start(
                    peers.try_call(server, UNDO_JOIN_RPC, [token], _RPC_TIMEOUT_S)
                )

    def build_join_request(
        self, request: SeatRequest, acquire_request: AcquireRequest
    ) -> JoinRequest:
        """Return the request to share a seat for one part of a request, with its time limit."""
        join = self._seat_modes.sharing.build_join_request(
            request, acquire_request.client, acquire_request.options
        )
        join.term = self._seat_modes.time_limits.term_for_request(
            request, acquire_request.term, acquire_request.options.instead_of
        )
        join.is_term_new = join.term is not acquire_request.term
        return join

    # -- heartbeats -------------------------------------------------------------------------

    async def merge_duplicate_seat(
        self, checkout: LedgerCheckout, token: str, nonce: str | None
    ) -> HeartbeatResult | None:
        """Move a client off a shared seat that duplicates another, so that only one is needed.

        Return None if the client keeps its current seat. The duplicate seat is left to expire,
        because the client will keep using it if the response is lost.
        """
        sharing = self._seat_modes.sharing
        fields = decode_trusted_token(token)
        who = sharing.original_client_info(fields)
        # The other seat may be from an earlier license, and must still give the client what it has.
        request = request_own_seats(
            CheckoutRequest(
                checkout.feature,
                checkout.count,
                client=who,
                version=fields.needs or None,
                options=sharing.list_options(checkout),
                nonce=nonce,
            )
        )
        client = fields.client._replace(id=who.id or fields.client.id)
        join = self.build_join_request(
            request, AcquireRequest([request], client, 0.0, term=fields.term)
        )
        # This is not a repetition of the original request.
        join.mark = structs.replace(mark_of(fields), request="")
        for offer in sharing.preferred_offers(checkout):
            shared = (await self._send_request(offer.server, join)).shared
            if shared is not None and shared.token != token:
                sharing.retire_duplicate_seat(checkout.id)
                ttl_s = self._context.state.ttl_s
                return HeartbeatResult(shared.id, "converted", ttl_s, shared.token, offer.server)
        return None

    # -- peer RPC -----------------------------------------------------------------------------

    async def _send_request(self, server: str, request: JoinRequest) -> _SharedSeatResponse:
        if server == self._context.name:
            return self._handle_join_seat_request(request)
        if not is_publishing_enabled(self._context.state):
            return _SharedSeatResponse()
        reply = await self._context.peers.try_call(server, SHARE_RPC, request, _RPC_TIMEOUT_S)
        reply = reply or _SharedSeatResponse(busy=True)
        seats = reply.all_lingering
        for seat in seats:
            seat.product = decode_trusted_token(seat.token).product
        self._seat_modes.lingering.record_peer_seats(server, request.group, seats)
        return reply

    def _handle_join_seat_request(self, join: JoinRequest) -> _SharedSeatResponse:
        if self._responses.check_can_serve() is not None or not self._lease.may_return_seats():
            return _SharedSeatResponse(busy=True)
        if join.names and (response := self._try_to_share(join)) is not None:
            return response
        feature = join.feature
        if seats := tuple(
            with_token(each, each.token)
            for each in self._seat_modes.lingering.list_local(join.group)
        ):
            return _SharedSeatResponse(all_lingering=seats)
        queue = self._grants.queues.get(feature)
        is_searching = queue is not None and (queue.is_searching_for_seats or bool(queue.set_aside))
        is_wanted = is_searching and self._grants.wait_queue.has_waiter_in_group(join.group)
        return _SharedSeatResponse(
            pending=is_wanted or self._seat_modes.offers.is_seat_expected(join.group)
        )

    def _try_to_share(self, join: JoinRequest) -> _SharedSeatResponse | None:
        """Let a client join a shared seat here. Return None if there is none for it."""
        sharing = self._seat_modes.sharing
        request_id = join.mark.request if join.mark else ""
        known = sharing.find_repeated(request_id, join.feature, join.count, join.client)
        if known is not None and known.id in sharing.sharers:
            return _SharedSeatResponse(with_token(known, known.token), is_repeated=True)
        found = sharing.find_joinable_seat(join)
        if found is None:
            return None
        if join.dry_run:
            return _SharedSeatResponse(with_token(found.checkout, ""))
        if found.extension is NO_EXTENSION:
            return _SharedSeatResponse(sharing.join(found.checkout, join))
        sharing.shared_claims.extend(found.checkout, join, found.extension)
        return _SharedSeatResponse(pending=True)
