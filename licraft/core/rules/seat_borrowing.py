"""Rules for borrowing, which moves unused seats to the servers that need them.

A server that is up lends seats in two steps: it stops granting them, and then proposes a `Release`
command. A borrow never takes its seats without those steps. Seats in the free pool, and reclaimed
seats of a server that is marked as down, need no lender. They move immediately, except that a
borrow for a failover first waits for the leader to lend.

A single command updates both the lender and the borrower, so a seat is never at both.
"""

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting import idle_seats
from licraft.core.licenses.license import CodeStatus
from licraft.core.log.commands import Borrow, EndBorrow, Release, RequestLoan
from licraft.core.log.events import (
    AllocationsChanged,
    BorrowEnded,
    BorrowOpened,
    Event,
    SeatsBorrowed,
    SeatsRedistributed,
)
from licraft.core.pool.state import PoolState
from licraft.core.rules import server_absence
from licraft.core.rules.registry import rule_for
from licraft.core.seat_distribution import MAX_SEATS, split_seats_evenly
from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowReason, BorrowSource, LendLevel

_IDLE_ENDS_SPLIT_SINCE = 8


@rule_for(Borrow)
def open_borrow(state: PoolState, command: Borrow, events: list[Event]) -> CommandOutcome:
    """Record a server's request to borrow seats, replacing its previous request.

    Normally the request is filled immediately from seats that nobody holds, and any remainder stays
    pending. The exception is a request made for a client whose own server failed. Such a request
    stays pending in full, because the leader must first get the chance to lend its own seats.
    That is the documented order of sources (`docs/administer/seats.rst`). Safety does not depend
    on it.
    """
    seats = state.table.features.get(command.feature)
    server = state.servers.get(command.server)
    if seats is None:
        return refused_outcome(DenialCode.UNKNOWN_FEATURE)
    ignores_limits = command.ignores_limits and state.version >= server_absence.SINCE
    if (
        seats.status is not CodeStatus.VALID
        or seats.excess_seats
        or not (ignores_limits or seats.may_borrow(command.server))
    ):
        return refused_outcome(DenialCode.NOT_LICENSED)
    want = min(
        command.want, MAX_SEATS if ignores_limits else seats.borrowable_seats(command.server)
    )
    if server is None or not server.may_grant or want < 1:
        return NO_EFFECT
    pending = PendingBorrow(
        id=command.id,
        server=command.server,
        wanted_seats=want,
        need=max(0, min(command.need, want)),
        reason=command.reason,
        since=command.since or state.index,
        keeps_waiting=command.hold,
        ignores_limits=ignores_limits,
    )
    seats.pending[command.server] = pending
    moved = 0
    if command.reason is BorrowReason.REQUEST:
        moved = _fill_borrow_from_available_seats(state, seats, pending, events)
    if seats.pending.get(command.server) is pending:
        events.append(BorrowOpened(seats.feature, command.server))
    return CommandOutcome(CommandEffect.DONE, moved)


@rule_for(Release)
def release_seats(state: PoolState, command: Release, events: list[Event]) -> CommandOutcome:
    """Move the seats that a server gives up to the free pool or to a borrowing server.

    The log entry carries the incarnation, so `core.apply` drops a `Release` from before a restart.
    """
    seats = state.table.features.get(command.feature)
    lender = state.servers.get(command.server)
    if seats is None or lender is None or not lender.is_active or command.count < 0:
        return NO_EFFECT
    # The lender has set these seats aside, and no peer can lower an active server's allocation, so
    # a correct `count` always fits. The clamp is there because a rule must never raise.
    count = min(command.count, seats.allocations.get(command.server, 0))
    if command.to:
        return _release_seats_to_borrower(state, seats, command, count, events)
    if command.due:
        count = min(count, seats.max_seats_to_release(command.server))
        is_excess = seats.excess_seats or seats.retiring.get(command.server)
        reason = "excess" if is_excess else "distribution"
    elif command.idle and state.version >= idle_seats.SINCE:
        count = min(count, idle_seats.count_returnable_seats(seats, command.server))
        reason = "idle"
        if state.version >= _IDLE_ENDS_SPLIT_SINCE and seats.target is None and not seats.limits:
            # An unfinished split with a new server would hand the idle seats straight back.
            seats.set_target_distribution(None)
    else:  # The server is stopping, draining or leaving.
        reason = "out_of_service"
        server_absence.begin_absence(state, seats)
    seats.move(command.server, "", count)
    seats.retire_excess_seats(state.reclaimable_servers())
    events.append(AllocationsChanged(seats.feature))
    if count:
        events.append(SeatsRedistributed(seats.feature, command.server, "", count, reason))
    distribute_available_seats(state, seats, events)
    return CommandOutcome(CommandEffect.DONE, count)


