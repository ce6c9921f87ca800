"""Counts of the seats that a parent pool has leased to its sites."""

from collections import Counter
from dataclasses import dataclass, field

from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import Site


@dataclass(slots=True)
class SeatsAtSite:
    """The seats of one feature that the parent keeps for a site. `until_s` is a wall-clock time."""

    leased: int = 0
    in_use: int = 0
    until_s: int = 0


@dataclass(slots=True)
class SiteTotals:
    """The seats of all sites together, by feature."""

    leased: Counter[str] = field(default_factory=Counter)
    in_use: Counter[str] = field(default_factory=Counter)


def sum_site_seats(state: PoolState) -> SiteTotals:
    """Count the seats that are leased to sites, and those that the sites reported in use."""
    totals = SiteTotals()
    for site in state.sites.values():
        for id, lease in site.leases.items():
            if (holding := state.pool_held.get(id)) is not None:
                totals.leased[holding.feature] += holding.count
                if lease.instance == site.instance:
                    totals.in_use[holding.feature] += min(lease.in_use, holding.count)
    return totals


def list_site_seats(
    state: PoolState, site: Site, *, earlier: bool = False
) -> dict[str, SeatsAtSite]:
    """Return a site's seats by feature, or with `earlier` those of the pools that it replaced."""
    found: dict[str, SeatsAtSite] = {}
    for id, lease in site.leases.items():
        holding = state.pool_held.get(id)
        if holding is not None and (lease.instance in site.past_instances) == earlier:
            seats = found.setdefault(holding.feature, SeatsAtSite())
            seats.leased += holding.count
            seats.in_use += min(lease.in_use, holding.count)
            seats.until_s = max(seats.until_s, holding.until_s)
    return found
