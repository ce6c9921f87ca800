"""Plans the lease of one feature."""

from collections import Counter
from dataclasses import replace

from licraft.core.site_records.sites import MAX_LEASE_S
from licraft.server.sites.messages import Wish
from licraft.server.sites.uplink.planning import mixed_contested, mixed_uncontested, single_class
from licraft.server.sites.uplink.planning.model import Demand, FeaturePlan, Holdings, Trend
from licraft.server.sites.uplink.planning.stalled_requests import (
    find_stalled,
    trim_stalled,
    update_asked_times,
)
from licraft.server.sites.uplink.planning.trades import add_trades


def plan_feature(holdings: Holdings, demand: Demand, trend: Trend, now: float) -> FeaturePlan:
    """Decide which seats to ask for and to return. `trend` is that of the previous plan."""
    mix = holdings.class_mix
    if mix.seats.is_unlimited and not mix.is_mixed:
        return FeaturePlan(trend)
    if mix.seats.is_unlimited:
        # The holders of uncounted seats need none of the leased ones.
        needed = mix.total - mix.find_spare(mix.leased).total()
        holdings = replace(holdings, in_use=min(holdings.in_use, needed))
    if stalled := find_stalled(demand.by_server, trend.asked_s, now):
        rows = trim_stalled(demand.by_server, stalled, mix.feature.limits.cap - mix.total)
        demand = replace(demand, by_server=rows)
    plan_lease = _plan_mixed if mix.is_mixed else single_class.plan_lease
    plan = plan_lease(holdings, demand, _update_trend(holdings, trend, now), now)
    plan = replace(
        plan,
        trend=replace(plan.trend, asked_s=update_asked_times(demand.by_server, plan, now)),
        is_stalled=bool(stalled),
        in_use=min(holdings.in_use, sum(holdings.holds.values())),
    )
    return _queue_for_excess(plan, holdings)


def _update_trend(holdings: Holdings, trend: Trend, now: float) -> Trend:
    """Return the trend with what has changed since the previous plan."""
    mix = holdings.class_mix
    has_traded = trend.before_trade and Counter(mix.leased) - trend.before_trade
    # Seats that only cover the holders serve no request. Waiting for them to arrive would leave the
    # requests out of the next report, and the parent would serve later ones first.
    has_grown = mix.total > max(trend.leased, trend.in_use)
    return replace(
        trend,
        leased=mix.total,
        in_use=min(holdings.in_use, sum(holdings.holds.values())),
        grown_s=now if has_grown or has_traded else trend.grown_s,
        least_in_use=min(trend.least_in_use, holdings.in_use),
        floor=Counter(),
        before_trade=None,
    )


def _plan_mixed(holdings: Holdings, demand: Demand, trend: Trend, now: float) -> FeaturePlan:
    """Plan a feature that has several classes of seats."""
    mix = holdings.class_mix
    if mix.feature.limits.floor:
        peaks = trend.peaks | mix.count_use()
        trend = replace(trend, peaks=peaks, floor=mix.spread_floor(peaks))
    if demand.turns is None or mix.seats.is_unlimited:
        plan = mixed_uncontested.plan_lease(holdings, demand, trend, now)
    else:
        plan = mixed_contested.plan_lease(holdings, demand, trend)
    return replace(add_trades(plan, holdings, demand, now), spare=mix.find_spare(mix.leased))


def _queue_for_excess(plan: FeaturePlan, holdings: Holdings) -> FeaturePlan:
    """Wait at the head of the parent's queue for holders who would lose their seats."""
    if holdings.is_overdrawn and plan.more and plan.in_use > sum(holdings.kept.values()):
        return plan.with_first(Wish(plan.more[0].classes, 1), MAX_LEASE_S)
    return plan
