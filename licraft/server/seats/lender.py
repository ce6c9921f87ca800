"""Gives this server's unused seats to the free pool and to servers that borrow.

Seats are set aside first, so that they are not granted here, and then released by a committed
command: no seat is in two places.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import islice

from licraft.core.borrowing import spare_seats
from licraft.core.commands import Level, Release, Solicit
from licraft.core.outcomes import Effect, Outcome
from licraft.core.table import FeatureSeats, PendingBorrow
from licraft.server.log.here import Here
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.grants import Grants
from licraft.server.seats.transfer import commit

_AGAIN_S = 0.05


class Lender:
    """Decides which of one server's unused seats go to other servers, and releases them."""

    def __init__(self, here: Here, grants: Grants) -> None:
        self._here = here
        self._grants = grants
        self._unanswered: set[Solicit] = set()

    def answer(self, event: Solicit) -> None:
        """Answer the leader, if it asks this server for seats for a borrow.

        It does so once `_released` has heard of the entries before: seats that have moved by them
        are not set aside any more.
        """
        if event.giver == self._here.name and event not in self._unanswered:
            self._unanswered.add(event)
            asyncio.get_running_loop().call_soon(self._answer, event)

    def _answer(self, event: Solicit) -> None:
        seats = self._grants.state.table.features.get(event.feature)
        borrow = seats.pending.get(event.borrower) if seats else None
        if seats is None or borrow is None or borrow.id != event.borrow:
            self._unanswered.discard(event)
        elif self._may_give_to(borrow):
            self._unanswered.discard(event)
            self.give(seats, borrow, event.level, leader=False)
        else:  # On a busy machine that may be over in a moment: to say "none" would be wrong.
            asyncio.get_running_loop().call_later(_AGAIN_S, self._answer, event)

    def give(
        self, seats: FeatureSeats, borrow: PendingBorrow, level: Level, *, leader: bool
    ) -> asyncio.Future[Outcome]:
        """Release seats to a borrow: spare ones for all it wants, unused ones for its need.

        Without any unused seat this answers for the last level, so that the leader does not ask
        this server again. `leader` says that this server leads.
        """
        queue = self._grants.queue(seats.feature)
        unused = self._available(queue, seats, borrow)
        if level is Level.SPARE:
            count = min(borrow.want, unused, self._spare(queue, seats))
        else:
            count = min(borrow.need, unused)
        if not unused and borrow.server != self._here.name:
            level = Level.UNUSED
        return self._release(queue, count, borrow.server, borrow.id, level, leader=leader)

    def pass_on(self, queue: FeatureQueue) -> bool:
        """Release the unused seats that are due elsewhere; returns whether there were any.

        They are due to the free pool if this server has to give seats up, and to other servers
        whose requests come before those of this queue in the order of the pool.
        """
        self._grants.follow(queue)
        if not queue.may_owe or not self._grants.may_grant():
            return False
        seats = self._grants.state.table.features[queue.feature]
        before = queue.set_aside
        unused = self._grants.unused(queue)
        if queue.ready and not seats.over:
            unused -= queue.received  # They were borrowed for requests that still wait.
        if (due := min(unused, seats.due(self._here.name) - queue.set_aside)) > 0:
            self._release(queue, due, "", "", Level.OFFERED, due=True)
        for borrow in sorted(seats.pending.values(), key=lambda b: (b.since, b.server)):
            if not (borrow.exhausted or queue.ready):
                continue  # The leader still searches the pool for it, and will ask this server.
            if count := min(borrow.need, self._available(queue, seats, borrow)):
                self._release(queue, count, borrow.server, borrow.id, Level.OFFERED)
        return queue.set_aside > before

    def return_unused(self, features: int | None = None) -> None:
        """Put every unused seat into the free pool: this server stops, drains or leaves.

        Return at most those of some `features`, if a number is given.
        """
        unused = (queue for queue in self._grants.queues.values() if self._grants.unused(queue))
        for queue in islice(unused, features):
            self._release(queue, self._grants.unused(queue), "", "", Level.OFFERED)

    def _may_give_to(self, borrow: PendingBorrow) -> bool:
        """Whether this server holds its lease, and hears the borrower."""
        return self._grants.may_grant() and borrow.server in self._here.status().connected

    def _available(self, queue: FeatureQueue, seats: FeatureSeats, borrow: PendingBorrow) -> int:
        """The unused seats that this server may give to a borrow, and the borrower may get.

        A borrower that is lost gets none: its clients ask elsewhere, and the seats would be stuck.
        """
        own = queue.turn, self._here.name
        goes_first = not queue.ready or (borrow.since, borrow.server) < own
        if borrow.server == self._here.name or not goes_first or not self._may_give_to(borrow):
            return 0
        pinned = queue.pinned_turn(self._here.now()) if borrow.hold else None
        if pinned is not None and (pinned, self._here.name) < (borrow.since, borrow.server):
            return 0
        lendable = seats.lendable(self._here.name) - queue.set_aside
        return max(0, min(self._grants.grantable(queue), lendable, seats.room(borrow.server)))

    def _spare(self, queue: FeatureQueue, seats: FeatureSeats) -> int:
        """The seats that this server can give away without having to borrow itself."""
        if self._here.now() < queue.received_s + self._grants.state.lease_s:
            return 0  # It has just borrowed: seats would go to and fro.
        in_use = self._grants.record.in_use.get(queue.feature, 0) + queue.set_aside
        allocation = self._grants.allocation(queue.feature)
        return spare_seats(in_use, allocation, self._grants.threshold(seats))

    def _release(
        self,
        queue: FeatureQueue,
        count: int,
        to: str,
        borrow: str,
        level: Level,
        *,
        leader: bool = False,
        due: bool = False,
    ) -> asyncio.Future[Outcome]:
        """Set seats aside and propose to move them; an empty `to` is the free pool."""
        queue.set_aside += count
        command = Release(
            queue.feature,
            self._here.name,
            count,
            to,
            borrow,
            level,
            leader,
            due,
            self._grants.lacking(queue),
            queue.turn,
        )
        released = partial(self._released, queue, count, self._grants.incarnation)
        return commit(self._here.proposer, command, released)

    def _released(
        self, queue: FeatureQueue, count: int, incarnation: int, effect: Effect | None
    ) -> None:
        """Count seats as set aside no more: they have moved, or can be granted here again.

        A later start has forgotten the seats that the earlier one set aside.
        """
        if incarnation == self._grants.incarnation:
            queue.set_aside = max(0, queue.set_aside - count)
            self._grants.serve(queue)
