"""Offline checkouts: the pool holds the seats, and the client gets a signed ticket for them.

The seats are first checked out normally, subject to the whole policy. They are then transferred
from this server to the replicated state (see `core.seats.pool_held_seats`), so losing a server
cannot affect them.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from msgspec import structs

from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.counting import lease_admission
from licraft.core.counting.admission import Quota
from licraft.core.counting.hold_periods import (
    check_offline_limit,
    judge_period,
)
from licraft.core.licenses.editions import edition_of
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.log.commands import (
    EndClaims,
    EndOfflineCheckout,
    ExtendOfflineCheckout,
    StartOfflineCheckout,
)
from licraft.core.pool.state import PoolState
from licraft.core.rules.quota import awaits_policy_recount
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.pool_held_seats import HoldEndReason, HoldLimits, HoldPurpose, PoolHeldSeats
from licraft.offline.fingerprint import is_same_machine
from licraft.policies.policy import QuotaDemand
from licraft.policies.rule import PolicyRule
from licraft.schema.checkouts import CheckoutRequest, ClientInfo, FeatureCount
from licraft.schema.offline import (
    OfflineList,
    OfflineRenewal,
    OfflineRequest,
    OfflineReturn,
    OfflineSeat,
    OfflineView,
)
from licraft.schema.problems import PRODUCT_CAP, Problem
from licraft.schema.public_client_ids import public_client_info, with_public_id
from licraft.server.checkout.acquisition.remote_seats import RemoteSeatBroker
from licraft.server.checkout.acquisition.wait_evaluator import WaitEvaluator
from licraft.server.checkout.checkout_handler import CheckoutResult
from licraft.server.checkout.eligibility.client_origin import (
    act_as_holder,
    capture_origin,
    describe_holder,
)
from licraft.server.checkout.eligibility.named_users import (
    check_named_user,
    find_place,
    list_own_classes,
)
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.hold_commits import HoldCommitter
from licraft.server.checkout.license_proofs import ProofIssuer
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.checkout.model.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.model.holder_keys import is_holder_key
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.offline_tickets import TicketIssuer, TicketPlan, build_no_place_denial
from licraft.server.checkout.quotas.quota_claimer import RECOUNT_TIMEOUT_S, QuotaClaimer
from licraft.server.checkout.quotas.quota_denials import explain_refused_period
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.context import ServerContext
from licraft.server.events.denials import DenialTracker
from licraft.server.events.stream import product_view
from licraft.server.license.code_selection import CodeFilter, CodeSelector
from licraft.server.license.manager import LicenseManager
from licraft.server.license.offline_coverage import describe_limit
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import client_fields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.server.seats.transfer import transfer_checkouts
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count
from licraft.util.text_input import sanitize_name

_RESPONSE_TIMEOUT_S = 10.0
_RELEASE_TIMEOUT_S = 0.5
_OFFLINE_RULE_CODES = (DenialCode.EXCLUDED, DenialCode.LIMIT_REACHED, DenialCode.NOT_LICENSED)
"""The denials that can come from the rules for offline use, which no checkout has recorded."""

type CheckoutFunction = Callable[
    [SeatRequest, CodeFilter], CheckoutResult | Awaitable[CheckoutResult]
]


@dataclass(eq=False, repr=False)
class OfflineCheckoutHandler:
    """Handles requests to check out, renew, check in and list offline seats."""

    _context: ServerContext
    _grants: GrantManager
    _policy_evaluator: PolicyEvaluator
    _responses: ResponseBuilder
    _proof_signer: ProofSigner
    _proof_issuer: ProofIssuer
    _license_manager: LicenseManager
    _code_selector: CodeSelector
    _pricing: Pricing
    _checkout: CheckoutFunction
    _remote_seats: RemoteSeatBroker
    _quota_claimer: QuotaClaimer
    _denials: DenialTracker
    _wait_evaluator: WaitEvaluator

    def __post_init__(self) -> None:
        self._tickets = TicketIssuer(
            self._context,
            self._policy_evaluator,
            self._responses,
            self._proof_signer,
            self._license_manager,
            self._code_selector,
            self._pricing,
        )
        self._committer = HoldCommitter(self._context, self._responses)
        self._checkouts_in_progress: dict[str, asyncio.Task[tuple[int, OfflineSeat | Problem]]] = {}

    @property
    def _state(self) -> PoolState:
        return self._context.state

    async def check_out(self, request: OfflineRequest) -> tuple[int, OfflineSeat | Problem]:
        """Check seats out to a machine for offline use, and return the HTTP status and body.

        The status is 201 for a new checkout, and 200 for a retry. Any other status is a denial. A
        retry that arrives while the original request is in progress gets the same seats.
        """
        before = self._checkouts_in_progress.get(request.id)
        known = self._state.pool_held.get(request.id)
        if before is None and known is not None:
            if known.vendor and self._is_same_machine(known, request.machine):
                await self._move_to_current_code(request.id, known)  # A renewal may have started.
                if request.id not in self._state.pool_held:
                    return await self.check_out(request)
            return self._respond_to_retry(known, request)
        if before is not None and (denial := self._responses.check_can_serve()):
            # A retry must not wait here again, because the other servers may have a quorum.
            return denial.status, self._committer.mention_pending(request.id, denial)
        taking = before or self._start_checkout_task(request)
        if not await _wait_without_canceling(taking, _RESPONSE_TIMEOUT_S):
            problem = self._in_progress_error()
            return problem.status, problem
        return taking.result() if before is None else await self.check_out(request)

    def _start_checkout_task(
        self, request: OfflineRequest
    ) -> asyncio.Task[tuple[int, OfflineSeat | Problem]]:
        """Start the checkout in a task that survives a disconnect, since the client will retry."""
        taking = self._checkouts_in_progress[request.id] = asyncio.ensure_future(
            self._perform_checkout(request)
        )
        taking.add_done_callback(lambda _: self._checkouts_in_progress.pop(request.id))
        return taking

    async def _perform_checkout(self, request: OfflineRequest) -> tuple[int, OfflineSeat | Problem]:
        """Try the feature's own seats and then each of its prices. Return the first denial."""
        plain = CheckoutRequest(
            request.feature,
            request.count,
            version=request.version,
            id=request.id,
            client=request.client,
            options=request.options,
        )
        proved = CodeFilter(request.version or None, tuple(request.options or ()), vendors=())
        alternatives = self._pricing.list_alternatives(plain, may_level=False, code_filter=proved)
        # Prices without a proof come last, and so does the part of a cap that other keys sell.
        provable = {(each.product, each.price.price.cap) for each in alternatives if each.price}
        licensed = self._pricing.list_alternatives(plain, may_level=False)
        alternatives += [
            each
            for each in licensed
            if each.price and (each.product, each.price.price.cap) not in provable
        ]
        # With the ID from `checkout_for_offline`, a denial that it has recorded counts once.
        client = with_public_id(plain.client) if plain.client else None
        recorded = structs.replace(plain, client=client)
        denials = {}  # For each price, the denial under its whole cap comes last, and counts.
        for seat_request in alternatives:
            status, response = await self._check_out_seats(request, seat_request)
            if not isinstance(response, Problem):
                self._denials.discard_refusal(recorded)
            if status not in (403, 409):
                return status, response
            denials[seat_request.product] = status, response, seat_request
        # A shortage may end soon.
        status, response, seat_request = max(denials.values(), key=lambda each: each[0])
        # The log must show the denial that the client gets, not that of the last way.
        if isinstance(response, Problem) and (
            response.code in _OFFLINE_RULE_CODES or seat_request is not alternatives[-1]
        ):
            units = 0 if response.cause == PRODUCT_CAP else seat_request.count
            paid = FeatureCount(seat_request.feature, units) if seat_request.product else None
            self._denials.record_refusal(recorded, response, paid)
        return status, response

    async def _check_out_seats(
        self, request: OfflineRequest, seat_request: SeatRequest
    ) -> tuple[int, OfflineSeat | Problem]:
        feature = seat_request.feature
        product = seat_request.product
        rule = self._policy_evaluator.find_rule(
            "offline", feature, request.client, product=seat_request.product_name
        )
        code_filter = CodeFilter(seat_request.version or None, tuple(seat_request.options or ()))
        longest_s, whose = self._tickets.find_max_duration("", feature, product, code_filter, rule)
        detail = f"{request.feature}: {describe_limit(longest_s, whose)}"
        if not longest_s:
            return 403, Problem(403, DenialCode.EXCLUDED, detail)
        if request.seconds is not None and request.seconds > longest_s:
            return 403, Problem(403, DenialCode.LIMIT_REACHED, detail, field="seconds")
        client = client_fields(request.client)
        group = rule.people if rule else ""
        new = PoolHeldSeats(
            HoldPurpose.OFFLINE,
            feature,
            seat_request.count,
            client,
            0,
            0,
            group=group,
            product=product,
        )
        limits = self._find_policy_limits(new, request.client, rule)
        if check_offline_limit(self._state, new, limits) is not None:
            # Deny it before it takes any seats. This server may have missed a return.
            await self._committer.commit(request.id, EndClaims(self._context.name, ()))
            full = check_offline_limit(self._state, new, limits)
            if full is not None and request.id not in self._state.pool_held:
                return 403, self._offline_limit_error(new, full.used, rule, limits)
        planned = self._list_own_classes(new)
        code_filter = await self._prefer_provable_seats(
            seat_request, structs.replace(code_filter, offline_s=request.seconds or 1.0)
        )
        code_filter = self._name_signer(seat_request, code_filter)
        result = self._checkout(seat_request, code_filter)
        status, response = result if isinstance(result, tuple) else await result
        if isinstance(response, Problem):
            # The same request may have succeeded on another server, using up the seats.
            holding = self._state.pool_held.get(request.id)
            return (
                (status, response) if holding is None else self._respond_to_retry(holding, request)
            )
        fields = decode_trusted_token(response.token)  # The price may have changed meanwhile.
        new.count = fields.count
        new.product = fields.product
        taken = await self._take_offline(request, new, code_filter, rule, limits, planned)
        if taken is not None:
            return taken
        detail = "the license has just changed"
        if planned != self._list_own_classes(new):  # The new place may serve this request too.
            detail = "another request of this user has just taken a place"
            if await self._context.wait_until(
                lambda: request.id not in self._state.quotas.claims, _RELEASE_TIMEOUT_S
            ):
                return await self._check_out_seats(request, seat_request)
        problem = self._responses.failover_error(DenialCode.OVERLOADED, detail)
        return problem.status, problem

    def _list_own_classes(self, holding: PoolHeldSeats) -> tuple[int, ...] | None:
        """Return the classes of the holder's named places."""
        found = list_own_classes(self._state, [holding.feature], holding.client.user)
        return found[0] if found else None

    async def _take_offline(
        self,
        request: OfflineRequest,
        new: PoolHeldSeats,
        code_filter: CodeFilter,
        rule: PolicyRule | None,
        limits: HoldLimits,
        planned: tuple[int, ...] | None,
    ) -> tuple[int, OfflineSeat | Problem] | None:
        """Move the checkout that a request has got to the pool, for as long as it fits.

        Return None if the named places have changed since the user had those in `planned`.
        """
        plan = self._tickets.plan_ticket(
            request.id, new, request, code_filter, rule, replace(limits, most=None)
        )
        if isinstance(plan, Problem):
            self._grants.checkin(request.id)
            if known := self._state.pool_held.get(request.id):  # Another server has granted it.
                return self._respond_to_retry(known, request)
            return plan.status, plan
        place = plan.limits.place and replace(plan.limits.place, planned_classes=planned)
        outcome = await self._transfer_to_pool(
            StartOfflineCheckout(
                *(self._context.name, request.id, new.feature, new.count, new.client),
                until_s=plan.until_s,
                about=self._encode_fingerprint(request.machine),
                group=new.group,
                most=limits.most,
                vendor=plan.limits.vendor,
                product=new.product,
                limits_product=limits.counts_product,
                limits=replace(plan.limits, place=place),
                origin=capture_origin(request.client),
            )
        )
        if isinstance(outcome, Problem):
            return outcome.status, outcome
        holding = self._state.pool_held.get(request.id)
        if outcome.code == DenialCode.LIMIT_REACHED:
            return 403, self._offline_limit_error(new, outcome.count, rule, limits)
        if outcome.code == DenialCode.NOT_LICENSED:
            return 403, build_no_place_denial(new)
        if holding is None:
            if outcome.code == DenialCode.STALE_SEQUENCE:
                return None
            detail = "too many seats are offline"
            problem = self._responses.failover_error(DenialCode.OVERLOADED, detail)
            return problem.status, problem
        # The same request was committed first by another server.
        if outcome.effect is not CommandEffect.DONE:
            return self._respond_to_retry(holding, request)
        return 201, self._tickets.issue(request.id, holding, request, plan)

    def _offline_limit_error(
        self, new: PoolHeldSeats, used: int, rule: PolicyRule | None, limits: HoldLimits
    ) -> Problem:
        feature = new.requested_feature
        used += self._count_under_earlier_rules(new, rule, limits.counts_product)
        unit = "seat" if limits.counts_product else self._responses.unit_of(new.feature)
        held = format_count(used, f"{unit} is", f"{unit}s are")
        detail = (
            f"{feature}: {held} already offline, and this request would exceed the "
            f"limit set by {self._tickets.describe_policy_rule(rule)}"
        )
        return Problem(403, DenialCode.LIMIT_REACHED, detail)

    async def _prefer_provable_seats(
        self, request: SeatRequest, code_filter: CodeFilter
    ) -> CodeFilter:
        """Require a license proof if a seat with one is free, because applications may need it."""
        feature = request.feature
        proved = structs.replace(code_filter, vendors=())
        selection = self._code_selector.select(feature, proved)
        provable = selection.provable
        user = client_fields(request.client).user
        if isinstance(find_place(self._state, feature, user, selection), Problem):
            return code_filter
        if provable is None or not (provable.is_partial or provable.other_seats):
            return proved
        own = await self._remote_seats.find_lingering_ids(request)
        demand = self._quota_claimer.required_claim(request, proved)
        if demand is None:
            return proved
        if not own and self._is_behind_code_waiters(request, demand):
            return code_filter
        # The policy's quotas and the product's are the same with a proof as without.
        demand = replace(demand, limits=(), reserved=(), product=None)
        return code_filter if self._quota_claimer.predict_denial(request, demand, own) else proved

    def _name_signer(self, request: SeatRequest, code_filter: CodeFilter) -> CodeFilter:
        """Name the key that will prove a product, or its units would count against every key.

        For a feature's own seats, the state machine records that key.
        """
        provable = self._code_selector.select(request.feature, code_filter).provable
        if not (provable and request.product):
            return code_filter
        if self._pricing.find_successor(request.feature, request.product, ()) is None:
            return code_filter
        return structs.replace(code_filter, vendors=provable.signers)

    def _is_behind_code_waiters(self, request: SeatRequest, demand: QuotaDemand) -> bool:
        """Return whether earlier requests need the free seats of the codes that it accepts."""
        plan = GrantPlan(GrantKind.CLAIM_QUOTA, demand=replace(demand, limits=(), product=None))
        client = client_fields(request.client)
        waiter = self._grants.wait_queue.create_waiter("", client, BorrowReason.REQUEST)
        check = self._wait_evaluator.check_quotas(waiter, request, plan)
        return check.blocker is not None and check.need not in dict(demand.reserved)

    def _respond_to_retry(
        self, existing: PoolHeldSeats, request: OfflineRequest
    ) -> tuple[int, OfflineSeat | Problem]:
        """Respond to a repeated offline checkout request whose first response was lost.

        The ticket is sent again only if the machine fingerprint matches. A matching ID, feature and
        user are not enough, because anyone can look those up.
        """
        user = client_fields(request.client)[1]
        same = (
            existing.purpose,
            existing.requested_feature,
            existing.requested_count,
            sanitize_name(existing.client.user),
        )
        asked = HoldPurpose.OFFLINE, request.feature, request.count, user
        if same != asked or not self._is_same_machine(existing, request.machine):
            return 400, Problem(400, DenialCode.INVALID_REQUEST, "another request used this id")
        return 200, self._tickets.issue(request.id, existing, request)

    def _in_progress_error(self) -> Problem:
        """Build the retryable error for an offline checkout whose outcome is not yet known."""
        return self._responses.failover_error(
            DenialCode.OUTCOME_UNKNOWN,
            "the offline checkout is in progress, and may still take effect: repeat the request",
        )

    async def renew(self, id: str, request: OfflineRenewal) -> OfflineSeat | Problem:
        """Extend an offline checkout. The current rules may allow less time than requested."""
        if not is_holder_key(self._state, id, request.key):
            return _WRONG_KEY_ERROR
        await self._policy_evaluator.wait_until_loaded()
        if not await self._context.wait_until(lambda: self._is_counted(id), RECOUNT_TIMEOUT_S):
            return self._responses.recount_error()
        holding = await self._find_pool_held_seats(id)
        if isinstance(holding, Problem):
            return holding
        if holding is None or holding.written_off or holding.purpose is not HoldPurpose.OFFLINE:
            return _ENDED_ERROR
        if holding.held_for and not self._is_same_machine(holding, request.machine):
            return _wrong_machine_error(holding)
        plan = await self._plan_extension(id, holding, request)
        if isinstance(plan, Problem):
            return plan
        machine = self._encode_fingerprint(request.machine)
        extension = ExtendOfflineCheckout(id, plan.until_s, machine, plan.limits)
        outcome = await self._committer.commit(id, extension)
        if isinstance(outcome, Problem):
            return outcome
        holding = self._state.pool_held.get(id)
        if outcome.effect is CommandEffect.REFUSED and holding is not None:  # Another came first.
            denial = await self._plan_extension(id, holding, request)
            return denial if isinstance(denial, Problem) else self._responses.commit_error()
        if outcome.effect is not CommandEffect.DONE or holding is None:
            return _ENDED_ERROR
        if not self._is_same_machine(holding, request.machine):  # Another machine renewed first.
            return _wrong_machine_error(holding)
        return self._tickets.issue(id, holding, request, plan)

    def _is_counted(self, id: str) -> bool:
        """Return False while the counters that judge an extension of `id` are being rebuilt."""
        state = self._state
        holding = state.pool_held.get(id)
        if holding is None or not awaits_policy_recount(state):
            return True
        seats = state.table.features.get(holding.feature)
        if seats is not None and lease_admission.awaits_license_recount(seats):
            return False
        return not self._find_policy_limits(holding, describe_holder(holding), None).policy

    async def _plan_extension(
        self, id: str, holding: PoolHeldSeats, request: OfflineRenewal
    ) -> TicketPlan | Problem:
        """Check that the holder may still have its seats, and plan a ticket under today's codes."""
        client = describe_holder(holding)  # The policy sees the address that it has now.
        product = holding.product
        name = holding.requested_feature
        denied = (
            self._policy_evaluator.check_access(name, client)
            if product is None
            else self._policy_evaluator.check_product_access(holding.feature, name, client)
        )
        if denied is not None and not denied.opens:
            return denied  # A holder keeps its seats outside opening hours.
        if denied := check_named_user(self._state, holding.feature, client.user):
            return denied
        rule = self._policy_evaluator.find_rule("offline", holding.feature, client, product=name)
        limits = self._find_policy_limits(holding, client, rule)
        # Seats that cannot be extended must not take a new code's room from those that can.
        verdict = judge_period(self._state, id, holding, holding.until_s, limits)
        if isinstance(verdict, Quota):
            return explain_refused_period(name, verdict)
        if self._would_lose_options(id, holding):
            summary = (
                "the seats keep their current end, and cannot be extended: their options are no "
                "longer licensed; to get the new ones, return the seats and take them again"
            )
            return build_feature_denial(403, DenialCode.NOT_LICENSED, name, summary)
        await self._move_to_current_code(id, holding)
        code_filter = self._tickets.build_code_filter(id, holding)
        return self._tickets.plan_ticket(id, holding, request, code_filter, rule, limits)

    def _would_lose_options(self, id: str, holding: PoolHeldSeats) -> bool:
        """Return whether a new ticket could be missing an option that the application requires."""
        terms = self._license_manager.terms
        known = self._state.editions.known
        if (product := holding.product) is not None:
            given = edition_of(terms.options_of(holding.feature, "", product))
            return not set(known.get(product.terms, ())).issubset(given)
        key = self._code_selector.terms_of(id)
        selection = self._code_selector.select(
            holding.feature, self._tickets.build_code_filter(id, holding)
        )
        options = [group.code.program_options for group in selection.groups if selection.provable]
        held = set(known.get(parse_terms(key).options, ()))
        return not all(
            held.issubset(edition_of(each))
            for each in options or [terms.options_under(holding.feature, key)]
        )

    async def _move_to_current_code(self, id: str, holding: PoolHeldSeats) -> None:
        """Count offline seats under a code that can prove them today, if one has room."""
        code_filter = self._tickets.build_code_filter(id, holding)
        selection = self._code_selector.select(holding.feature, code_filter)
        place = find_place(self._state, holding.feature, holding.client.user, selection, id)
        if (selection.provable or holding.vendor) and not isinstance(place, Problem):
            await self._proof_issuer.commit_claim(id, holding.feature, holding.count, code_filter)

    async def check_in(self, id: str, request: OfflineReturn) -> Problem | None:
        """Check in offline seats before they expire. Return None on success."""
        if not is_holder_key(self._state, id, request.key):
            return _WRONG_KEY_ERROR
        # Always commit, because this server may not have applied the offline checkout yet.
        holding = self._state.pool_held.get(id)
        outcome = await self._committer.commit(
            id, EndOfflineCheckout(id, holding.feature if holding else "", HoldEndReason.RETURNED)
        )
        return outcome if isinstance(outcome, Problem) else None

    async def _find_pool_held_seats(self, id: str) -> PoolHeldSeats | Problem | None:
        """Look up offline seats in the replicated state by id.

        A client deletes seats that are not found, so a commit first proves that this server does
        not lag behind the Raft log.
        """
        if id not in self._state.pool_held:
            if (denial := self._responses.check_can_serve()) is not None:
                return denial
            barrier = self._context.proposer.submit(EndClaims(self._context.name, ()))
            if await wait_for_outcome(barrier) is None:
                return self._responses.commit_error()
        return self._state.pool_held.get(id)

    def list_seats(self) -> OfflineList:
        """Return all offline checkouts, sorted by expiry time."""
        return OfflineList(list(self.iter_seats()))

    def iter_seats(self) -> Iterator[OfflineView]:
        """Iterate over the offline checkouts in order of expiry time.

        Each view is built lazily, because there may be 100,000 offline checkouts.
        """
        found = [
            item for item in self._state.pool_held.items() if item[1].purpose is HoldPurpose.OFFLINE
        ]
        found.sort(key=lambda item: item[1].until_s)
        return (
            OfflineView(
                id,
                holding.feature,
                holding.count or holding.written_off,
                public_client_info(holding.client),
                format_timestamp(holding.until_s),
                holding.written_off,
                format_timestamp(holding.since_s),
                product_view(holding.product),
                holding.shortened,
            )
            for id, holding in found
        )

    # -- machine fingerprints -----------------------------------------------------------------

    def _encode_fingerprint(self, fingerprint: list[str]) -> str:
        """Encode a machine fingerprint for the Raft log."""
        return " ".join(dict.fromkeys(fingerprint))

    def _is_same_machine(self, holding: PoolHeldSeats, fingerprint: list[str]) -> bool:
        """Return whether a machine checked out the seats, allowing for some replaced hardware.

        The comparison is always with the original fingerprint, so seats cannot migrate to another
        machine through many small changes. A seat from release 0.2 has no fingerprint until its
        first renewal.
        """
        return bool(holding.held_for) and is_same_machine(holding.held_for.split(), fingerprint)

    # -- seat limits --------------------------------------------------------------------------

    def _find_policy_limits(
        self, holding: PoolHeldSeats, client: ClientInfo | None, rule: PolicyRule | None
    ) -> HoldLimits:
        """Return the policy's limits on the seats of a holder, whose offline rule is `rule`."""
        feature = holding.feature
        name = holding.requested_feature
        policy_evaluator = self._policy_evaluator
        seats = self._state.table.features.get(feature)
        demands = [policy_evaluator.quota_demand(feature, client, name if holding.product else "")]
        demands += [policy_evaluator.product_demand(name, client)] if holding.product else []
        policy = tuple(limit for each in demands if each for limit in each.limits)
        if rule is None or seats is None or (rule.seats == MAX_SEATS and not rule.min_in_pool):
            return HoldLimits(policy=policy)
        # A rule for the product counts its seats, whether they are its own or paid for.
        is_own_rule = rule is policy_evaluator.find_rule("offline", name, client)
        counts_product = is_own_rule and self._pricing.is_product(name)
        total = seats.deployed
        paid = holding.product and self._license_manager.terms.price_of(feature, holding.product)
        if counts_product and paid:
            units = paid.price.units_for(1)
            total = min(paid.price.cap or MAX_SEATS, total // units if units else MAX_SEATS)
        maximum = (
            min(rule.seats, max(0, total - rule.min_in_pool)) if rule.min_in_pool else rule.seats
        )
        maximum -= self._count_under_earlier_rules(holding, rule, counts_product)
        return HoldLimits(max(0, maximum), counts_product, policy)

    def _count_under_earlier_rules(
        self, holding: PoolHeldSeats, rule: PolicyRule | None, counts_product: bool
    ) -> int:
        """Count the offline seats that a rule covers, but that are not in the group of `holding`.

        A seat stays in the group of the rule under which it was taken.
        """
        total = 0
        name = holding.requested_feature if counts_product else holding.feature
        for other in self._state.pool_held.values():
            if (
                other.group != holding.group
                and name == (other.requested_feature if counts_product else other.feature)
                and other.purpose is HoldPurpose.OFFLINE
                and not other.written_off
                and other.until_s > holding.until_s
            ):
                with act_as_holder(other) as client:
                    if self._policy_evaluator.find_rule("offline", name, client) is rule:
                        total += other.requested_count if counts_product else other.count
        return total

    # -- committing -------------------------------------------------------------------------

    async def _transfer_to_pool(self, command: StartOfflineCheckout) -> CommandOutcome | Problem:
        """Move a checkout's seats from this server to the replicated state, for offline use."""
        grants = self._grants
        ids = [command.id]
        future = transfer_checkouts(
            grants, self._context.proposer, ids, command, ends_checkouts=True
        )
        if future is None:
            return self._in_progress_error()
        return await self._committer.wait(command.id, future, None)


_WRONG_KEY_ERROR = Problem(404, DenialCode.NOT_FOUND, "this pool has no such offline checkout")
_ENDED_ERROR = Problem(409, DenialCode.REMOVED, "this offline checkout has ended")


def _wrong_machine_error(holding: PoolHeldSeats) -> Problem:
    detail = (
        f"{holding.requested_feature}: this seat was checked out on another machine; check one "
        "out for offline use on this machine"
    )
    return Problem(403, DenialCode.EXCLUDED, detail)


async def _wait_without_canceling(future: asyncio.Future[Any], timeout_s: float | None) -> bool:
    """Wait for a future, and return whether it finished in time.

    Canceling the caller does not cancel the future.
    """
    await asyncio.wait([future], timeout=timeout_s)
    return future.done()
