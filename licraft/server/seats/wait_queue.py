"""The queue of all requests that are waiting on this server, for whatever reason.

All requests share one order (see `queue_order`). Those that need only seats are *ready*:
`GrantManager.serve_queue` serves them in that order, and this server borrows seats for them. The
others are *blocked*, for example by a limit, and hold up only those that need the same quota.

A request has one `QueueEntry`, with a `Waiter` for each way to serve it. A way with several parts
waits for one feature at a time. That this server has too few seats of a feature does not mean that
the pool has, so the way keeps its turn for its other parts until the search for seats has failed.
A way that loses its turn repeatedly keeps it for longer (see `wait_history`).

Blocked requests are kept in one wait list per blocker, so that the work per event does not grow
with the length of the queue. After a state change, only the head of a list is re-evaluated, and the
next request only if the head has moved. Per-user limits can create one list per user. Those lists
are re-evaluated when their quota counter changes, and otherwise a few per tick.
"""

import asyncio
from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable
from math import inf

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.wait_queue import LAST_MOVED_FIRST_SINCE
from licraft.schema.queue import NON_COMPETING_REASONS
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.seats.checkout_ownership import may_resume_queue_position
from licraft.server.seats.feature_queue import SEARCH_TIMEOUT_S, FeatureQueue
from licraft.server.seats.queue_order import (
    FORMER_HOLDER_KEY,
    TOP_PRIORITY,
    LogIndexTimeline,
    make_moved_key,
    make_queue_key,
)
from licraft.server.seats.quota_waiters import (
    LIMIT_SEPARATOR,
    LOCAL_PREFIX,
    QuotaWaiterRegistry,
    is_code_quota,
)
from licraft.server.seats.waiters import (
    QueueEntry,
    QueueOrder,
    WaitCondition,
    WaitDeadlines,
    Waiter,
    insert_sorted,
    noop,
    remove_sorted,
)
from licraft.util.clock import Clock

MAX_QUEUE = 10_000
"""The maximum number of requests waiting for one feature."""
MAX_PER_USER = 9_000
"""The maximum number of waiting requests per user, across all features."""
_LIGHT_USER_LIMIT = 10
"""Once a queue reaches `MAX_PER_USER` requests, it accepts only users with fewer requests than
this.
"""
POSITION_HOLD_S = 2.0
"""How long a client's queue position is held between two of its long-poll requests."""
_EVALUATIONS_PER_TICK = 200
"""The maximum number of requests that one tick re-evaluates."""
_LIMITS_SWEPT_PER_TICK = 20
"""The number of limits that one tick re-evaluates to catch rare changes, such as the end of a
booking.
"""
_GRANTS_PER_ITERATION = 32
"""How many requests of a long queue are served in one iteration of the event loop."""
_PAUSE_COMMITS = 4
"""A claim's release, a borrow, the request to lend and the transfer take one commit each."""
_MIN_PAUSE_S = 0.5
_MAX_PAUSE_S = 2.0
"""A pause also delays requests that do not wait, whose clients time out after 5 s."""
_RECHECK_S = 1.0
"""After a change of the policy or the order, peers publish their new positions within this time."""
_NOT_SEARCHING: QueueOrder = (1 << 60, 0.0, 0)
"""The `search_order` of seats that are kept for so long that nobody should await the outcome."""


