"""Listing and counting of waiting requests, shared by all views so that they agree."""

from collections import Counter

from licraft.core.pool.state import PoolState
from licraft.core.seats.wait_queue import WAIT_OPTIONS_SINCE, WaitCounts
from licraft.schema.queue import NON_COMPETING_REASONS, WaitReason
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.wait_queue import WaitQueue
from licraft.server.seats.waiters import Waiter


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


def local_wait_counts(queue: FeatureQueue | None, *, with_options: bool) -> WaitCounts:
    """Count the requests that are waiting for one feature on this server, by wait reason.

    `with_options` appends the options that requests for seats need to their reason, one per line.
    """
    counts: WaitCounts = {}
    kinds = Counter(
        [
            (waiter.wait_reason, waiter.condition.count, _list_options(waiter))
            for waiter in visible_waiters(queue)
        ]
    )
    for (reason, size, options), requests in kinds.items():
        lines = sorted(set(options)) if with_options and reason is WaitReason.SEATS else ()
        _add_to_counts(counts, "\n".join((reason.value, *lines)), requests, requests * size)
    return counts


def _list_options(waiter: Waiter) -> tuple[str, ...]:
    request = waiter.entry.request
    if request is None or not request.options or waiter.condition.product is not None:
        return ()  # A product's options are not those of its units.
    return tuple(request.options)


def wait_counts_by_feature(wait_queue: WaitQueue) -> dict[str, WaitCounts]:
    """Count this server's waiting requests by feature, for reporting with its lease renewal."""
    return {
        queue.feature: local_wait_counts(
            queue, with_options=wait_queue.state_version >= WAIT_OPTIONS_SINCE
        )
        for queue in wait_queue.busy_queues()
        if queue.waiters
    }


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
    counts = local_wait_counts(wait_queue.queues.get(feature), with_options=with_options)
    for other in state.servers.values():
        if other.waiting and other.name != server:
            for key, (requests, seats) in other.waiting.get(feature, {}).items():
                reason = key if with_options else key.partition("\n")[0]
                _add_to_counts(counts, reason, requests, seats)
    return counts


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
