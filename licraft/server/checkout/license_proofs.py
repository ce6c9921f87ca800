"""Signed license proofs, which show a client that its vendor licensed this pool.

Usually all seats of a feature come from the vendor's license codes and have the same terms, and
issuing a proof only takes a signature. Otherwise the pool must not prove more seats under a code
than that code has. Each checkout with a proof then also needs a quota claim (see
`core.seats.quota`).

A heartbeat response names the code that each seat runs under, which is how a client learns of a
renewal. A product runs under two codes, its price code and the code of its units, and the vendor's
limits in both apply.

A client asks for a proof by sending a nonce. A retry gets a proof only if it has the same nonce as
the original request. Otherwise many clients could replay one request with their own nonces, and
each get a proof for the same seat. Clients of the earliest releases are exempt, because they may
retry with a new nonce.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from dataclasses import replace
from typing import TypeVar

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.counting import admission
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.licenses.editions import SHARE
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import COUNTS_TERMS_SINCE, parse_terms
from licraft.core.licenses.licensed_prices import LicensedPrice
from licraft.core.log.commands import ClaimQuota
from licraft.core.pool.state import PoolState
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.core.seats.quota import COVERS_HOLDERS_SINCE, QuotaClaim
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.license_proofs import (
    ProvedSeats,
    add_payment,
    parse_vendor_fingerprints,
    proof_version,
)
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.named_users import has_proved_place
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.ending.checkin import CheckinProcessor
from licraft.server.checkout.proof_failures import ProofFailures
from licraft.server.consensus.proposer import COMMIT_TIMEOUT_S, wait_for_outcome
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import (
    CodeFilter,
    CodeSelector,
    filter_for_request,
    is_counted_under,
)
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.license.terms import CodeGroup
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import TokenFields, client_fields
from licraft.server.seats.tokens import decode_trusted_token

_COMMIT_RETRY_DELAY_S = 0.05
_RETRY_S = 1.0
_NONCE_CACHE_SLACK = 1000
"""The nonce cache is not pruned until it has at least this many entries."""
_UNITS_MIN_VERSION = 5
"""Servers of earlier state versions would drop the units' code from a proof that they relay."""
_NO_CLAIM = QuotaClaim((), "", 0)

ResponseT = TypeVar("ResponseT", Authorization, CheckoutsAnswer, HeartbeatAnswer)
_Response = tuple[int, ResponseT | Problem]
_Result = _Response[ResponseT] | Awaitable[_Response[ResponseT]]


class _DeliveredCodes:
    """The distinct license codes of a heartbeat response."""

    def __init__(self) -> None:
        self.positions: dict[str, int] = {}
        self.codes: list[LicenseCode] = []

    def add(self, code: LicenseCode) -> int:
        """Add a code unless it is there already, and return its position."""
        position = self.positions.setdefault(code.code, len(self.codes))
        if position == len(self.codes):
            self.codes.append(code)
        return position