class WaitQueue:
    """All requests waiting on this server, in per-feature queues and wait lists."""

    def __init__(
        self,
        server: str,
        replicated: ReplicatedState,
        clock: Clock,
        serve: Callable[[FeatureQueue], None],
    ) -> None:
        """Create the queue; `serve` hands out a feature's unused seats."""
        self._serve = serve
        self._replicated = replicated
        self._clock = clock
        self.queues: dict[str, FeatureQueue] = {}
        self.busy: dict[str, FeatureQueue] = {}
        """The queues that may have waiting requests or an open borrow (see `busy_queues`)."""
        self.timeline = LogIndexTimeline()
        self.quota_waiters = QuotaWaiterRegistry(server, replicated)
        self._blocked: dict[str, dict[Hashable, list[Waiter]]] = {}
        """The wait lists of blocked requests, by the key of the blocking limit (or "") and then by
        blocker.
        """
        self._groups: dict[str, dict[Hashable, list[Waiter]]] = {}
        self._by_deadline: list[Waiter] = []
        """The requests in wait lists that are not yet overdue, sorted by deadline."""
        self._held_positions: dict[tuple[str, int], Waiter] = {}
        """The ways whose positions are held for their clients' next long poll, by id and rank."""
        self._per_user: Counter[str] = Counter()
        self._serial = 0
        self._waiters_to_evaluate: deque[Waiter] = deque()
        self._lists_to_evaluate: deque[list[Waiter]] = deque()
        self._limits_to_sweep: deque[str] = deque()
        self._dirty_limits: dict[str, None] = {}
        self._evaluated_index = -1
        self._recheck_due_s = inf
        self._kept: dict[Waiter, list[Waiter]] = {}
        """The placeholders for `WaitCondition.kept`, by the way that they belong to."""
        self._grants_this_iteration = 0
        self._paced: dict[str, FeatureQueue] = {}
        self.commit_time_s: Callable[[], float] = lambda: 0.0
        """A hook that returns how long this server's commits have recently taken."""

    @property
    def state_version(self) -> int:
        """The state version that the pool has."""
        return self._replicated.state.version

    def queue(self, feature: str) -> FeatureQueue:
        """Return the feature's queue, creating it if necessary."""
        queue = self.queues.get(feature)
        if queue is None:
            queue = self.queues[feature] = FeatureQueue(feature)
        return queue

    def busy_queues(self) -> list[FeatureQueue]:
        """Return the feature queues that have waiting requests or an open borrow.

        These are usually a few out of thousands.
        """
        for queue in list(self.busy.values()):
            if not (queue.waiters or queue.borrow):
                del self.busy[queue.feature]
        return list(self.busy.values())

    # -- queue order --------------------------------------------------------------------------

    def create_waiter(
        self,
        id: str,
        client: ClientIdentity,
        reason: BorrowReason,
        waited_s: float = 0.0,
        since: int = 0,
    ) -> Waiter:
        """Create a request's queue entry, and return its first way, to be passed to `enqueue`.

        The request normally counts as arriving now. To backdate it, pass the seconds that it has
        already waited (`waited_s`), or the Raft log index at which it began to wait (`since`).
        """
        state = self._replicated.state
        now = self._clock.now()
        if waited_s and not since:
            self.timeline.record_sample(now, state)  # This may be the first request since startup.
            since = self.timeline.index_at(now - waited_s) + 1
        self._serial += 1
        since = since or state.index + 1
        return Waiter(QueueEntry(id, client, reason, since, now - waited_s, self._serial))

    def resume_held_position(
        self,
        id: str,
        rank: int,
        client: ClientIdentity,
        seats: dict[str, int],
        entry: QueueEntry | None,
    ) -> Waiter | None:
        """Return the way saved for a retrying client, if it wants the same `seats`.

        `entry` is the request's queue entry, if one of its other ways has one already.
        """
        held_position = self._held_positions.get((id, rank))
        if held_position is None or not may_resume_queue_position(held_position.client, client):
            return None
        if seats.get(held_position.condition.feature) != held_position.count or entry not in (
            None,
            held_position.entry,
        ):
            self.dequeue(held_position)
            return None
        return self._held_positions.pop((id, rank))

    def sort_key_for(self, waiter: Waiter, priority: int) -> QueueOrder:
        """Return the request's pool-wide sort key, given its priority under the policy."""
        if waiter.entry.former_checkout is not None:
            # With one key for all, seats move between servers in bulk, and not a few at a time.
            return FORMER_HOLDER_KEY, waiter.began_s, waiter.entry.serial
        entry = waiter.entry
        key = make_queue_key(priority, entry.since)
        if entry.since <= (moved := self._find_last_move(entry)):
            is_last_first = self.state_version >= LAST_MOVED_FIRST_SINCE
            key = (
                make_moved_key(moved)
                if is_last_first
                else make_queue_key(TOP_PRIORITY, entry.since)
            )
        return key, waiter.began_s, entry.serial

    def _find_last_move(self, entry: QueueEntry) -> int:
        """Return the log index at which a client was last moved to the front, or -1."""
        first = self._replicated.state.waiting.first
        return max(first.get(id, -1) for id in entry.ids_for_move_to_front) if first else -1

    def reorder_moved_requests(self) -> None:
        """Reposition the requests that administrators have moved to the front."""
        for waiter in self._queued_waiters():
            if waiter.entry.since <= self._find_last_move(waiter.entry):
                self._move_to_wait_list(waiter, waiter.condition)
        self._recheck_due_s = self._clock.now() + _RECHECK_S

    # -- joining and leaving the queue --------------------------------------------------------

    def enqueue(self, waiter: Waiter, condition: WaitCondition, timeouts: WaitDeadlines) -> bool:
        """Queue a request until its `decision` future completes.

        Return False if the queue is full.
        """
        if not waiter.entry.alternatives:
            own = self._per_user[_user_key(waiter)]
            length = len(self.queue(condition.feature).waiters)
            if (
                length >= (MAX_QUEUE if own < _LIGHT_USER_LIMIT else MAX_PER_USER)
                or own >= MAX_PER_USER
            ):
                return False
            self._per_user[_user_key(waiter)] += 1
        is_resumed = waiter.wait_list is not None
        if is_resumed:
            self._cancel_wait_timeout(waiter)
        waiter.timeouts = timeouts
        waiter.decision = asyncio.get_running_loop().create_future()
        if is_resumed:
            self._start_wait_timeout(waiter)
        self._move_to_wait_list(waiter, condition)
        return True

    def set_timeouts(self, waiter: Waiter, timeouts: WaitDeadlines) -> None:
        """Change the deadlines of a request that is in a wait list."""
        self._cancel_wait_timeout(waiter)
        waiter.timeouts = timeouts
        self._start_wait_timeout(waiter)

    def pause_waiting(self, waiter: Waiter) -> None:
        """Take a request out of its wait list while it is being processed.

        The request still appears in listings, and keeps its place in line for any quota that it
        needs.
        """
        if waiter.wait_list is not None:
            self._cancel_wait_timeout(waiter)
            self._remove_from_wait_lists(waiter)

    def wake(self, waiter: Waiter, denial: DenialCode | None = None) -> None:
        """End a request's wait, with a denial code or with None to let it proceed."""
        if self._held_positions.get(_held_key(waiter)) is waiter:
            self.dequeue(waiter)
            return
        self.pause_waiting(waiter)
        if not waiter.decision.done():
            waiter.decision.set_result(denial)

    def dequeue(self, waiter: Waiter) -> None:
        """Remove a request from the queue entirely."""
        if not self._is_enqueued(waiter):
            return
        self.pause_waiting(waiter)
        if self._held_positions.get(_held_key(waiter)) is waiter:
            del self._held_positions[_held_key(waiter)]
        self._remove_from_feature_queue(waiter)
        waiter.evaluate = waiter.set_aside = noop  # Break the reference cycle.
        if not waiter.entry.alternatives:
            self._per_user[_user_key(waiter)] -= 1
        if not self._per_user[_user_key(waiter)]:
            del self._per_user[_user_key(waiter)]
        # The next request may now proceed.
        self.reevaluate_seat_groups(*(group for group, _ in waiter.condition.groups))

    def dequeue_or_hold_position(self, waiter: Waiter) -> None:
        """Dequeue a denied request, but hold its position briefly if its client will retry."""
        if waiter.wait_list is None:
            self.dequeue(waiter)
            return
        if (earlier := self._held_positions.get(_held_key(waiter))) is not None:
            self.dequeue(earlier)
        self._held_positions[_held_key(waiter)] = waiter

    # -- denials ----------------------------------------------------------------------------

    def deny_overdue(self, queue: FeatureQueue, limit_s: Callable[[Waiter], float]) -> None:
        """Deny the requests that have timed out.

        `limit_s` returns the deadline of a request that is waiting only for seats.
        """
        now = self._clock.now()
        if now < queue.paused_until_s:
            return
        for waiter in list(queue.overdue):
            timeouts = waiter.timeouts
            may_resume = timeouts.resumes and now < timeouts.deadline_s + POSITION_HOLD_S
            if waiter.decision.done():
                if not may_resume:
                    self.dequeue(waiter)
            elif now < timeouts.search_s and queue.is_undecided_for(waiter.order):
                continue
            elif now >= (
                limit_s(waiter) if waiter.wait_list is queue.ready else timeouts.blocked_s
            ):
                if not may_resume:
                    self.pause_waiting(waiter)
                waiter.decision.set_result(DenialCode.NO_SEATS)

    def deny_all(self, code: DenialCode) -> None:
        """Deny all waiting requests with `code`, so that their clients try another server."""
        for waiter in reversed(self._queued_waiters()):
            self.wake(waiter, code)

    # -- re-evaluation ------------------------------------------------------------------------

    def reevaluate(self, waiter: Waiter) -> bool:
        """Re-evaluate a queued request, and return whether it kept its wait list and position."""
        before = waiter.wait_list, waiter.order
        condition = waiter.evaluate()
        if condition is None:
            queue = self.queue(waiter.condition.feature)
            if waiter.count > 1 and len(queue.ready) > 1 and queue.ready[0] is waiter:
                self.pause(queue)  # It may come back after asking peers for lingering seats.
            self.wake(waiter)
        elif condition != waiter.condition:
            self._move_to_wait_list(waiter, condition)
        return waiter.wait_list is before[0] and waiter.order == before[1]

    def reevaluate_seat_groups(self, *groups: str) -> None:
        """Re-evaluate the first waiting request of each group that may now reuse a seat.

        A group is a set of clients that may share a seat, or reuse one that was just checked in.
        """
        for wait_list in [
            line for group in groups for line in self._groups.get(group, {}).values()
        ]:
            first = next((waiter for waiter in wait_list if not waiter.decision.done()), None)
            if first is not None:
                self.reevaluate(first)

    def mark_quotas_changed(self, quotas: Iterable[str]) -> None:
        """Make the next tick re-evaluate the requests that these quotas block."""
        self._evaluated_index = -1
        for quota in quotas:
            if (key := quota.partition(LIMIT_SEPARATOR)[0]) in self._blocked:
                self._dirty_limits[key] = None

    def has_waiter_in_group(self, group: str) -> bool:
        """Return whether a request that could share or reuse the group's seat is waiting."""
        return group in self._groups

    def reevaluate_all(self) -> None:
        """Re-evaluate every waiting request over the next ticks, in case the policy now allows it.

        Many requests may be unblocked at once, as when a feature's opening hours begin. That
        feature's queue then pauses until the servers know about each other's requests. Otherwise
        each server would serve its local requests first, ignoring the pool-wide order.
        """
        self._waiters_to_evaluate = deque(
            sorted(self._queued_waiters(), key=lambda waiter: waiter.order)
        )
        self._recheck_due_s = self._clock.now() + _RECHECK_S

    def tick(self) -> None:
        """Mark timed-out requests as overdue, and re-evaluate those that may be unblocked."""
        now = self._clock.now()
        state = self._replicated.state
        due = bisect_left(self._by_deadline, (now, self._serial + 1), key=_deadline_sort_key)
        for waiter in self._by_deadline[:due]:
            self.queue(waiter.condition.feature).overdue[waiter] = None
        del self._by_deadline[:due]
        for waiter in list(self._kept):
            if waiter.wait_list and not waiter.history.is_keeping(waiter.entry.age_s(now)):
                self.reevaluate(waiter)
        if now >= self._recheck_due_s and not self._waiters_to_evaluate:
            # Only the first ready request is kept up to date. The others would count as demand for
            # seats, although earlier requests now have the room in their limits.
            self._recheck_due_s = inf
            ready = (each for queue in self.busy.values() for each in queue.ready)
            self._waiters_to_evaluate += (each for each in ready if each.condition.quotas)
        wait_lists = self._lists_to_evaluate
        if not wait_lists and self._evaluated_index != state.index:
            self._evaluated_index = state.index
            self._limits_to_sweep = self._limits_to_sweep or deque(self._blocked)
            self._dirty_limits[""] = None
            wait_lists += (queue.ready for queue in self.busy.values())
        if not self._waiters_to_evaluate and len(wait_lists) < _EVALUATIONS_PER_TICK:
            swept = [
                self._limits_to_sweep.popleft()
                for _ in range(min(_LIMITS_SWEPT_PER_TICK, len(self._limits_to_sweep)))
            ]
            for key in self._dirty_limits | dict.fromkeys(swept):
                wait_lists += self._blocked.get(key, {}).values()
            self._dirty_limits.clear()
        for _ in range(_EVALUATIONS_PER_TICK):
            if self._waiters_to_evaluate:
                self._reevaluate_after_policy_change(self._waiters_to_evaluate.popleft())
            elif not wait_lists:
                return
            elif not wait_lists[0] or self.reevaluate(wait_lists[0][0]):
                wait_lists.popleft()

    def _reevaluate_after_policy_change(self, waiter: Waiter) -> None:
        was_blocked = waiter.condition.blocker is not None
        if waiter.wait_list is None or self.reevaluate(waiter):
            return
        if was_blocked and not waiter.condition.blocker and len(self._replicated.state.servers) > 1:
            self.pause(self.queue(waiter.condition.feature))

    def pause(self, queue: FeatureQueue) -> bool:
        """Stop serving a queue until an earlier request has had time to ask for the free seats.

        This only improves the order: no request depends on it to be served eventually. A queue
        runs for at least as long as it has paused. Return whether it is now paused.
        """
        now = self._clock.now()
        pause_s = min(max(_MIN_PAUSE_S, _PAUSE_COMMITS * self.commit_time_s()), _MAX_PAUSE_S)
        if now >= queue.paused_until_s + pause_s:
            queue.paused_until_s = now + pause_s
        return now < queue.paused_until_s

    def must_pace(self, queue: FeatureQueue) -> bool:
        """Count a grant, and return whether it must wait for the event loop's next iteration.

        A server that granted thousands of seats in one go would miss its lease renewal.
        """
        if len(queue.ready) <= _GRANTS_PER_ITERATION:
            return False
        if not self._grants_this_iteration:
            asyncio.get_running_loop().call_soon(self._serve_paced_queues)
        self._grants_this_iteration += 1
        if self._grants_this_iteration <= _GRANTS_PER_ITERATION:
            return False
        self._paced[queue.feature] = queue
        return True

    def is_paced(self, queue: FeatureQueue) -> bool:
        """Return whether the queue has requests that are about to get unused seats."""
        return queue.feature in self._paced

    def _serve_paced_queues(self) -> None:
        queues = self._paced
        self._paced = {}
        self._grants_this_iteration = 0
        for queue in queues.values():
            self._serve(queue)

    def is_behind_proof_waiter(self, waiter: Waiter) -> bool:
        """Return whether the seats that have just become free may be an earlier request's.

        A request for a license proof is blocked until the claim of the seats' last holder has
        been released, whereas `waiter` may need no claim.
        """
        feature = waiter.condition.feature
        return (
            self._clock.now() >= waiter.began_s + _MIN_PAUSE_S
            and not any(is_code_quota(quota, feature) for quota in waiter.condition.quotas)
            and self.quota_waiters.has_code_waiter_ahead(feature, waiter.order)
        )

    # -- searches for one of several parts or ways --------------------------------------------

    def _start_search(self, queue: FeatureQueue, waiter: Waiter, until_s: float) -> None:
        """Keep the seats and quotas of a request's other parts from later requests."""
        queue.searches[waiter] = until_s
        waiter.placeholders = tuple(
            self._add_placeholder(waiter, part, waiter.order)
            for part in waiter.condition.other_parts
        )

    def _add_placeholder(
        self, waiter: Waiter, condition: WaitCondition, search_order: QueueOrder
    ) -> Waiter:
        order = self.sort_key_for(waiter, condition.priority)
        part = Waiter(waiter.entry, condition=condition, order=order, search_order=search_order)
        if condition.blocker is None:
            queue = self.queue(condition.feature)
            insert_sorted(queue.placeholders, part)
            queue.placeholder_seats += part.count
        self.quota_waiters.add(part)
        return part

    def end_failed_searches(self, queue: FeatureQueue) -> None:
        """Give up what is kept for the requests that the pool has too few seats for."""
        now = self._clock.now()
        for waiter, until_s in list(queue.searches.items()):
            is_open = queue.is_seeking_for(waiter) or queue.is_undecided_for(waiter.order)
            # Between two long polls, a request cannot take the seats that were found for it.
            is_open = is_open or self._held_positions.get(_held_key(waiter)) is waiter
            if now >= until_s or not is_open:
                self._release_kept_seats(queue, waiter)
                self._release_kept_quotas(waiter)

    def is_searching_for(self, waiter: Waiter) -> bool:
        """Return whether it is still unknown if the pool has the seats for one of several ways."""
        return waiter in self.queue(waiter.condition.feature).searches

    def _release_kept_seats(self, queue: FeatureQueue, waiter: Waiter) -> None:
        if queue.searches.pop(waiter, None) is None:
            return
        for part in waiter.placeholders:
            self._release_placeholder_seats(part)

    def _release_kept_quotas(self, waiter: Waiter) -> None:
        for part in waiter.placeholders:
            self._release_quotas(part)
        waiter.placeholders = ()

    def _release_placeholder_seats(self, part: Waiter) -> None:
        if part.condition.blocker is None:
            queue = self.queue(part.condition.feature)
            remove_sorted(queue.placeholders, part)
            queue.placeholder_seats -= part.count
            # Not at once, because the request may be about to take or keep these seats again.
            asyncio.get_running_loop().call_soon(self._serve, queue)

    def _release_quotas(self, waiter: Waiter) -> None:
        self.quota_waiters.remove(waiter)
        self.mark_quotas_changed(waiter.condition.quotas)  # Others may have been queued behind it.

    # -- bookkeeping ------------------------------------------------------------------------

    def _queued_waiters(self) -> list[Waiter]:
        queues = self.busy.values()
        return [
            waiter
            for queue in queues
            for alternatives in queue.waiters.values()
            for waiter in alternatives
            if waiter.wait_list is not None
        ]

    def _is_enqueued(self, waiter: Waiter) -> bool:
        return waiter in waiter.entry.alternatives

    def _move_to_wait_list(self, waiter: Waiter, condition: WaitCondition) -> None:
        """Give a request a new wait condition, and move it to the corresponding wait list."""
        order = self.sort_key_for(waiter, condition.priority)
        old = waiter.condition
        if waiter.wait_list is not None and (condition, order) == (old, waiter.order):
            return
        queue = self.busy[condition.feature] = self.queue(condition.feature)
        search_until_s = (
            queue.searches.get(waiter)
            if waiter.wait_list is queue.ready
            else self._clock.now() + SEARCH_TIMEOUT_S
        )
        self.pause_waiting(waiter)
        if self._is_enqueued(waiter):
            self._remove_from_feature_queue(waiter)
        if old.reason in NON_COMPETING_REASONS:
            if not waiter.is_held_briefly(self._clock.now()):
                waiter.held_until_s = self._clock.now()
        elif old.feature and condition.reason in NON_COMPETING_REASONS:
            waiter.interrupted_s = self._clock.now()
        waiter.condition = condition
        waiter.order = order
        insort(waiter.entry.alternatives, waiter, key=_rank)
        insort(queue.waiters.setdefault(waiter.entry, []), waiter, key=_rank)
        self.quota_waiters.add(waiter)
        if condition.kept:
            self._kept[waiter] = [
                self._add_placeholder(waiter, part, _NOT_SEARCHING) for part in condition.kept
            ]
        for wait_list in self._lists_containing(waiter, queue):
            insert_sorted(wait_list, waiter)
        if condition.blocker is None:
            waiter.wait_list = queue.ready
            queue.wanted += _count_added_demand(queue, waiter)
            queue.not_yet_borrowed_for.add(waiter)
            if search_until_s and (condition.other_parts or waiter.entry.has_alternatives):
                self._start_search(queue, waiter, search_until_s)
        else:
            waiter.wait_list = self._blocked[_blocking_limit_key(condition)][condition.blocker]
        self._start_wait_timeout(waiter)

    def _lists_containing(self, waiter: Waiter, queue: FeatureQueue) -> Iterable[list[Waiter]]:
        """Yield every sorted list that contains the request while it is waiting."""
        condition = waiter.condition
        for group, kind in condition.groups:
            yield self._groups.setdefault(group, {}).setdefault(kind, [])
        if condition.blocker is not None:
            yield self._blocked.setdefault(_blocking_limit_key(condition), {}).setdefault(
                condition.blocker, []
            )
            return
        yield queue.ready
        if condition.may_overtake:
            yield queue.overtaking

    def _remove_from_wait_lists(self, waiter: Waiter) -> None:
        condition = waiter.condition
        queue = self.queue(condition.feature)
        for wait_list in self._lists_containing(waiter, queue):
            remove_sorted(wait_list, waiter)
        for group, kind in condition.groups:
            _drop_if_empty(self._groups, group, kind)
        if condition.blocker is None:
            queue.wanted -= _count_added_demand(queue, waiter)
            queue.not_yet_borrowed_for.discard(waiter)
            self._release_kept_seats(queue, waiter)
        else:
            _drop_if_empty(self._blocked, _blocking_limit_key(condition), condition.blocker)
        waiter.wait_list = None

    def _remove_from_feature_queue(self, waiter: Waiter) -> None:
        entry = waiter.entry
        waiters = self.queue(waiter.condition.feature).waiters
        entry.alternatives.remove(waiter)
        waiters[entry].remove(waiter)
        if not waiters[entry]:
            del waiters[entry]
        self._release_kept_quotas(waiter)
        self._release_quotas(waiter)
        for part in self._kept.pop(waiter, []):
            self._release_placeholder_seats(part)
            self._release_quotas(part)

    def _start_wait_timeout(self, waiter: Waiter) -> None:
        if waiter.timeouts.deadline_s <= self._clock.now():
            self.queue(waiter.condition.feature).overdue[waiter] = None
        else:
            insort(self._by_deadline, waiter, key=_deadline_sort_key)

    def _cancel_wait_timeout(self, waiter: Waiter) -> None:
        overdue = self.queue(waiter.condition.feature).overdue
        if waiter in overdue:
            del overdue[waiter]
        else:
            first = bisect_left(
                self._by_deadline, _deadline_sort_key(waiter), key=_deadline_sort_key
            )
            del self._by_deadline[self._by_deadline.index(waiter, first)]


