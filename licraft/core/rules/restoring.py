"""A new pool goes on from the saved state of one that is lost."""

from __future__ import annotations

from dataclasses import replace

from licraft.core.distribution import MAX_SEATS
from licraft.core.events import AllocationsChanged, Event
from licraft.core.invariants import check
from licraft.core.outcomes import DONE, Code, Outcome, refused
from licraft.core.rules.pool_clock import LAST_SECOND
from licraft.core.rules.registry import applies
from licraft.core.rules.settings import set_pool
from licraft.core.rules.shares import are_limits
from licraft.core.saved import kept_fit, saved_part
from licraft.core.site_commands import RestorePool, SetPool
from licraft.core.state import PoolState
from licraft.core.table import FeatureSeats


@applies(RestorePool)
def restore_pool(state: PoolState, command: RestorePool, events: list[Event]) -> Outcome:
    """Take over settings and kept seats, before the pool has a license.

    So no server can have granted a seat that a machine still uses offline. The license then brings
    the other seats.
    """
    saved = saved_part(command.saved)
    if not state.formed or saved.pool != state.pool or state.license.sequence:
        return refused(Code.INVALID_REQUEST)
    features = saved.table.features
    if check(saved) or not kept_fit(saved) or not 0 <= saved.time_s <= LAST_SECOND:
        return refused(Code.INVALID_REQUEST)
    if not all(name == seats.feature and _are_possible(seats) for name, seats in features.items()):
        return refused(Code.INVALID_REQUEST)
    for seats in features.values():
        seats.limits = {
            name: limits
            for name, limits in seats.limits.items()
            if not name or name in state.servers
        }
        if seats.target is not None:
            seats.target = {n: count for n, count in seats.target.items() if n in state.servers}
    state.table, state.kept = saved.table, saved.kept
    state.bookings = {
        job: replace(booking, index=state.index if booking.held else 0)
        for job, booking in saved.bookings.items()
    }
    state.rights = replace(saved.rights, policy=state.rights.policy, begun=state.index, noted=())
    if saved.time_s > state.time_s:
        state.clock_s, state.taken_off_s = saved.clock_s, saved.taken_off_s
        state.jumps = saved.jumps
    ttl_s, contacts = saved.ttl_s if saved.ttl_index else None, tuple(saved.contacts.items())
    public, notices = (saved.public, saved.public_names), (saved.muted, saved.mail_to)
    settings = SetPool(ttl_s, saved.shown_as, contacts, *public, *notices)
    set_pool(state, settings, events)
    state.restored = saved.time_s, state.time_s
    if not state.audit.count:
        state.audit = saved.audit
    events += map(AllocationsChanged, features)
    return DONE


def _are_possible(seats: FeatureSeats) -> bool:
    """Whether an administrator could have set this."""
    counts = (seats.retired, *(seats.target or {}).values())
    return all(0 <= count <= MAX_SEATS for count in counts) and are_limits(seats)
