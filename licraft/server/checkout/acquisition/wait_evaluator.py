"""Evaluation of what a request would have to wait for right now.

New requests, queued requests and requests that are about to be denied are all evaluated here,
against the current license, policy and quota counters. Nothing changes but the request's own record
of what it has waited for.
"""

from collections.abc import Hashable, Sequence
from dataclasses import replace

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.borrow_types import BorrowReason
from licraft.policies.policy import QuotaDemand
from licraft.schema.problems import Problem
from licraft.schema.queue import WaitReason
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.acquire_request import AcquireAttempt, Denied, Phase
from licraft.server.checkout.model.denial_helpers import is_worth_waiting
from licraft.server.checkout.model.grant_plan import (
    NO_TAKEOVER,
    GrantKind,
    GrantPlan,
    TakeoverScope,
)
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.quota_check import QuotaChecker, QuotaCheckResult
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import filter_for_request
from licraft.server.seats.checkout_ownership import (
    client_specific_id,
    has_own_client_id,
)
from licraft.server.seats.grants import MAX_CHECKOUTS, GrantManager
from licraft.server.seats.quota_waiters import KEPT_LANE, LIMIT_SEPARATOR, LOCAL_PREFIX, add_lanes
from licraft.server.seats.reusable_seat_offers import SeatOffer
from licraft.server.seats.wait_history import name_history
from licraft.server.seats.wait_queue import POSITION_HOLD_S
from licraft.server.seats.waiters import QueueOrder, WaitCondition, Waiter

type GrantPlans = list[tuple[SeatRequest, GrantPlan]]
"""The parts of an `AcquireRequest`, each paired with its grant plan."""

_MAX_ACTIVE_IDENTICAL = 32
"""How many identical requests move between wait lists as their features and quotas fill up.

The rest stay in a separate wait list behind them, so that one event does not move them all.
"""


