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

import asyncio
from collections.abc import Iterable
from dataclasses import replace

from msgspec import structs

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.licenses.editions import SHARE
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.licenses.licensed_prices import LicensedPrice
from licraft.core.log.commands import ClaimQuota
from licraft.core.pool.state import PoolState
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.core.seats.quota import QuotaClaim
from licraft.schema.checkouts import (
    HeartbeatResult,
)
from licraft.schema.license_proofs import (
    Proof,
    ProvedSeats,
    add_payment,
    parse_vendor_fingerprints,
    proof_version,
)
from licraft.server.checkout.eligibility.named_users import has_proved_place
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.model.acquire_request import AcquiredCheckout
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
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.pending_ends import PendingEnds
from licraft.server.seats.token_fields import TokenFields, client_fields
from licraft.server.seats.tokens import decode_trusted_token

_COMMIT_RETRY_DELAY_S = 0.05
_RETRY_S = 1.0
_UNITS_PROOF_VERSION = 4
"""From this version on, a product's proof includes what was paid."""
_NONCE_CACHE_SLACK = 1000
"""The nonce cache is not pruned until it has at least this many entries."""
_NO_CLAIM = QuotaClaim((), "", 0)

type _Seats = LedgerCheckout | TokenFields


class ParsedNonce:
    """A heartbeat's nonce, with the proof version and the vendor keys that it asks for."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.version = proof_version(text)
        self.vendors = parse_vendor_fingerprints(text)


class _DeliveredCodes:
    """The distinct license codes of a heartbeat's response."""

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
    """Signs the license proofs of checkouts and heartbeats, and commits the claims they need."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        ends: PendingEnds,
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
        self._ends = ends
        self._proof_signer = proof_signer
        self._code_selector = code_selector
        self._first_nonces: dict[str, tuple[str, LedgerCheckout]] = {}
        """For each proved checkout, by id: the nonce of its first proof, and the checkout."""

    @property
    def _state(self) -> PoolState:
        return self._context.state

    @property
    def has_issued_proof(self) -> bool:
        """Whether any checkout has received a proof since the server started."""
        return bool(self._first_nonces)

    # -- checkouts --------------------------------------------------------------------------

    def sign_grant(
        self, acquired: AcquiredCheckout, asked: str, ttl_s: float
    ) -> tuple[Proof | None, float]:
        """Return the proof of a checkout, if it gets one, and the TTL that its codes allow."""
        checkout, request = acquired.checkout, acquired.request
        nonce = request.nonce or ""
        product = checkout.product
        feature, count = (checkout.feature, checkout.count) if product is None else product[:2]
        code = acquired.code
        if code is not None and product is None:
            group, price = code.proving, None
        else:
            group, price, ttl_s = self._look_up_codes(acquired, ttl_s)
        shown = group if product is None else price
        if group is None or shown is None:
            self.failures.record(
                structs.replace(request.client_request, feature=feature, count=count)
            )
            return None, ttl_s
        if not self._may_prove(acquired, shown.code):
            return None, ttl_s
        ttl_s = _limit_ttl(_limit_ttl(ttl_s, group.code.max_ttl), shown.code.max_ttl)
        seats = ProvedSeats(
            asked, "granted", checkout.id, feature, count, round(ttl_s * 1000), shown.code_signature
        )
        version = proof_version(nonce)
        shows_units = product is not None and version >= _UNITS_PROOF_VERSION
        if shows_units:
            seats = add_payment(seats, group.code_signature, checkout.units)
        proof = self._proof_signer.sign_proof(nonce, version, (seats,))
        proof.code = shown.code.code
        if self._proof_signer.may_be_renewed(shown.code):  # Parsing takes 1% of a checkout.
            self._proof_signer.add_renewal(proof, shown.code, parse_vendor_fingerprints(nonce))
        if shows_units:
            proof.units_code = group.code.code
            self._proof_signer.add_renewal(proof, group.code, parse_vendor_fingerprints(nonce))
        return proof, ttl_s

    def _look_up_codes(
        self, acquired: AcquiredCheckout, ttl_s: float
    ) -> tuple[CodeGroup | None, LicensedPrice | None, float]:
        """Return the codes of a product, or of seats that existed before, and their group's TTL."""
        seats: _Seats = acquired.checkout
        if acquired.code is not None:
            terms = acquired.code.terms
        else:
            seats = decode_trusted_token(acquired.checkout.token)
            terms = seats.license_terms
        code_filter = filter_for_request(acquired.request.client_request)
        group = self._find_seat_code(seats, terms, code_filter)
        price = self._find_price(seats, code_filter, may_succeed=False)
        return group, price, self._limit_ttl_by_group(ttl_s, seats, terms)

    def _may_prove(self, acquired: AcquiredCheckout, shown: LicenseCode) -> bool:
        """Return whether the vendor's codes have a place for the user, and the nonce is the first.

        With several nonces, several clients could each obtain a proof for the same seat. Checkouts
        that the license allows clients to share are exempt.
        """
        checkout, request = acquired.checkout, acquired.request
        if shown.named_users or checkout.product is not None:
            selection = self._code_selector.select(checkout.feature, _filter_for_seats(acquired))
            user = client_fields(request.client).user
            if not has_proved_place(self._state, checkout.feature, user, selection, checkout.id):
                return False
        nonce = request.nonce or ""
        known = self._grants.ledger.get(checkout.id)
        is_first = known is None or self._remember_first_nonce(known, nonce) == nonce
        return (
            is_first
            or not parse_vendor_fingerprints(nonce)
            or bool(shown.program_options.get(SHARE))
        )

    async def count_job_step(self, step: AcquiredCheckout) -> None:
        """Commit the claim that records a step's proof. Its token, issued by the pool, cannot."""
        checkout = step.checkout
        await self.commit_claim(
            checkout.id, checkout.feature, checkout.units, _filter_for_seats(step)
        )

    def _find_seat_code(
        self, seats: _Seats, terms: str, code_filter: CodeFilter
    ) -> CodeGroup | None:
        """Return the code that proves seats or units which were granted under `terms`."""
        if seats.product is not None:
            code_filter = CodeFilter(vendors=code_filter.vendors or ())
            if not seats.count:
                return self._find_group_code(seats, terms, code_filter.vendors or ())
        return self._code_selector.find_proving_group(seats.id, seats.feature, code_filter, terms)

    def _find_group_code(
        self, seats: _Seats, terms: str, vendors: tuple[str, ...]
    ) -> CodeGroup | None:
        """Return the units' code for a product that is leveled or free, and so holds no units.

        Of a group's codes, that is the first to expire. The group's claims stay under their terms
        when a code expires, so another code takes its place only while all units in use fit.
        """
        state = self._state
        provable = self._proof_signer.provable_seats(seats.feature, vendors)
        keys = self._list_group_terms(seats, terms)
        if keys and parse_terms(keys[0]).expires < state.pool_day.isoformat():
            units = state.table.features.get(seats.feature)
            proved = state.quotas.proofs.get(seats.feature, 0)
            if units is None or units.excess_seats or proved > provable.seats:
                return None
        own = next((provable.groups[key] for key in keys if key in provable.groups), None)
        return own or max(provable.groups.values(), key=lambda g: g.terms.expires, default=None)

    def _list_group_terms(self, seats: _Seats, terms: str) -> list[str]:
        """Return the keys of the terms of a leveled checkout's units, by their last day."""
        quotas = self._state.quotas
        if seats.product is None or not seats.product.is_leveled:
            return []
        group = quotas.groups.get(seats.product.group)
        members = group.members if group and quotas.proved_terms.get(seats.feature) else ()
        keys = {key for id in members for key, _ in quotas.claims.get(id, _NO_CLAIM).proved_terms}
        return sorted(keys or [terms], key=lambda key: (parse_terms(key).expires, key))

    def _limit_ttl_by_group(self, ttl_s: float, seats: _Seats, terms: str) -> float:
        """Apply the limits of all codes of a leveled checkout's units. A proof shows only one."""
        for key in self._list_group_terms(seats, terms):
            ttl_s = _limit_ttl(ttl_s, parse_terms(key).max_ttl)
        return ttl_s

    def _find_price(
        self, seats: _Seats, code_filter: CodeFilter, *, may_succeed: bool
    ) -> LicensedPrice | None:
        """Return the vendor's price that a checkout has paid, if it is for a product.

        With `may_succeed`, a renewal at another price will do, because a holder keeps its price.
        """
        vendors = code_filter.vendors or ()
        if seats.product is None:
            return None
        if may_succeed:
            return self._pricing.find_successor(seats.feature, seats.product, vendors)
        return self._pricing.find_proving_price(
            seats.feature, seats.count, seats.product, vendors, is_held=False, id=seats.id
        )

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

    async def count_reacquired_seats(
        self, entries: Iterable[HeartbeatEntry], nonce: ParsedNonce
    ) -> None:
        """Commit the claims that lost checkouts need for a proof, now that they have new seats."""
        for entry in entries:
            result = entry.result
            checkout = self._find_locally_renewed(result)
            if checkout is None or not self._misses_claim(result, checkout, nonce):
                continue
            code_filter = self._filter_for_holder(entry.read(checkout.token), nonce)
            denial = await self.commit_claim(
                checkout.id, checkout.feature, checkout.count, code_filter
            )
            if denial is DenialCode.NO_SEATS:
                entry.result = self._ends.end(checkout, entry, denial)
            elif denial is not None:
                entry.result = HeartbeatResult(result.id, "pending", retry_after=_RETRY_S)

    def _misses_claim(self, result: HeartbeatResult, seats: _Seats, nonce: ParsedNonce) -> bool:
        """Return whether a heartbeat got new seats that must be counted before their proof."""
        if result.status != "converted" or not seats.count:
            return False
        provable = self._proof_signer.provable_seats(seats.feature, nonce.vendors)
        return (
            provable.needs_counting
            and not self._state.quotas.claims.get(result.id, _NO_CLAIM).proved
        )

    def _filter_for_holder(self, fields: TokenFields, nonce: ParsedNonce) -> CodeFilter:
        """Return what a license code must allow so that a running application can move to it."""
        terms = self._code_selector.terms_of(fields.id, fields.license_terms)
        return CodeFilter(fields.needs or None, vendors=nonce.vendors, succeeds=terms)

    def sign_renewals(
        self, entries: Iterable[HeartbeatEntry], nonce: ParsedNonce, is_forwarded: bool
    ) -> Proof | None:
        """Limit each renewal by its license codes, and return one proof for all of them.

        If the heartbeat `is_forwarded`, the server that answers the client signs it.
        """
        proved: list[ProvedSeats] = []
        codes = _DeliveredCodes()
        for entry in entries:
            if entry.result.ttl is not None and (fields := self._find_holder(entry, nonce)):
                seats = self._prove_renewal(entry, fields, nonce, codes, is_forwarded)
                if seats is not None:
                    proved.append(seats)
        # A response that renews nothing, such as the first one of a failover, has nothing to prove.
        # Clients of the earlier formats were promised a signature on every response.
        if not proved and (nonce.version >= 3 or is_forwarded):
            return None
        proof = self._proof_signer.sign_proof(nonce.text, nonce.version, proved)
        proof.codes = list(codes.positions) or None
        for code in codes.codes:
            self._proof_signer.add_renewal(proof, code, nonce.vendors)
        return proof

    def _find_holder(self, entry: HeartbeatEntry, nonce: ParsedNonce) -> TokenFields | None:
        """Return the token that describes a renewed checkout, or None if it may get no proof."""
        result = entry.result
        if (checkout := self._find_locally_renewed(result)) is not None:
            self._remember_first_nonce(checkout, nonce.text)
            return entry.read(checkout.token)
        if result.server in (None, self._server):
            return None
        fields = entry.read(entry.current_token)
        return None if self._misses_claim(result, fields, nonce) else fields

    def _prove_renewal(
        self,
        entry: HeartbeatEntry,
        fields: TokenFields,
        nonce: ParsedNonce,
        codes: _DeliveredCodes,
        is_forwarded: bool,
    ) -> ProvedSeats | None:
        """Limit one renewal's TTL by its license codes, and return its entry in the proof."""
        result, granted = entry.result, fields.license_terms
        code_filter = CodeFilter(fields.needs or None, (), nonce.vendors)
        is_new = result.status == "converted"
        group = self._find_seat_code(fields, granted, code_filter)
        if group is None and (checkout := self._find_locally_renewed(result)) is not None:
            self._propose_claim_if_room(checkout, fields, nonce)
        terms = (
            group.terms if group else parse_terms(self._code_selector.terms_of(result.id, granted))
        )
        ttl_s = _limit_ttl(result.ttl or 0.0, terms.max_ttl)
        shown: CodeGroup | LicensedPrice | None = group
        if fields.product is not None:
            price = self._find_price(fields, code_filter, may_succeed=not is_new)
            ttl_s = _limit_ttl(ttl_s, price.code.max_ttl if price else None)
            ttl_s = self._limit_ttl_by_group(ttl_s, fields, granted)
            shown = price if group else None
        result.ttl = ttl_s
        if is_forwarded or (is_new and shown is None and fields.product is not None):
            return None
        signature = ""
        if shown is not None and nonce.version >= 3:
            result.license_code = codes.add(shown.code)
            signature = shown.code_signature
        asked = entry.fields.id if is_new else result.id
        seats = ProvedSeats(
            asked, result.status, result.id, *fields.requested, round(ttl_s * 1000), signature
        )
        if fields.product is not None and shown and group and nonce.version >= _UNITS_PROOF_VERSION:
            result.units_license_code = codes.add(group.code)
            seats = add_payment(seats, group.code_signature, 0)
        return seats

    def _find_locally_renewed(self, result: HeartbeatResult) -> LedgerCheckout | None:
        """Return the checkout of a heartbeat result, unless it failed or a peer renewed it."""
        is_local = result.ttl is not None and result.server in (None, self._server)
        return self._grants.ledger.get(result.id) if is_local else None

    # -- quota claims for proved seats --------------------------------------------------------

    def _propose_claim_if_room(
        self, checkout: LedgerCheckout, fields: TokenFields, nonce: ParsedNonce
    ) -> None:
        """Count a checkout that already has a license proof under the current license codes.

        If they have no room for it, it keeps its seats under the code that it has.
        """
        id = checkout.id
        feature = checkout.feature
        code_filter = self._filter_for_holder(fields, nonce)
        if self._code_selector.find_proving_group(id, feature, code_filter, fields.license_terms):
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
            if has_one_key:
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


def _filter_for_seats(acquired: AcquiredCheckout) -> CodeFilter:
    """Return what a request needs of its seats' code. A product needs the rest of its price."""
    wanted = filter_for_request(acquired.request.client_request)
    return wanted if acquired.checkout.product is None else CodeFilter(vendors=wanted.vendors)
