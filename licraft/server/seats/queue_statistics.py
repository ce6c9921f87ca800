"""Listing and counting of waiting requests, shared by all views so that they agree."""

from collections import Counter
from collections.abc import Mapping
from zlib import crc32

from licraft.core.pool.state import PoolState
from licraft.core.seats.wait_queue import WAIT_OPTIONS_SINCE, WaitCounts
from licraft.schema.queue import NON_COMPETING_REASONS, WaitReason
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.wait_queue import WaitQueue
from licraft.server.seats.waiters import Waiter

_MAX_REPORTED_KINDS = 100
"""Beyond this, a server applies the limits to its own requests, to keep its lease renewal small."""


def visible_waiters(queue: FeatureQueue | None) -> list[Waiter]:
    """Return a queue's waiting requests for listings, without counting a client twice.

    A request with several ways is represented by the best one that is not blocked, if any.

    A denied request stays in the queue briefly, to hold its place for a retry. A retry without an
    `id` gets a second entry instead of that place. In that case only the retry is listed.
    """
    if queue is None:
        return []
    listed = [
        alternatives[0] if len(alternatives) == 1 else min(alternatives, key=_is_blocked)
        for alternatives in queue.waiters.values()
    ]
    retained = {waiter for waiter in queue.overdue if waiter.decision.done()}
    if not retained:
        return listed
    sharers = {waiter.client.user for waiter in retained}
    asking = {
        (r.client[1:], r.count) for r in listed if r.client.user in sharers and r not in retained
    }
    return [r for r in listed if r not in retained or (r.client[1:], r.count) not in asking]


def _is_blocked(waiter: Waiter) -> bool:
    return waiter.condition.blocker is not None


def local_wait_counts(queue: FeatureQueue | None, used: Mapping[str, int]) -> WaitCounts:
    """Count the requests that are waiting for one feature on this server, by wait reason.

    The reason of requests for seats is followed by each of their `WaitCondition.limits` after a
    tab, and their options on further lines. `used` has the seats in use under each limit.
    """
    counts: WaitCounts = {}
    kinds = Counter(
        [
            (each.wait_reason, each.condition.count, _list_options(each), each.condition.limits)
            for each in visible_waiters(queue)
        ]
    )
    for (reason, size, options, limits), requests in kinds.items():
        key = reason.value
        if reason is WaitReason.SEATS:
            for limit in limits:
                name = crc32(limit.key.encode())  # It is shorter, and does not show a user's name.
                key += f"\t{name} {limit.seats - used.get(limit.key, 0)} {limit.needed}"
            key = "\n".join((key, *sorted(set(options))))
        _add_to_counts(counts, key, requests, requests * size)
    return counts


def _apply_limits(counts: WaitCounts, *, with_options: bool) -> WaitCounts:
    """Count the requests for seats that are beyond one of their limits as waiting for that."""
    result: WaitCounts = {}
    taken = Counter[int]()
    for key, (requests, seats) in sorted(counts.items()):
        head, *options = key.split("\n")
        reason, *texts = head.split("\t")
        limits = [[*map(int, text.split())] for text in texts]
        fit = min([requests, *(max(0, room - taken[name]) // n for name, room, n in limits)])
        taken.update({name: needed * fit for name, _, needed in limits})
        wanted = seats * fit // requests
        if fit:
            lines = options if with_options else ()
            _add_to_counts(result, "\n".join((reason, *lines)), fit, wanted)
        if fit < requests:
            _add_to_counts(result, WaitReason.LIMIT.value, requests - fit, seats - wanted)
    return result


def _list_options(waiter: Waiter) -> tuple[str, ...]:
    request = waiter.entry.request
    if request is None or not request.options or waiter.condition.product is not None:
        return ()  # A product's options are not those of its units.
    return tuple(request.options)


def wait_counts_by_feature(state: PoolState, wait_queue: WaitQueue) -> dict[str, WaitCounts]:
    """Count this server's waiting requests by feature, for reporting with its lease renewal."""
    has_details = state.version >= WAIT_OPTIONS_SINCE
    found = {}
    for queue in wait_queue.busy_queues():
        if counts := local_wait_counts(queue, state.quotas.counts):
            is_exact = has_details and len(counts) <= _MAX_REPORTED_KINDS
            found[queue.feature] = (
                counts if is_exact else _apply_limits(counts, with_options=has_details)
            )
    return found


def pool_wait_counts(
    state: PoolState,
    server: str,
    feature: str,
    wait_queue: WaitQueue,
    *,
    with_options: bool = False,
) -> WaitCounts:
    """Count the requests that are waiting for a feature, pool-wide.

    The counts are exact for `server`, and as last reported for its peers.
    """
    counts = local_wait_counts(wait_queue.queues.get(feature), state.quotas.counts)
    for other in state.servers.values():
        if other.waiting and other.name != server:
            for key, (requests, seats) in other.waiting.get(feature, {}).items():
                _add_to_counts(counts, key, requests, seats)
    return _apply_limits(counts, with_options=with_options) if counts else counts


def wanted_seats(counts: WaitCounts) -> int:
    """Return the number of seats that the waiting requests would take if enough were free."""
    return sum(
        seats for reason, (_, seats) in counts.items() if reason not in NON_COMPETING_REASONS
    )


def longest_wait_s(requests: list[Waiter], now: float) -> float:
    """Return the longest time for which a queued request has been waiting for seats.

    Time spent blocked for one of the `NON_COMPETING_REASONS` does not count.
    """
    return now - min((r.competing_since_s for r in requests if r.competes_for_seats), default=now)


def _add_to_counts(counts: WaitCounts, reason: str, requests: int, seats: int) -> None:
    known_requests, known_seats = counts.get(reason, (0, 0))
    counts[reason] = known_requests + requests, known_seats + seats