def _release_seats_to_borrower(
    state: PoolState, seats: FeatureSeats, command: Release, count: int, events: list[Event]
) -> CommandOutcome:
    pending = seats.pending.get(command.to)
    if pending is None or pending.id != command.borrow or seats.excess_seats:
        return NO_EFFECT
    if command.level is not LendLevel.OFFERED:
        pending.answered[command.server] = command.level
    # A leader that is itself the borrower lends nothing.
    count = (
        min(count, seats.count_lendable_to(pending, command.server))
        if command.to != command.server
        else 0
    )
    source = BorrowSource.LEADER if command.leader else BorrowSource.OTHERS
    count = _transfer_seats_to_borrower(
        state, seats, pending, command.server, count, source, events
    )
    own = seats.pending.get(command.server)
    if own is not None and command.need > 0 and command.since and not own.ignores_limits:
        # The lender has a pending borrow too. The requests that caused it may have been served
        # since, so give it the queue key of the requests that are still waiting.
        own.wanted_seats += command.need - own.need
        own.need = command.need
        own.since = command.since
    if command.leader and not pending.leader_gave:
        pending.leader_gave = True
        if pending.reason is BorrowReason.FAILOVER and pending.wanted_seats:
            _fill_borrow_from_available_seats(state, seats, pending, events)
    return CommandOutcome(CommandEffect.DONE, count)


@rule_for(RequestLoan)
def ask_server_to_lend(
    state: PoolState, command: RequestLoan, events: list[Event]
) -> CommandOutcome:
    """Ask a server to lend seats to a peer that needs them, and record that it was asked."""
    seats = state.table.features.get(command.feature)
    pending = seats.pending.get(command.borrower) if seats else None
    if pending is None or pending.id != command.borrow or command.giver not in state.servers:
        return NO_EFFECT
    pending.asked_lenders[command.giver] = command.level
    events.append(command)
    return DONE


@rule_for(EndBorrow)
def end_borrow(state: PoolState, command: EndBorrow, events: list[Event]) -> CommandOutcome:
    """End a server's request to borrow seats.

    There is one exception. If no peer has more seats to lend but clients are still waiting, the
    request stays open, reduced to the number of seats that those clients need.
    """
    seats = state.table.features.get(command.feature)
    pending = seats.pending.get(command.server) if seats else None
    if seats is None or pending is None or pending.id != command.borrow:
        return NO_EFFECT
    if command.exhausted and pending.keeps_waiting and pending.need:
        pending.exhausted = True
        pending.wanted_seats = pending.need
    else:
        del seats.pending[command.server]
    events.append(BorrowEnded(seats.feature, command.server, pending.id, command.exhausted))
    return DONE


# Helpers shared with other rules


def distribute_available_seats(state: PoolState, seats: FeatureSeats, events: list[Event]) -> None:
    """Give seats that nobody holds to the servers that need them.

    While a rebalance is in progress, servers below their target are served first. Pending borrows
    come next, by priority and then by arrival. A borrow for a failover is skipped until the leader
    has replied to it.
    """
    before = dict(seats.allocations)
    if seats.rebalance_idle_seats(state.undrained_voters, state.reclaimable_servers()):
        events.append(AllocationsChanged(seats.feature))
        for name in state.servers:
            gain = seats.allocations.get(name, 0) - before.get(name, 0)
            if gain > 0:
                events.append(SeatsRedistributed(seats.feature, "", name, gain))
            elif gain < 0:
                events.append(SeatsRedistributed(seats.feature, name, "", -gain))
    for pending in sorted(seats.pending.values(), key=lambda b: (b.since, b.server)):
        if pending.reason is BorrowReason.REQUEST or pending.leader_gave:
            _fill_borrow_from_available_seats(state, seats, pending, events)


def follow_server_absences(state: PoolState, events: list[Event]) -> None:
    """Relax or restore the borrowing limits, after a server has left or entered service."""
    is_complete = server_absence.are_all_in_service(state)
    for seats in state.table.features.values():
        if not is_complete and seats.limits:
            server_absence.begin_absence(state, seats)
        elif (
            is_complete
            and seats.has_absent_server
            and not server_absence.awaits_replacement(state, seats)
        ):
            server_absence.end_absence(state, seats)
            rebalance_after_change(state, seats, events)


