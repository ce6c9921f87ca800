"""Borrowing: getting seats from other servers when this server has too few.

A server borrows when requests are waiting for seats, or when its usage exceeds its borrowing
threshold. It anticipates demand by adding the growth in usage over the last few seconds, so that
ten thousand checkouts need only a few borrows.

The server commits a `Borrow` command. Seats in the free pool, and reclaimed seats of servers that
are down, need no lender. For the rest, the leader asks the other servers (see `lender`).
"""

import asyncio
from collections import deque
from functools import partial
from itertools import islice
from math import inf

from licraft.core.command_outcomes import CommandEffect, CommandOutcome
from licraft.core.licenses.license import CodeStatus
from licraft.core.log.commands import Borrow, EndBorrow
from licraft.core.log.events import AllocationsChanged, BorrowEnded, BorrowOpened, SeatsBorrowed
from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.borrowing import allocation_shortfall
from licraft.server.context import ServerContext
from licraft.server.seats.feature_queue import FeatureQueue, LocalBorrow
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.waiters import Waiter

_SEARCH_PAUSE_S = 0.05
_USAGE_HISTORY_LENGTH = 3
_QUEUES_PER_TICK = 200
_QUEUES_PER_IDLE_TICK = 10
"""An idle server has no requests to serve, and whatever makes it owe seats ends its idleness."""