class WaitEvaluator:
    """Determines which seats or quotas a checkout request has to wait for."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        admission: AdmissionController,
        responses: ResponseBuilder,
        policy_evaluator: PolicyEvaluator,
        job_steps: JobStepManager,
        seat_modes: SeatModes,
        quota_claimer: QuotaClaimer,
    ) -> None:
        self._quota_claimer = quota_claimer
        self._context = context
        self._grants = grants
        self._admission = admission
        self._responses = responses
        self._policy_evaluator = policy_evaluator
        self._job_steps = job_steps
        self._seat_modes = seat_modes
        self.quota_checker = QuotaChecker(
            context.replicated,
            grants.wait_queue.quota_waiters,
            job_steps,
            quota_claimer,
            admission.code_selector,
        )

    def evaluate(self, attempt: AcquireAttempt) -> WaitCondition | None:
        """Return what a checkout request must wait for, such as free seats or opening hours.

        Return None if there is nothing to wait for, because the request can use an existing seat or
        will be denied outright.
        """
        plans = self.plan_all(attempt)
        if not isinstance(plans, Denied):
            return self.wait_condition(attempt, plans)
        request = plans.request
        if not is_worth_waiting(plans.problem):
            return None
        blocker = request.client_request.feature, "closed"
        return WaitCondition(
            request.feature,
            request.count,
            self._priority(request),
            WaitReason.HOURS if plans.problem.opens else WaitReason.SEATS,
            blocker,
            product=request.product,
        )

    # -- grant plans --------------------------------------------------------------------------

    def plan_all(self, attempt: AcquireAttempt) -> GrantPlans | Denied:
        """Decide how each requested feature gets its seats, or return the first denial."""
        parts = attempt.acquire_request.parts
        if (denial := self._responses.check_can_grant()) is not None:
            return Denied(parts[0], denial)
        if len(self._grants.ledger) >= MAX_CHECKOUTS:
            return Denied(parts[0], self._admission.build_denial(DenialCode.OVERLOADED, parts[0]))
        plans: GrantPlans = []
        for part in parts:
            planned = self._plan_part(attempt, self._assign_checkout_id(part, attempt), plans)
            if isinstance(planned, Denied):
                return planned
            plans.append(planned)
        return plans

    def _plan_part(
        self, attempt: AcquireAttempt, request: SeatRequest, earlier_plans: GrantPlans
    ) -> tuple[SeatRequest, GrantPlan] | Denied:
        """Price and admit one part of a request, which is granted after `earlier_plans`."""
        client = attempt.acquire_request.client
        options = attempt.acquire_request.options
        if self._seat_modes.lingering.has_seats:
            options = replace(options, scope=_find_takeover_scope(attempt, request, earlier_plans))
        if request.booking or request.product is not None:
            others = [each for each, _ in earlier_plans]
            priced = self._admission.update_price(request, client, options, others)
            if isinstance(priced, Problem):
                return Denied(request, priced)
            request = priced
        plan = self._admission.admit(request, client, request.id, options, claim_id=request.id)
        if isinstance(plan, Problem):
            return Denied(request, plan)
        if request.client_request.feature in attempt.held.remote_shared_seats:
            return request, GrantPlan(GrantKind.TRY_OFFERS, new_user=plan.new_user)
        if offers := self._untried_offers(attempt, plan):
            return request, GrantPlan(GrantKind.TRY_OFFERS, offers=offers, new_user=plan.new_user)
        return self._add_earlier_parts(request, plan, earlier_plans)

    def _add_earlier_parts(
        self, request: SeatRequest, plan: GrantPlan, earlier_plans: GrantPlans
    ) -> tuple[SeatRequest, GrantPlan] | Denied:
        """Allow for the parts that are paid with the same feature, and deny what can never fit."""
        rivals = [
            each
            for each in earlier_plans
            if each[0].feature == request.feature and each[1].kind is not GrantKind.TRY_OFFERS
        ]
        if rivals:
            plan = replace(plan, earlier=tuple(rivals))
        if plan.needs_seats:
            whole = _add_up_parts(request, plan)
            # Seats that are added up may cost less once other members of their group have ended.
            parts = [request, *(part for part, _ in rivals)]
            saving = sum(max(0, each.count - each.member.units) for each in parts if each.member)
            if whole.count - saving > self._admission.count_obtainable_seats(request.feature):
                return Denied(whole, self._admission.build_denial(DenialCode.NO_SEATS, whole))
        return request, plan

    def _assign_checkout_id(self, request: SeatRequest, attempt: AcquireAttempt) -> SeatRequest:
        """Return the request with the id that its checkout would get if it were granted now."""
        # Whether its booking serves it can change while it waits.
        if request.client_request.booking:
            priced = self._admission.pricing.update(request, may_level=True)
            request = request if isinstance(priced, Problem) else priced
        id = request.id
        job = request.booking
        client_request = request.client_request
        client = attempt.acquire_request.client
        ledger = self._grants.ledger
        if client_request.feature in attempt.held.booked_ids:
            return structs.replace(request, id=attempt.held.booked_ids[client_request.feature])
        if job and self._job_steps.find_booked_entry(request):
            id = self._job_steps.step_checkout_id(job, id)
        elif request.product is not None:
            # Unlike other claims, that for a product cannot be shared with another server.
            while self._quota_claimer.is_claimed_elsewhere(id) and ledger.get(id) is None:
                id = client_specific_id(id, client)
        while self._seat_modes.sharing.has_left_seat(id, client):
            id = client_specific_id(id, client)
        if not has_own_client_id(client):
            id = self._grants.choose_checkout_id(
                id, client_request.feature, client_request.count, client
            )
        return request if id == request.id else structs.replace(request, id=id)

    def _untried_offers(self, attempt: AcquireAttempt, plan: GrantPlan) -> tuple[SeatOffer, ...]:
        """Return the shared or lingering seats on peers that a request has not yet tried.

        Normally only seats that peers have advertised are returned. If the request is about to be
        denied, every live server is tried, in case one has a seat that it has not advertised yet.
        """
        offers = list(plan.offers)
        if attempt.phase is Phase.CONFIRMING_DENIAL and not attempt.timeouts.resumes:
            servers = [
                server.name for server in self._context.state.servers.values() if server.is_active
            ]
            offers += [SeatOffer(server, group, 0) for group in plan.groups for server in servers]
        # Reaching a limit, as by the request's own claim, is no reason to try a seat again.
        tried = attempt.tried_offers
        return tuple(o for o in offers if tried.isdisjoint((o, o._replace(is_at_limit=False))))

    # -- quotas and seats -------------------------------------------------------------------

    def wait_condition(self, attempt: AcquireAttempt, plans: GrantPlans) -> WaitCondition | None:
        """Return what an admitted request has to wait for, or None if it needs no unused seats."""
        waiter = attempt.waiter
        stays_for = waiter.history.stays_for
        checks: dict[str, QuotaCheckResult] = {}
        blocked: dict[str, WaitCondition] = {}
        for request, plan in plans:
            is_counted = request.id in attempt.held.claimed_ids
            quota_check = checks[request.feature] = (
                QuotaCheckResult() if is_counted else self.check_quotas(waiter, request, plan)
            )
            if request.product is not None:
                attempt.track_cap(
                    request.client_request.feature, quota_check.is_at_cap, self._context.now()
                )
            if quota_check.blocker is not None:
                waiting = self._build_quota_condition(attempt, plans, request, plan, quota_check)
                blocked.setdefault(quota_check.need, waiting)
                if not stays_for:
                    break
        if not blocked:
            condition = self._build_seat_condition(attempt, plans, checks)
            if condition is None:
                return None
            return self._prevent_starvation(attempt, plans, condition, condition.feature)
        if stays_for and all(each.feature != stays_for for each in blocked.values()):
            for request in list_needed_seats(plans):
                if request.feature == stays_for and self.is_short_of_seats(waiter, request):
                    waiting = self._build_wait_condition(attempt, plans, request, checks[stays_for])
                    return self._prevent_starvation(attempt, plans, waiting, stays_for)
        need = stays_for if stays_for in blocked else next(iter(blocked))
        return self._prevent_starvation(attempt, plans, blocked[need], need)

    def _build_quota_condition(
        self,
        attempt: AcquireAttempt,
        plans: GrantPlans,
        request: SeatRequest,
        plan: GrantPlan,
        quota_check: QuotaCheckResult,
    ) -> WaitCondition:
        whole = _add_up_parts(request, plan)
        waiting = self._build_wait_condition(attempt, plans, whole, quota_check)
        if later := _count_later_seats(request, plans):
            waiting = replace(waiting, later_seats=later)
        if plan.kind is GrantKind.BOOKED:
            entry = self._job_steps.find_booked_entry(request)
            return replace(waiting, taken_over=whole.count, taken_ids=(entry,))
        if seats := min(plan.takeover.seats, whole.count):
            return replace(waiting, taken_over=seats, taken_ids=plan.takeover.claim_ids)
        return waiting

    def _prevent_starvation(
        self, attempt: AcquireAttempt, plans: GrantPlans, condition: WaitCondition, need: str
    ) -> WaitCondition:
        """Record the feature or quota that a request waits for, and add what it keeps meanwhile."""
        if not (attempt.acquire_request.wait_s and _may_lose_turns(plans)):
            return condition
        waiter = attempt.waiter
        age_s = waiter.entry.age_s(self._context.now())
        is_first = bool(need) and self._is_first_in_line(waiter, condition, need)
        if age_s < waiter.history.resumed_at_age_s + 2 * POSITION_HOLD_S:
            is_first = bool(need)  # Its own position at the previous server may still be ahead.
        waiter.history.record(need, age_s, is_first=is_first)
        if attempt.timeouts.resumes and (history := waiter.history.encode()):
            name = name_history(waiter.entry.id, waiter.rank) + history
            condition = replace(condition, quotas=(*condition.quotas, name))
        if not waiter.history.is_keeping(age_s):
            return condition
        kept = self._list_kept_quotas(waiter, plans, condition)
        if need == condition.feature:
            # Seats come last: they are not kept while a quota, such as a reservation, blocks them.
            blocked = {r.feature for r, plan in plans if self.check_quotas(waiter, r, plan).blocker}
            for part in list_needed_seats(plans):
                if part.feature != need and part.feature not in blocked:
                    kept.append(WaitCondition(part.feature, part.count, self._priority(part)))
        return replace(condition, other_parts=(), kept=tuple(kept))

    def _is_first_in_line(self, waiter: Waiter, condition: WaitCondition, need: str) -> bool:
        order = self._grants.wait_queue.sort_key_for(waiter, condition.priority)
        if need != condition.feature:
            return not self._grants.wait_queue.quota_waiters.seats_ahead(need, order)
        return not self._grants.queue(need).has_request_ahead(waiter.entry, order)

    def _list_kept_quotas(
        self, waiter: Waiter, plans: GrantPlans, condition: WaitCondition
    ) -> list[WaitCondition]:
        """Return a placeholder for each part that has quotas besides those in `condition`."""
        kept = []
        for request, plan in plans:
            order = self.queue_order(waiter, request)
            names = self.quota_checker.name_all_quotas(request, plan, order)
            if others := [name for name in names if name not in condition.quotas]:
                part = WaitCondition(
                    request.feature,
                    request.count,
                    self._priority(request),
                    blocker=KEPT_LANE,
                    quotas=add_lanes(others, [KEPT_LANE]),
                    product=request.product,
                )
                kept.append(part)
        return kept

    def _build_seat_condition(
        self, attempt: AcquireAttempt, plans: GrantPlans, checks: dict[str, QuotaCheckResult]
    ) -> WaitCondition | None:
        """Choose the feature in whose queue a request waits, given that no quota blocks it."""
        waiter = attempt.waiter
        needed = list_needed_seats(plans)
        if not needed:
            return None
        # Stay in the queue that is already collecting seats for this request while it is short of
        # them.
        short = [
            r for r in needed if self._awaits_turn(waiter, r) or self.is_short_of_seats(waiter, r)
        ] or needed
        history = waiter.history
        if history.has_moved and history.is_keeping(waiter.entry.age_s(self._context.now())):
            short = [r for r in short if r.feature != history.stays_for] or short
        current = waiter.condition.feature or history.stays_for
        request = next((r for r in short if r.feature == current), short[0])
        if self._awaits_turn(waiter, request):
            # The parent's queue decides the order, except under the limits that the site counts.
            limits = tuple(q for q in checks[request.feature].quotas if LIMIT_SEPARATOR in q)
            blocked = QuotaCheckResult(limits, (request.feature, "turn"))
            return self._build_wait_condition(attempt, plans, request, blocked)
        condition = self._build_wait_condition(attempt, plans, request, checks[request.feature])
        if len(needed) == 1 or self._is_known_to_be_used_up(waiter, request):
            return condition
        other_parts = tuple(
            WaitCondition(
                part.feature,
                part.count,
                self._priority(part),
                quotas=checks[part.feature].quotas if attempt.acquire_request.wait_s else (),
                product=part.product,
            )
            for part in needed
            if part is not request
        )
        return replace(condition, other_parts=other_parts)

    def _awaits_turn(self, waiter: Waiter, request: SeatRequest) -> bool:
        """Return whether a request at a site has yet to be served by the parent's queue."""
        turns = self._grants.find_turns(self._grants.queue(request.feature))
        entry = waiter.entry
        if turns is None or entry.reason is BorrowReason.FAILOVER or entry.former_checkout:
            return False
        return entry.ticket_at(self._context.name) not in turns

    def _is_known_to_be_used_up(self, waiter: Waiter, request: SeatRequest) -> bool:
        """Return whether it takes no search to tell that the pool has too few seats for a part."""
        feature = request.feature
        queue = self._grants.queue(request.feature)
        seats = self._context.state.table.features[feature]
        at_most = seats.deployed - seats.pool_held - self._grants.ledger.in_use.get(feature, 0)
        if request.count > at_most:
            return True
        if queue.placeholders or not queue.has_request_ahead(
            waiter.entry, self.queue_order(waiter, request)
        ):
            return False
        first = queue.ready[0]
        return first.count > self._grants.grantable_seats(queue) and not queue.is_seeking_for(first)

    def check_quotas(
        self, waiter: Waiter, request: SeatRequest, plan: GrantPlan
    ) -> QuotaCheckResult:
        """Check the quotas for one feature of a request, given its position in the queue."""
        return self.quota_checker.check(
            request,
            plan,
            self.queue_order(waiter, request),
            waiter.condition.quotas,
            overtakes=self._may_pass_quota_waiters(waiter, request),
            stays_for=waiter.history.stays_for,
        )

    def avoid_awaited_codes(
        self, waiter: Waiter, request: SeatRequest, plan: GrantPlan
    ) -> QuotaDemand | None:
        """Return a narrower demand if earlier requests are counting on some of its codes."""
        if self._grants.wait_queue.quota_waiters.is_empty():
            return None
        order = self.queue_order(waiter, request)
        overtakes = self._may_pass_quota_waiters(waiter, request)
        return self.quota_checker.avoid_awaited_codes(request, plan, order, overtakes=overtakes)

    def _may_pass_quota_waiters(self, waiter: Waiter, request: SeatRequest) -> bool:
        # A running program must not lose its seat to a request that cannot use it yet.
        return waiter.entry.reason is BorrowReason.FAILOVER or self._may_overtake_in_queue(request)

    def has_earlier_quota_waiter(
        self, waiter: Waiter, request: SeatRequest, quota_check: QuotaCheckResult
    ) -> bool:
        """Return whether an earlier request is waiting on the quota that blocks this one."""
        return self.quota_checker.has_earlier_waiter(quota_check, self.queue_order(waiter, request))

    def is_short_of_seats(self, waiter: Waiter, request: SeatRequest) -> bool:
        """Return whether this server has too few seats, or owes them to an earlier request."""
        queue = self._grants.queue(request.feature)
        if self._context.now() < queue.paused_until_s:
            return True
        if not (queue.ready or queue.placeholders):
            return request.count > self._grants.grantable_seats(queue)
        order = self.queue_order(waiter, request)
        if request.count > self._grants.grantable_seats_at(queue, order):
            return True
        is_behind = queue.has_request_ahead(waiter.entry, order)
        return is_behind and not self._may_overtake_in_queue(request)

    def queue_order(self, waiter: Waiter, request: SeatRequest) -> QueueOrder:
        """Return the request's sort key in its feature's queue."""
        return self._grants.wait_queue.sort_key_for(waiter, self._priority(request))

    def _priority(self, request: SeatRequest) -> int:
        if request.priority is not None:
            return request.priority
        return self._policy_evaluator.queue_priority(
            request.feature, request.client, request.product_name
        )

    def _may_overtake_in_queue(self, request: SeatRequest) -> bool:
        if request.priority is not None:
            return request.overtakes
        client_request = request.client_request
        return self._policy_evaluator.may_overtake_in_queue(
            request.feature, request.count, request.client
        ) or (
            request.product is not None
            and self._policy_evaluator.may_overtake_in_queue(
                client_request.feature, client_request.count, client_request.client
            )
        )

    def _build_wait_condition(
        self,
        attempt: AcquireAttempt,
        plans: GrantPlans,
        request: SeatRequest,
        quota_check: QuotaCheckResult,
    ) -> WaitCondition:
        """Build the condition for waiting in the queue of `request`'s feature."""
        limits = quota_check.limits
        if len(plans) > 1 or (quota_check.blocker is not None and _has_several_quotas(plans[0][1])):
            kind = LOCAL_PREFIX + repr([_equivalence_key(*each) for each in plans])
            ahead = self._grants.wait_queue.quota_waiters.seats_ahead(
                kind, self.queue_order(attempt.waiter, request)
            )
            if ahead >= _MAX_ACTIVE_IDENTICAL * max(1, *(each.count for each, _ in plans)):
                quota_check = QuotaCheckResult((kind,), kind, quota_check.reason)
            else:
                quota_check = QuotaCheckResult(
                    (*quota_check.quotas, kind), quota_check.blocker, quota_check.reason
                )
        return WaitCondition(
            request.feature,
            request.count,
            self._priority(request),
            quota_check.reason,
            quota_check.blocker,
            quota_check.quotas if attempt.acquire_request.wait_s else (),
            self._sharing_and_linger_groups(plans) + _level_groups(plans),
            self._may_overtake_in_queue(request),
            request.product,
            request.member.group if request.member else "",
            limits=limits,
        )

    def _sharing_and_linger_groups(
        self, plans: Sequence[tuple[SeatRequest, GrantPlan]]
    ) -> tuple[tuple[str, Hashable], ...]:
        """Return the groups of clients whose existing seats a request could share or reuse.

        Each item is a pair of a group name and a comparison key. Two requests in a group that have
        equal keys can use exactly the same seats.
        """
        features = tuple(request.feature for request, _ in plans)
        return tuple(
            (
                group,
                (
                    features,
                    request.count,
                    filter_for_request(request),
                    self._seat_modes.matching_attributes(request),
                ),
            )
            for request, plan in plans
            for group in plan.groups
        )


