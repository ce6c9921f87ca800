"""Plans a feature whose seats are all alike, so that only their number matters."""

from dataclasses import replace

from licraft.server.sites.messages import Wish
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.lease_size import (
    count_wanted_seats,
    delay_return,
    is_use_reported,
)
from licraft.server.sites.uplink.planning.model import Demand, FeaturePlan, Holdings, Trend
from licraft.server.sites.uplink.planning.queued_requests import list_queue


def plan_lease(holdings: Holdings, demand: Demand, trend: Trend, now: float) -> FeaturePlan:
    """Plan a feature that has one class of seats, or none if the parent no longer offers it."""
    if demand.turns is None:
        return _plan_uncontested(holdings, demand, trend, now)
    return _plan_contested(holdings, demand, trend)


def _plan_uncontested(holdings: Holdings, demand: Demand, trend: Trend, now: float) -> FeaturePlan:
    """Ask for the seats that the threshold requires, and return those that stay unused."""
    mix = holdings.class_mix
    rows = demand.list_oldest_first()
    wanted = count_wanted_seats(holdings, rows, trend, is_short=demand.is_short)
    # If the rest must come from checkins here, the request still needs its place at the parent.
    missing = min(rows[0].first - holdings.idle, mix.headroom) if rows else 0
    if not demand.is_short:
        retained, trend = delay_return(trend, wanted, holdings.in_use, now)
    elif is_use_reported(mix.state, trend, now):
        waiting = 0 if missing > 0 else sum(row.seats for row in rows)
        retained = max(mix.feature.limits.floor, holdings.in_use + waiting)
    else:
        retained = mix.total
    plan = _resize(mix, trend, wanted=wanted, retained=retained)
    if missing > 0:
        return plan.with_first(Wish(rows[0].classes, missing), mix.state.time_s - rows[0].since_s)
    return plan


def _plan_contested(holdings: Holdings, demand: Demand, trend: Trend) -> FeaturePlan:
    """Queue all requests at the parent, and return the unused seats above the floor."""
    mix = holdings.class_mix
    requests = demand.list_requests()
    busy = holdings.in_use + sum(each.count for each in demand.select_served(requests))
    floor = min(mix.feature.limits.floor, mix.feature.max_seats)
    plan = _resize(mix, trend, wanted=max(floor, holdings.in_use), retained=max(floor, busy))
    return replace(plan, queue=list_queue(mix, demand, requests, busy))


def _resize(mix: ClassMix, trend: Trend, *, wanted: int, retained: int) -> FeaturePlan:
    """Ask for seats up to `wanted`, and return those above `retained`."""
    ids = tuple(each.id for each in mix.feature.classes)
    count = min(wanted - mix.total, mix.headroom)
    more = [Wish(ids, count)] if count > 0 else []
    return FeaturePlan(trend, mix.shrink_to(retained, ids, {}), more=more)
