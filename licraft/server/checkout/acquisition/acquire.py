"""The slow path of a checkout: acquiring seats and quota claims for all features, or for none.

`SeatAcquirer.acquire_all` runs passes until one ends in `Granted` or `Denied`. A pass plans each
part, waits for what is missing, commits what other servers must know, and grants. If the state
changes meanwhile, it ends in `Retry` and gives back its `PassResources`. A waiting request
therefore holds no quota claims, and each decision is based on the current state.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from contextvars import copy_context
from dataclasses import replace
from functools import partial

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.events import LINGERING
from licraft.schema.problems import Problem
from licraft.schema.queue import NON_COMPETING_REASONS, WaitReason
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.acquisition.remote_seats import RemoteSeatBroker
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.checkout.acquisition.wait_evaluator import (
    GrantPlans,
    WaitEvaluator,
    list_needed_seats,
)
from licraft.server.checkout.eligibility.named_users import build_place_commands, list_own_classes
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.acquire_request import (
    AcquireAttempt,
    AcquiredCheckout,
    AcquireRequest,
    Denied,
    Granted,
    Phase,
    ReleaseHooks,
    Retry,
    RetryReason,
    Setback,
)
from licraft.server.checkout.model.denial_helpers import is_worth_waiting
from licraft.server.checkout.model.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.model.id_generator import strip_generated_id
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.quota_check import deny_for_earlier_requests
from licraft.server.checkout.quotas.quota_claimer import RECOUNT_TIMEOUT_S, QuotaClaimer
from licraft.server.checkout.quotas.undelivered_steps import UndeliveredSteps
from licraft.server.consensus.table_publisher import TablePublisher
from licraft.server.context import ServerContext
from licraft.server.events.denials import DenialTracker
from licraft.server.seats.borrower import Borrower
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.waiters import WaitCondition, WaitDeadlines, Waiter

_RETRY_DELAY_S = 0.05
_SLOW_RETRY_DELAY_S = 1.0
_JOIN_TIMEOUT_S = 0.25
_RELEASE_TIMEOUT_S = 0.5
_MAX_LATE_PASSES = 20
"""How often a request may start over after all its deadlines have passed."""
_NO_SEATS_WAIT_REASONS = (WaitReason.SEATS, WaitReason.BOOKING, WaitReason.VERSION)
"""The wait reasons for which a timeout is reported as `no_seats`."""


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
        policy_evaluator: PolicyEvaluator,
        quota_claimer: QuotaClaimer,
        job_steps: JobStepManager,
        seat_modes: SeatModes,
        remote_seats: RemoteSeatBroker,
        demand_publisher: DemandPublisher,
        announce: Callable[[Waiter], None],
    ) -> None:
        """Create the acquirer; `announce` emits the event that a request has begun to wait."""
        self._context = context
        self._announce = announce
        self._demand_publisher = demand_publisher
        self._grants = grants
        self._wait_queue = grants.wait_queue
        self._borrower = borrower
        self._admission = admission
        self._responses = responses
        self._denials = denials
        self._policy_evaluator = policy_evaluator
        self._quota_claimer = quota_claimer
        self._job_steps = job_steps
        self.undelivered = UndeliveredSteps(grants)
        self._seat_modes = seat_modes
        self.remote_seats = remote_seats
        self._release_hooks = ReleaseHooks(
            quota_claimer.unpin_claims,
            seat_modes.offers.stop_expecting_seat,
            remote_seats.leave_shared_seats,
            self.undelivered.abandon,
        )
        self.wait_evaluator = WaitEvaluator(
            context,
            grants,
            admission,
            responses,
            policy_evaluator,
            job_steps,
            seat_modes,
            quota_claimer,
        )
        self._publishers = (
            TablePublisher(context, grants.wait_queue.quota_waiters),
            TablePublisher(context, seat_modes.offers),
        )
        self._policy_generation = policy_evaluator.cache_generation
        self._running: dict[tuple[str, str], list[AcquireAttempt]] = {}
        """The attempts that a retry can withdraw, by checkout ID and client ID."""

    def tick(self) -> None:
        """Re-evaluate waiting requests, and publish changes that other servers need.

        Two tables are published: the requests that wait on quotas here, and the shared or lingering
        seats that this server offers for reuse.
        """
        if self._policy_evaluator.cache_generation != self._policy_generation:
            self._policy_generation = self._policy_evaluator.cache_generation
            self._wait_queue.reevaluate_all()
        if (site := self._responses.site) is not None and site.pop_ended_excess():
            self._wait_queue.reevaluate_all()
        self._wait_queue.tick()
        for publisher in self._publishers:
            publisher.tick(self._grants.incarnation)
        self._demand_publisher.tick()

    def now(self) -> float:
        """Return the time by which requests wait."""
        return self._context.now()

    def record_arrival(self, request: AcquireRequest) -> AcquireRequest:
        """Return a request that counts as arriving now, however much later it joins the queue."""
        context = self._context
        return replace(request, since=context.state.index + 1, arrived_s=context.now())

    async def acquire_all(self, acquire_request: AcquireRequest) -> Granted | Denied:
        """Acquire seats of every requested feature, or of none."""
        attempt = self._start_attempt(acquire_request)
        reason = RetryReason.QUOTAS_CHANGED
        try:
            while attempt.late_passes < _MAX_LATE_PASSES:
                result = await self._run_pass_with_rollback(attempt)
                if isinstance(result, Granted):
                    return result
                if attempt.withdrawal is not None:
                    return _superseded(attempt)
                if isinstance(result, Retry):
                    reason = result.reason
                    if reason is RetryReason.SEATS_FREED:
                        attempt.phase = Phase.ACQUIRING
                elif not self._hold_for_other_pools(attempt, result):
                    if attempt.phase is Phase.CONFIRMING_DENIAL or not result.is_for_capacity:
                        if result.demand_s is not None:
                            demand_s = attempt.measure_demand_s(self._context.now())
                            result = replace(result, demand_s=demand_s)
                        attempt.denial = result
                        return result
                    if not await self._await_group_changes(attempt, result.request):
                        attempt.phase = Phase.CONFIRMING_DENIAL
                if self._context.now() > attempt.timeouts.search_s:
                    attempt.late_passes += 1
        finally:
            self._end_attempt(attempt)
        detail = f"{reason.value} while this server was granting the seats: try again"
        problem = self._responses.failover_error(DenialCode.NO_QUORUM, detail)
        return Denied(acquire_request.parts[0], problem)

    def _hold_for_other_pools(self, attempt: AcquireAttempt, denied: Denied) -> bool:
        """Give a denied request more time if other pools may help. Return whether it got any."""
        is_step = bool(denied.request.booking and self._job_steps.find_booked_entry(denied.request))
        # Other pools cannot enlarge a booking, but may have the version or edition for its step.
        needs_code = attempt.has_waited and attempt.waiter.condition.reason != WaitReason.BOOKING
        return (needs_code or not is_step) and self._demand_publisher.hold_for_other_pools(
            attempt, denied.request, denied.problem
        )

    async def _await_group_changes(self, attempt: AcquireAttempt, request: SeatRequest) -> bool:
        """Before a denial, wait for changes to groups that are under way on other servers.

        The search for seats does not reveal those. Return whether units have become free, or the
        request's own group has paid for some.
        """
        state = self._context.state
        member = request.member
        seats = state.table.features.get(request.feature)
        if seats is None or attempt.has_caught_up or attempt.timeouts.resumes:
            return False
        if not (seats.leveled or member):
            return False
        attempt.has_caught_up = True
        before = seats.leveled
        await self._quota_claimer.catch_up()
        if keys := self._quota_claimer.claim_cache.group_counters([seats.feature]):
            await self._quota_claimer.claim_cache.recall(keys)
        if member is None or seats.leveled < before:
            return seats.leveled < before

        def is_cheaper() -> bool:
            return self._context.state.quotas.cost_of_joining(member) < request.count

        used = sum(self._grants.in_use(name).get(seats.feature, 0) for name in state.servers)
        if request.count <= seats.deployed - seats.pool_held - used:
            # Another member may have got these units first, and be about to commit its claim.
            await self._context.wait_until(is_cheaper, _JOIN_TIMEOUT_S)
        return is_cheaper()

    async def withdraw(self, parts: Sequence[CheckoutRequest], client: ClientIdentity) -> float:
        """End a request in progress, and return how long it has waited, or 0 if there is none.

        A request that is about to be granted is not interrupted: this method waits for its grant.
        """
        attempts = list(self._running.get((parts[0].id or "", client.id), ()))
        withdrawals = []
        for attempt in attempts:
            attempt.withdrawal = attempt.withdrawal or asyncio.Event()
            withdrawals.append(attempt.withdrawal)
            self._wait_queue.wake(attempt.waiter)
        for withdrawal in withdrawals:
            await withdrawal.wait()
        return max((self._context.now() - each.waiter.began_s for each in attempts), default=0.0)

    def _start_attempt(self, acquire_request: AcquireRequest) -> AcquireAttempt:
        """Create the object that tracks a request's progress in acquiring seats."""
        now = self._context.now()
        waiter = self._find_queue_position(acquire_request)
        if (race := acquire_request.race) is not None:
            race.entry = waiter.entry
            waiter.entry.has_alternatives = True
        attempt = AcquireAttempt(acquire_request, waiter, self._grants, self._release_hooks, now)
        if not acquire_request.is_failover:
            key = waiter.entry.id, acquire_request.client.id
            self._running.setdefault(key, []).append(attempt)
        if self._demand_publisher.is_enabled:
            self._demand_publisher.attempts[attempt] = None
        return attempt

    def _find_queue_position(self, request: AcquireRequest) -> Waiter:
        """Return a request's waiter. A client that has waited on any server keeps its position."""
        id = request.parts[0].id
        client = request.client
        entry = request.race.entry if request.race else None
        entry = entry or (request.poll.entry if request.poll else None)
        seats = dict[str, int]()
        waited_s = 0.0
        first = strip_generated_id(request.parts[0].client_request)
        has_moved = bool(first.waited) and not self._denials.is_refusal_pending(first)
        for part in request.parts:
            seats[part.feature] = seats.get(part.feature, 0) + part.count
            if part.client_request.waited:
                waited_s = max(
                    waited_s, self._denials.record_wait(strip_generated_id(part.client_request))
                )
        history = self._wait_queue.quota_waiters.find_history(id, request.rank) if waited_s else ""
        if held := self._wait_queue.resume_held_position(id, request.rank, client, seats, entry):
            return held
        if entry is not None:
            waiter = Waiter(entry, request.rank)
        else:
            waiter = self._wait_queue.create_waiter(
                id, client, request.reason, waited_s, request.since
            )
            waiter.entry.former_checkout = request.options.former_checkout
            waiter.entry.has_moved = has_moved
            waiter.entry.request = first
            if request.arrived_s is not None:
                waiter.entry.tried_s = waiter.began_s - request.arrived_s
        if waited_s:
            waiter.held_until_s = self._denials.wait_times.find_demand_start_s(first)
        if history:
            waiter.history.resume(history, waited_s)
        return waiter

    def _end_attempt(self, attempt: AcquireAttempt) -> None:
        """Take a request out of the queue, and let the next one proceed."""
        waiter = attempt.waiter
        acquire_request = attempt.acquire_request
        self._demand_publisher.attempts.pop(attempt, None)
        if not acquire_request.is_failover:
            key = waiter.entry.id, acquire_request.client.id
            self._running[key].remove(attempt)
            if not self._running[key]:
                del self._running[key]
        if attempt.withdrawal is not None:
            attempt.withdrawal.set()
        if (denied := attempt.denial) is not None:
            self._wait_queue.dequeue_or_hold_position(waiter)
            is_short = waiter.condition.reason in _NO_SEATS_WAIT_REASONS or not attempt.has_waited
            if (
                denied.problem.code == DenialCode.NO_SEATS
                and acquire_request.is_counted
                and is_short
            ):
                self._grants.queue(denied.request.feature).count_denials(denied.request.product)
        else:
            self._wait_queue.dequeue(waiter)
        if waiter.condition.feature:
            self._grants.serve_queue(self._grants.queue(waiter.condition.feature))

    # -- one pass ---------------------------------------------------------------------------

    async def _run_pass_with_rollback(self, attempt: AcquireAttempt) -> Granted | Setback:
        """Try once to acquire a request's seats, and release what it obtained if it fails."""
        try:
            result = await self._run_pass(attempt)
        except BaseException:
            attempt.held.release(None)
            raise
        if rolled_back := attempt.held.release(result):
            await self._wait_for_release(rolled_back)
        return result

    async def _wait_for_release(self, ids: list[str]) -> None:
        """Wait until the claims of a failed pass have ended, or the next pass would count them."""

        def is_released() -> bool:
            claims = self._context.state.quotas.claims
            ledger = self._grants.ledger
            return all(id not in claims or ledger.get(id) is not None for id in ids)

        await self._context.wait_until(is_released, _RELEASE_TIMEOUT_S)

    async def _run_pass(self, attempt: AcquireAttempt) -> Granted | Setback:
        """Try once to acquire all seats of a request, or wait for whatever is missing."""
        await self._policy_evaluator.wait_until_loaded()
        attempt.ldap_generation = self._policy_evaluator.ldap_generation
        if attempt.phase is Phase.CONFIRMING_DENIAL and (
            setback := await self._try_offers_first(attempt)
        ):
            return setback
        plans = self.wait_evaluator.plan_all(attempt)
        may_wait = self._context.now() < attempt.timeouts.deadline_s
        if isinstance(plans, Denied):
            opening = self.wait_evaluator.evaluate(attempt) if may_wait else None
            return plans if opening is None else await self._wait_then_grant(attempt, opening)
        if setback := await self._check_quotas(attempt, plans, may_wait=may_wait):
            return setback
        needed = list_needed_seats(plans)
        condition = self.wait_evaluator.wait_condition(attempt, plans)
        if condition and (condition.blocker is not None or self._is_short(attempt, needed)):
            return await self._wait_then_grant(attempt, condition)
        if needed or attempt.phase is Phase.ACQUIRING:
            self._wait_queue.pause_waiting(attempt.waiter)
        attempt.held.set_aside(needed)
        return await self._grant_unless_superseded(attempt, plans)

    def _is_short(self, attempt: AcquireAttempt, needed: Sequence[SeatRequest]) -> bool:
        return any(self.wait_evaluator.is_short_of_seats(attempt.waiter, each) for each in needed)

    async def _try_offers_first(self, attempt: AcquireAttempt) -> Setback | None:
        """Find out which of several parts can reuse a seat, so that the right one is denied."""
        if len(attempt.acquire_request.parts) == 1:
            return None
        plans = self.wait_evaluator.plan_all(attempt)
        if isinstance(plans, Denied):
            return None
        for request, plan in plans:
            if plan.kind is GrantKind.TRY_OFFERS and (
                setback := await self.remote_seats.try_offers(attempt, request, plan.offers)
            ):
                return setback
        return None

    async def _wait_then_grant(
        self, attempt: AcquireAttempt, condition: WaitCondition
    ) -> Granted | Setback:
        """Wait in the queue until the request's seats are set aside, and then grant them."""
        if attempt.withdrawal is not None:
            return Retry(RetryReason.WITHDRAWN)
        if self._is_waiting_futile(attempt, condition):
            return self._deny_part(attempt, condition.feature, DenialCode.NO_SEATS)
        if not self._wait_queue.enqueue(attempt.waiter, condition, attempt.timeouts):
            return self._deny_part(attempt, condition.feature, DenialCode.OVERLOADED)
        code = await self._start_waiting(attempt)
        if code and code is not DenialCode.NO_QUORUM:  # For that, the next pass finds the cause.
            return self._deny_part(attempt, attempt.waiter.condition.feature, code)
        plans = self.wait_evaluator.plan_all(attempt)
        if isinstance(plans, Denied):
            return Retry(RetryReason.WAIT_ENDED)
        needed = list_needed_seats(plans)
        if not (needed and all(map(attempt.held.has_seats_for, needed))):
            return Retry(RetryReason.WAIT_ENDED)
        return await self._grant_unless_superseded(attempt, plans)

    def _deny_part(self, attempt: AcquireAttempt, feature: str, code: DenialCode) -> Denied:
        """Build the denial for all the seats of `feature` that a request has waited for."""
        attempt.exhausted_feature = feature
        parts = list(attempt.acquire_request.parts)
        if any(part.booking or part.product is not None for part in parts):
            plans = self.wait_evaluator.plan_all(attempt)
            parts = ([] if isinstance(plans, Denied) else list_needed_seats(plans)) + parts
        request = next((part for part in parts if part.feature == feature), parts[0])
        return Denied(request, self._admission.build_denial(code, request))

    async def _grant_unless_superseded(
        self, attempt: AcquireAttempt, plans: GrantPlans
    ) -> Granted | Setback:
        race = attempt.acquire_request.race
        if race is None:
            return await self._commit_all_then_grant(attempt, plans)
        async with race.lock:
            if race.is_decided:
                return _superseded(attempt)
            done = await self._commit_all_then_grant(attempt, plans)
            race.is_decided = race.is_decided or isinstance(done, Granted)
            return done

    async def _commit_all_then_grant(
        self, attempt: AcquireAttempt, plans: GrantPlans
    ) -> Granted | Setback:
        own_classes = self._list_own_classes(attempt, plans)
        # Announce new shared seats first, so that only one server collects their lingering seats.
        for group in [plan.share_group for _, plan in plans if plan.share_group]:
            attempt.held.offered_groups.add(group)
            self._seat_modes.offers.expect_seat(group)
            if setback := await self.remote_seats.commit_offer(attempt, group):
                return setback
        if any(plan.takeover.ended for _, plan in plans) and (
            setback := await self.remote_seats.collect_lingering_seats(plans)
        ):
            return setback
        # Join remote shared seats last, because undoing that takes another RPC.
        for request, plan in sorted(plans, key=lambda each: each[1].kind is GrantKind.TRY_OFFERS):
            if setback := await self._commit_prerequisites(attempt, request, plan):
                return setback
        if ids := _list_lingering_ids(plans):
            await self._grants.takeover_locks.wait_until_unlocked(ids)
        # Named users come last, so that a request that is denied takes no place.
        if self._list_own_classes(attempt, plans) and (
            setback := await self._take_places(attempt, plans, own_classes)
        ):
            return setback
        return self._grant_all_features(attempt)

    def _list_own_classes(
        self, attempt: AcquireAttempt, plans: GrantPlans
    ) -> list[tuple[int, ...]]:
        state = self._context.state
        if not state.named_users:
            return []
        features = (request.feature for request, _ in plans)
        return list_own_classes(state, features, attempt.acquire_request.client.user)

    async def _take_places(
        self, attempt: AcquireAttempt, plans: GrantPlans, planned: list[tuple[int, ...]]
    ) -> Setback | None:
        """Commit the named places for seats that were claimed when the user had `planned`."""
        claimed = self.wait_evaluator.plan_all(attempt)  # The claims decide the class of a place.
        if not (isinstance(claimed, Denied) or any(plan.new_user for _, plan in claimed)):
            return None
        if self._list_own_classes(attempt, plans) != planned:
            # A concurrent request has taken a place, which may serve this one too.
            return Retry(RetryReason.PLACES_CHANGED)
        if isinstance(claimed, Denied):
            return claimed
        if setback := self._check_held_seats(attempt, claimed):
            return setback
        places = [plan.new_user for _, plan in claimed if plan.new_user]
        commands = build_place_commands(self._context.state, places)
        if isinstance(commands, Problem):
            return Denied(next(part for part, plan in claimed if plan.new_user), commands)
        lingering_ids = _list_lingering_ids(claimed)
        self._grants.takeover_locks.lock(lingering_ids)
        try:
            for command in commands:
                submitted = self._context.proposer.submit(command)
                effect = await self._quota_claimer.await_effect(submitted)
                if isinstance(effect, Problem):
                    return Denied(plans[0][0], effect)
                if effect is not CommandEffect.DONE:
                    return Retry(RetryReason.PLACES_CHANGED)
        finally:
            self._grants.takeover_locks.unlock(lingering_ids)
        return None

    # -- waiting ----------------------------------------------------------------------------

    def _is_waiting_futile(self, attempt: AcquireAttempt, condition: WaitCondition) -> bool:
        """Return whether a request is out of time, and a search of the pool would not help."""
        if attempt.phase is Phase.CONFIRMING_DENIAL and (
            condition.feature == attempt.exhausted_feature
            or condition.blocker is not None
            or attempt.timeouts.resumes
        ):
            return True
        is_over = self._context.now() >= attempt.timeouts.deadline_s
        return is_over and self._is_behind_unserved_request(attempt, condition)

    def _start_waiting(self, attempt: AcquireAttempt) -> asyncio.Future[DenialCode | None]:
        """Look for seats for a request that has just been queued, and return its decision."""
        waiter = attempt.waiter
        attempt.recount_since_s = None
        context = copy_context()  # Rules that match on address need `CLIENT_ADDRESS`.
        waiter.evaluate = partial(context.run, self._evaluate, attempt)
        waiter.set_aside = partial(context.run, self._set_aside_all_seats, attempt)
        if not attempt.has_waited:
            attempt.has_waited = True
            self._record_wait(attempt)
        self._end_outdated_poll(attempt)
        queue = self._grants.queue(waiter.condition.feature)
        self._grants.serve_queue(queue)
        self._borrower.borrow_if_needed(queue, attempt.acquire_request.reason)
        return waiter.decision

    def _evaluate(self, attempt: AcquireAttempt) -> WaitCondition | None:
        self._end_outdated_poll(attempt)
        return self.wait_evaluator.evaluate(attempt)

    def _end_outdated_poll(self, attempt: AcquireAttempt) -> None:
        """Let all ways of a request time out, but hold their positions, if there are new ways."""
        request = attempt.acquire_request
        poll = request.poll
        if poll is None or poll.must_start_over or not poll.has_new_ways():
            return
        now = self._context.now()
        if now >= attempt.timeouts.deadline_s:
            return
        poll.must_start_over = True
        poll.entry = attempt.waiter.entry
        for each in self._running.get((poll.entry.id, request.client.id), ()):
            if each.acquire_request.poll is poll:
                each.timeouts = WaitDeadlines(now, now, now, resumes=True)
                if each.waiter.wait_list is not None:
                    self._wait_queue.set_timeouts(each.waiter, each.timeouts)

    def _record_wait(self, attempt: AcquireAttempt) -> None:
        """Announce a new wait, or correct the count of denials for one that is resumed."""
        acquire_request = attempt.acquire_request
        waiter = attempt.waiter
        if waiter.began_s < attempt.began_s:
            # The client's previous request timed out, but the client is still waiting.
            if acquire_request.is_counted and waiter.condition.reason in _NO_SEATS_WAIT_REASONS:
                queue = self._grants.queue(waiter.condition.feature)
                queue.count_denials(waiter.condition.product, -1)
            if acquire_request.is_counted and waiter.entry.has_moved:
                # Otherwise the previous server would count its timeout as a denial.
                waiter.entry.has_moved = False
                self._announce(waiter)
        elif self._context.now() < attempt.timeouts.deadline_s:
            for part in acquire_request.parts:
                self._denials.record_wait(strip_generated_id(part.client_request))
            if acquire_request.is_counted:
                self._announce(waiter)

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
        order = self._wait_queue.sort_key_for(attempt.waiter, condition.priority)
        return queue.has_request_ahead(attempt.waiter.entry, order)

    def _set_aside_all_seats(self, attempt: AcquireAttempt) -> None:
        """Hold unused seats of every requested feature, or of none, for a waiting request.

        This runs when the request's turn in the queue comes. No other request can take held seats.
        """
        plans = self.wait_evaluator.plan_all(attempt)
        needed = [] if isinstance(plans, Denied) else list_needed_seats(plans)
        if not self._is_short(attempt, needed):
            attempt.held.set_aside(needed)

    # -- quotas -----------------------------------------------------------------------------

    async def _check_quotas(
        self, attempt: AcquireAttempt, plans: GrantPlans, *, may_wait: bool
    ) -> Setback | None:
        """Recall the cached claims that block a request. If it cannot wait, it may be denied."""
        if not attempt.has_recalled_claims and (
            keys := self._find_blocking_cached_claims(attempt, plans)
        ):
            if not (may_wait or attempt.timeouts.resumes):
                attempt.has_recalled_claims = True
                self._wait_queue.pause_waiting(attempt.waiter)
                await self._quota_claimer.claim_cache.recall(keys)
                return Retry(RetryReason.QUOTAS_CHANGED)
            # It waits in the queue, to keep its position.
            self._quota_claimer.claim_cache.start_recall(keys)
        if not may_wait:
            for request, plan in plans:
                if setback := await self._check_quotas_at_deadline(attempt, request, plan):
                    return setback
        return None

    def _find_blocking_cached_claims(self, attempt: AcquireAttempt, plans: GrantPlans) -> list[str]:
        """Return the quota counters that include cached claims, for each blocked part."""
        keys: list[str] = []
        for request, plan in plans:
            cached = self._quota_claimer.claim_cache.cached_counters(plan.demand)
            if cached and self.wait_evaluator.check_quotas(attempt.waiter, request, plan).blocker:
                keys += cached
        return keys

    async def _check_quotas_at_deadline(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Setback | None:
        """Decide whether quotas still block a request that may not wait any longer."""
        quota_check = self.wait_evaluator.check_quotas(attempt.waiter, request, plan)
        if quota_check.blocker is None:
            return None
        denial = self.wait_evaluator.quota_checker.find_denial(request, plan)
        is_under_way = denial is None or plan.kind is GrantKind.BOOKED
        if (
            is_under_way
            and self._context.now() < attempt.timeouts.blocked_s
            and attempt.phase is Phase.ACQUIRING
        ):
            return None
        demand_s = None if quota_check.reason in NON_COMPETING_REASONS else math.inf
        if denial is None:
            return Denied(request, deny_for_earlier_requests(request), demand_s)
        is_informed = (
            attempt.has_waited
            or attempt.phase is Phase.CONFIRMING_DENIAL
            or attempt.has_fresh_quotas
            or plan.demand is None
        )
        if is_informed or self.wait_evaluator.has_earlier_quota_waiter(
            attempt.waiter, request, quota_check
        ):
            return Denied(request, denial, demand_s)
        # The log may contain checkins that this server has not applied yet, so propose the claim
        # and let the state machine decide. A leveled claim cannot be made without its seats.
        # The state machine knows nothing of the queue, so it cannot decide while others wait.
        has_waiters = not self._wait_queue.quota_waiters.is_empty()
        if request.is_leveled or plan.earlier or plan.takeover.ended or has_waiters:
            attempt.has_fresh_quotas = True
            await self._quota_claimer.catch_up()
            return Retry(RetryReason.QUOTAS_CHANGED)
        return await self._claim_quota_or_booked_seats(attempt, request, plan)

    # -- committing -------------------------------------------------------------------------

    async def _commit_prerequisites(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Setback | None:
        """Obtain what a request needs from the pool before its seats can be granted.

        Depending on the grant plan, this method does one of the following:

        * Joins a shared seat on another server.
        * Commits a quota claim.
        * Takes seats from the job's booking.
        """
        if plan.kind is GrantKind.TRY_OFFERS:
            joined = attempt.held.remote_shared_seats
            if request.client_request.feature not in joined and (
                setback := await self.remote_seats.try_offers(attempt, request, plan.offers)
            ):
                return setback
            await self._quota_claimer.wait_for_terms(joined[request.feature].checkout)
            return None
        return await self._claim_quota_or_booked_seats(attempt, request, plan)

    async def _claim_quota_or_booked_seats(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Setback | None:
        """Commit the quota claim that a request needs, or take seats from its job's booking."""
        id = request.id
        client = attempt.acquire_request.client
        narrowed = self.wait_evaluator.avoid_awaited_codes(attempt.waiter, request, plan)
        if plan.kind is GrantKind.BOOKED:
            effect = await self.undelivered.commit(
                id, self._job_steps.take_booked_seats(request, client, demand=narrowed)
            )
        elif plan.demand is None or id in attempt.held.claimed_ids:
            return None
        else:
            has_units = request.is_leveled and request.count > 0
            if has_units and not attempt.held.has_seats_for(request):
                return Retry(RetryReason.PLAN_CHANGED)
            # A leveled claim would cost the request its seats, and a repeated one floods the log.
            if (has_units or attempt.recount_since_s is not None) and (
                self._quota_claimer.must_await_recount(request, plan.demand)
            ):
                return await self._wait_for_recount(attempt, request)
            if request.is_leveled:
                attempt.held.hand_over_seats(request)
            old_ids = attempt.held.replaced_ids[id] = plan.takeover.claim_ids
            ids = [id, *old_ids]
            attempt.held.pinned_claim_ids += ids
            self._quota_claimer.pin_claims(ids)
            may_cache = plan.cacheable_demand(attempt.acquire_request.options) is not None
            effect = await self._quota_claimer.commit_claim(
                request, narrowed or plan.demand, old_ids, may_cache=may_cache
            )
            if id in self._context.state.pool_held and plan.demand.terms is not None:
                # A retry has taken the seats offline, so no server can get a claim with this ID.
                return Denied(request, self._responses.duplicate_id_error())
        if isinstance(effect, Problem):
            return Denied(request, effect)
        if effect is CommandEffect.DONE:
            if plan.kind is GrantKind.BOOKED:
                attempt.held.booked_ids[request.client_request.feature] = id
            else:
                attempt.held.claimed_ids.add(id)
            return None
        if effect is CommandEffect.REFUSED:
            return await self._handle_refused_claim(attempt, request, plan)
        return await self._wait_for_recount(attempt, request)

    async def _wait_for_recount(self, attempt: AcquireAttempt, request: SeatRequest) -> Setback:
        """Pause after a claim has failed because some server has yet to count its checkouts."""
        now = self._context.now()
        if attempt.recount_since_s is None:
            attempt.recount_since_s = now
        left_s = attempt.timeouts.deadline_s - now
        if now <= attempt.recount_since_s + RECOUNT_TIMEOUT_S:
            await asyncio.sleep(_RETRY_DELAY_S)
        elif left_s > 0:
            # A recovering server needs a whole `ttl`. Retry less often, as each pass may commit.
            await asyncio.sleep(min(left_s + _RETRY_DELAY_S, _SLOW_RETRY_DELAY_S))
        else:
            return Denied(request, self._responses.recount_error())
        return Retry(RetryReason.RECOUNTING)

    async def _handle_refused_claim(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> Setback:
        """Start over after a refused claim, unless the time is up and the quota is still full."""
        is_late = self._context.now() >= attempt.timeouts.blocked_s
        if (is_late or attempt.phase is not Phase.ACQUIRING) and (
            denial := self.wait_evaluator.quota_checker.find_denial(request, plan)
        ):
            return Denied(request, denial, None if plan.kind is GrantKind.BOOKED else math.inf)
        if attempt.has_fresh_quotas:
            # Avoid spinning if the local view of the quotas stays stale.
            await asyncio.sleep(_RETRY_DELAY_S)
        attempt.recount_since_s = None
        attempt.has_fresh_quotas = True
        return Retry(RetryReason.QUOTAS_CHANGED)

    # -- granting ---------------------------------------------------------------------------

    def _grant_all_features(self, attempt: AcquireAttempt) -> Granted | Setback:
        """Grant every feature, unless the state changed after seats were held for the request."""
        if self._policy_evaluator.loading is not None:
            return Retry(RetryReason.POLICY_CHANGED)
        if (
            attempt.held.claimed_ids
            and attempt.ldap_generation != self._policy_evaluator.ldap_generation
        ):
            # The quota claims may be for groups that the user has since left.
            return Retry(RetryReason.POLICY_CHANGED)
        plans = self.wait_evaluator.plan_all(attempt)
        if isinstance(plans, Denied):
            return Retry(RetryReason.PLAN_CHANGED) if is_worth_waiting(plans.problem) else plans
        if not all(_is_ready_to_grant(attempt, plan) for _, plan in plans):
            return Retry(RetryReason.PLAN_CHANGED)
        if setback := self._check_held_seats(attempt, plans):
            return setback
        for old in [old for _, plan in plans for old in plan.takeover.ended]:
            attempt.held.take_over(old)
            self._seat_modes.lingering.withdraw(old.id)
            self._quota_claimer.release_stale_claims([old.id])
        return Granted(
            [self._grant_one_feature(attempt, request, part_plan) for request, part_plan in plans]
        )

    def _check_held_seats(self, attempt: AcquireAttempt, plans: GrantPlans) -> Retry | None:
        """Start over unless the pass still has all seats that its plans rely on."""
        if not all(map(attempt.held.has_seats_for, list_needed_seats(plans))):
            return Retry(RetryReason.PLAN_CHANGED)
        is_locked = any(map(self._grants.takeover_locks.is_locked, _list_lingering_ids(plans)))
        if is_locked or not all(self._can_take_over(attempt, part, plan) for part, plan in plans):
            return Retry(RetryReason.OFFERS_CHANGED)
        return None

    def _can_take_over(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> bool:
        """Return whether the checkouts that a part and its claim rely on are still here to end."""
        takeover = plan.takeover
        ledger = self._grants.ledger
        if takeover.leaves_groups or any(ledger.get(old.id) is not old for old in takeover.ended):
            return False
        return all(id in takeover.claim_ids for id in attempt.held.replaced_ids.get(request.id, ()))

    def _grant_one_feature(
        self, attempt: AcquireAttempt, request: SeatRequest, plan: GrantPlan
    ) -> AcquiredCheckout:
        acquire_request = attempt.acquire_request
        checkout = plan.checkout
        kind = plan.kind
        if kind is GrantKind.TRY_OFFERS:
            return attempt.held.remote_shared_seats[request.feature]
        if kind is GrantKind.SHARE and checkout is not None:
            join = self.remote_seats.build_join_request(request, acquire_request)
            return AcquiredCheckout(request, self._seat_modes.sharing.join(checkout, join), kind)
        if checkout is not None and not plan.takeover.ended:
            self._grants.renew(checkout)
            is_booked = request.client_request.feature in attempt.held.booked_ids
            return AcquiredCheckout(request, checkout, GrantKind.BOOKED if is_booked else kind)
        options = acquire_request.options
        code = self._admission.choose_code(request, options, request.id)
        details = self._admission.build_token_details(request, code, acquire_request.term, options)
        checkout = attempt.grant(request, details, self._context.now())
        if details.sharer is not None:
            self._seat_modes.sharing.start_sharing(checkout, request.client)
        self._borrower.borrow_if_needed(self._grants.queue(request.feature), acquire_request.reason)
        return AcquiredCheckout(request, checkout, kind, code=code)


def _superseded(attempt: AcquireAttempt) -> Denied:
    detail = "a retry of this request has taken its place"
    return Denied(attempt.acquire_request.parts[0], Problem(409, DenialCode.SUPERSEDED, detail))


def _list_lingering_ids(plans: GrantPlans) -> list[str]:
    ended = (old.id for _, plan in plans for old in plan.takeover.ended)
    return [id for id in ended if id.startswith(LINGERING)]


def _is_ready_to_grant(attempt: AcquireAttempt, plan: GrantPlan) -> bool:
    """Return whether a request needs no further commit or RPC."""
    needs_commit = plan.demand is not None or plan.kind is GrantKind.BOOKED or plan.new_user
    needs_others = bool(plan.offers) and plan.kind is GrantKind.TRY_OFFERS
    needs_offer = bool(plan.share_group) and plan.share_group not in attempt.held.offered_groups
    return not (needs_commit or needs_others or needs_offer)
