"""Rules for administrator commands that distribute seats, retire seats or limit borrowing.

No holder loses a seat because of these commands. The state records how many seats each server must
release, and the server releases them as they become free.
"""

from dataclasses import fields, replace

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import AddAllocations, Redistribute, SetBorrowing, SetDistribution
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState
from licraft.core.rules import seat_borrowing, server_absence
from licraft.core.rules.registry import rule_for
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.allocation_table import KEEPS_SETTINGS_SINCE, FeatureSeats
from licraft.core.seats.borrow_types import BorrowingLimits

_LIMITS = frozenset(field.name for field in fields(BorrowingLimits))


@rule_for(SetDistribution)
def set_distribution(
    state: PoolState, command: SetDistribution, events: list[Event]
) -> CommandOutcome:
    """Set the target number of seats for each server, if the feature has enough seats."""
    seats = state.table.features.get(command.feature)
    if seats is None:
        return refused_outcome(DenialCode.UNKNOWN_FEATURE)
    target = dict(command.target)
    if len(target) < len(command.target) or not all(map(_is_valid_seat_count, target.values())):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if not target.keys() <= set(state.voters):
        return refused_outcome(DenialCode.NOT_FOUND)
    if sum(target.values()) > seats.desired_seats_in_service:
        return refused_outcome(DenialCode.EXCEEDS_ENTITLEMENT, seats.desired_seats_in_service)
    seats.set_target_distribution(target or None)
    seats.own_target = state.version >= KEEPS_SETTINGS_SINCE
    seat_borrowing.rebalance_after_change(state, seats, events)
    return DONE


@rule_for(Redistribute)
def redistribute_seats(
    state: PoolState, command: Redistribute, events: list[Event]
) -> CommandOutcome:
    """Move seats back to servers that have fewer than their target.

    Nothing moves unless all voting servers other than witnesses are able to grant seats.
    """
    has_witness = any(state.servers[name].witness for name in state.voters)
    if has_witness and state.version < server_absence.SINCE:
        return NO_EFFECT
    if not server_absence.are_all_in_service(state):
        return NO_EFFECT
    for seats in state.table.features.values():
        if seats.has_server_below_target:
            seats.set_target_distribution(seats.target)
            seat_borrowing.rebalance_after_change(state, seats, events)
    return DONE


@rule_for(AddAllocations)
def reinstate_or_retire_seats(
    state: PoolState, command: AddAllocations, events: list[Event]
) -> CommandOutcome:
    """Take seats out of service (retire them), or put retired seats back in service.

    The command is refused if there are not enough such seats.
    """
    seats = state.table.features.get(command.feature)
    if seats is None:
        return refused_outcome(DenialCode.UNKNOWN_FEATURE)
    count = command.count
    server = command.to
    if not count or abs(count) > MAX_SEATS:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if server and server not in state.servers:
        return refused_outcome(DenialCode.NOT_FOUND)
    if count > 0:
        left = seats.licensed_plus_overdraft - seats.desired_seats_in_service
        if count > left:
            return refused_outcome(DenialCode.EXCEEDS_ENTITLEMENT, left)
        if server and server not in state.undrained_voters:
            return refused_outcome(DenialCode.DRAINING)
        seats.reinstate_retired_seats(count, server)
    else:
        left = seats.desired_seats_in_service - sum(seats.retiring.values())
        if server:
            left = min(left, seats.allocations.get(server, 0) - seats.retiring.get(server, 0))
        if -count > left:
            return refused_outcome(DenialCode.EXCEEDS_ENTITLEMENT, max(0, left))
        seats.schedule_retirement(-count, server)
    seat_borrowing.rebalance_after_change(state, seats, events)
    return DONE


@rule_for(SetBorrowing)
def set_borrowing_limits(
    state: PoolState, command: SetBorrowing, events: list[Event]
) -> CommandOutcome:
    """Change borrowing limits, unless the result would be contradictory for any server."""
    seats = state.table.features.get(command.feature)
    if seats is None:
        return refused_outcome(DenialCode.UNKNOWN_FEATURE)
    server = command.server
    if server and server not in state.servers:
        return refused_outcome(DenialCode.NOT_FOUND)
    if not _LIMITS.issuperset(command.defaults):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    before = seats.limits
    given = {n: v for n in _LIMITS if (v := getattr(command.limits, n)) is not None}
    own = before.get(server, BorrowingLimits())
    changed = replace(own, **(dict.fromkeys(command.defaults) | given))
    seats.limits = {**before, server: changed}
    if changed == BorrowingLimits():
        del seats.limits[server]
    for removed in seats.limits.keys() - {"", *state.servers}:
        # Nobody can change a removed server's limits, so they must not block this command.
        if _are_borrowing_limits_invalid(seats.borrowing_limits_at(removed)):
            del seats.limits[removed]
    if not has_valid_borrowing_limits(seats):
        seats.limits = before
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if not server_absence.are_all_in_service(state):
        server_absence.begin_absence(state, seats)
    seat_borrowing.rebalance_after_change(state, seats, events)
    return DONE


def has_valid_borrowing_limits(seats: FeatureSeats) -> bool:
    """Return whether a feature's effective borrowing limits are valid for every server."""
    return not any(
        _are_borrowing_limits_invalid(seats.borrowing_limits_at(name))
        for name in ("", *seats.limits)
    )


def _are_borrowing_limits_invalid(limits: BorrowingLimits) -> bool:
    threshold = limits.threshold
    floor = limits.floor
    cap = limits.cap
    if threshold is not None and not 0 < threshold <= 1:
        return True
    if not all(limit is None or _is_valid_seat_count(limit) for limit in (floor, cap)):
        return True
    return floor is not None and cap is not None and floor > cap


def _is_valid_seat_count(seats: int) -> bool:
    return 0 <= seats <= MAX_SEATS