class ProofIssuer:
    """Adds signed license proofs to checkout and heartbeat responses.

    A proof shows the client that its vendor licensed this pool. The client asks for one by sending
    a nonce.
    """

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        checkin_processor: CheckinProcessor,
        proof_signer: ProofSigner,
        code_selector: CodeSelector,
        pricing: Pricing,
        failures: ProofFailures,
    ) -> None:
        self.failures = failures
        self._pricing = pricing
        self._context = context
        self._server = context.name
        self._grants = grants
        self._checkin_processor = checkin_processor
        self._proof_signer = proof_signer
        self._code_selector = code_selector
        self._first_nonces: dict[str, tuple[str, LedgerCheckout]] = {}
        """For each proved checkout, by id: the nonce of its first proof, and the checkout."""
        self._last_license_state: tuple[object, ...] = ()

    @property
    def _state(self) -> PoolState:
        return self._context.state

    @property
    def has_issued_proof(self) -> bool:
        """Whether any checkout has received a proof since the server started."""
        return bool(self._first_nonces)

    def _shows_units(self, nonce: str) -> bool:
        """Return whether a product's proof for this nonce includes what was paid."""
        return proof_version(nonce) >= 4 and self._state.version >= _UNITS_MIN_VERSION

    # -- checkouts --------------------------------------------------------------------------

    def checkout_with_proof(
        self, request: CheckoutRequest, result: _Result[Authorization]
    ) -> _Result[Authorization]:
        """Add a signed license proof to the `result` of a single-feature checkout."""
        if not isinstance(result, tuple):
            return self.await_checkouts_and_add_proofs(request, result)
        granted = result[1]
        if isinstance(granted, Authorization) and (granted.paid or request.alternatives):
            self._add_proofs_to_checkouts(request, granted)
        elif isinstance(granted, Authorization):
            selection = self._code_selector.select_for_request(request)
            if selection.needs_claim:
                self._add_proofs_to_checkouts(request, granted)
            elif selection.provable is not None:
                # Only new seats are granted without waiting, and they get the best terms.
                self._add_proof(request, granted, selection.groups[0])
            else:
                self.failures.record(request, granted)
        return result

    async def await_checkouts_and_add_proofs(
        self, request: CheckoutRequest | CheckoutsRequest, result: Awaitable[_Response[ResponseT]]
    ) -> _Response[ResponseT]:
        """Wait for the response to a checkout request, and add signed license proofs to it."""
        done = await result
        await self.add_proofs(request, done[1])
        return done

    async def add_proofs(
        self, request: CheckoutRequest | CheckoutsRequest, response: object
    ) -> None:
        """Add license proofs to the checkouts in a response, after any commits that they need."""
        for each in _grants_in_response(response):
            # A job step's token is issued by the pool, so only a claim can record its proof.
            if is_step_checkout(each.id):
                code_filter = filter_for_request(request)
                seats = each.paid or each
                code_filter = CodeFilter(vendors=code_filter.vendors) if each.paid else code_filter
                await self.commit_claim(each.id, seats.feature, seats.count, code_filter)
        self._add_proofs_to_checkouts(request, response)

    def _add_proofs_to_checkouts(
        self, request: CheckoutRequest | CheckoutsRequest, response: object
    ) -> None:
        """Add a signed license proof to each checkout that the client's vendor has licensed."""
        code_filter = filter_for_request(request)
        for each in _grants_in_response(response):
            fields = decode_trusted_token(each.token)
            group = self._find_seat_code(each.id, code_filter, fields)
            if group is None:
                self.failures.record(request, each)
            elif fields.product is None:
                self._add_proof(request, each, group)
            elif price := self._find_price(each.id, code_filter, fields, may_succeed=False):
                each.ttl = self._limit_ttl_by_group(each.ttl, fields)
                self._add_proof(request, each, price, units=group)
            else:
                self.failures.record(request, each)

    def _find_seat_code(
        self, id: str, code_filter: CodeFilter, fields: TokenFields
    ) -> CodeGroup | None:
        """Return the license code that proves a checkout's seats: for a product, its units."""
        if fields.product is not None:
            code_filter = CodeFilter(vendors=code_filter.vendors or ())
            if not fields.count:
                return self._find_group_code(fields, code_filter.vendors or ())
        return self._code_selector.find_proving_group(id, fields.feature, code_filter, fields)

    def _find_group_code(self, fields: TokenFields, vendors: tuple[str, ...]) -> CodeGroup | None:
        """Return the units' code for a product that is leveled or free, and so holds no units.

        Of a group's codes, that is the first to expire. The group's claims stay under their terms
        when a code expires, so another code takes its place only while all units in use fit.
        """
        state = self._state
        feature = fields.feature
        provable = self._proof_signer.provable_seats(feature, vendors)
        keys = self._group_terms(fields)
        if keys and parse_terms(keys[0]).expires < state.pool_day.isoformat():
            seats = state.table.features.get(feature)
            proved = state.quotas.proofs.get(feature, 0)
            if seats is None or seats.excess_seats or proved > provable.seats:
                return None
        own = next((provable.groups[key] for key in keys if key in provable.groups), None)
        return own or max(provable.groups.values(), key=lambda g: g.terms.expires, default=None)

    def _group_terms(self, fields: TokenFields) -> list[str]:
        """Return the keys of the terms of a leveled checkout's units, by their last day."""
        quotas = self._state.quotas
        product = fields.product
        if product is None or not product.is_leveled:
            return []
        group = quotas.groups.get(product.group)
        members = group.members if group and quotas.proved_terms.get(fields.feature) else ()
        keys = {key for id in members for key, _ in quotas.claims.get(id, _NO_CLAIM).proved_terms}
        return sorted(keys or [fields.license_terms], key=lambda k: (parse_terms(k).expires, k))

    def _limit_ttl_by_group(self, ttl_s: float, fields: TokenFields) -> float:
        """Apply the limits of all codes of a leveled checkout's units. A proof shows only one."""
        for key in self._group_terms(fields):
            ttl_s = _limit_ttl(ttl_s, parse_terms(key).max_ttl)
        return ttl_s

    def _find_price(
        self, id: str, code_filter: CodeFilter, fields: TokenFields, *, may_succeed: bool
    ) -> LicensedPrice | None:
        """Return the vendor's price that a checkout has paid, if it is for a product.

        With `may_succeed`, a renewal at another price will do, because a holder keeps its price.
        """
        product = fields.product
        vendors = code_filter.vendors or ()
        if product is None:
            return None
        if may_succeed:
            return self._pricing.find_successor(fields.feature, product, vendors)
        has_claim = self._state.version >= admission.SINCE
        return self._pricing.find_proving_price(
            fields.feature,
            fields.count,
            product,
            vendors,
            is_held=is_step_checkout(id) and not has_claim,
            id=id if has_claim else "",
        )

    def _add_proof(
        self,
        request: CheckoutRequest | CheckoutsRequest,
        granted: Authorization,
        group: CodeGroup | LicensedPrice,
        units: CodeGroup | None = None,
    ) -> None:
        """Add a license proof to a checkout, unless it already got one for another nonce.

        Otherwise several clients could each obtain a proof for the same seat. Checkouts that the
        license allows clients to share are exempt.
        """
        nonce = request.nonce or ""
        id = granted.id
        if (group.code.named_users or granted.paid) and not self._is_named_by_vendor(
            request, granted
        ):
            return
        known = self._grants.ledger.get(id)
        if (
            known is not None
            and self._remember_first_nonce(known, nonce) != nonce
            and parse_vendor_fingerprints(nonce)
            and not group.code.program_options.get(SHARE)
        ):
            return
        if units is not None:
            granted.ttl = _limit_ttl(granted.ttl, units.code.max_ttl)
        ttl_s = granted.ttl = _limit_ttl(granted.ttl, group.code.max_ttl)
        if granted.heartbeat > ttl_s / 3:
            granted.heartbeat = ttl_s / 3
        seats = ProvedSeats(
            request.id or "",
            "granted",
            id,
            granted.feature,
            granted.count,
            round(ttl_s * 1000),
            group.code_signature,
        )
        units_code = None
        if units is not None and granted.paid and self._shows_units(nonce):
            units_code = units.code.code
            seats = add_payment(seats, units.code_signature, granted.paid.count)
        proof = granted.proof = self._proof_signer.sign_proof(nonce, (seats,))
        proof.code = group.code.code
        proof.units_code = units_code
        self._proof_signer.add_renewal(proof, nonce, group.code)
        if units is not None and units_code:
            self._proof_signer.add_renewal(proof, nonce, units.code)

    def _is_named_by_vendor(
        self, request: CheckoutRequest | CheckoutsRequest, granted: Authorization
    ) -> bool:
        """Return whether the vendor's own codes have room for the user, if they name users."""
        feature = (granted.paid or granted).feature
        user = client_fields(request.client).user
        code_filter = filter_for_request(request)
        selection = self._code_selector.select(
            feature, CodeFilter(vendors=code_filter.vendors) if granted.paid else code_filter
        )
        return has_proved_place(self._state, feature, user, selection, granted.id)

    def _remember_first_nonce(self, checkout: LedgerCheckout, nonce: str) -> str:
        """Record that a checkout gets a license proof, and return its first proof's nonce."""
        first = self._first_nonces.get(checkout.id)
        if first is not None and first[1] is checkout:
            return first[0]
        ledger = self._grants.ledger
        if len(self._first_nonces) > 2 * len(ledger) + _NONCE_CACHE_SLACK:
            self._first_nonces = {
                id: it for id, it in self._first_nonces.items() if ledger.get(id) is it[1]
            }
        self._first_nonces[checkout.id] = nonce, checkout
        return nonce

    # -- heartbeats -------------------------------------------------------------------------

    def heartbeat_with_proof(
        self,
        request: HeartbeatRequest,
        result: _Result[HeartbeatAnswer],
        *,
        is_forwarded: bool,
    ) -> _Result[HeartbeatAnswer]:
        """Add one license proof for all renewals in the `result` of a heartbeat.

        If the heartbeat `is_forwarded`, its checkouts are counted and limited as for a proof, but
        the signature is left to the server that answers the client.
        """
        if not isinstance(result, tuple):
            return self._claim_quota_and_add_renewal_proof(request, result, is_forwarded)
        for renewal in _select_reacquired_results(result[1]):
            if self._find_checkout_missing_quota_claim(request, renewal):
                waiting = _as_awaitable(result)
                return self._claim_quota_and_add_renewal_proof(request, waiting, is_forwarded)
        self._add_proof_to_renewals(request, result[1], is_forwarded)
        return result

    async def _claim_quota_and_add_renewal_proof(
        self,
        request: HeartbeatRequest,
        result: Awaitable[_Response[HeartbeatAnswer]],
        is_forwarded: bool,
    ) -> _Response[HeartbeatAnswer]:
        """Add a license proof to a heartbeat response, after committing missing quota claims.

        A lost checkout that has just been given new seats may need such a claim before it gets a
        proof.
        """
        status, response = await result
        for renewal in _select_reacquired_results(response):
            checkout = self._find_checkout_missing_quota_claim(request, renewal)
            if checkout is None:
                continue
            code_filter = self._filter_for_holder(checkout, request.nonce or "")
            denial = await self.commit_claim(
                checkout.id, checkout.feature, checkout.count, code_filter
            )
            if denial is None:
                continue
            if denial is DenialCode.NO_SEATS:
                self._checkin_processor.check_in(checkout, renewal.token or "")
                renewal.status = "lost"
                renewal.code = denial
            else:
                renewal.status = "pending"
                renewal.retry_after = _RETRY_S
            renewal.ttl = renewal.token = renewal.server = None
        self._add_proof_to_renewals(request, response, is_forwarded)
        return status, response

    def _find_checkout_missing_quota_claim(
        self, request: HeartbeatRequest, result: HeartbeatResult
    ) -> LedgerCheckout | None:
        """Return a renewed checkout if it needs a quota claim before it gets a license proof."""
        checkout = self._find_locally_renewed(result)
        if (
            checkout is None
            or not checkout.count
            or not self._needs_counting(request, checkout.feature)
        ):
            return None
        return None if self._state.quotas.claims.get(result.id, _NO_CLAIM).proved else checkout

    def _needs_counting(self, request: HeartbeatRequest, feature: str) -> bool:
        vendors = parse_vendor_fingerprints(request.nonce or "")
        return self._proof_signer.provable_seats(feature, vendors).needs_counting

    def _filter_for_holder(self, checkout: LedgerCheckout, nonce: str) -> CodeFilter:
        """Return what a license code must allow so that a running application can move to it."""
        fields = decode_trusted_token(checkout.token)
        terms = self._code_selector.terms_of(checkout.id, fields)
        return CodeFilter(
            fields.needs or None, vendors=parse_vendor_fingerprints(nonce), succeeds=terms
        )

    def _add_proof_to_renewals(
        self, request: HeartbeatRequest, response: HeartbeatAnswer | Problem, is_forwarded: bool
    ) -> None:
        if isinstance(response, Problem):
            return
        nonce = request.nonce or ""
        vendors = parse_vendor_fingerprints(nonce)
        version = proof_version(nonce)
        proved: list[ProvedSeats] = []
        codes = _DeliveredCodes()
        for token, row in zip(request.tokens, response.results, strict=True):
            seats = self._prove_renewal(request, token, row, codes, vendors, version, is_forwarded)
            if seats is not None:
                proved.append(seats)
        # A response that renews nothing, such as the first one of a failover, has nothing to prove.
        # Clients of the earlier formats were promised a signature on every response.
        if proved or (version < 3 and not is_forwarded):
            response.proof = self._proof_signer.sign_proof(nonce, proved)
            response.proof.codes = list(codes.positions) or None
            for code in codes.codes:
                self._proof_signer.add_renewal(response.proof, nonce, code)

    def _prove_renewal(
        self,
        request: HeartbeatRequest,
        token: str,
        result: HeartbeatResult,
        codes: _DeliveredCodes,
        vendors: tuple[str, ...],
        version: int,
        is_forwarded: bool,
    ) -> ProvedSeats | None:
        """Limit one renewal's TTL by its license codes, and return its entry in the proof."""
        nonce = request.nonce or ""
        if result.ttl is None:
            return None
        checkout = self._find_locally_renewed(result)
        if checkout is None:
            fields = self._find_provable_remote_checkout(request, token, result)
        else:
            fields = decode_trusted_token(checkout.token)
            self._remember_first_nonce(checkout, nonce)
        if fields is None:
            return None
        code_filter = CodeFilter(fields.needs or None, (), vendors)
        is_new = result.status == "converted"
        group = self._find_seat_code(result.id, code_filter, fields)
        if group is None and checkout is not None:
            self._propose_claim_if_room(checkout, nonce)
        terms = (
            group.terms if group else parse_terms(self._code_selector.terms_of(result.id, fields))
        )
        result.ttl = _limit_ttl(result.ttl, terms.max_ttl)
        shown: CodeGroup | LicensedPrice | None = group
        if fields.product is not None:
            price = self._find_price(result.id, code_filter, fields, may_succeed=not is_new)
            result.ttl = _limit_ttl(result.ttl, price.code.max_ttl if price else None)
            result.ttl = self._limit_ttl_by_group(result.ttl, fields)
            shown = price if group else None
        if is_forwarded or (is_new and shown is None and fields.product is not None):
            return None
        signature = ""
        if shown is not None and version >= 3:
            result.license_code = codes.add(shown.code)
            signature = shown.code_signature
        seats = self._describe_renewal(token, result, fields, result.ttl, signature)
        if fields.product is not None and shown and group and self._shows_units(nonce):
            result.units_license_code = codes.add(group.code)
            seats = add_payment(seats, group.code_signature, 0)
        return seats

    def _describe_renewal(
        self, token: str, result: HeartbeatResult, fields: TokenFields, ttl_s: float, signature: str
    ) -> ProvedSeats:
        """Return what a proof states about one renewed checkout."""
        before = self._grants.token_issuer.verify(token) if result.status == "converted" else None
        requested_id = before.id if before is not None else result.id
        ttl_ms = round(ttl_s * 1000)
        return ProvedSeats(
            requested_id, result.status, result.id, *fields.requested, ttl_ms, signature
        )

    def _find_locally_renewed(self, result: HeartbeatResult) -> LedgerCheckout | None:
        """Return the checkout of a heartbeat result, unless it failed or a peer renewed it."""
        is_local = result.ttl is not None and result.server in (None, self._server)
        return self._grants.ledger.get(result.id) if is_local else None

    def _find_provable_remote_checkout(
        self, request: HeartbeatRequest, token: str, result: HeartbeatResult
    ) -> TokenFields | None:
        """Decode the token of a checkout that a peer renewed, for a license proof.

        Return None if the checkout must not be included in the proof.
        """
        fields = self._grants.token_issuer.verify(result.token or token)
        if fields is None or result.server in (None, self._context.name):
            return None
        is_new = (
            result.status == "converted"
            and fields.count
            and self._needs_counting(request, fields.feature)
        )
        return (
            None
            if is_new and not self._state.quotas.claims.get(result.id, _NO_CLAIM).proved
            else fields
        )

    # -- quota claims for proved seats --------------------------------------------------------

    def recount_if_license_changed(self) -> None:
        """After a license change, count the checkouts with proofs against the vendor's seats.

        If the new license has only some of a feature's seats from the client's vendor, the pool
        must not issue license proofs for more than that many seats. Checkouts that already have a
        proof then need a quota claim, which this method proposes. From state version 4 on, the
        pool's recount does that.
        """
        state = self._state
        seen = state.license, state.pool_day, state.version
        if self._last_license_state == seen or state.version >= COUNTS_TERMS_SINCE:
            return
        self._last_license_state = seen
        for nonce, checkout in self._first_nonces.values():
            if self._grants.ledger.get(checkout.id) is checkout:
                self._propose_claim_if_room(checkout, nonce)

    def _propose_claim_if_room(self, checkout: LedgerCheckout, nonce: str) -> None:
        """Count a checkout that already has a license proof under the current license codes.

        If they have no room for it, it keeps its seats under the code that it has.
        """
        id = checkout.id
        feature = checkout.feature
        code_filter = self._filter_for_holder(checkout, nonce)
        if self._code_selector.find_proving_group(
            id, feature, code_filter, decode_trusted_token(checkout.token)
        ):
            return
        command = self._build_claim(id, feature, checkout.count, code_filter)
        if command is not None and self._has_room(command):
            if command.terms is None:  # It records a proof that is in use, even beyond the codes.
                command = replace(command, provable=())
            self._context.proposer.submit(command)

    def _has_room(self, command: ClaimQuota) -> bool:
        """Return whether a quota claim from `_build_claim` is likely to succeed."""
        quotas = self._state.quotas
        is_counted = quotas.claims.get(command.id, _NO_CLAIM).is_proved_for(command.signer)
        headroom = (command.proofs or 0) - quotas.count_proofs(command.feature, command.foreign)
        may_choose = command.terms is None or bool(command.terms and command.sequence)
        return may_choose and (is_counted or command.count <= headroom)

    async def commit_claim(
        self, id: str, feature: str, count: int, code_filter: CodeFilter
    ) -> DenialCode | None:
        """Commit the quota claim that existing seats need for a license proof, if they need one.

        Return a denial code on failure, otherwise None.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + COMMIT_TIMEOUT_S
        while (command := self._build_claim(id, feature, count, code_filter)) is not None:
            outcome = await wait_for_outcome(self._context.proposer.submit(command))
            if outcome is None or loop.time() > until_s:
                return DenialCode.NO_QUORUM
            effect = outcome.effect
            if effect is not CommandEffect.NONE:
                return DenialCode.NO_SEATS if effect is CommandEffect.REFUSED else None
            await asyncio.sleep(_COMMIT_RETRY_DELAY_S)  # The license or the policy has changed.
        return None

    def _build_claim(
        self, id: str, feature: str, count: int, code_filter: CodeFilter
    ) -> ClaimQuota | None:
        """Build the command that counts existing seats as proved. Return None if none is needed."""
        if not count:
            return None
        state = self._state
        selection = self._code_selector.select(feature, code_filter)
        provable = self._proof_signer.provable_seats(feature, code_filter.vendors or ())
        claim = state.quotas.claims.get(id, _NO_CLAIM)
        seats = state.table.features.get(feature)
        new = ProposedClaim(feature, count, id, policy=state.quotas.policy, proofs=provable.seats)
        if seats is None or selection.provable is None or selection.demand is None:
            is_needed = provable.needs_counting and not claim.proved
            has_one_key = code_filter.vendors and len(provable.signers) == 1
            if has_one_key and state.version >= COVERS_HOLDERS_SINCE:
                new = replace(new, signer=provable.signers[0])  # A site must keep that key's seat.
            new.provable = tuple((key, group.seats) for key, group in provable.groups.items())
            return new.to_command(self._server) if is_needed else None
        if is_counted_under(claim, provable, code_filter):
            return None
        demand = selection.demand
        moves = bool(code_filter.succeeds)
        if is_step_checkout(id) and not claim.terms:
            demand = self._code_selector.restrict_to_booking(id, demand)
        new = self._code_selector.limit_existing(new, demand, moves=moves)
        # Limits from incomplete counts must not take effect, so they get no sequence number.
        sequence = 0 if seats.recounts_terms else state.license.sequence
        return replace(new, sequence=sequence).to_command(self._server, changes_terms=True)


def _limit_ttl(ttl_s: float, max_ttl_s: int | None) -> float:
    """Return the time to live of a seat whose license terms may limit it."""
    return float(max_ttl_s) if max_ttl_s and max_ttl_s < ttl_s else ttl_s


async def _as_awaitable(result: _Response[HeartbeatAnswer]) -> _Response[HeartbeatAnswer]:
    return result


def _select_reacquired_results(response: HeartbeatAnswer | Problem) -> list[HeartbeatResult]:
    """Return the heartbeat results in which a lost checkout was replaced by new seats."""
    if isinstance(response, Problem):
        return []
    return [result for result in response.results if result.status == "converted"]


def _grants_in_response(response: object) -> list[Authorization]:
    if isinstance(response, Authorization):
        return [response]
    return response.authorizations if isinstance(response, CheckoutsAnswer) else []
