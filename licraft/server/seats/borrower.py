"""Gets seats from other servers when this one has too few.

A server borrows when requests wait for seats, and when more of its allocation is in use than its
borrowing threshold allows. It borrows ahead: as many more as have come into use in the last
seconds, so that ten thousand checkouts need a few borrows. It commits a `Borrow`. The free pool and
servers that are down give at once; for the rest the leader asks the other servers, whose side is in
`lender`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from itertools import islice
from math import inf

from licraft.core.borrowing import shortage
from licraft.core.commands import Borrow, EndBorrow, Reason
from licraft.core.events import AllocationsChanged, BorrowEnded, BorrowOpened, SeatsBorrowed
from licraft.core.license import CodeStatus
from licraft.core.outcomes import Effect, Outcome
from licraft.core.table import FeatureSeats, PendingBorrow
from licraft.server.log.here import Here
from licraft.server.seats.feature_queue import FeatureQueue, OwnBorrow
from licraft.server.seats.grants import Grants
from licraft.server.seats.waiters import Waiter

_SEARCH_PAUSE_S = 0.05
_REPORTS = 3
_QUEUES_AT_ONCE = 200


class Borrower:
    """Borrows for one server: for each feature one borrow at a time."""

    def __init__(self, here: Here, grants: Grants) -> None:
        self._here = here
        self._grants = grants
        self._borrows = 0
        self._next_queue = 0
        # The seats in use as the last renewals of the lease have reported them, the oldest first.
        self._reports: deque[dict[str, int]] = deque(maxlen=_REPORTS)

    def consider(self, queue: FeatureQueue, reason: Reason = Reason.REQUEST) -> None:
        """Borrow if requests wait or too much is in use; to be called after each request."""
        grants = self._grants
        grants.follow(queue)
        in_use = grants.record.in_use.get(queue.feature, 0)
        enough = not queue.ready and in_use <= queue.enough_for
        if (enough and queue.borrow is None) or queue.searching or not grants.may_grant():
            return
        seats = grants.state.table.features.get(queue.feature)
        if seats is None:
            return
        if queue.borrow is not None and not queue.ready:
            self._withdraw(queue, queue.borrow)
        if not enough:
            self._borrow(queue, seats, reason)

    def tick(self) -> None:
        """Note the use that the last renewal of the lease has reported, and see to the queues."""
        me = self._grants.state.servers.get(self._here.name)
        if me is not None and not (self._reports and self._reports[-1] is me.in_use):
            self._reports.append(me.in_use)
        for queue in self._next_queues():
            self._see_to(queue)

    def _next_queues(self) -> list[FeatureQueue]:
        """The queues of all features; of thousands those with requests, and the others in turn."""
        queues = self._grants.queues
        if len(queues) <= _QUEUES_AT_ONCE:
            return list(queues.values())
        begin = self._next_queue if self._next_queue < len(queues) else 0
        self._next_queue = end = begin + _QUEUES_AT_ONCE
        return self._grants.waiting.busy_queues() + list(islice(queues.values(), begin, end))

    def _see_to(self, queue: FeatureQueue) -> None:
        """Deny the requests whose time is over, and see to the others."""
        if queue.overdue:

            def limit_s(waiter: Waiter) -> float:
                is_sought = queue.searching or waiter in queue.unasked
                return waiter.timeouts.search_s if is_sought else waiter.timeouts.deadline_s

            self._grants.waiting.deny_overdue(queue, limit_s)
        self._grants.serve(queue)
        if queue.ready or queue.borrow:
            self.consider(queue, queue.reason)

    def borrowed(self, event: SeatsBorrowed) -> None:
        """Note the seats that a borrow of this server got, before they are granted."""
        if event.server != self._here.name:
            return
        queue = self._grants.queue(event.feature)
        queue.borrowed[event.source] += event.count
        queue.received += event.count
        queue.received_s = self._here.now()

    def changed(self, event: AllocationsChanged | BorrowOpened) -> None:
        """Serve the queue of a feature whose seats have moved, or lack elsewhere."""
        self._grants.serve(self._grants.queue(event.feature))

    def ended(self, event: BorrowEnded) -> None:
        """Go on after a borrow ended, or found no more seats."""
        queue = self._grants.queue(event.feature)
        if event.server != self._here.name:
            self._grants.serve(queue)
        elif queue.borrow is not None and event.borrow == queue.borrow.id:
            self._searched(queue, queue.borrow, exhausted=event.exhausted)

    def restored(self) -> None:
        """Find out how this server's borrows stand in a snapshot, which tells no events."""
        for queue in self._grants.queues.values():
            self._look_up(queue)

    def _look_up(self, queue: FeatureQueue) -> None:
        borrow = queue.borrow
        if borrow is None or not borrow.committed:
            return
        pending = self._pending(queue, borrow)
        if pending is None or (pending.exhausted and borrow.searching):
            self._searched(queue, borrow, exhausted=pending is not None)

    def _borrow(self, queue: FeatureQueue, seats: FeatureSeats, reason: Reason) -> None:
        """Commit a `Borrow`, if there are seats elsewhere and it is time for another one.

        For requests that go on waiting it is made even if there are none: so all servers know that
        they wait, and serve nobody before them.
        """
        now = self._here.now()
        allocation, room = seats.allocations.get(self._here.name, 0), seats.room(self._here.name)
        elsewhere = min(seats.deployed - seats.commuters - allocation, room)
        alone = elsewhere <= 0 and len(self._grants.state.servers) == 1
        cannot = seats.status is not CodeStatus.VALID or seats.over or room <= 0 or alone
        if cannot or elsewhere <= 0:
            self._grants.waiting.deny_overdue(queue, lambda waiter: waiter.timeouts.deadline_s)
        if cannot:
            queue.unasked.clear()
            return
        if queue.borrow is not None and not queue.unasked:
            return
        need = min(room, self._grants.lacking(queue))
        if now < (queue.requests_after_s if need else queue.threshold_after_s):
            return
        in_use = self._grants.record.in_use.get(queue.feature, 0)
        before = self._reports[0].get(queue.feature, 0) if self._reports else in_use
        expected = in_use + queue.wanted + max(0, in_use - before)
        short = shortage(expected, allocation, self._grants.threshold(seats))
        want = max(need, min(short, elsewhere))
        if want <= 0:
            return
        queue.unasked.clear()
        self._borrows += 1
        id = f"{self._here.name}:{self._grants.incarnation}:{self._borrows}"
        queue.borrow = OwnBorrow(id, for_requests=need > 0)
        self._grants.waiting.busy[queue.feature] = queue
        command = Borrow(
            id,
            queue.feature,
            self._here.name,
            want,
            need,
            reason,
            queue.turn,
            hold=any(waiter.timeouts.deadline_s > now for waiter in queue.ready),
        )
        future = self._here.proposer.submit(command)
        future.add_done_callback(partial(self._committed, queue, queue.borrow))

    def _committed(
        self, queue: FeatureQueue, borrow: OwnBorrow, future: asyncio.Future[Outcome]
    ) -> None:
        """Go on once the fate of a `Borrow` is known."""
        if queue.borrow is not borrow or not borrow.searching or future.cancelled():
            return
        if future.exception() is not None or future.result().effect is not Effect.DONE:
            self._searched(queue, borrow, exhausted=True)
            return
        borrow.committed = True
        self._look_up(queue)  # It may have been committed, and ended, within a snapshot.

    def _searched(self, queue: FeatureQueue, borrow: OwnBorrow, *, exhausted: bool) -> None:
        """Serve the queue after a search; if it is `exhausted`, no server has more to give."""
        now = self._here.now()
        borrow.searching = False
        if self._pending(queue, borrow) is None:
            queue.borrow = None
        self._grants.serve(queue)
        if exhausted:
            # For the threshold the others were asked only for spare seats: a request that comes
            # now may be served by a search for all their unused ones, which need not wait.
            queue.threshold_after_s = now + self._grants.state.lease_s
            if borrow.for_requests:
                queue.requests_after_s = now + _SEARCH_PAUSE_S
            self._deny_impatient(queue)
        if queue.ready or queue.borrow:
            self.consider(queue, queue.reason)

    def _deny_impatient(self, queue: FeatureQueue) -> None:
        """Deny the requests that do not wait for seats to come back."""

        def limit_s(waiter: Waiter) -> float:
            return inf if waiter in queue.unasked else waiter.timeouts.deadline_s

        self._grants.waiting.deny_overdue(queue, limit_s)

    def _withdraw(self, queue: FeatureQueue, borrow: OwnBorrow) -> None:
        """Cancel the open borrow: no request needs it."""
        queue.borrow = None
        self._here.proposer.submit(
            EndBorrow(queue.feature, self._here.name, borrow.id, exhausted=False)
        )

    def _pending(self, queue: FeatureQueue, borrow: OwnBorrow) -> PendingBorrow | None:
        """A borrow of this server as the replicated state has it; None if it is over."""
        seats = self._grants.state.table.features.get(queue.feature)
        pending = seats.pending.get(self._here.name) if seats else None
        return pending if pending is not None and pending.id == borrow.id else None
