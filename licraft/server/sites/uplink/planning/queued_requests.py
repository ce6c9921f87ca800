"""Which of a site's requests wait in the parent's queue while they take turns (see `turns`)."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice

from msgspec import structs

from licraft.core.site_records.sites import MAX_LISTED_REQUESTS, SeatDemand
from licraft.server.sites.messages import MAX_QUEUED, QueuedRequest
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.model import Demand


def list_queue(
    mix: ClassMix, demand: Demand, requests: Sequence[QueuedRequest], busy: int
) -> list[QueuedRequest]:
    """Return what the `requests` need from the parent, if `busy` seats are not available."""
    limits = mix.feature.limits
    idle = max(0, min(mix.total, limits.floor) - busy)
    rows = demand.list_waiting_rows()
    served = demand.select_served(requests)
    queue = _iter_unserved_requests(mix, rows, requests, served, idle, limits.cap - mix.total)
    return list(islice(queue, MAX_QUEUED))


def _iter_unserved_requests(
    mix: ClassMix,
    rows: Sequence[SeatDemand],
    requests: Sequence[QueuedRequest],
    served: Sequence[QueuedRequest],
    idle: int,
    headroom: int,
) -> Iterator[QueuedRequest]:
    """Yield what the `requests` need beyond the floor's `idle` seats, within the cap's `headroom`.

    A few ever larger requests stand for the rest of a long queue, so that later requests in other
    pools do not get its seats first.
    """
    left = Counter[tuple[str, ...]]()
    listed = Counter[tuple[str, ...]]()
    for row in rows:
        left[row.classes] += row.seats
    for request in requests:
        kind = request.classes
        count = request.count
        left[kind] -= count
        if request in served or listed[kind] >= MAX_LISTED_REQUESTS:
            continue
        own = min(idle, count, mix.find_spare(kind).total()) if idle else 0
        idle = idle - own
        count = count - own
        if count > headroom and not request.overtakes:
            return
        if not 0 < count <= headroom:
            continue
        yield structs.replace(request, count=count)
        listed[kind] = listed[kind] + 1
        headroom = headroom - count
        if listed[kind] == MAX_LISTED_REQUESTS:
            licensed = sum(each.licensed for each in mix.feature.classes if each.id in kind)
            size = count * MAX_LISTED_REQUESTS
            rest = min(left[kind], licensed)
            while rest > 0 and (size := min(size, max(count, licensed // 2), headroom)) >= count:
                yield structs.replace(request, ticket=f"{request.ticket}+{headroom}", count=size)
                size, rest, headroom = 2 * size, rest - size, headroom - size
