"""Plans a feature with several classes of seats, while its requests take turns (see `turns`)."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from licraft.server.checkout.acquisition.site_demand import name_code
from licraft.server.sites.messages import QueuedRequest, Wish
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.model import Demand, FeaturePlan, Holdings, Trend
from licraft.server.sites.uplink.planning.queued_requests import list_queue
from licraft.server.sites.uplink.planning.trades import plan_vacating_trade


@dataclass(frozen=True, slots=True)
class _Target:
    """What the site needs for itself."""

    floor: int
    in_use: int
    busy: int
    """The seats in use, and those of the requests whose turn it is."""
    classes: frozenset[str]
    """The classes that it must not return."""
    is_serving: bool
    """Whether it is the turn of one of its requests."""


def plan_lease(holdings: Holdings, demand: Demand, trend: Trend) -> FeaturePlan:
    """Queue all requests at the parent, and return unused seats, first those that others want."""
    mix = holdings.class_mix
    requests = demand.list_requests()
    served = demand.select_served(requests)
    in_use = holdings.in_use if requests else _count_leased_in_use(holdings)
    busy = in_use + sum(each.count for each in served)
    floor, needed = _choose_seats_to_keep(mix, requests, served)
    target = _Target(floor, in_use, busy, needed, is_serving=bool(served))
    wanted = _find_wanted_classes(mix, demand.needed_elsewhere)
    queue = list_queue(mix, demand, requests, busy)
    if queue and mix.total <= max(floor, busy) and not (served or wanted):
        # Seats that other pools wait for must go through the parent's queue instead.
        queue[0] = _widen_request(mix, queue[0], requests)
    return replace(_plan_exchange(mix, target, wanted, trend), queue=queue)


def _count_leased_in_use(holdings: Holdings) -> int:
    """Return the seats in use, without those that the parent keeps but no longer offers."""
    mix = holdings.class_mix
    if mix.seats.pool_held:
        return holdings.in_use
    unoffered = sum(holdings.kept.values()) - mix.total
    return holdings.in_use - max(0, min(holdings.in_use, unoffered, mix.count_uncovered()))


def _choose_seats_to_keep(
    mix: ClassMix, requests: Sequence[QueuedRequest], served: Sequence[QueuedRequest]
) -> tuple[int, frozenset[str]]:
    """Return the floor that applies now, and the classes that the site's next grants need."""
    floor = min(mix.feature.limits.floor, mix.feature.max_seats)
    if requests and not served and mix.total <= floor:
        # At its cap, the site exchanges even the seats of its floor for some that will do.
        return min(floor, mix.feature.max_seats - requests[0].count), frozenset(requests[0].classes)
    return floor, frozenset(id for each in served for id in each.classes)


def _plan_exchange(
    mix: ClassMix, target: _Target, wanted: Sequence[str], trend: Trend
) -> FeaturePlan:
    """Resize the lease to the `target`, and replace seats of the `wanted` classes with others."""
    others = tuple(id for id in mix.rank_by_use() if id not in wanted)
    spread = Counter({id: n for id, n in trend.floor.items() if id in others})
    retained = max(target.floor, target.busy)
    missing = max(target.floor, target.in_use) - mix.total
    order = [*wanted, *others[::-1]]
    if wanted and mix.total <= retained and not target.is_serving:
        swap = _find_swap(mix, wanted, others, missing)
        others = swap.classes
        missing += swap.count
        if swap.count and mix.headroom <= 0:
            retained = max(target.busy, mix.total - swap.count)
            order = list(wanted)
    shrink_to = mix.shrink_to(retained, [id for id in order if id not in target.classes], spread)
    is_full = target.busy == mix.total == mix.feature.limits.cap
    if is_full and not target.is_serving and (trade := plan_vacating_trade(mix, wanted, others)):
        return FeaturePlan(trend, shrink_to, more=[trade.wish], trades=[trade])
    ids = (*others, *wanted) if target.in_use > mix.total else others
    more = mix.wish_for_seats(spread, ids, min(missing, mix.headroom))
    return FeaturePlan(trend, shrink_to, more=more)


def _find_swap(mix: ClassMix, wanted: Sequence[str], others: tuple[str, ...], missing: int) -> Wish:
    """Return the seats that could replace `wanted` ones: spare ones, or else those of holders."""
    count = min(mix.find_spare(wanted).total(), mix.count_unleased(others))
    if not (count or missing) and (moved := mix.find_substitutes(wanted, mix.total)).count:
        return moved
    return Wish(others, count)


def _find_wanted_classes(mix: ClassMix, kinds: Sequence[Sequence[str]]) -> list[str]:
    """Return the classes that other pools wait for, if other classes would do for this site."""
    classes = mix.feature.classes
    found = dict[str, None]()
    for names in kinds:
        fitting = (c.id for c in classes if c.terms in names or name_code(c.code) in names)
        if len(both := found | dict.fromkeys(fitting)) < len(classes):
            found = both
    return list(found)


def _widen_request(
    mix: ClassMix, missing: QueuedRequest, requests: Sequence[QueuedRequest]
) -> QueuedRequest:
    """Let one of the `requests` also wait for seats to which the site's holders could move."""
    count = next(each.count for each in requests if each.ticket == missing.ticket)
    classes = mix.allow_substitutes(Wish(missing.classes, missing.count), count)[0].classes
    needs_proof = missing.needs_proof and classes == missing.classes
    return structs.replace(missing, classes=classes, needs_proof=needs_proof)
