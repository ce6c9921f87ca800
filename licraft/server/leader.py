"""The duties that only the pool's leader performs.

The leader marks unresponsive servers as down and reclaims their seats, finds servers that can lend
seats to those that need more, completes server joins and removals, and hands leadership back to a
server with higher priority. It decides based on the replicated state, so a new leader continues
where the previous one stopped. Its commands are idempotent, except for the `Release` of its own
seats, which is applied at most once. The timeouts for failures are measured on the leader's own
monotonic clock, and start no earlier than when it became the leader.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Iterator
from functools import partial

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.leases import mark_down_time, previous_ttl_end_time, reclaim_time
from licraft.core.log.commands import (
    BindServer,
    Command,
    DropServer,
    EndBooking,
    EndBorrow,
    EndOfflineCheckout,
    FenceCheckout,
    ForgetMoves,
    ForgetTtl,
    MembershipCommand,
    PromoteServer,
    Reclaim,
    RenewLease,
    RequestLoan,
    ServerDown,
    SetLeaderPriority,
)
from licraft.core.log.events import AppliedEntry, CheckoutMoved, ServerCameUp
from licraft.core.pool.state import ServerState, ServerStatus
from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import LendLevel
from licraft.core.seats.borrowing import next_lender, spare_seats
from licraft.core.seats.pool_held_seats import HoldEndReason, HoldPurpose
from licraft.errors import NotExecuted, OutcomeUnknown
from licraft.replication.engine import EngineStatus
from licraft.replication.member_id import MemberId
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.seats.lender import Lender
from licraft.util.memoization import memoize_by

log = logging.getLogger(__name__)

HANDBACK_S = 10.0
_TRANSFERS = 3
_TRANSFER_S = 1.0
_LENDER_TIMEOUT_S = 0.4
_ASK_AGAIN_S = 1.0
_FORGET_EACH_S = 1.0
_EXPIRY_CHECK_INTERVAL_S = 5.0
_EXPIRIES_PER_ENTRY = 500
"""The maximum number of bookings and offline checkouts that one log entry ends."""
_MOVES = 10_000
_CHANGE_S = 1.0
_PAUSE_S = 0.1
_TRANSFER_TASK = "transfer leadership"
_MEMBERSHIP_TASK = "change members"


class LeaderDuties:
    """The background work of the pool's leader, such as detecting failed servers.

    On a follower, it only records the times of events such as lease renewals.
    """

    def __init__(self, context: ServerContext, lease: ServerLease, lender: Lender) -> None:
        self._context = context
        self._lease = lease
        self._lender = lender
        # Since when each higher-priority server has been fit to lead.
        self._fit_to_lead_since: dict[str, float] = {}
        self._term = 0
        self._since_s = 0.0
        # When each server last renewed its lease, and when and at which log index it went down.
        self._renewed: dict[str, float] = {}
        self._down: dict[str, tuple[int, float]] = {}
        # The log index and time of each checkout move. Moves up to `_forgotten_index` can be
        # forgotten. Moves from before this server became the leader are timed from that moment.
        self._moved: deque[tuple[int, float]] = deque(maxlen=_MOVES)
        self._inherited_index = self._forgotten_index = 0
        self._move_cleanup_timer = IntervalTimer(_FORGET_EACH_S, 0.0)
        self._expiry_timer = IntervalTimer(_EXPIRY_CHECK_INTERVAL_S, 0.0)
        # The log index of the last `ttl` change, and when this server first saw it as the leader.
        self._ttl_changed = 0, 0.0
        # The commits in progress, and when each server was asked to lend seats for a borrow.
        self._in_flight: set[object] = set()
        self.has_open_borrows = memoize_by(
            self._scan_for_open_borrows, key=lambda: context.state.index
        )
        self._solicited_at: dict[tuple[str, str, LendLevel], float] = {}

    def record_event_times(self, applied: AppliedEntry) -> None:
        """Record when this server saw lease renewals, server status changes and checkout moves.

        Call this for each applied Raft log entry. The leader measures its timeouts from these
        times, which are on this server's monotonic clock.
        """
        now = self._context.now()
        for event in applied.events:
            match event:
                case RenewLease(server=server):
                    self._renewed[server] = now
                case ServerCameUp(server=server):
                    self._renewed[server] = now
                    self._down.pop(server, None)
                    self._fit_to_lead_since.pop(server, None)
                case ServerDown(server=server):
                    self._down[server] = (applied.index, now)
                case SetLeaderPriority():
                    self._fit_to_lead_since.clear()
                case CheckoutMoved(has_moved=True) | FenceCheckout():
                    self._moved.append((applied.index, now))
                case _:
                    pass

    def resume_borrows(self, applied: AppliedEntry) -> None:
        """Resume finding seats for servers that want to borrow, after a Raft log entry."""
        if (applied.events or applied.serial) and self._lease.may_grant():
            self.find_lenders_for_borrows()

    def tick(self, status: EngineStatus) -> None:
        """Perform the leader's periodic duties if this server is the leader."""
        if not status.leads:
            self._term = 0
            return
        if status.term != self._term:
            self._term = status.term
            self._since_s = self._context.now()
            self._inherited_index = self._context.state.index
            self._solicited_at.clear()
            self._in_flight.clear()
            self._fit_to_lead_since.clear()
        self._detect_failed_servers()
        self._prune_checkout_move_records()
        self._expire_previous_ttl()
        self._end_expired_bookings_and_offline_checkouts()
        self._start_next_membership_change(status)
        if self._lease.may_grant():
            self.find_lenders_for_borrows(status)
        if self._context.config.leader_handback:
            self._transfer_to_preferred_leader(status)

    def seconds_until_next_duty(self) -> float:
        """Return the seconds until the leader next has work to do, if nothing else happens."""
        if not self._term:
            return math.inf
        in_flux = any(
            not server.is_voter or server.moved_checkouts
            for server in self._context.state.servers.values()
        )
        if in_flux or self._fit_to_lead_since or self._in_flight or self._solicited_at:
            return 0.0
        return (
            min((due_s for due_s, _ in self._failure_deadlines()), default=math.inf)
            - self._context.now()
        )

    def close(self) -> None:
        """Cancel any leadership transfer or membership change that is in progress."""
        self._context.tasks.cancel(_TRANSFER_TASK)
        self._context.tasks.cancel(_MEMBERSHIP_TASK)

    # -- leadership ------------------------------------------------------------------------

    def transfer_leadership(self, server: str) -> None:
        """Start transferring leadership to `server`, if this server is the leader."""
        context = self._context
        if (
            server != context.name
            and context.raft_status().leads
            and not context.tasks.is_running(_TRANSFER_TASK)
        ):
            context.tasks.start(self._run_leadership_transfer(server), _TRANSFER_TASK)

    async def _run_leadership_transfer(self, server: str) -> None:
        """Transfer leadership to `server`.

        A failed transfer is retried if an administrator requested it.
        """
        for _ in range(_TRANSFERS):
            log.info("%s is transferring leadership to %s", self._context.name, server)
            try:
                await self._context.engine.transfer(server)
            except NotExecuted as error:
                log.warning("could not transfer leadership to %s: %s", server, error)
            await asyncio.sleep(_TRANSFER_S)
            if (
                not self._context.raft_status().leads
                or server != self._context.state.preferred_leader
            ):
                return

    def _transfer_to_preferred_leader(self, status: EngineStatus) -> None:
        """Make the highest-priority server the leader once it has been healthy for a while."""
        now = self._context.now()
        for name in self._context.state.leader_priority:
            if name == self._context.name:
                return
            server = self._context.state.servers[name]
            if not (server.may_grant and server.is_healthy and name in status.connected):
                self._fit_to_lead_since.pop(name, None)
                continue
            if now - self._fit_to_lead_since.setdefault(name, now) >= HANDBACK_S:
                self._fit_to_lead_since.pop(
                    name
                )  # A failed transfer is retried after the same delay.
                self.transfer_leadership(name)
            return

    # -- servers that are lost, join or leave ----------------------------------------------

    def _detect_failed_servers(self) -> None:
        """Mark unresponsive servers as down.

        Also reclaim the seats of the servers that have been down for long enough.
        """
        now = self._context.now()
        for due_s, command in self._failure_deadlines():
            if now > due_s:
                self._propose_idempotent_commands(command)

    def _failure_deadlines(self) -> Iterator[tuple[float, ServerDown | Reclaim]]:
        """Yield each peer's deadline, and the Raft command to propose if the peer misses it.

        A running peer must renew its lease in time, or it is marked as down. A peer that is down
        must come back up in time, or its seats are reclaimed.

        Each command names the renewal or the failure that was timed, and has no effect if a later
        one was committed. It is therefore safe even from a deposed or lagging leader. Only a
        follower loads a snapshot, so `_since_s` is later than any renewal that a snapshot hid.
        """
        state = self._context.state
        for server in state.servers.values():
            if server.is_active and server.name != self._context.name:
                renewed_s = max(self._since_s, self._renewed.get(server.name, 0.0))
                due_s = mark_down_time(renewed_s, state.lease_s, state.drift)
                yield due_s, ServerDown(server.name, server.incarnation, server.lease_serial)
            elif server.status is ServerStatus.DOWN and not server.reclaimed:
                index, applied_s = self._down.get(server.name, (0, 0.0))
                down_s = max(self._since_s, applied_s if index == server.down_index else 0.0)
                due_s = reclaim_time(down_s, state.longest_ttl_s, state.drift)
                yield due_s, Reclaim(server.name, server.down_index)

    def _prune_checkout_move_records(self) -> None:
        """Propose deleting old records of checkouts that moved between servers.

        A record is needed only while a client may still hold a checkout token from before the move.
        That is one `ttl`: the old server stopped renewing before the move, and a renewal by the new
        one returns the new token. A client that misses that response is not renewed either.

        An old server that lags applies the move before `ForgetMoves`. If a snapshot hides both, its
        `ServerState.moved_index` shows that it missed a move, and it stops trusting its ledger.
        """
        state = self._context.state
        now = self._context.now()

        def is_over(moved_s: float) -> bool:
            return now > reclaim_time(max(self._since_s, moved_s), state.longest_ttl_s, state.drift)

        if is_over(0.0):
            self._forgotten_index = max(self._forgotten_index, self._inherited_index)
        while self._moved and is_over(self._moved[0][1]):
            self._forgotten_index = max(self._forgotten_index, self._moved.popleft()[0])
        for server in state.servers.values():
            # A server's first recorded move is its oldest.
            _, index = next(iter(server.moved_checkouts.values()), ("", self._forgotten_index + 1))
            # A server that is down but not reclaimed may return, and must then learn of its moves.
            may_return = server.status is ServerStatus.DOWN and not server.reclaimed
            if (
                index <= self._forgotten_index
                and not may_return
                and self._move_cleanup_timer.start_if_due(now)
            ):
                self._propose_idempotent_commands(ForgetMoves(self._forgotten_index))
                return

    def _expire_previous_ttl(self) -> None:
        """Propose forgetting the old time to live (TTL) of checkouts, after it was shortened.

        The pool remembers the old, longer TTL until no client can still rely on it.
        """
        state = self._context.state
        now = self._context.now()
        if not state.former_ttl_s:
            return
        if self._ttl_changed[0] != state.ttl_index:
            self._ttl_changed = state.ttl_index, now
        index, changed_s = self._ttl_changed
        if now > previous_ttl_end_time(changed_s, state.lease_s, state.former_ttl_s, state.drift):
            self._propose_idempotent_commands(ForgetTtl(index))

    def _end_expired_bookings_and_offline_checkouts(self) -> None:
        """Propose ending expired bookings and offline checkouts, to free their seats."""
        now = self._context.now()
        time_s = self._context.state.time_s
        holds_seats = self._context.state.pool_held or self._context.state.bookings
        if not holds_seats or not self._expiry_timer.start_if_due(now):
            return
        over: list[Command] = [
            EndBooking(job, HoldEndReason.EXPIRED)
            for job, booking in self._context.state.bookings.items()
            if time_s >= booking.until_s
        ]
        over += (
            EndOfflineCheckout(id, holding.feature, HoldEndReason.EXPIRED)
            for id, holding in self._context.state.pool_held.items()
            if holding.purpose is HoldPurpose.OFFLINE and time_s >= holding.free_s
        )
        for first in range(0, len(over), _EXPIRIES_PER_ENTRY):
            self._propose_idempotent_commands(*over[first : first + _EXPIRIES_PER_ENTRY])

    def _start_next_membership_change(self, status: EngineStatus) -> None:
        """Start the next step of a server join or removal. The Raft engine allows only one at a
        time.
        """
        if self._context.tasks.is_running(_MEMBERSHIP_TASK):
            return
        if command := next(self._pending_membership_commands(status), None):
            self._context.tasks.start(self._commit_membership_change(command), _MEMBERSHIP_TASK)

    def _pending_membership_commands(self, status: EngineStatus) -> Iterator[MembershipCommand]:
        for server in self._context.state.servers.values():
            if server.can_finish_removal:
                yield DropServer(server.name)
            if server.status is not ServerStatus.JOINING or server.removing:
                continue
            peer = MemberId.parse(status.member_ids.get(server.name, server.name))
            if peer.generation == server.generation and peer.directory_id != server.directory_id:
                # A name that was removed and added again is a new generation. Tie it to one data
                # directory before it votes, or two directories could vote as the same Raft node.
                yield BindServer(server.name, peer.generation, peer.directory_id)
            elif server.name in status.caught_up:
                yield PromoteServer(server.name)

    async def _commit_membership_change(self, command: MembershipCommand) -> None:
        try:
            await self._context.proposer.commit_membership_change(command, _CHANGE_S)
        except (NotExecuted, OutcomeUnknown) as error:
            log.info("membership change failed and will be retried: %s: %s", command, error)
            await asyncio.sleep(_PAUSE_S)

    # -- borrows ---------------------------------------------------------------------------

    def _scan_for_open_borrows(self) -> bool:
        """Return whether any server is still waiting to borrow seats from its peers.

        This scans all features, which may be thousands.
        """
        return any(seats.pending for seats in self._context.state.table.features.values())

    def find_lenders_for_borrows(self, status: EngineStatus | None = None) -> None:
        """For each server that is waiting to borrow seats, ask the next server to lend some.

        Only the leader does this.
        """
        if not self._solicited_at and not self.has_open_borrows():
            return
        status = status or self._context.raft_status()
        if not status.leads:
            return
        open_borrows = [
            (seats, borrow)
            for seats in self._context.state.table.features.values()
            for borrow in sorted(seats.pending.values(), key=lambda b: (b.since, b.server))
            if not borrow.exhausted
        ]
        ids = {borrow.id for _, borrow in open_borrows}
        self._solicited_at = {key: at for key, at in self._solicited_at.items() if key[0] in ids}
        for seats, borrow in open_borrows:
            self._solicit_next_lender(seats, borrow, status)

    def _solicit_next_lender(
        self, seats: FeatureSeats, borrow: PendingBorrow, status: EngineStatus
    ) -> None:
        spare = {
            server.name: _reported_spare_seats(seats, server)
            for server in self._context.state.servers.values()
            if server.may_grant
        }
        lost = {
            (name, level)
            for name in self._context.state.servers
            if name != self._context.name and name not in status.connected
            for level in LendLevel
        }
        passed = lost | self._slow_lenders(borrow)
        found = next_lender(seats, borrow, self._context.name, spare, passed)
        if found is None:
            # A slow server may have the last free seat, so deny no request until that server
            # responds.
            slow = (
                next_lender(seats, borrow, self._context.name, spare, lost) if borrow.need else None
            )
            if slow is None:
                self._propose_idempotent_commands(
                    EndBorrow(seats.feature, borrow.server, borrow.id, exhausted=True)
                )
            elif self._context.now() - self._solicited_at[borrow.id, *slow] > _ASK_AGAIN_S:
                # The `RequestLoan` may not have been committed, or the lender missed it because of
                # a snapshot.
                self._solicited_at[borrow.id, *slow] = self._context.now()
                self._propose_idempotent_commands(
                    RequestLoan(seats.feature, borrow.server, borrow.id, *slow)
                )
            return
        lender, level = found
        if lender == self._context.name:
            # Lend at one level at a time: the first level's seats stay set aside until it is
            # committed. While too many seats are in service, that would have no effect.
            must_wait = seats.excess_seats or self._lender.is_undecided(seats, borrow)
            if borrow.id not in self._in_flight and not must_wait:
                self._in_flight.add(borrow.id)
                future = self._lender.lend(seats, borrow, level, leader=True)
                future.add_done_callback(partial(self._on_local_lend_done, borrow.id))
            return
        self._solicited_at.setdefault((borrow.id, lender, level), self._context.now())
        if borrow.asked_lenders.get(lender) is not level:
            self._propose_idempotent_commands(
                RequestLoan(seats.feature, borrow.server, borrow.id, lender, level)
            )

    def _on_local_lend_done(
        self, borrow: str, pending_outcome: asyncio.Future[CommandOutcome]
    ) -> None:
        """Look for more seats for a borrowing server, once this server has finished lending."""
        self._in_flight.discard(borrow)
        if not pending_outcome.cancelled() and pending_outcome.exception() is None:
            self.find_lenders_for_borrows()

    def _slow_lenders(self, borrow: PendingBorrow) -> set[tuple[str, LendLevel]]:
        """Return the servers that are slow to respond to a request to lend seats.

        Other servers can be asked in the meantime.
        """
        now = self._context.now()
        return {
            (lender, level)
            for (id, lender, level), asked_s in self._solicited_at.items()
            if id == borrow.id and now - asked_s > _LENDER_TIMEOUT_S
        }

    def _propose_idempotent_commands(self, *commands: Command) -> None:
        """Try once to commit idempotent commands, unless they are already in flight."""
        if commands in self._in_flight:
            return
        self._in_flight.add(commands)
        attempt = self._context.proposer.try_commit_once(*commands)
        attempt.add_done_callback(lambda _: self._in_flight.discard(commands))


def _reported_spare_seats(seats: FeatureSeats, server: ServerState) -> int:
    """Return the number of seats that a server can spare, according to its last report."""
    threshold = seats.borrowing_threshold_at(server.name, server.threshold)
    allocation = seats.allocations.get(server.name, 0)
    return spare_seats(server.in_use.get(seats.feature, 0), allocation, threshold)
