"""The heartbeat and checkin endpoints, used by clients that hold seats.

Requests are answered synchronously from memory. A handler returns an awaitable only if it has to
wait for another server.
"""

import asyncio
import logging
from collections.abc import Awaitable

from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.state import PoolState
from licraft.errors import InvariantBroken
from licraft.schema.checkouts import (
    CheckinAnswer,
    CheckinRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.problems import Problem
from licraft.server.checkout.ending.checkin import ENDED, MOVES, CheckinProcessor
from licraft.server.checkout.ending.duplicates import DuplicateRemover
from licraft.server.checkout.ending.site_excess import ExcessTerminator
from licraft.server.checkout.ending.termination import CheckoutTerminator
from licraft.server.checkout.failover import FailoverHandler
from licraft.server.checkout.heartbeat_forwarding import CheckoutHeartbeat
from licraft.server.checkout.license_proofs import ParsedNonce, ProofIssuer
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.expiry import ExpiryMonitor
from licraft.server.seats.adoption_reversal import AdoptionReverser
from licraft.server.seats.checkout_ownership import locate_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.token_fields import TokenFields

log = logging.getLogger(__name__)

_RETRY_S = 1.0
_FORWARD_TIMEOUT_S = 0.3
_COMMIT_TIMEOUT_S = 1.5

HeartbeatsResult = tuple[int, HeartbeatAnswer | Problem]
type CheckinResult = tuple[int, CheckinAnswer | Problem]
type _Waiting = dict[HeartbeatEntry, asyncio.Future[HeartbeatResult]]


class HeartbeatCheckinHandler:
    """Handles heartbeat and checkin requests.

    Each handler returns an HTTP status and a response body.
    """

    def __init__(
        self,
        server: str,
        replicated: ReplicatedState,
        grants: GrantManager,
        failover: FailoverHandler,
        responses: ResponseBuilder,
        checkin_processor: CheckinProcessor,
        proof_issuer: ProofIssuer,
        quota_claimer: QuotaClaimer,
        seat_modes: SeatModes,
        terminator: CheckoutTerminator,
        excess_terminator: ExcessTerminator,
        expiry: ExpiryMonitor,
        duplicates: DuplicateRemover,
        adoption_reverser: AdoptionReverser,
    ) -> None:
        self._adoption_reverser = adoption_reverser
        self._duplicates = duplicates
        self._expiry = expiry
        self._is_grace_ending = False
        self._server = server
        self._quota_claimer = quota_claimer
        self._seat_modes = seat_modes
        self._terminator = terminator
        self._excess_terminator = excess_terminator
        self._proof_issuer = proof_issuer
        self._replicated = replicated
        self._grants = grants
        self._failover = failover
        self._responses = responses
        self._checkin_processor = checkin_processor

    @property
    def state(self) -> PoolState:
        """This server's copy of the pool's replicated state (read-only)."""
        return self._replicated.state

    def tick(self) -> None:
        """Note whether heartbeats must check for the end of a license's grace period."""
        self._is_grace_ending = self._expiry.is_any_grace_ending()

    def heartbeat(
        self, request: HeartbeatRequest, is_forwarded: bool = False
    ) -> HeartbeatsResult | Awaitable[HeartbeatsResult]:
        """Renew each checkout, limit the renewals, sign them, and respond.

        A request with a nonce gets a license proof, unless it `is_forwarded` by a peer that signs.
        """
        denial = self._responses.check_can_serve()
        if denial is not None:
            return denial.status, denial
        site = self._responses.site
        if site is not None and site.clock.age_s() is None:
            return 503, site.unconfirmed_lease_error()
        nonce = ParsedNonce(request.nonce) if request.nonce else None
        entries: list[HeartbeatEntry] = []
        waiting: _Waiting = {}
        idle = request.idle or ()
        for index, token in enumerate(request.tokens):
            entries.append(entry := HeartbeatEntry(token))
            result = self._renew(entry, idle[index] if index < len(idle) else 0.0, request)
            if isinstance(result, HeartbeatResult):
                entry.result = result
            else:
                waiting[entry] = asyncio.ensure_future(result)
        if waiting or (nonce is not None and any(e.result.status == "converted" for e in entries)):
            response = asyncio.ensure_future(
                self._finish_later(request, nonce, entries, waiting, is_forwarded)
            )
            # Leave no task waiting if the caller is canceled, even before `_finish_later` starts.
            response.add_done_callback(lambda _: [each.cancel() for each in waiting.values()])
            return response
        self._limit_renewals(entries)
        return self._respond(request, nonce, entries, is_forwarded)

    def _renew(
        self, entry: HeartbeatEntry, idle_s: float, request: HeartbeatRequest
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        """Renew one checkout. If it is not in this server's ledger, `FailoverHandler` finds it."""
        token = entry.token
        sharing = self._seat_modes.sharing
        rosters = sharing.sharers
        checkout = self._grants.ledger.find_by_token(token)
        if checkout is None and token not in sharing.rosters.by_token:
            entry.verified = self._grants.token_issuer.verify(token)
            if entry.verified is None:
                return HeartbeatResult("", "lost", code=DenialCode.NOT_AUTHORIZED)
        if self._is_grace_ending and self._expiry.has_grace_ended(entry.fields):
            return HeartbeatResult(entry.fields.id, "lost", code=DenialCode.NOT_LICENSED)
        if self._seat_modes.ends.by_id and (ended := self._repeat_end(entry)):
            return ended
        timeouts = self._seat_modes.idle_timeouts
        if (idle_s or timeouts.reports) and (ended := timeouts.end_if_idle(entry, idle_s)):
            return ended
        if self._terminator.is_needed and (ended := self._terminator.end_if_due(entry)):
            return ended
        if rosters and (checkout is None or checkout.id in rosters):
            checkout = sharing.record_heartbeat(token, checkout)
        if checkout is None:
            heartbeat = CheckoutHeartbeat(token, idle_s, request.nonce or "")
            return self._failover.heartbeat(entry.fields, heartbeat, request.confirm or {})
        self._grants.renew(checkout)
        reverser = self._adoption_reverser
        if reverser.overdrawn and not reverser.admit_renewal(checkout):
            return HeartbeatResult(checkout.id, "pending", retry_after=_RETRY_S)
        ttl_s = self._replicated.state.ttl_s
        if checkout.id in rosters and sharing.preferred_offers(checkout):
            return self._failover.merge_duplicate_seat(
                checkout, token, request.nonce or None, ttl_s
            )
        return HeartbeatResult(checkout.id, "renewed", ttl_s)

    def _repeat_end(self, entry: HeartbeatEntry) -> HeartbeatResult | None:
        """Return the result for a holder that has already lost its checkout here, or None."""
        sharing = self._seat_modes.sharing
        checkout = sharing.find_checkout(entry.token) or sharing.find_by_old_token(entry.fields)
        return None if checkout is None else self._seat_modes.ends.repeat_result(checkout, entry)

    async def _finish_later(
        self,
        request: HeartbeatRequest,
        nonce: ParsedNonce | None,
        entries: list[HeartbeatEntry],
        waiting: _Waiting,
        is_forwarded: bool,
    ) -> HeartbeatsResult:
        """Wait for other servers and for the claims that proofs need, and then respond."""
        await asyncio.gather(*waiting.values(), return_exceptions=True)
        for entry, outcome in waiting.items():
            entry.result = _read_outcome(entry, outcome)
        # The lease may have expired during the wait; then no renewal may be acknowledged.
        denial = self._responses.check_can_serve()
        if denial is not None:
            return denial.status, denial
        self._limit_renewals(entries)
        if nonce is not None:
            await self._proof_issuer.count_reacquired_seats(entries, nonce)
        return self._respond(request, nonce, entries, is_forwarded)

    def _limit_renewals(self, entries: list[HeartbeatEntry]) -> None:
        """End or shorten renewals, as the policy, a site's lease and an expired license require."""
        if self._terminator.is_needed:
            self._terminator.end_due_checkouts(entries)
        if self._seat_modes.idle_timeouts.is_announcing:
            self._seat_modes.idle_timeouts.announce_timeouts(entries)
        if self._responses.site is not None:
            self._responses.site.limit_renewals(entries)
            self._excess_terminator.limit_renewals(entries)
        if self._is_grace_ending:
            self._expiry.warn_of_grace_ends(entries)

    def _respond(
        self,
        request: HeartbeatRequest,
        nonce: ParsedNonce | None,
        entries: list[HeartbeatEntry],
        is_forwarded: bool,
    ) -> HeartbeatsResult:
        proof = None
        if nonce is not None:
            proof = self._proof_issuer.sign_renewals(entries, nonce, is_forwarded)
        results = [each.result for each in entries]
        return 200, self._responses.build_heartbeat_response(
            results, request.servers_version, proof
        )

    def checkin(self, request: CheckinRequest) -> CheckinResult | Awaitable[CheckinResult]:
        """Check in checkouts, forwarding those that other servers own.

        Only the request says whether to commit them. Behind a proxy, its address proves nothing.
        """
        if request.keep and self.state.is_formed:
            self._duplicates.report(request.keep, request.abandoned or [])
        released: list[str] = []
        unknown: list[str] = []
        elsewhere: dict[str, TokenFields] = {}
        grants = self._grants
        ledger = self._grants.ledger
        commit = request.commit is True
        for token in request.tokens:
            checkout = ledger.find_by_token(token)
            if checkout is not None and not commit:
                id = checkout.id
                if self._seat_modes.has_plain_checkin(checkout):
                    grants.checkin(id)
                else:
                    self._checkin_processor.check_in(checkout, token)
                released.append(id)
                continue
            fields = grants.token_issuer.verify(token) if self.state.is_formed else None
            if fields is None:
                unknown.append("")
                continue
            if commit:
                elsewhere[token] = fields
                continue
            result = self._checkin_processor.check_in_locally(token, fields)
            if result == ENDED:
                released.append(fields.id)
                if locate_checkout(self.state, fields) != self._server:
                    # What ended here may be a duplicate from a repeated request.
                    self._checkin_processor.forward_in_background({token: fields}, set())
            elif result == MOVES or fields.server != self._server:
                elsewhere[token] = fields
            else:
                unknown.append(fields.id)
        is_claimed = self._has_any_claim(released)
        if is_claimed:
            self._quota_claimer.release_stale_claims(released)
        if elsewhere:
            return self._forward_checkins(elsewhere, CheckinAnswer(released, unknown), commit)
        has_products = is_claimed and self._replicated.state.quotas.products
        if has_products and self._quota_claimer.is_releasing_product(released):
            return self._answer_when_released(CheckinAnswer(released, unknown))
        return 200, CheckinAnswer(released, unknown)

    def _has_any_claim(self, ids: list[str]) -> bool:
        """Return whether any of these checkouts has a quota claim, or uses a cached claim."""
        if claims := self._replicated.state.quotas.claims:
            for id in ids:
                if id in claims or id in self._quota_claimer.claim_cache.by_checkout:
                    return True
        return False

    async def _answer_when_released(self, response: CheckinAnswer) -> CheckinResult:
        """Respond once the pool knows of a checkin, so that the next request can get its seats."""
        await self._quota_claimer.wait_for_releases(_FORWARD_TIMEOUT_S)
        return 200, response

    async def _forward_checkins(
        self, elsewhere: dict[str, TokenFields], response: CheckinAnswer, commit: bool
    ) -> CheckinResult:
        """Forward checkins to their servers, and add them to `response`.

        Any that are not confirmed in time are reported as `unknown`.
        """
        within_s = _COMMIT_TIMEOUT_S if commit else _FORWARD_TIMEOUT_S
        ended = await self._checkin_processor.check_in_remotely(elsewhere, within_s, commit=commit)
        for token, fields in elsewhere.items():
            (response.released if token in ended else response.unknown).append(fields.id)
        return 200, response


def _read_outcome(entry: HeartbeatEntry, done: asyncio.Future[HeartbeatResult]) -> HeartbeatResult:
    """Return a finished future's heartbeat result, or `pending` (retry) if it failed."""
    error = None if done.cancelled() else done.exception()
    if isinstance(error, InvariantBroken):
        raise error
    if error is None and not done.cancelled():
        return done.result()
    if error is not None:
        log.error("the heartbeat of a checkout failed", exc_info=error)
    return HeartbeatResult(entry.fields.id, "pending", retry_after=_RETRY_S)
