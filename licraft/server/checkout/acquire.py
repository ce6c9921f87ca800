"""The slow path of a checkout: acquiring seats and quota claims for all features, or for none.

A waiting request holds neither seats nor quota claims. `SeatAcquirer.acquire_all` starts a new pass
after every wait and before every denial, so each decision is based on the current state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial

from msgspec import UNSET, structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.named_user_commands import RecordFirstUse
from licraft.core.pool_held_seats import is_step_checkout
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.problems import Problem
from licraft.schema.queue import WaitReason
from licraft.server.checkout.acquire_request import (
    AcquireAttempt,
    AcquiredCheckout,
    AcquireRequest,
    DeniedRequest,
)
from licraft.server.checkout.admission import AdmissionController
from licraft.server.checkout.denial_helpers import build_feature_denial
from licraft.server.checkout.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.id_generator import strip_generated_id
from licraft.server.checkout.job_steps import JobStepManager
from licraft.server.checkout.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.quota_claimer import QuotaClaimer
from licraft.server.checkout.remote_seats import RemoteSeatBroker
from licraft.server.checkout.responses import ResponseBuilder
from licraft.server.checkout.seat_modes import SeatModes
from licraft.server.checkout.seat_request import SeatRequest
from licraft.server.checkout.site_demand import DemandPublisher
from licraft.server.checkout.undelivered_steps import UndeliveredSteps
from licraft.server.checkout.wait_evaluator import GrantPlans, WaitEvaluator, list_needed_seats
from licraft.server.consensus.table_publisher import TablePublisher
from licraft.server.context import ServerContext
from licraft.server.events.denials import DenialTracker
from licraft.server.seats.borrower import Borrower
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.waiters import WaitCondition, Waiter

_RETRY_DELAY_S = 0.05
_JOIN_TIMEOUT_S = 0.25
_RECOUNT_TIMEOUT_S = 4.0
"""How long to wait for all servers to count their existing checkouts toward the quotas."""
_CAPACITY_DENIALS = (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)
_NO_SEATS_WAIT_REASONS = (WaitReason.SEATS, WaitReason.BOOKING, WaitReason.VERSION)
"""The wait reasons for which a timeout is reported as `no_seats`."""

_PassResult = list[AcquiredCheckout] | DeniedRequest | None
"""The checkouts for all parts of a request, the part that was denied, or None to start a new
pass.
"""


class SeatAcquirer:
    """Acquires seats for requests that must wait, commit a command or contact another server."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        borrower: Borrower,
        admission: AdmissionController,
        responses: ResponseBuilder,
        denials: DenialTracker,
        rules: PolicyEvaluator,
        claimer: QuotaClaimer,
        steps: JobStepManager,
        modes: SeatModes,
        remote: RemoteSeatBroker,
        demand: DemandPublisher,
        announce: Callable[[Waiter], None],
    ) -> None:
        """Create the acquirer; `announce` emits the event that a request has begun to wait."""
        self._context = context
        self._announce = announce
        self._demand = demand
        self._grants = grants
        self._waiting = grants.waiting
        self._borrower = borrower
        self._admission = admission
        self._responses = responses
        self._denials = denials
        self._rules = rules
        self._claimer = claimer
        self._steps = steps
        self._undelivered = UndeliveredSteps(grants)
        self._modes = modes
        self.remote = remote
        self.evaluator = WaitEvaluator(
            context, grants, admission, responses, rules, steps, modes, claimer
        )
        self._publishers = (
            TablePublisher(context, grants.waiting.quota_waiters),
            TablePublisher(context, modes.offers),
        )
        self._policy_generation = rules.cache_generation
        self._running: dict[tuple[str, str], AcquireAttempt] = {}
        """The attempts that a retry can withdraw, by checkout ID and client ID."""

    def tick(self) -> None:
        """Re-evaluate waiting requests, and publish changes that other servers need.

        Two tables are published: the requests that wait on quotas here, and the shared or lingering
        seats that this server offers for reuse.
        """
        if self._rules.cache_generation != self._policy_generation:
            self._policy_generation = self._rules.cache_generation
            self._waiting.reevaluate_all()
        self._waiting.tick()
        for publisher in self._publishers:
            publisher.tick(self._grants.incarnation)
        self._demand.tick()

    async def acquire_all(
        self, acquire_request: AcquireRequest
    ) -> list[AcquiredCheckout] | DeniedRequest:
        """Acquire seats of every requested feature, or return the request that was denied."""
        attempt = self._start_attempt(acquire_request)
        waiter, done = attempt.waiter, None
        key = waiter.id, acquire_request.client.id
        if not acquire_request.is_failover:
            self._running[key] = attempt
        if self._demand.is_enabled:
            self._demand.attempts[attempt] = None
        try:
            while done is None:
                done = await self._try_acquire_with_rollback(attempt)
                if attempt.withdrawal is not None and not isinstance(done, list):
                    done = _superseded(attempt)
                elif isinstance(done, tuple) and self._demand.hold_for_other_pools(attempt, *done):
                    done = None
                elif (
                    isinstance(done, tuple)
                    and done[1].code in _CAPACITY_DENIALS
                    and not attempt.is_final_check
                ):
                    attempt.is_final_check = not await self._have_groups_changed(attempt, done[0])
                    done = None
        finally:
            self._demand.attempts.pop(attempt, None)
            if self._running.get(key) is attempt:
                del self._running[key]
            if attempt.withdrawal is not None:
                attempt.withdrawal.set()
            if isinstance(done, tuple) and attempt.withdrawal is None:
                self._waiting.dequeue_or_hold_position(waiter)
            else:
                self._waiting.dequeue(waiter)
            if waiter.condition.feature:
                self._grants.serve_queue(self._grants.queue(waiter.condition.feature))
        if (
            isinstance(done, tuple)
            and done[1].code == DenialCode.NO_SEATS
            and acquire_request.is_counted
        ):
            self._grants.queue(done[0].feature).denied += 1
        return done

    async def _have_groups_changed(self, attempt: AcquireAttempt, request: SeatRequest) -> bool:
        """Before a denial, wait for changes to groups that are under way on other servers.

        The search for seats does not reveal those. Return whether units have become free, or the
        request's own group has paid for some.
        """
        state, member = (
            self._context.state,
            request.member,
        )
        seats = state.table.features.get(request.feature)
        if seats is None or attempt.has_caught_up or attempt.timeouts.resumes:
            return False
        if not (seats.leveled or member):
            return False
        attempt.has_caught_up, before = True, seats.leveled
        await self._claimer.catch_up()
        if keys := self._claimer.shares.group_counters([seats.feature]):
            await self._claimer.shares.recall(keys)
        if member is None or seats.leveled < before:
            return seats.leveled < before

        def is_cheaper() -> bool:
            return self._context.state.rights.cost_of_joining(member) < request.count

        used = sum(self._grants.in_use(name).get(seats.feature, 0) for name in state.servers)
        if request.count <= seats.deployed - seats.commuters - used:
            # Another member may have got these units first, and be about to commit its claim.
            await self._context.wait_until(is_cheaper, _JOIN_TIMEOUT_S)
        return is_cheaper()

    async def withdraw(self, parts: Sequence[CheckoutRequest], client: ClientIdentity) -> float:
        """End a request in progress, and return how long it has waited, or 0 if there is none.

        A request that is about to be granted is not interrupted: this method waits for its grant.
        """
        attempt = self._running.get((parts[0].id or "", client.id))
        if attempt is None:
            return 0.0
        attempt.withdrawal = withdrawal = attempt.withdrawal or asyncio.Event()
        self._waiting.wake(attempt.waiter)
        await withdrawal.wait()
        return self._context.now() - attempt.waiter.began_s

    def _start_attempt(self, acquire_request: AcquireRequest) -> AcquireAttempt:
        """Create the object that tracks a request's progress in acquiring seats.

        A client that was already waiting, on any server, gets its earlier queue position back.
        """
        id, seats = acquire_request.parts[0].id, dict[str, int]()
        id += f"/{acquire_request.rank}" if acquire_request.rank else ""
        for part in acquire_request.parts:
            seats[part.feature] = seats.get(part.feature, 0) + part.count
        now = self._context.now()
        waited = [
            self._denials.record_wait(strip_generated_id(part.asked))
            for part in acquire_request.parts
            if part.asked.waited
        ]
        waiter = self._waiting.resume_held_position(
            id, acquire_request.client, seats
        ) or self._waiting.create_waiter(
            id,
            acquire_request.client,
            acquire_request.reason,
            max(waited, default=0.0),
            acquire_request.since,
        )
        return AcquireAttempt(acquire_request, waiter, self._grants, now)

    async def _try_acquire_with_rollback(self, attempt: AcquireAttempt) -> _PassResult:
        """Try once to acquire a request's seats, and release what it obtained if it fails."""
        done = None
        try:
            done = await self._run_acquisition_pass(attempt)
        finally:
            attempt.release_set_aside_seats()
            self._claimer.unpin_claims(attempt.pinned_claim_ids)
            for group in attempt.offered_groups:
                self._modes.offers.stop_expecting_seat(group)
            if not isinstance(done, list):
                self.remote.release_shares(
                    [got.checkout.token for got in attempt.remote_shares.values()]
                )
                for id in attempt.booked_ids.values():
                    self._undelivered.abandon(id)
        attempt.pinned_claim_ids, attempt.remote_shares = [], {}
        attempt.claimed_ids, attempt.booked_ids, attempt.offered_groups = set(), {}, set()
        return done

    async def _run_acquisition_pass(self, attempt: AcquireAttempt) -> _PassResult:
        """Try once to acquire all seats of a request, or wait for whatever is missing."""
        await self._rules.wait_until_loaded()
        attempt.ldap_generation = self._rules.ldap_generation
        plans = self.evaluator.plan_all(attempt)
        is_over = self._context.now() >= attempt.timeouts.deadline_s
        if isinstance(plans, tuple):
            condition = None if is_over else self.evaluator.evaluate(attempt)
            return plans if condition is None else await self._wait_then_grant(attempt, condition)
        if not attempt.has_recalled_shares and (keys := self._find_blocking_shares(attempt, plans)):
            if is_over and not attempt.timeouts.resumes:
                attempt.has_recalled_shares = True
                self._waiting.pause_waiting(attempt.waiter)
                await self._claimer.shares.recall(keys)
                return None
            self._claimer.shares.start_recall(keys)  # It waits in the queue, to keep its position.
        for request, plan in plans if is_over else ():
            if (done := await self._check_quotas_at_deadline(attempt, request, plan)) is not True:
                return (request, done) if isinstance(done, Problem) else None
        needed, condition = (
            list_needed_seats(plans),
            self.evaluator.wait_condition(attempt, plans),
        )
        is_short = any(
            self.evaluator.is_short_of_seats(attempt.waiter, request) for request in needed
        )
        if condition is not None and (condition.blocker is not None or is_short):
            return await self._wait_then_grant(attempt, condition)
        if needed or not attempt.is_final_check:
            self._waiting.pause_waiting(attempt.waiter)
        attempt.set_aside(needed)
        return await self._commit_prerequisites_then_grant(attempt, plans)

    async def _wait_then_grant(
        self, attempt: AcquireAttempt, condition: WaitCondition
    ) -> _PassResult:
        if (denial := await self._wait_in_queue(attempt, condition)) is not None:
            has_moved = attempt.has_waited and not attempt.is_final_check
            feature = attempt.waiter.condition.feature if has_moved else condition.feature
            request = self._find_part_to_deny(attempt, feature)
            return request, self._admission.build_denial(denial, request)
        plans = self.evaluator.plan_all(attempt)
        if (
            isinstance(plans, tuple)
            or not list_needed_seats(plans)
            or not all(map(attempt.has_seats_for, list_needed_seats(plans)))
        ):
            return None
        return await self._commit_prerequisites_then_grant(attempt, plans)

    def _find_part_to_deny(self, attempt: AcquireAttempt, feature: str) -> SeatRequest:
        """Return the request for all the seats of `feature` that an attempt has waited for."""
        parts = list(attempt.acquire_request.parts)
        if any(part.booking or part.product is not None for part in parts):
            plans = self.evaluator.plan_all(attempt)
            parts = ([] if isinstance(plans, tuple) else list_needed_seats(plans)) + parts
        return next((part for part in parts if part.feature == feature), parts[0])

    async def _commit_prerequisites_then_grant(
        self, attempt: AcquireAttempt, plans: GrantPlans
    ) -> _PassResult:
        race = attempt.acquire_request.race
        if race is None:
            return await self._commit_all_then_grant(attempt, plans)
        async with race.lock:
            if race.is_decided:
                return _superseded(attempt)
            done = await self._commit_all_then_grant(attempt, plans)
            race.is_decided = race.is_decided or isinstance(done, list)
            return done

    async def _commit_all_then_grant(
        self, attempt: AcquireAttempt, plans: GrantPlans
    ) -> _PassResult:
        # Join remote shared seats last, because undoing that takes another RPC.
        for request, plan in sorted(plans, key=lambda each: each[1].kind is GrantKind.TRY_OFFERS):
            if (done := await self._commit_prerequisites(attempt, request, plan)) is not True:
                return (request, done) if isinstance(done, Problem) else None
        # Named users come last, so that a request that is denied takes no place.
        for request, plan in plans:
            if plan.new_user:
                use = RecordFirstUse(request.feature, plan.new_user)
                effect = await self._claimer.await_effect(self._context.proposer.submit(use))
                if effect is not CommandEffect.DONE:
                    return (request, effect) if isinstance(effect, Problem) else None
        return self._grant_all_features(attempt)

    # -- waiting ----------------------------------------------------------------------------

    async def _wait_in_queue(
        self, attempt: AcquireAttempt, condition: WaitCondition
    ) -> DenialCode | None:
        """Wait in the queue, and return a denial code, or None if the request may proceed.

        If the request may proceed, unused seats may already be held for it, so that no other
        request can take them.
        """
        acquire_request, waiter, queue = (
            attempt.acquire_request,
            attempt.waiter,
            self._grants.queue(condition.feature),
        )
        waits = self._context.now() < attempt.timeouts.deadline_s
        if attempt.withdrawal is not None:
            return None
        if attempt.is_final_check or (
            not waits and self._is_behind_unserved_request(attempt, condition)
        ):
            return DenialCode.NO_SEATS
        is_new = waiter.began_s >= attempt.began_s and not attempt.has_waited
        if not self._waiting.enqueue(waiter, condition, attempt.timeouts):
            return DenialCode.OVERLOADED
        context = copy_context()  # Rules that match on address need `CLIENT_ADDRESS`.
        waiter.evaluate = partial(context.run, self.evaluator.evaluate, attempt)
        waiter.set_aside = partial(context.run, self._set_aside_all_seats, attempt)
        if is_new and waits:
            for part in acquire_request.parts:
                self._denials.record_wait(strip_generated_id(part.asked))
            if acquire_request.is_counted:
                self._announce(waiter)
        elif (
            acquire_request.is_counted
            and not (is_new or attempt.has_waited)
            and condition.reason in _NO_SEATS_WAIT_REASONS
        ):
            # The client's previous request timed out, but the client is still waiting.
            queue.denied = max(0, queue.denied - 1)
        attempt.has_waited = True
        decision = waiter.decision
        self._grants.serve_queue(queue)
        self._borrower.borrow_if_needed(queue, acquire_request.reason)
        denial = await decision
        return None if denial is DenialCode.NO_QUORUM else denial  # The next pass finds the cause.

    def _is_behind_unserved_request(
        self, attempt: AcquireAttempt, condition: WaitCondition
    ) -> bool:
        """Return whether this request would queue behind one that borrowing could not satisfy.

        That is the case if this server has already tried to borrow seats from other servers for an
        earlier request, got too few, and still has that request in its queue.
        """
        queue = self._grants.queue(condition.feature)
        is_exhausted = queue.borrow is not None and not queue.is_searching_for_seats
        if (
            attempt.acquire_request.is_failover
            or condition.blocker
            or not (queue.ready and is_exhausted)
        ):
            return False
        return queue.ready[0].order < self._waiting.sort_key_for(attempt.waiter, condition.priority)

    def _set_aside_all_seats(self, attempt: AcquireAttempt) -> None:
        """Hold unused seats of every requested feature, or of none, for a waiting request.

        This runs when the request's turn in the queue comes. No other request can take held seats.
        """
        plans = self.evaluator.plan_all(attempt)
        needed = [] if isinstance(plans, tuple) else list_needed_seats(plans)
        if not any(self.evaluator.is_short_of_seats(attempt.waiter, request) for request in needed):
            attempt.set_aside(needed)

    # -- quotas -----------------------------------------------------------------------------

    def _find_blocking_shares(self, attempt: AcquireAttempt, plans: GrantPlans) -> list[str]:
        """Return the quota counters that include shares, for each part that a quota blocks."""
        keys: list[str] = []
        for request, plan in plans:
            shared = self._claimer.shares.shared_counters(plan.demand)
            if shared and self.evaluator.check_quotas(attempt.waiter, request, plan).blocker:
                keys += shared
        return keys

    async def _check_quotas_at_deadline(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Problem | bool:
        """Decide whether quotas still block a request that may not wait any longer.

        Return True if the request may proceed, False if the caller must evaluate it again from the
        start, or a denial.
        """
        quota_check = self.evaluator.check_quotas(attempt.waiter, request, plan)
        if quota_check.blocker is None:
            return True
        denial = self._find_quota_denial(request, plan)
        is_under_way = denial is None or plan.kind is GrantKind.BOOKED
        if (
            is_under_way
            and self._context.now() < attempt.timeouts.blocked_s
            and not attempt.is_final_check
        ):
            return True
        if denial is None:
            summary = "the remaining seats go to requests that are ahead in the queue"
            return build_feature_denial(409, DenialCode.NO_SEATS, request.feature, summary)
        is_informed = (
            attempt.has_waited
            or attempt.is_final_check
            or attempt.was_rejected
            or plan.demand is None
        )
        if is_informed or self.evaluator.has_earlier_quota_waiter(
            attempt.waiter, request, quota_check
        ):
            return denial
        # The log may contain checkins that this server has not applied yet, so propose the claim
        # and let the state machine decide. A leveled claim cannot be made without its seats.
        if request.is_leveled or plan.freed < 0:
            attempt.was_rejected = True
            await self._claimer.catch_up()
            return False
        return await self._claim_quota_or_booked_seats(attempt, request, plan)

    def _find_quota_denial(self, request: SeatRequest, plan: GrantPlan) -> Problem | None:
        """Return a denial if a quota or the job's booking is too full, otherwise None."""
        if plan.kind is GrantKind.BOOKED and request.booking:
            return self._steps.check_availability(request, request.booking)
        demand, old = plan.demand, plan.checkout
        if plan.freed < 0:
            request = structs.replace(request, count=request.count - plan.freed)
        return None if demand is None else self._claimer.predict_denial(request, demand, old)

    # -- committing -------------------------------------------------------------------------

    async def _commit_prerequisites(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Problem | bool:
        """Obtain what a request needs from the pool before its seats can be granted.

        Depending on the grant plan, this method does one of the following:

        * Joins a shared seat on another server.
        * Announces that other clients may share the request's new seat.
        * Commits a quota claim.
        * Takes seats from the job's booking.

        Return True if the request may proceed, False if the caller must evaluate it again from the
        start, or a denial.
        """
        if plan.kind is GrantKind.TRY_OFFERS:
            return await self.remote.try_offers(attempt, request, plan.offers)
        if plan.share_group:
            attempt.offered_groups.add(plan.share_group)
            self._modes.offers.expect_seat(plan.share_group)
            if (is_first := await self.remote.commit_offer(attempt, plan.share_group)) is not True:
                return is_first
        return await self._claim_quota_or_booked_seats(attempt, request, plan)

    async def _claim_quota_or_booked_seats(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Problem | bool:
        """Commit the quota claim that a request needs, or take seats from its job's booking.

        Return True if the request may proceed, False if the caller must evaluate it again from the
        start, or a denial.
        """
        id, client = request.id, attempt.acquire_request.client
        if plan.kind is GrantKind.BOOKED:
            taking = self._steps.take_booked_seats(
                id, request.feature, request.count, client, request.product
            )
            effect = await self._undelivered.commit(id, taking)
        elif plan.demand is None or id in attempt.claimed_ids:
            return True
        else:
            if request.is_leveled:
                if request.count and not attempt.has_seats_for(request):
                    return False
                attempt.hand_over_seats(request)
            ids = [id] if plan.checkout is None else [id, plan.checkout.id]
            attempt.pinned_claim_ids += ids
            self._claimer.pin_claims(ids)
            may_share = plan.share_demand(attempt.acquire_request.options) is not None
            effect = await self._claimer.commit_claim(
                request, plan.demand, plan.checkout, may_share=may_share
            )
            if id in self._context.state.kept and plan.demand.terms is not None:
                # A retry has taken the seats offline, so no server can get a claim with this ID.
                return self._responses.duplicate_id_error()
        if isinstance(effect, Problem):
            return effect
        if effect is CommandEffect.DONE:
            if plan.kind is GrantKind.BOOKED:
                attempt.booked_ids[request.asked.feature] = id
            else:
                attempt.claimed_ids.add(id)
            return True
        now = self._context.now()
        if effect is not CommandEffect.REFUSED:
            attempt.recount_since_s = (
                now if attempt.recount_since_s is None else attempt.recount_since_s
            )
            if now > attempt.recount_since_s + _RECOUNT_TIMEOUT_S:
                detail = (
                    "the pool is still counting existing checkouts toward its limits: try again"
                )
                return self._responses.failover_error(DenialCode.NO_QUORUM, detail)
            await asyncio.sleep(_RETRY_DELAY_S)
            return False
        if attempt.was_rejected and not attempt.is_final_check:
            # Avoid spinning if the local view of the quotas stays stale.
            await asyncio.sleep(_RETRY_DELAY_S)
        attempt.recount_since_s, attempt.was_rejected = None, True
        if now < attempt.timeouts.blocked_s and not attempt.is_final_check:
            return False
        detail = "the quotas changed while this server was granting the seats: try again"
        return self._find_quota_denial(request, plan) or self._responses.failover_error(
            DenialCode.NO_QUORUM, detail
        )

    # -- granting ---------------------------------------------------------------------------

    def build_response(self, acquired: AcquiredCheckout) -> Authorization:
        """Build the response for a granted request, including its idle timeout and time limit."""
        state, checkout, request = self._context.state, acquired.checkout, acquired.request
        response = self._responses.build_grant(checkout, state.ttl_s)
        if is_step_checkout(checkout.id):
            self._undelivered.mark_delivered(checkout.id)
            return response
        if state.policy.number:
            after_s = self._modes.idle_timeouts.timeout_s(checkout, request.client)
            response.idle_after = UNSET if after_s is None else after_s
            left_s = self._modes.time_limits.seconds_left_at_grant(checkout)
            if left_s is not None:
                response.ends_in = round(max(0.0, left_s), 3)
                response.heartbeat = self._modes.time_limits.heartbeat_interval_s(left_s)
        response.server = acquired.server or response.server
        return response

    def _grant_all_features(self, attempt: AcquireAttempt) -> _PassResult:
        """Grant every feature, unless the state changed after seats were held for the request."""
        if self._rules.loading is not None:
            return None
        if attempt.claimed_ids and attempt.ldap_generation != self._rules.ldap_generation:
            return None  # The quota claims may be for groups that the user has since left.
        plans = self.evaluator.plan_all(attempt)
        if isinstance(plans, tuple):
            return None if plans[1].opens else plans
        if not all(_is_ready_to_grant(attempt, plan) for _, plan in plans):
            return None
        if not all(map(attempt.has_seats_for, list_needed_seats(plans))):
            return None
        return [self._grant_one_feature(attempt, request, way) for request, way in plans]

    def _grant_one_feature(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> AcquiredCheckout:
        acquire_request, checkout, kind, id = (
            attempt.acquire_request,
            plan.checkout,
            plan.kind,
            request.id,
        )
        if kind is GrantKind.TRY_OFFERS:
            return attempt.remote_shares[request.feature]
        details, sharing = (
            self._admission.build_token_details(
                request, acquire_request.term, acquire_request.options, id
            ),
            self._modes.sharing,
        )
        if checkout is None or plan.needs_seats:
            now = self._context.now()
            waited_s = now - attempt.waiter.began_s if attempt.has_waited else 0.0
            at_cap = attempt.has_just_waited_at_cap(request.product_name, now)
            checkout = attempt.grant(request, details, waited_s, at_cap)
        elif kind is GrantKind.REPLACE:
            checkout = self._grants.replace_checkout(
                checkout, id, request.count, acquire_request.client, details
            )
        elif kind is GrantKind.SHARE:
            return AcquiredCheckout(
                request, sharing.join(checkout, acquire_request.client, details), kind
            )
        else:
            self._grants.renew(checkout)
            return AcquiredCheckout(
                request,
                checkout,
                GrantKind.BOOKED if request.asked.feature in attempt.booked_ids else kind,
            )
        if acquire_request.options.may_share:
            # Other clients may still hold tokens for a reacquired checkout.
            sharing.start_sharing(checkout, request.client, known=not acquire_request.is_failover)
        self._borrower.borrow_if_needed(self._grants.queue(request.feature), acquire_request.reason)
        return AcquiredCheckout(request, checkout, kind)


def _superseded(attempt: AcquireAttempt) -> DeniedRequest:
    detail = "a retry of this request has taken its place"
    return attempt.acquire_request.parts[0], Problem(409, DenialCode.SUPERSEDED, detail)


def _is_ready_to_grant(attempt: AcquireAttempt, plan: GrantPlan) -> bool:
    """Return whether a request needs no further commit or RPC."""
    needs_commit = plan.demand is not None or plan.kind is GrantKind.BOOKED or plan.new_user
    needs_others = bool(plan.offers) and plan.kind is GrantKind.TRY_OFFERS
    needs_offer = bool(plan.share_group) and plan.share_group not in attempt.offered_groups
    return not (needs_commit or needs_others or needs_offer)
