"""Prometheus metrics about a parent pool's sites, and about a site's connection to its parent."""

from collections import Counter
from collections.abc import Iterator, Sequence

from prometheus_client.metrics_core import GaugeMetricFamily, Metric

from licraft.core.counting.site_seats import list_site_seats
from licraft.core.pool.state import PoolState
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.sites.status import (
    ParentState,
    SiteState,
    find_parent_state,
    find_site_state,
    list_lease_lengths,
)


def collect_site_counts(state: PoolState) -> Iterator[Metric]:
    """Yield the number of sites in each state."""
    now_s = state.median_wall_clock_s
    counts = Counter(find_site_state(state, site, now_s) for site in state.sites.values())
    sites = _gauge("licraft_pool_sites", "Number of sites in each state", "state")
    for each in SiteState:
        sites.add_metric([each.value], counts[each])
    yield sites


def collect_site_metrics(state: PoolState, names: Sequence[str]) -> Iterator[Metric]:
    """Yield the metrics of a batch of sites."""
    connected = _gauge("licraft_pool_site_connected", "1 if the site renews its lease", "site")
    contact = _gauge(
        "licraft_pool_site_contact_timestamp_seconds", "Unix time of the last renewal", "site"
    )
    remaining = _gauge(
        "licraft_pool_site_lease_remaining_seconds",
        "Time until the site's first lease ends",
        "site",
    )
    leased = _gauge(
        "licraft_pool_site_seats_leased",
        "Seats leased to the site; absent if it has none",
        "site",
        "feature",
    )
    in_use = _gauge(
        "licraft_pool_site_seats_in_use",
        "Seats that the site last reported in use",
        "site",
        "feature",
    )
    written_off = _gauge(
        "licraft_pool_site_seats_written_off", "Written-off seats that may be in use", "site"
    )
    now_s = state.median_wall_clock_s
    for name in names:
        site = state.sites.get(name)
        if site is None:
            continue  # It was removed during this scrape.
        connected.add_metric([name], find_site_state(state, site, now_s) is SiteState.CONNECTED)
        if site.instance:
            contact.add_metric([name], site.contact_at_s)
            remaining.add_metric([name], max(0, site.contact_at_s + site.shortest_lease_s - now_s))
        for feature, seats in list_site_seats(state, site).items():
            leased.add_metric([name, feature], seats.leased)
            in_use.add_metric([name, feature], seats.in_use)
        if site.written_off_until_at_s > now_s:
            written_off.add_metric([name], site.written_off)
    yield from (connected, contact, remaining, leased, in_use, written_off)


def collect_parent_metrics(leased_seats: LeasedSeats) -> Iterator[Metric]:
    """Yield this server's view of the site's connection and lease."""
    uplink = leased_seats.uplink
    age_s = leased_seats.clock.age_s()
    yield GaugeMetricFamily(
        "licraft_parent_connected",
        "1 if this site renews its lease at its parent pool",
        find_parent_state(leased_seats) in (ParentState.CONNECTED, ParentState.LEAVING),
    )
    if uplink.accepted:
        yield GaugeMetricFamily(
            "licraft_parent_contact_timestamp_seconds",
            "Unix time of the last renewal",
            uplink.accepted_at_s,
        )
    yield GaugeMetricFamily(
        "licraft_parent_lease_remaining_seconds",
        "Time until this site's first lease ends; 0 if this server cannot tell",
        0.0 if age_s is None else max(0.0, min(list_lease_lengths(uplink)) - age_s),
    )


def _gauge(name: str, help: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, help, labels=labels)