def share_seats_with_new_server(state: PoolState, server: str, events: list[Event]) -> None:
    """Split the unused seats evenly again, because a server has come up for the first time.

    A feature with a distribution or borrowing limits is left as its administrator set it.
    """
    if state.version < idle_seats.SINCE or not server_absence.are_all_in_service(state):
        return
    for seats in state.table.features.values():
        is_managed = seats.target is not None or seats.limits or seats.has_unlimited_seats
        if is_managed or seats.allocations.get(server) or seats.pending or seats.excess_seats:
            continue
        unused = idle_seats.list_unused_seats(state, seats)
        shares = split_seats_evenly(sum(unused.values()), [name for name in unused if name])
        if shares.get(server):
            seats.shares = {
                name: seats.allocations.get(name, 0) - unused[name] + share
                for name, share in shares.items()
            }
            seats.start_rebalancing()
            rebalance_after_change(state, seats, events)


def rebalance_after_change(state: PoolState, seats: FeatureSeats, events: list[Event]) -> None:
    """Move unused seats after a feature's settings change, and cancel borrows that they forbid."""
    events.append(AllocationsChanged(seats.feature))
    _close_borrows_at_limit(seats, events)
    distribute_available_seats(state, seats, events)


def _close_borrows_at_limit(seats: FeatureSeats, events: list[Event]) -> None:
    for pending in list(seats.pending.values()):
        if not seats.count_room_for(pending):
            close_borrow(seats, pending, events)


def free_server_seats(state: PoolState, server: str, events: list[Event]) -> None:
    """Move all of a server's seats to the free pool, once no client can be using them."""
    for seats in state.table.features.values():
        if seats.remove_allocation(server, state.reclaimable_servers()):
            events.append(AllocationsChanged(seats.feature))
            distribute_available_seats(state, seats, events)


def close_server_borrows(state: PoolState, server: str, events: list[Event]) -> None:
    """Cancel a server's pending requests to borrow seats, which it no longer needs.

    This happens when the server goes down, restarts, starts draining or leaves the pool.
    """
    for seats in state.table.features.values():
        if server in seats.pending:
            close_borrow(seats, seats.pending[server], events)


def close_borrow(seats: FeatureSeats, pending: PendingBorrow, events: list[Event]) -> None:
    """Close a server's request to borrow seats, when it is filled or cannot get any more."""
    del seats.pending[pending.server]
    events.append(BorrowEnded(seats.feature, pending.server, pending.id, exhausted=False))


def _fill_borrow_from_available_seats(
    state: PoolState, seats: FeatureSeats, pending: PendingBorrow, events: list[Event]
) -> int:
    """Give a borrowing server seats that no client can be using. Return how many moved.

    Seats come from the free pool first, then from servers that never came up or were reclaimed
    after a failure.
    """
    moved = 0
    for source in ("", *state.reclaimable_servers()):
        if pending.wanted_seats and source != pending.server:
            count = seats.free
            if source:
                count = server_absence.count_reclaimable_seats(state, seats, source)
            kind = BorrowSource.DOWN if source else BorrowSource.FREE
            moved += _transfer_seats_to_borrower(state, seats, pending, source, count, kind, events)
    return moved


def _transfer_seats_to_borrower(
    state: PoolState,
    seats: FeatureSeats,
    pending: PendingBorrow,
    lender: str,
    count: int,
    source: BorrowSource,
    events: list[Event],
) -> int:
    """Move up to `count` seats to a borrowing server, and close its request if now filled."""
    count = min(count, pending.wanted_seats, seats.count_room_for(pending))
    if not count:
        return 0
    if pending.ignores_limits:
        # These seats follow their former holders, even where borrowing is switched off. They could
        # then never be borrowed back, so this also schedules their return for when they are unused.
        server_absence.move_held_seats(state, seats, lender, pending.server, count)
    else:
        seats.move(lender, pending.server, count)
    borrowed = SeatsBorrowed(
        seats.feature,
        pending.server,
        pending.id,
        pending.reason,
        source,
        count,
        has_surplus=count > pending.need,
        lender=lender,
        is_needed=pending.need > 0,
    )
    pending.wanted_seats -= count
    pending.need = max(0, pending.need - count)
    pending.received[source] = pending.received.get(source, 0) + count
    events.append(AllocationsChanged(seats.feature))
    events.append(borrowed)
    if not pending.wanted_seats:
        close_borrow(seats, pending, events)
    return count