def list_needed_seats(plans: GrantPlans) -> list[SeatRequest]:
    """Return one request per feature for all the unused seats of it that `plans` need."""
    needed: dict[str, SeatRequest] = {}
    for request, plan in plans:
        if plan.needs_seats or plan.takeover.ended:
            seats = plan.takeover.seats
            other = needed.get(request.feature)
            rest = structs.replace(request, count=request.count - seats) if seats else request
            needed[request.feature] = _add_requests(other, rest) if other else rest
    return [request for request in needed.values() if request.count > 0]


def _count_later_seats(part: SeatRequest, plans: GrantPlans) -> int:
    """Return the unused seats of a part's feature that the parts after it need."""
    later = plans[[each is part for each, _ in plans].index(True) + 1 :]
    return sum(each.count for each in list_needed_seats(later) if each.feature == part.feature)


def _find_takeover_scope(
    attempt: AcquireAttempt, request: SeatRequest, earlier_plans: GrantPlans
) -> TakeoverScope:
    rivals = [
        (part, plan)
        for part, plan in earlier_plans
        if part.feature == request.feature and (plan.needs_seats or plan.takeover.ended)
    ]
    last = rivals[-1][1].takeover if rivals else NO_TAKEOVER  # It includes the parts before it.
    return TakeoverScope(
        attempt.held.replaced_ids.get(request.id),
        attempt.phase is Phase.CONFIRMING_DENIAL,
        tuple(old.id for _, plan in rivals for old in plan.takeover.ended),
        sum(plan.takeover.seats - part.count for part, plan in rivals),
        sum(part.count for part, plan in rivals if plan.demand),
        last.group_claims + last.passed_claims,
    )


