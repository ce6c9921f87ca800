"""Lending: giving this server's unused seats to the free pool and to servers that borrow.

Seats are first set aside, which means that this server can no longer grant them. A committed
command then releases them. No seat is therefore ever available on two servers.
"""

import asyncio
from itertools import islice
from math import inf

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import Release, RequestLoan
from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import LendLevel
from licraft.core.seats.borrowing import spare_seats
from licraft.server.context import ServerContext
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.queue_order import FORMER_HOLDER_KEY
from licraft.server.seats.transfer import propose_seat_transfer
from licraft.server.seats.waiters import QueueOrder

_RETRY_DELAY_S = 0.05


class Lender:
    """Decides which of this server's unused seats go to other servers, and releases them."""

    def __init__(self, context: ServerContext, grants: GrantManager) -> None:
        self._context = context
        self._grants = grants
        self._unanswered: set[RequestLoan] = set()
        self._releases: dict[asyncio.Future[CommandOutcome], Release] = {}
        """The proposals whose seats are still counted as set aside."""

    def schedule_lend_response(self, event: RequestLoan) -> None:
        """Schedule a response if the leader is asking this server to lend seats to a peer.

        The response is deferred so that this server can first process its completed seat transfers.
        Otherwise it would use an outdated count of the seats that it can lend.
        """
        if event.giver == self._context.name and event not in self._unanswered:
            self._unanswered.add(event)
            asyncio.get_running_loop().call_soon(self._respond_to_lend_request, event)

    def _respond_to_lend_request(self, event: RequestLoan) -> None:
        seats = self._grants.state.table.features.get(event.feature)
        borrow = seats.pending.get(event.borrower) if seats else None
        if seats is None or borrow is None or borrow.id != event.borrow:
            self._unanswered.discard(event)
        elif self._can_lend_to(borrow) and not self.is_undecided(seats, borrow):
            self._unanswered.discard(event)
            self.lend(seats, borrow, event.level, leader=False)
        else:  # On a busy machine this may be momentary, so answering "none" would be wrong.
            asyncio.get_running_loop().call_later(
                _RETRY_DELAY_S, self._respond_to_lend_request, event
            )

    def is_undecided(self, seats: FeatureSeats, borrow: PendingBorrow) -> bool:
        """Return whether a borrower needs seats that may be free here in a moment."""
        queue = self._grants.queue(seats.feature)
        is_kept = (
            self._grants.wait_queue.is_paced(queue)
            or queue.is_undecided_for(self._order_of(borrow))
            or (queue.set_aside > 0 and self._has_obsolete_set_aside(seats))
        )
        return is_kept and borrow.need > self._seats_available_for(queue, seats, borrow)

    def _has_obsolete_set_aside(self, seats: FeatureSeats) -> bool:
        """Return whether seats are still set aside for a finished release or an ended borrow."""
        open_borrows = {"", *(borrow.id for borrow in seats.pending.values())}
        return any(
            command.feature == seats.feature
            and (future.done() or command.borrow not in open_borrows)
            for future, command in self._releases.items()
        )

    def _order_of(self, borrow: PendingBorrow) -> QueueOrder:
        """Return a borrower's position among the local requests. Server names break ties."""
        return borrow.since, -inf if borrow.server < self._context.name else inf, 0

    def lend(
        self, seats: FeatureSeats, borrow: PendingBorrow, level: LendLevel, *, leader: bool
    ) -> asyncio.Future[CommandOutcome]:
        """Lend seats to a server that has asked to borrow some.

        At `LendLevel.SPARE`, lend only seats that this server can do without, up to the number that
        the borrower would like (`borrow.wanted_seats`). At other levels, lend any unused seats, up
        to the number that its waiting requests need (`borrow.need`). `leader` says whether this
        server is the leader.

        If there is nothing to lend, respond with the final level, `LendLevel.UNUSED`, so that the
        leader does not ask this server again.
        """
        queue = self._grants.queue(seats.feature)
        unused = self._seats_available_for(queue, seats, borrow)
        if level is LendLevel.SPARE:
            count = min(borrow.wanted_seats, unused, self._spare_seats(queue, seats))
        else:
            count = min(borrow.need, unused)
        if not unused and borrow.server != self._context.name:
            level = LendLevel.UNUSED
        return self._propose_release(queue, count, borrow.server, borrow.id, level, leader=leader)

    def release_owed_seats(self, queue: FeatureQueue) -> bool:
        """Release the unused seats that this server owes, and return whether there were any.

        Seats are owed to the free pool if this server's allocation has to shrink, and to other
        servers whose waiting requests are ahead of this server's in the pool-wide queue order.
        """
        self._grants.refresh_allocation(queue)
        if not queue.may_owe or not self._grants.may_grant():
            return False
        seats = self._grants.state.table.features[queue.feature]
        before = queue.set_aside
        unused = self._grants.unused_seats(queue)
        if not seats.excess_seats:  # Some were borrowed for requests that are still waiting.
            unused -= max(queue.received if queue.ready else 0, queue.placeholder_seats)
        if (
            due := min(unused, seats.max_seats_to_release(self._context.name) - queue.set_aside)
        ) > 0:
            self._propose_release(queue, due, "", "", LendLevel.OFFERED, due=True)
        for borrow in sorted(seats.pending.values(), key=lambda b: (b.since, b.server)):
            # While the leader is searching, it will ask this server. Local requests would have
            # taken the seats by then, so if any are waiting, offer seats to an earlier borrow now.
            if not (borrow.exhausted or queue.ready):
                continue
            if count := min(borrow.need, self._seats_available_for(queue, seats, borrow)):
                self._propose_release(queue, count, borrow.server, borrow.id, LendLevel.OFFERED)
        return queue.set_aside > before

    def return_unused_seats(self, features: int | None = None) -> None:
        """Release all unused seats to the free pool when this server stops, drains or leaves.

        If `features` is given, release the seats of at most that many features.
        """
        unused = (
            queue for queue in self._grants.queues.values() if self._grants.unused_seats(queue)
        )
        for queue in islice(unused, features):
            self._propose_release(
                queue, self._grants.unused_seats(queue), "", "", LendLevel.OFFERED
            )

    def return_idle_seats(self, queue: FeatureQueue, count: int) -> None:
        """Release `count` unused seats to the free pool, where no failure can block them."""
        self._propose_release(queue, count, "", "", LendLevel.OFFERED, idle=True)

    def _can_lend_to(self, borrow: PendingBorrow) -> bool:
        """Return whether this server may lend seats and is connected to the borrower."""
        return self._grants.may_grant() and borrow.server in self._context.raft_status().connected

    def _seats_available_for(
        self, queue: FeatureQueue, seats: FeatureSeats, borrow: PendingBorrow
    ) -> int:
        """Return the number of unused seats that this server may lend and the borrower may accept.

        An unreachable borrower gets none, because its clients will fail over and the seats would be
        stranded. A borrower without waiting requests comes after the local ones.
        """
        own = queue.first_queue_key, self._context.name
        goes_first = not queue.ready or (borrow.need and (borrow.since, borrow.server) < own)
        if borrow.server == self._context.name or not goes_first or not self._can_lend_to(borrow):
            return 0
        unused = self._grants.grantable_seats_at(queue, self._order_of(borrow))
        if borrow.since == own[0] == FORMER_HOLDER_KEY and queue.ready[0].count <= unused:
            return 0  # Former holders have no order, so all servers can serve theirs in parallel.
        lendable = seats.count_lendable_to(borrow, self._context.name) - queue.set_aside
        return max(0, min(unused, lendable, seats.count_room_for(borrow)))

    def _spare_seats(self, queue: FeatureQueue, seats: FeatureSeats) -> int:
        """Return the number of seats that this server can lend without having to borrow itself."""
        if self._context.now() < queue.received_s + self._grants.state.lease_s:
            return 0  # It has just borrowed, and lending now would bounce seats back and forth.
        in_use = self._grants.ledger.in_use.get(queue.feature, 0) + queue.set_aside
        allocation = self._grants.allocation(queue.feature)
        return spare_seats(in_use, allocation, self._grants.borrowing_threshold(seats))

    def _propose_release(
        self,
        queue: FeatureQueue,
        count: int,
        destination: str,
        borrow: str,
        level: LendLevel,
        *,
        leader: bool = False,
        due: bool = False,
        idle: bool = False,
    ) -> asyncio.Future[CommandOutcome]:
        """Stop granting some seats, and propose moving them to the server `destination`.

        If `destination` is empty, the seats move to the free pool.
        """
        queue.set_aside += count
        command = Release(
            queue.feature,
            self._context.name,
            count,
            destination,
            borrow,
            level,
            leader,
            due,
            self._grants.seat_shortfall(queue),
            queue.first_queue_key,
            idle,
        )
        grants = self._grants
        incarnation = self._grants.incarnation
        # The callback needs no outcome: it runs only once this server has applied the `Release`, or
        # the command can no longer take effect. Either way, the allocation here is up to date. A
        # crash forgets `set_aside`, but `core.apply` ignores entries from before a restart.
        release = propose_seat_transfer(
            self._context.proposer,
            command,
            lambda _: grants.end_set_aside(queue, count, incarnation),
        )
        self._releases[release] = command
        release.add_done_callback(self._releases.pop)
        return release
