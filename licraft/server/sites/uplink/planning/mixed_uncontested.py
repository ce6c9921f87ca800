"""Plans a feature with several classes of seats, while its requests need no turns."""

from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass, replace

from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import SeatDemand
from licraft.server.sites.messages import MAX_WISHES, Wish, limit_wishes
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.lease_size import (
    count_wanted_seats,
    delay_return,
    is_use_reported,
)
from licraft.server.sites.uplink.planning.model import Demand, FeaturePlan, Holdings, Trend


@dataclass(frozen=True, slots=True)
class _Target:
    """The `seats` that the site wants, given its waiting `rows`, which are oldest first."""

    seats: int
    rows: Sequence[SeatDemand]
    missing: int
    """The seats that the first request needs beyond the idle ones."""


def plan_lease(holdings: Holdings, demand: Demand, trend: Trend, now: float) -> FeaturePlan:
    """Resize the lease, and then exchange idle seats for some of more useful classes."""
    mix = holdings.class_mix
    if demand.is_short and not demand.supports_turns:
        trend = replace(trend, floor=Counter())
    demand = _choose_class_for_proof(mix, demand, trend, now)
    plan = _resize(holdings, demand, trend, now)
    if demand.supports_turns:
        if _is_returning_parts(holdings, plan.first):
            plan = replace(plan, more=(), first=None)
        plan = _regroup_for_proof(plan, holdings, demand, now)
    if plan.more or plan.shrink_to or demand.by_server:
        return plan
    if not demand.is_short:
        return _complete_floor(plan, holdings, now)
    if not demand.supports_turns and mix.total <= max(mix.feature.limits.floor, holdings.in_use):
        return replace(plan, more=list(limit_wishes(_swap_rare_seats(mix), mix.headroom)))
    return plan


def _resize(holdings: Holdings, demand: Demand, trend: Trend, now: float) -> FeaturePlan:
    """Ask for the seats that the threshold requires, and return those that stay unused."""
    mix = holdings.class_mix
    rows = [] if now < trend.grown_s + timeouts.ARRIVAL_S else demand.list_oldest_first()
    wanted = count_wanted_seats(holdings, rows, trend, is_short=demand.is_short)
    first, more = _wish_for_requests(holdings, rows)
    if (rest := wanted - mix.total - sum(wish.count for wish in more)) > 0:
        more += _wish_for_spare_seats(mix, trend, rest, now)
    plan = FeaturePlan(trend, more=list(limit_wishes(more[:MAX_WISHES], mix.headroom)))
    if 0 < first.count <= mix.headroom:
        plan = plan.with_first(first, mix.state.time_s - rows[0].since_s)
    return _return_seats(plan, holdings, demand, _Target(wanted, rows, first.count), now)


def _wish_for_requests(holdings: Holdings, rows: Sequence[SeatDemand]) -> tuple[Wish, list[Wish]]:
    """Return what the first request is missing, and the wishes for all requests."""
    if not rows:
        return Wish((), 0), []
    # Unused seats of one class do not serve the requests that are waiting for another.
    more = [Wish(row.classes, row.seats) for row in rows]
    first = _find_missing_seats(holdings.class_mix, rows[0], holdings.idle)
    if holdings.idle < rows[0].first:
        parts = holdings.class_mix.allow_substitutes(first, rows[0].first)
        if parts != [first]:
            more[:1] = [*parts, Wish(first.classes, rows[0].seats - first.count)]
            first = Wish(parts[0].classes, first.count)
    return first, more


def _find_missing_seats(mix: ClassMix, row: SeatDemand, idle: int) -> Wish:
    """Return the seats that the first request of a row needs beyond the site's `idle` ones."""
    spare = mix.find_spare(row.classes)
    if (usable := min(idle, spare.total())) < row.first:
        return Wish(row.classes, row.first - usable)
    # There are enough seats, but one license proof may be unable to combine their classes.
    for id, count in spare.most_common() if row.requests and row.requests[0].needs_proof else ():
        if 0 < row.first - count <= mix.count_unleased([id]):
            return Wish((id,), row.first - count)
    return Wish(row.classes, row.first)


def _wish_for_spare_seats(mix: ClassMix, trend: Trend, count: int, now: float) -> list[Wish]:
    """Ask for `count` seats that no request is waiting for."""
    absent = [id for id in trend.floor if id not in mix.leased]
    is_completing = now < trend.completed_s + timeouts.COMPLETION_S
    if absent and is_completing and mix.total < mix.feature.limits.floor:
        # Otherwise the parent would offer the seats again that the site has just returned.
        return mix.wish_for_seats(trend.floor, absent, count)
    return mix.wish_for_seats(trend.floor, mix.rank_by_use(), count)


def _return_seats(
    plan: FeaturePlan, holdings: Holdings, demand: Demand, target: _Target, now: float
) -> FeaturePlan:
    """Give up the seats that are spare, or that leave no room for the first request's classes."""
    mix = holdings.class_mix
    trend = plan.trend
    rows = target.rows
    busy = holdings.in_use
    usable = Counter[str]()
    if demand.supports_turns and plan.first and rows[0].first > target.missing:
        # No other pool is waiting, and the request counts on the idle seats of its classes.
        busy += rows[0].first - target.missing
        usable = Counter({id: n for id, n in mix.leased.items() if id in plan.first.classes})
    order = _rank_for_return(mix, usable, is_short=demand.is_short)
    if demand.is_short or (rows and mix.headroom < target.missing):
        needed = max(mix.feature.limits.floor, busy)
        retained = needed if is_use_reported(mix.state, trend, now) else mix.total
        if rows and retained >= mix.total:
            retained = max(busy, _count_seats_after_exchange(mix, rows, target.missing))
            order = [id for id in order if id not in rows[0].classes]
    else:
        retained, trend = delay_return(trend, target.seats, busy, now)
    shrink_to = mix.shrink_to(retained, order, trend.floor | usable)
    return replace(plan, trend=trend, shrink_to=shrink_to)