def _add_up_parts(request: SeatRequest, plan: GrantPlan) -> SeatRequest:
    """Return a request for the seats of a part and of the earlier ones with the same feature."""
    if not (plan.earlier and plan.needs_seats):
        return request
    return next(iter(list_needed_seats([*plan.earlier, (request, plan)])), request)


def _add_requests(earlier: SeatRequest, request: SeatRequest) -> SeatRequest:
    """Return one request for the seats of both, which remembers what they pay for."""
    count = earlier.count + request.count
    if request.product is None:
        return structs.replace(request, count=count)
    parts = (*earlier.includes, earlier.client_request)
    return structs.replace(request, count=count, includes=parts)


def _level_groups(plans: GrantPlans) -> tuple[tuple[str, Hashable], ...]:
    """Return the groups whose changes alter what a request costs, as for shared seats."""
    products = tuple(request.product for request, _ in plans)
    members = (request.member for request, _ in plans)
    return tuple({member.group: products for member in members if member}.items())


def _equivalence_key(request: SeatRequest, plan: GrantPlan) -> tuple[object, ...]:
    """Return a key that is equal for requests that are served or blocked in the same way."""
    demand = plan.demand
    quotas = demand and (
        demand.keys,
        demand.limits,
        demand.version,
        demand.proofs,
        demand.terms and demand.terms.name,
        demand.product,
    )
    return (
        request.feature,
        request.count,
        request.booking,
        plan.needs_seats,
        plan.takeover.claim_ids,
        quotas,
    )


def _may_lose_turns(plans: GrantPlans) -> bool:
    """Return False if a request has at most one quota, which it keeps while it waits for seats."""
    request, plan = plans[0]
    is_compound = request.product is not None or bool(request.version or request.booking)
    return len(plans) > 1 or is_compound or _has_several_quotas(plan)


def _has_several_quotas(plan: GrantPlan) -> bool:
    demand = plan.demand
    if demand is None:
        return False
    others = (
        bool(demand.reserved),
        demand.version is not None,
        demand.proofs is not None,
        demand.terms is not None,
        demand.product is not None,
    )
    return len(demand.limits) + sum(others) > 1
