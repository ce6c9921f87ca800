"""Rules for the state that decides which waiting client is served first.

`core.seats.wait_queue` defines the state.
"""

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import OfferSeats, PublishWaiters, ServeFirst
from licraft.core.log.events import Event, QuotasChanged
from licraft.core.pool.state import PoolState
from licraft.core.rules.registry import rule_for
from licraft.core.seats.wait_queue import MAX_OFFERS, MAX_QUOTAS

_SAMPLE_INTERVAL_S = 1
_MAX_SAMPLES = 500
_MAX_PRIORITIZED_CLIENTS = 100


def record_log_index_timestamp(state: PoolState) -> None:
    """Record a sample of the current pool time and log index, at most once per second.

    When there are too many samples, one is dropped. It is chosen so that recent samples stay dense
    and old ones become sparse: the gap between two samples is a few percent of their age.
    """
    moments = [*state.waiting.moments]
    now_s = state.clock_s
    known = state.version >= ServeFirst.SINCE
    if not known or (moments and now_s < moments[-1][0] + _SAMPLE_INTERVAL_S):
        return
    if len(moments) >= _MAX_SAMPLES:
        closest = min(
            range(1, len(moments) - 1),
            key=lambda i: (moments[i + 1][0] - moments[i - 1][0]) / (now_s - moments[i][0]),
        )
        del moments[closest]
    state.waiting.moments = (*moments, (now_s, state.index))


@rule_for(ServeFirst)
def move_to_queue_front(
    state: PoolState, command: ServeFirst, events: list[Event]
) -> CommandOutcome:
    """Move a waiting client to the front of the queue. Its later requests queue normally."""
    first = state.waiting.first
    first.pop(command.id, None)
    first[command.id] = state.index
    if len(first) > _MAX_PRIORITIZED_CLIENTS:
        del first[next(iter(first))]
    events.append(command)
    return DONE


@rule_for(PublishWaiters)
def record_quota_waiters(
    state: PoolState, command: PublishWaiters, events: list[Event]
) -> CommandOutcome:
    """Record which requests at a server are waiting for each seat limit or reservation.

    The new lists replace the server's earlier lists for the given quotas.
    """
    server = state.servers.get(command.server)
    if server is None:
        return NO_EFFECT
    for quota, turns in command.quotas:
        server.quota_turns.pop(quota, None)
        if turns and len(server.quota_turns) < MAX_QUOTAS:
            server.quota_turns[quota] = turns
    events.append(QuotasChanged(tuple(quota for quota, _ in command.quotas)))
    return DONE


@rule_for(OfferSeats)
def update_reusable_seat_offers(
    state: PoolState, command: OfferSeats, events: list[Event]
) -> CommandOutcome:
    """Update the seats that a server advertises for reuse by other checkouts.

    A seat is reusable if it is shared, or reserved for its last holder after a checkin (lingering).
    Each advertisement names a *group*: the clients that may reuse the seat.

    Two servers must not both grant a group's first seat. The command is therefore refused if
    another server advertised one of its groups after log index `command.seen`.
    """
    server = state.servers.get(command.server)
    seen = command.seen
    if server is None:
        return NO_EFFECT
    others = [other.offers for other in state.servers.values() if other is not server]
    if seen is not None and any(o.get(g, 0) > seen for o in others for g in command.offered):
        return refused_outcome(DenialCode.NO_SEATS)
    for group in command.withdrawn:
        server.offers.pop(group, None)
    for group in command.offered:
        if group in server.offers or len(server.offers) < MAX_OFFERS:
            server.offers[group] = state.index
    if command.offered:
        events.append(command)
    return DONE