class Borrower:
    """Borrows seats from other servers, with at most one request per feature at a time."""

    def __init__(self, context: ServerContext, grants: GrantManager) -> None:
        self._context = context
        self._grants = grants
        self._borrow_counter = 0
        self._next_queue = 0
        # The seats in use as reported with the last few lease renewals, oldest first.
        self._usage_history: deque[dict[str, int]] = deque(maxlen=_USAGE_HISTORY_LENGTH)

    def borrow_if_needed(
        self, queue: FeatureQueue, reason: BorrowReason = BorrowReason.REQUEST
    ) -> None:
        """Borrow seats from other servers if requests are waiting or few seats are left.

        "Few" means that usage exceeds this server's borrowing threshold. Call this after each
        checkout request.
        """
        grants = self._grants
        grants.refresh_allocation(queue)
        in_use = grants.ledger.in_use.get(queue.feature, 0)
        enough = not queue.ready and in_use <= queue.threshold_seats
        if (
            (enough and queue.borrow is None)
            or queue.is_searching_for_seats
            or not grants.may_grant()
        ):
            return
        seats = grants.state.table.features.get(queue.feature)
        if seats is None:
            return
        if queue.borrow is not None and not self._is_still_needed(queue, queue.borrow, seats):
            self._cancel_borrow(queue, queue.borrow)
        if not enough:
            self._propose_borrow(queue, seats, reason)

    def _is_still_needed(
        self, queue: FeatureQueue, borrow: LocalBorrow, seats: FeatureSeats
    ) -> bool:
        pending = self._find_pending_borrow(queue, borrow)
        if pending is not None and pending.ignores_limits:
            return self._count_former_holders_need(queue, seats) > 0
        return bool(queue.ready)

    def tick(self, *, is_idle: bool = False) -> None:
        """Record the usage reported with the last lease renewal, and process the feature queues."""
        me = self._grants.state.servers.get(self._context.name)
        if me is not None and not (self._usage_history and self._usage_history[-1] is me.in_use):
            self._usage_history.append(me.in_use)
        batch_size = _QUEUES_PER_IDLE_TICK if is_idle else _QUEUES_PER_TICK
        for queue in self._select_queues_to_process(batch_size):
            self._process_queue(queue)

    def _select_queues_to_process(self, batch_size: int) -> list[FeatureQueue]:
        """Return the feature queues to process in this tick.

        If there are many features, return only the queues with waiting requests or a borrow in
        progress, plus a batch of the others in round-robin order.
        """
        queues = self._grants.queues
        if len(queues) <= batch_size:
            return list(queues.values())
        begin = self._next_queue if self._next_queue < len(queues) else 0
        self._next_queue = end = begin + batch_size
        return self._grants.wait_queue.busy_queues() + list(islice(queues.values(), begin, end))

    def _process_queue(self, queue: FeatureQueue) -> None:
        """Deny the queue's timed-out requests, serve the others, and borrow if necessary."""
        if queue.overdue:

            def limit_s(waiter: Waiter) -> float:
                is_sought = queue.is_seeking_for(waiter)
                return waiter.timeouts.search_s if is_sought else waiter.timeouts.deadline_s

            self._grants.wait_queue.deny_overdue(queue, limit_s)
        self._grants.serve_queue(queue)
        if queue.ready or queue.borrow:
            self.borrow_if_needed(queue, queue.borrow_reason)
        if queue.searches:
            self._grants.wait_queue.end_failed_searches(queue)

    def on_seats_borrowed(self, event: SeatsBorrowed) -> None:
        """Record seats that a server has just borrowed, before they are granted to clients."""
        queue = self._grants.queue(event.feature)
        if event.server != self._context.name:
            if event.has_surplus and queue.borrow is not None:
                queue.borrow.may_miss_seats = True
            return
        queue.borrowed[event.source] += event.count
        queue.received += event.count
        queue.received_s = self._context.now()

    def on_allocations_changed(self, event: AllocationsChanged | BorrowOpened) -> None:
        """Serve a feature's waiting requests after seats moved or a server asked to borrow."""
        self._grants.serve_queue(self._grants.queue(event.feature))

    def on_borrow_ended(self, event: BorrowEnded) -> None:
        """Resume serving a feature's queue after a borrow has ended or found no more seats."""
        queue = self._grants.queue(event.feature)
        if event.server != self._context.name:
            self._grants.serve_queue(queue)
        elif queue.borrow is not None and event.borrow == queue.borrow.id:
            self._finish_seat_search(queue, queue.borrow, exhausted=event.exhausted)

    def on_snapshot_restored(self) -> None:
        """Resynchronize this server's borrows after a snapshot load, which produces no events."""
        for queue in self._grants.queues.values():
            self._sync_borrow_with_state(queue)

    def _sync_borrow_with_state(self, queue: FeatureQueue) -> None:
        borrow = queue.borrow
        if borrow is None or not borrow.committed:
            return
        pending = self._find_pending_borrow(queue, borrow)
        if pending is None or (pending.exhausted and borrow.searching):
            self._finish_seat_search(queue, borrow, exhausted=pending is not None)

    def _propose_borrow(
        self, queue: FeatureQueue, seats: FeatureSeats, reason: BorrowReason
    ) -> None:
        """Propose borrowing seats, if other servers have some and the retry backoff has passed.

        If requests here will keep waiting, propose it even when no seats are available. The
        `Borrow` command tells the other servers about those requests, so that they do not serve
        later arrivals first.
        """
        now = self._context.now()
        allocation = seats.allocations.get(self._context.name, 0)
        headroom = seats.borrowable_seats(self._context.name)
        former_need = self._count_former_holders_need(queue, seats)
        headroom = former_need or headroom
        elsewhere = min(seats.deployed - seats.pool_held - allocation, headroom)
        alone = elsewhere <= 0 and len(self._grants.state.servers) == 1
        cannot = (
            seats.status is not CodeStatus.VALID or seats.excess_seats or headroom <= 0 or alone
        )
        # Seats that are set aside here may be about to become another server's unused seats.
        if cannot or (elsewhere <= 0 and not queue.set_aside):
            self._grants.wait_queue.deny_overdue(queue, lambda waiter: waiter.timeouts.deadline_s)
        if cannot:
            queue.not_yet_borrowed_for.clear()
            return
        # A request may have moved to the front while no borrow was possible.
        has_moved_up = queue.borrow is not None and queue.first_queue_key < queue.borrow.queue_key
        if queue.borrow is not None and not (queue.not_yet_borrowed_for or has_moved_up):
            return
        need = min(headroom, self._grants.seat_shortfall(queue))
        if now < (queue.request_backoff_until_s if need else queue.threshold_backoff_until_s):
            return
        in_use = self._grants.ledger.in_use.get(queue.feature, 0)
        before = self._usage_history[0].get(queue.feature, 0) if self._usage_history else in_use
        expected = in_use + queue.wanted + max(0, in_use - before)
        expected += self._grants.unconfirmed.get(queue.feature, 0)
        short = allocation_shortfall(expected, allocation, self._grants.borrowing_threshold(seats))
        want = max(need, min(short, elsewhere))
        if want <= 0:
            return
        queue.not_yet_borrowed_for.clear()
        self._borrow_counter += 1
        id = f"{self._context.name}:{self._grants.incarnation}:{self._borrow_counter}"
        queue.borrow = LocalBorrow(id, for_requests=need > 0, queue_key=queue.first_queue_key)
        self._grants.wait_queue.busy[queue.feature] = queue
        command = Borrow(
            id,
            queue.feature,
            self._context.name,
            want,
            need,
            reason,
            queue.first_queue_key,
            hold=any(waiter.timeouts.deadline_s > now for waiter in queue.ready),
            ignores_limits=former_need > 0,
        )
        future = self._context.proposer.submit(command)
        future.add_done_callback(partial(self._on_borrow_committed, queue, queue.borrow))

    def _count_former_holders_need(self, queue: FeatureQueue, seats: FeatureSeats) -> int:
        """Return the seats to borrow for former holders, if limits might keep those from them.

        A former holder is a client whose seats expired during an outage (see `FormerHolders`). It
        may return to another server than the one that has its seats, so caps and floors must not
        keep the two apart. Those limits only decide where seats are, never how many exist.
        """
        if not seats.limits:
            return 0
        return sum(waiter.count for waiter in queue.ready if waiter.entry.former_checkout)

    def _on_borrow_committed(
        self,
        queue: FeatureQueue,
        borrow: LocalBorrow,
        pending_outcome: asyncio.Future[CommandOutcome],
    ) -> None:
        """Handle the outcome of a proposed `Borrow` command."""
        if queue.borrow is not borrow or not borrow.searching or pending_outcome.cancelled():
            return
        if (
            pending_outcome.exception() is not None
            or pending_outcome.result().effect is not CommandEffect.DONE
        ):
            self._finish_seat_search(queue, borrow, exhausted=True)
            return
        borrow.committed = True
        self._sync_borrow_with_state(
            queue
        )  # A snapshot may have covered both its start and its end.

    def _finish_seat_search(
        self, queue: FeatureQueue, borrow: LocalBorrow, *, exhausted: bool
    ) -> None:
        """Serve waiting requests once the leader has asked other servers to lend seats.

        `exhausted` means that no server has more seats to lend.
        """
        now = self._context.now()
        borrow.searching = False
        if self._find_pending_borrow(queue, borrow) is None:
            queue.borrow = None
        self._grants.serve_queue(queue)
        # A peer that had already answered "none" may have received spare seats since, so search
        # again before denying. The second search can miss seats too, but that costs only a denial,
        # whereas unlimited repeats could delay the response for as long as seats keep moving.
        missed_seats = exhausted and borrow.may_miss_seats and bool(queue.ready)
        queue.is_search_repeated = missed_seats and not queue.is_search_repeated
        if queue.is_search_repeated:
            queue.not_yet_borrowed_for.update(queue.ready)
        elif exhausted:
            # A threshold borrow asks only for spare seats. A borrow for a new request asks for all
            # unused seats and may still succeed, so it need not back off.
            queue.threshold_backoff_until_s = now + self._grants.state.lease_s
            if borrow.for_requests:
                queue.request_backoff_until_s = now + _SEARCH_PAUSE_S
            self._deny_after_failed_borrow(queue)
            self._grants.wait_queue.end_failed_searches(queue)
        if queue.ready or queue.borrow:
            self.borrow_if_needed(queue, queue.borrow_reason)

    def _deny_after_failed_borrow(self, queue: FeatureQueue) -> None:
        """Deny the timed-out requests for which this server has already tried to borrow seats."""

        def limit_s(waiter: Waiter) -> float:
            return inf if waiter in queue.not_yet_borrowed_for else waiter.timeouts.deadline_s

        self._grants.wait_queue.deny_overdue(queue, limit_s)

    def _cancel_borrow(self, queue: FeatureQueue, borrow: LocalBorrow) -> None:
        """Cancel an open borrow that no request needs any longer."""
        queue.borrow = None
        self._context.proposer.submit(
            EndBorrow(queue.feature, self._context.name, borrow.id, exhausted=False)
        )

    def _find_pending_borrow(
        self, queue: FeatureQueue, borrow: LocalBorrow
    ) -> PendingBorrow | None:
        """Return this server's open request to borrow seats, or None if it has ended.

        The request is looked up in the replicated state.
        """
        seats = self._grants.state.table.features.get(queue.feature)
        pending = seats.pending.get(self._context.name) if seats else None
        return pending if pending is not None and pending.id == borrow.id else None
