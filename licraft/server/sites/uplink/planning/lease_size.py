"""How many seats a site wants, whatever their classes, and when it returns the others."""

import math
from collections.abc import Sequence
from dataclasses import replace

from licraft.core.pool.state import PoolState
from licraft.core.seats.borrowing import min_allocation_within_threshold
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import SeatDemand
from licraft.server.sites.uplink.planning.model import Holdings, Trend


def count_wanted_seats(
    holdings: Holdings, rows: Sequence[SeatDemand], trend: Trend, *, is_short: bool
) -> int:
    """Return the lease size for the holders and the waiting `rows`, which are oldest first."""
    mix = holdings.class_mix
    if mix.seats.is_unlimited:
        return 0  # Only the counted classes are leased, for the requests that need them.
    needed = holdings.in_use + sum(row.seats for row in rows)
    if not is_short:
        own = mix.state.servers[holdings.leader].threshold
        # If requests have had to wait, assume that demand goes on rising as it has.
        growth = max(0, needed - rows[0].first - trend.least_in_use) if rows else 0
        threshold = mix.seats.borrowing_threshold_at("", own)
        needed = min_allocation_within_threshold(needed + growth, threshold)
    return min(mix.feature.max_seats, max(mix.feature.limits.floor, needed))


def delay_return(trend: Trend, wanted: int, in_use: int, now: float) -> tuple[int, Trend]:
    """Return how many seats to keep, and the new trend.

    Once seats have been spare for long enough, the site keeps the most that it wanted meanwhile.
    """
    if wanted >= trend.leased:
        return trend.leased, replace(trend, spare_since_s=math.inf, most_wanted=0)
    if trend.most_wanted >= trend.leased or now - trend.spare_since_s > 2 * timeouts.SPARE_FOR_S:
        return trend.leased, replace(trend, spare_since_s=now, most_wanted=wanted)
    since_s = min(trend.spare_since_s, now)
    trend = replace(trend, spare_since_s=since_s, most_wanted=max(trend.most_wanted, wanted))
    if now - since_s < timeouts.SPARE_FOR_S:
        return trend.leased, trend
    return trend.most_wanted, replace(trend, least_in_use=in_use)


def is_use_reported(state: PoolState, trend: Trend, now: float) -> bool:
    """Return whether the servers have had time to report that they use the newest seats."""
    delay_s = state.lease_s / 2 if len(state.servers) > 1 else timeouts.ARRIVAL_S
    return now > trend.grown_s + delay_s
