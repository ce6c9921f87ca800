"""Rules for the pool clock, which determines when license codes start and expire.

The pool clock is the median of the times that the servers report, and it never goes backward on its
own. It can jump forward, either after a pool-wide outage or because a machine's clock is wrong. To
correct a wrong jump, an administrator can undo it for several days afterward. Time that passed
while the pool was granting seats can never be undone.
"""

from datetime import date

from licraft.core.command_outcomes import NO_EFFECT, CommandEffect, CommandOutcome
from licraft.core.log.commands import SetClock
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState
from licraft.core.rules import licenses, named_users, sites, uplink
from licraft.core.rules.registry import rule_for
from licraft.core.rules.wait_queue import record_log_index_timestamp

JUMP_UNDO_WINDOW_S = 7 * 86_400
"""How long a forward jump can still be undone, measured on the pool clock."""

_MAX_JUMPS = 32
_LONGEST_STEP_S = 60  # plus one lease period
MAX_TIMESTAMP_S = 253_402_300_799
"""The end of the year 9999, the latest time that a `date` can represent."""


def advance_pool_clock(state: PoolState, events: list[Event]) -> None:
    """Advance the pool clock to the median of the servers' reported times, never backward.

    For an even number of reports, the earlier of the two middle values is used.
    """
    last_s = MAX_TIMESTAMP_S + state.set_back_s
    times = sorted(
        s.wall_s for s in state.servers.values() if s.is_active and 0 < s.wall_s <= last_s
    )
    if not times:
        return
    before_s = state.clock_s
    day = state.pool_day
    state.clock_s = max(before_s, times[(len(times) - 1) // 2])
    if before_s:
        _record_clock_jump(state, state.clock_s - before_s)
    _sync_license_if_new_day(state, day, events)
    record_log_index_timestamp(state)
    named_users.free_due_places(state)


@rule_for(SetClock)
def set_clock_back(state: PoolState, command: SetClock, events: list[Event]) -> CommandOutcome:
    """Set the pool clock back toward the given time, by no more than its recent forward jumps."""
    left = ahead_s = state.time_s - command.time_s
    jumps = []
    for jump_s, to_s in _undoable_clock_jumps(state):
        taken_s = max(0, min(left, jump_s))
        left -= taken_s
        jumps.append((jump_s - taken_s, to_s))
    if left == ahead_s:
        return NO_EFFECT
    day = state.pool_day
    state.jumps = tuple(jump for jump in jumps if jump[0])
    state.set_back_s += ahead_s - left
    _sync_license_if_new_day(state, day, events)
    return CommandOutcome(CommandEffect.DONE, ahead_s - left)


def can_set_clock_back(state: PoolState) -> bool:
    """Return whether the pool clock has made a forward jump that can still be undone."""
    return bool(_undoable_clock_jumps(state))


def _record_clock_jump(state: PoolState, step_s: int) -> None:
    """Record an unusually large advance of the pool clock, so that it can be undone.

    The clock normally advances a little with each lease renewal. Only the excess over that normal
    step is recorded.
    """
    jump_s = step_s - int(state.lease_s) - _LONGEST_STEP_S
    # While any server is too old to know this field, no server updates it.
    if jump_s > 0 and state.version >= SetClock.SINCE:
        sites.postpone_lease_ends(state, jump_s)
        # A new jump must not age the earlier ones.
        state.jumps = tuple((other_s, to_s + jump_s) for other_s, to_s in state.jumps)
        jumps = sorted([*_undoable_clock_jumps(state), (jump_s, state.clock_s)], reverse=True)
        state.jumps = tuple(jumps[:_MAX_JUMPS])


def _undoable_clock_jumps(state: PoolState) -> list[tuple[int, int]]:
    return [jump for jump in state.jumps if state.clock_s - jump[1] <= JUMP_UNDO_WINDOW_S]


def _sync_license_if_new_day(state: PoolState, day: date, events: list[Event]) -> None:
    if state.pool_day != day and state.license.sequence:
        for name in state.sites:
            sites.apply_due_successions(state, name, events)
        uplink.follow_new_day(state, events)
        licenses.sync_seats_with_license(state, events)