def _blocking_limit_key(condition: WaitCondition) -> str:
    """Return the key of the limit that blocks a request, or "" if something else blocks it."""
    key, is_limit, _ = (
        condition.quotas[0].partition(LIMIT_SEPARATOR) if condition.quotas else ("", "", "")
    )
    return key if is_limit and not key.startswith(LOCAL_PREFIX) else ""


def _drop_if_empty(
    wait_lists: dict[str, dict[Hashable, list[Waiter]]], key: str, kind: Hashable
) -> None:
    if not wait_lists[key][kind]:
        del wait_lists[key][kind]
    if not wait_lists[key]:
        del wait_lists[key]


def _deadline_sort_key(waiter: Waiter) -> tuple[float, int]:
    return waiter.timeouts.deadline_s, waiter.entry.serial


def _rank(waiter: Waiter) -> int:
    return waiter.rank


def _held_key(waiter: Waiter) -> tuple[str, int]:
    return waiter.entry.id, waiter.rank


def _count_added_demand(queue: FeatureQueue, waiter: Waiter) -> int:
    """Return how many more seats a way needs than the other ready ways of its request."""
    largest = 0
    for other in waiter.entry.alternatives:
        if other is not waiter and other.wait_list is queue.ready:
            largest = max(largest, other.count)
    return max(0, waiter.count - largest)


def _user_key(waiter: Waiter) -> str:
    """Return the key for the per-user queue limit: the user name, or else the client id."""
    return waiter.client.user or waiter.client.id