def _rank_for_return(mix: ClassMix, usable: Container[str], *, is_short: bool) -> list[str]:
    """Return the classes in the order in which to give them up, the `usable` ones last."""
    order = mix.rank_by_rarity() if is_short else mix.rank_by_use()[::-1]
    return sorted(order, key=usable.__contains__)


def _count_seats_after_exchange(mix: ClassMix, rows: Sequence[SeatDemand], missing: int) -> int:
    """Return the lease size that leaves room for the classes that the first request needs.

    The site gives up even seats of its floor for what that request is `missing`. It also makes room
    for the later requests of the same kind, but only above the floor: the parent may have no such
    seats, and the floor must be there if the link fails.
    """
    floor = mix.feature.limits.floor
    cap = mix.feature.max_seats
    for_first = (floor if mix.total <= floor else cap) - missing
    later = sum(row.seats for row in rows if row.classes == rows[0].classes) - rows[0].first
    for_all = cap - min(missing + later, mix.count_unleased(rows[0].classes))
    return min(for_first, max(for_all, floor))


def _is_returning_parts(holdings: Holdings, first: Wish | None) -> bool:
    """Return whether the site is giving up seats that its `first` request could not combine.

    The parent must free them before the site asks again, or it would offer the same ones.
    """
    returned = Counter(holdings.kept) - Counter(holdings.holds)
    return first is not None and first.count > 1 and not returned.keys().isdisjoint(first.classes)


def _regroup_for_proof(
    plan: FeaturePlan, holdings: Holdings, demand: Demand, now: float
) -> FeaturePlan:
    """Return idle seats that one proof cannot combine, if the site can get no further ones.

    It then asks for all that the request needs, and the parent chooses one class if it can.
    """
    if not (rows := demand.list_oldest_first()):
        return plan
    row = rows[0]
    mix = holdings.class_mix
    trend = plan.trend
    missing = _find_missing_seats(mix, row, holdings.idle)
    is_stuck = demand.is_short or missing.count > mix.headroom
    has_arrived = now > trend.grown_s + timeouts.ARRIVAL_S
    is_split = is_stuck and has_arrived and missing.classes != row.classes
    if is_split and now > trend.regrouped_s + timeouts.REGROUP_AGAIN_S:
        trend = replace(trend, regrouped_s=now, regrouped_for=row.requests[0].ticket)
    if trend.grown_s < trend.regrouped_s and now < trend.regrouped_s + timeouts.COMPLETION_S:
        if is_split:
            lower = mix.shrink_to(mix.total - row.first, row.classes, {})
            plan = replace(plan, shrink_to=lower or plan.shrink_to)
        elif sum(holdings.kept.values()) > mix.total:
            plan = replace(plan, more=(), first=None)  # The parent would offer the same seats.
    return replace(plan, trend=trend)


def _choose_class_for_proof(mix: ClassMix, demand: Demand, trend: Trend, now: float) -> Demand:
    """Let the first request insist on one class, if regrouping has not served it.

    The parent combines classes rather than recall idle seats, because a wish does not tell it that
    one proof must cover them. The site insists only briefly, because it cannot know whether the
    other seats of that class are idle, or whether those of another class will be free first.
    """
    rows = demand.list_oldest_first()
    if not (
        timeouts.COMPLETION_S <= now - trend.regrouped_s <= 2 * timeouts.COMPLETION_S
        and rows
        and [each.ticket for each in rows[0].requests[:1]] == [trend.regrouped_for]
    ):
        return demand
    row = rows[0]
    large = [c.id for c in mix.feature.classes if c.id in row.classes and c.licensed >= row.first]
    if not large:
        return demand
    narrowed = replace(row, classes=(max(large, key=lambda id: mix.leased.get(id, 0)),))
    by_server = {
        server: [narrowed if each is row else each for each in its]
        for server, its in demand.by_server.items()
    }
    return replace(demand, by_server=by_server)


def _complete_floor(plan: FeaturePlan, holdings: Holdings, now: float) -> FeaturePlan:
    """Now and then, ask for the classes that were not available for the floor."""
    mix = holdings.class_mix
    trend = plan.trend
    absent = [id for id in trend.floor if id not in mix.leased][:MAX_WISHES]
    if not absent or mix.seats.is_unlimited:
        return plan
    pause_s = timeouts.SPARE_FOR_S if mix.headroom > 0 else timeouts.COMPLETE_AT_CAP_S
    if now > trend.completed_s + pause_s:
        trend = replace(trend, completed_s=now)
    if now >= trend.completed_s + timeouts.COMPLETION_S:
        return plan
    if mix.headroom <= 0 and trend.grown_s < trend.completed_s:
        retained = max(holdings.in_use, mix.total - len(absent))
        plan = replace(plan, shrink_to=mix.shrink_to(retained, list(mix.leased), trend.floor))
    wishes = (Wish((id,), trend.floor[id]) for id in absent)
    return replace(plan, trend=trend, more=list(limit_wishes(wishes, mix.headroom)))


def _swap_rare_seats(mix: ClassMix) -> list[Wish]:
    """Ask for common seats in place of rare ones, for a parent that does not say which it needs."""
    *rare, common = mix.rank_by_rarity()
    count = mix.find_spare(rare).total()
    return [Wish((common,), count)] if count else []
