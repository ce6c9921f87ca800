"""A server's Prometheus metrics.

Each server reports only its own part of each figure, such as the seats in use on that server, so a
sum over all servers is correct. Only the leader reports the pool-wide metrics, `licraft_pool_...`.
Seat holders are not used as labels, because each would create a time series.
"""

import asyncio
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from itertools import accumulate

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)

from licraft import __version__
from licraft.alerts import alerts
from licraft.api.metrics.site_metrics import (
    collect_parent_metrics,
    collect_site_counts,
    collect_site_metrics,
)
from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.license import CodeStatus
from licraft.replication.fsync_latency import BUCKETS_S, FsyncLatencyTracker
from licraft.server.license_server import LicenseServer
from licraft.server.seats.queue_statistics import longest_wait_s, visible_waiters

FEATURES_PER_BATCH = 10
"""How many features are rendered before yielding to the event loop to serve checkouts."""
_SITES_PER_BATCH = 10

_STATES = ("joining", "new", "up", "down", "draining", "removing")
_DAY_S = 86_400
_UNIX_EPOCH_DAY = date(1970, 1, 1).toordinal()

_UNIVERSAL_DENIAL_CODES = {DenialCode.NO_SEATS, DenialCode.NOT_LICENSED}
"""The denial reasons that can occur for any feature."""
_DENIAL_CODES_BY_RULE = (
    (("allow", "deny"), DenialCode.EXCLUDED),
    (("limit",), DenialCode.LIMIT_REACHED),
    (("reserve",), DenialCode.LIMIT_REACHED),
)
"""The denial reason that each kind of policy rule can cause."""

_process = ProcessCollector(registry=None)


async def render_metrics(server: LicenseServer) -> str:
    """Return all metrics in the Prometheus text format."""
    text = _MetricsTextBuilder()
    text.add(_process.collect())
    text.add(_collect_server_metrics(server))
    leads = server.engine.status().leads and server.lease.is_valid()
    if leads:
        text.add(_collect_membership_metrics(server))
    feature_metrics = _FeatureMetrics(server, leads=leads)
    table = server.state.table.features
    features = sorted(name for name, seats in table.items() if not seats.is_removed)
    for first in range(0, len(features), FEATURES_PER_BATCH):
        await asyncio.sleep(0)
        text.add(feature_metrics.collect_batch(features[first : first + FEATURES_PER_BATCH]))
    products = sorted(server.admin.views.product_views.names)
    for first in range(0, len(products), FEATURES_PER_BATCH):
        await asyncio.sleep(0)
        text.add(feature_metrics.collect_products(products[first : first + FEATURES_PER_BATCH]))
    if server.state.uplink is not None:
        text.add(collect_parent_metrics(server.sites.leased_seats))
    if leads and (sites := sorted(server.state.sites)):
        text.add(collect_site_counts(server.state))
        for first in range(0, len(sites), _SITES_PER_BATCH):
            await asyncio.sleep(0)
            text.add(collect_site_metrics(server.state, sites[first : first + _SITES_PER_BATCH]))
    return str(text)


_NUMBER = re.compile(r"(?<!\Aserver )(?<=[ (])[0-9](?:[\w.:-]*\w)?")
"""Matches a number, date or address in an alert's text, but not a server's name."""


class _MetricsTextBuilder:
    """Builds the Prometheus text output from batches of metrics.

    Samples are grouped by metric, because Prometheus requires them to be adjacent.
    """

    def __init__(self) -> None:
        self._parts: dict[str, list[str]] = {}

    def add(self, metrics: Iterable[Metric]) -> None:
        """Append a batch of samples to the output of their metrics."""
        for metric in metrics:
            help, type, samples = (
                generate_latest(_SingleMetricCollector(metric)).decode().split("\n", 2)
            )
            self._parts.setdefault(metric.name, [f"{help}\n{type}\n"]).append(samples)

    def __str__(self) -> str:
        return "".join("".join(parts) for parts in self._parts.values())


class _SingleMetricCollector:
    """A Prometheus collector that yields one given metric."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterable[Metric]:
        """Return the wrapped metric."""
        return (self._metric,)


def _collect_server_metrics(server: LicenseServer) -> Iterator[Metric]:
    """Yield the health and status metrics of this server."""
    status = server.engine.status()
    yield InfoMetricFamily(
        "licraft_build", "The licraft version of this server", {"version": __version__}
    )
    yield GaugeMetricFamily("licraft_ready", "1 if this server may grant seats", server.may_grant())
    yield GaugeMetricFamily("licraft_leader", "1 if this server is the leader", status.leads)
    yield GaugeMetricFamily(
        "licraft_lease_remaining_seconds",
        "Time until this server's lease expires, unless a quorum renews it",
        server.lease.lease_remaining_s(),
    )
    yield GaugeMetricFamily("licraft_term", "The current Raft term", status.term)
    yield GaugeMetricFamily(
        "licraft_log_index",
        "Index of the last Raft log entry that this server has applied",
        status.applied_index,
    )
    yield from _collect_disk_metrics(status.syncs)
    yield GaugeMetricFamily(
        "licraft_last_backup_timestamp_seconds",
        "Unix time at which a complete backup of the pool was last written; 0 if none is recorded",
        server.state.last_backup_s,
    )
    yield from _collect_alert_metrics(server)
    # Clients can request any name, so unknown features do not get their own label.
    unknown = (
        n
        for (_, reason), n in server.activity.denials.counts.items()
        if reason == DenialCode.UNKNOWN_FEATURE
    )
    denials = _denials_counter()
    denials.add_metric(["", DenialCode.UNKNOWN_FEATURE], sum(unknown))
    yield denials


def _collect_alert_metrics(server: LicenseServer) -> Iterator[Metric]:
    """Yield Prometheus metrics for the pool's alerts, including those about planned work.

    Sensitive details are left out, because a client token is enough to read the metrics.
    """
    pool = alerts.redact_admin_alerts(server.admin.views.pool_status())
    found = [alert for alert in pool.concerns if not alerts.alert_type_of(alert).advice]
    counts = Counter((alert.code, alert.about, alert.severity) for alert in found)
    by_code = GaugeMetricFamily(
        "licraft_alerts",
        "Open alerts of the pool; severity info means planned work or a reminder",
        labels=["code", "subject", "severity"],
    )
    for labels, count in counts.items():
        by_code.add_metric(labels, count)
    yield by_code
    yield GaugeMetricFamily(
        "licraft_trouble_lines",
        "Number of warning and critical alerts in licraft_alerts",
        sum(map(alerts.needs_attention, found)),
    )
    by_text = GaugeMetricFamily(
        "licraft_trouble", "1 for each alert text, with numbers replaced by N", labels=["trouble"]
    )
    for key in dict.fromkeys(_NUMBER.sub("N", alert.text) for alert in found):
        by_text.add_metric([key], 1)
    yield by_text


def _collect_membership_metrics(server: LicenseServer) -> Iterator[Metric]:
    """Yield the number of servers in each state, and how many failures the pool tolerates."""
    members = server.state.servers.values()
    states = Counter(member.state_name for member in members)
    servers = GaugeMetricFamily(
        "licraft_pool_servers", "Number of servers in each state", labels=["state"]
    )
    for state in _STATES:
        servers.add_metric([state], states[state])
    yield servers
    voters = [member for member in members if member.is_voter]
    yield GaugeMetricFamily(
        "licraft_pool_witnesses",
        "Number of servers that vote but hold no seats",
        sum(member.witness for member in voters),
    )
    majority = len(voters) // 2 + 1
    healthy = [member for member in voters if member.is_healthy]
    # Witnesses and drained servers can keep the quorum, but cannot grant seats.
    spare_seat_servers = sum(member.may_grant and not member.witness for member in healthy) - 1
    yield GaugeMetricFamily(
        "licraft_pool_failures_tolerated",
        "How many more servers may fail before the pool stops granting seats, not relying on "
        "servers that are flapping or have a slow disk",
        max(0, min(len(healthy) - majority, spare_seat_servers)),
    )


class _FeatureMetrics:
    """Collects the per-feature metrics, one batch of features at a time."""

    def __init__(self, server: LicenseServer, *, leads: bool) -> None:
        """Set up the per-feature metrics.

        `leads` is true on the pool's leader, which also reports the pool-wide metrics.
        """
        self._server = server
        self._leads = leads
        self._reasons = {reason for _, reason in server.activity.denials.counts} - {
            DenialCode.UNKNOWN_FEATURE
        }
        self._reasons |= _UNIVERSAL_DENIAL_CODES
        policy = server.policy_evaluator.policy
        self._rules_by_reason = [
            (policy.index_by_feature(*verbs), reason) for verbs, reason in _DENIAL_CODES_BY_RULE
        ]

    def collect_batch(self, features: Sequence[str]) -> Iterator[Metric]:
        """Yield the metrics for a batch of features."""
        yield from self._collect_local_metrics(features)
        if self._leads:
            yield from self._collect_pool_metrics(features)
        yield from self._collect_breakdown(features)

    def collect_products(self, products: Sequence[str]) -> Iterator[Metric]:
        """Yield the metrics that those products need which have no seats of their own.

        These are the denials that concern no price, such as those of an unlicensed version, and
        the expiry of the price codes.
        """
        server = self._server
        denials = _denials_counter()
        expiry = _expiry_gauge()
        expiries = server.license_manager.expiry
        views = server.admin.views.product_views
        terms = server.license_manager.terms
        for name in filter(views.is_without_seats, products):
            for reason in self._reasons:
                count = server.activity.denials.counts[name, reason]
                if count or reason == DenialCode.NOT_LICENSED:
                    denials.add_metric([name, reason], count)
            code, status = terms.price_statuses[name]
            if upcoming := expiries.upcoming_price_expiry(name):
                expiry.add_metric([name], _end_of_day_s(upcoming.day))
            elif code.expires and status is CodeStatus.EXPIRED and name not in terms.prices:
                expiry.add_metric([name], _end_of_day_s(code.expires))
        yield denials
        if self._leads:
            yield expiry

    def _collect_breakdown(self, features: Sequence[str]) -> Iterator[Metric]:
        """Yield the use and the denials of counted features by product, if there are products."""
        denials = CounterMetricFamily(
            "licraft_product_denials",
            "The part of licraft_denials_total that was for a product",
            labels=["feature", "product"],
        )
        units = GaugeMetricFamily(
            "licraft_pool_product_units",
            "Units that a product takes, including offline and booked ones, but not at sites",
            labels=["feature", "product"],
        )
        seats = GaugeMetricFamily(
            "licraft_pool_product_seats",
            "Seats of a product in use or booked, but not at sites",
            labels=["feature", "product"],
        )
        site_units = GaugeMetricFamily(
            "licraft_pool_product_units_at_sites",
            "Units that a product takes at sites, as last reported",
            labels=["feature", "product"],
        )
        site_seats = GaugeMetricFamily(
            "licraft_pool_product_seats_at_sites",
            "Seats of a product in use or booked at sites, as last reported",
            labels=["feature", "product"],
        )
        leveled = _feature_gauge("licraft_pool_seats_leveled", "Units in use by leveled products")
        server = self._server
        for name in features:
            products = server.admin.views.product_views.list_products(name)
            for product in products:
                key = name, product.name
                denials.add_metric(key, server.activity.denials.product_counts[key])
                units.add_metric(key, product.units)
                seats.add_metric(key, product.in_use)
                site_units.add_metric(key, product.units_at_sites)
                site_seats.add_metric(key, product.in_use_at_sites)
            if products and (counted := server.state.table.features.get(name)):
                leveled.add_metric([name], counted.leveled)
        if denials.samples:
            yield from (denials, units, seats, leveled) if self._leads else (denials,)
            if self._leads and server.state.sites:
                yield from (site_units, site_seats)

    def _collect_local_metrics(self, features: Sequence[str]) -> Iterator[Metric]:
        """Yield this server's own metrics for the features."""
        in_use = _feature_gauge(
            "licraft_seats_in_use",
            "Seats checked out from this server, including lingering but not offline seats",
        )
        allocated = _feature_gauge(
            "licraft_seats_allocated",
            "Seats allocated to this server, which it may grant without borrowing",
        )
        waiting = _feature_gauge("licraft_requests_waiting", "Requests in the queue at this server")
        by_reason = GaugeMetricFamily(
            "licraft_requests_waiting_by_reason",
            "Requests in the queue at this server, by wait reason; absent if there are none",
            labels=["feature", "reason"],
        )
        longest = _feature_gauge(
            "licraft_longest_wait_seconds",
            "The longest current wait at this server, except for a quota, opening hours or a "
            "booking",
        )
        denials = _denials_counter()
        borrowed = CounterMetricFamily(
            "licraft_borrowed_seats",
            "Seats that this server has borrowed, by source",
            labels=["feature", "source"],
        )
        grants = self._server.grants
        counts = self._server.activity.denials.counts
        now = self._server.clock.now()
        table = self._server.state.table.features
        for name in features:
            in_use.add_metric([name], grants.ledger.in_use.get(name, 0))
            if name not in table or not table[name].has_unlimited_seats:
                allocated.add_metric([name], grants.allocation(name))
            queue = grants.queues.get(name)
            requests = visible_waiters(queue)
            waiting.add_metric([name], len(requests))
            for waits_for, count in sorted(Counter(r.wait_reason for r in requests).items()):
                by_reason.add_metric([name, waits_for.value], count)
            longest.add_metric([name], longest_wait_s(requests, now))
            possible = {
                reason for rules, reason in self._rules_by_reason if rules.groups_for(name)
            } | _UNIVERSAL_DENIAL_CODES
            for reason in self._reasons | possible:
                count = counts[name, reason]
                # Export 0 in advance: Prometheus misses the increase if a series starts above 0.
                if count or reason in possible:
                    denials.add_metric([name, reason], count)
            for source, count in queue.borrowed.items() if queue else ():
                borrowed.add_metric([name, source], count)
        yield from (in_use, allocated, waiting, by_reason, longest, denials, borrowed)

    def _collect_pool_metrics(self, features: Sequence[str]) -> Iterator[Metric]:
        """Yield the pool-wide metrics for the features."""
        in_use = _feature_gauge(
            "licraft_pool_seats_in_use", "Seats in use in the whole pool, including offline seats"
        )
        licensed = _feature_gauge(
            "licraft_pool_seats_licensed", "Seats that the license grants, without the overdraft"
        )
        in_service = _feature_gauge(
            "licraft_pool_seats_in_service", "Seats in service, used or not, with the overdraft"
        )
        unallocated = _feature_gauge(
            "licraft_pool_seats_unallocated", "Seats in the free pool, from which servers borrow"
        )
        expiry = _expiry_gauge()
        offline = _feature_gauge("licraft_pool_seats_offline", "Seats checked out for offline use")
        booked = _feature_gauge("licraft_pool_seats_booked", "Idle seats that jobs have booked")
        reserved = _feature_gauge(
            "licraft_pool_seats_reserved", "Idle seats that the policy reserves"
        )
        overdrawn = _feature_gauge(
            "licraft_pool_seats_overdrawn",
            "Seats in use or booked beyond the licensed seats, up to the overdraft",
        )
        uncounted = _feature_gauge(
            "licraft_pool_uncounted",
            "1 if the license sets no limit on seats; licensed, in-service, available and "
            "unallocated seats are absent",
        )
        places = _feature_gauge("licraft_pool_named_users_licensed", "Places for named users")
        assigned = _feature_gauge(
            "licraft_pool_named_users_assigned",
            "Named-user places that are taken, including those of removed users until they "
            "are free",
        )
        at_sites = _feature_gauge("licraft_pool_seats_at_sites", "Seats leased to all sites")
        withheld = _feature_gauge(
            "licraft_pool_seats_withheld", "Seats withheld after a restore, until sites report"
        )
        leased = _feature_gauge("licraft_pool_seats_leased", "Seats that this site has leased")
        leasable = _feature_gauge(
            "licraft_pool_seats_leasable",
            "The most seats that this site could lease, given its cap and the license",
        )
        available = _feature_gauge(
            "licraft_pool_seats_available", "Free seats that are not reserved or held back"
        )
        seat_counter = self._server.admin.seat_counter
        state = self._server.state
        expiries = self._server.license_manager.expiry
        for name in features:
            seats = state.table.features.get(name)
            if seats is None:
                continue  # The license changed during this scrape.
            counts = seat_counter.count(seats)
            in_use.add_metric([name], counts.in_use)
            offline.add_metric([name], counts.offline)
            booked.add_metric([name], counts.booked)
            reserved.add_metric([name], counts.reserved)
            overdrawn.add_metric([name], counts.count_overdrawn(seats.entitled, seats.overdraft))
            if state.sites:
                at_sites.add_metric([name], counts.at_sites)
                withheld.add_metric([name], seats.shown_withheld)
            if counts.total is None:
                uncounted.add_metric([name], 1)
            else:
                (licensed if state.uplink is None else leased).add_metric([name], seats.entitled)
                if state.uplink is not None:
                    leasable.add_metric(
                        [name], self._server.sites.leased_seats.max_leasable_seats(name)
                    )
                in_service.add_metric([name], counts.total)
                available.add_metric([name], counts.available or 0)
                unallocated.add_metric([name], seats.free)
            if counts.places is not None:
                places.add_metric([name], counts.places)
                assigned.add_metric([name], counts.places_assigned)
            upcoming = expiries.upcoming_expiry(name)
            if last_day := upcoming.day if upcoming else expiries.last_licensed_day(seats):
                expiry.add_metric([name], _end_of_day_s(last_day))
        yield from (in_use, offline, booked, reserved, overdrawn)
        yield from (licensed, in_service, available, unallocated, expiry)
        optional = uncounted, places, assigned, at_sites, withheld, leased, leasable
        yield from (metric for metric in optional if metric.samples)


def _feature_gauge(name: str, help: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, help, labels=["feature"])


def _expiry_gauge() -> GaugeMetricFamily:
    return _feature_gauge(
        "licraft_pool_expiry_timestamp_seconds",
        "Unix time at which seats of the feature next expire, or have expired; absent if none do",
    )


def _end_of_day_s(day: date) -> int:
    return (day.toordinal() + 1 - _UNIX_EPOCH_DAY) * _DAY_S


def _denials_counter() -> CounterMetricFamily:
    return CounterMetricFamily(
        "licraft_denials",
        "Requests that no server granted, by reason; one with a client field is counted only once",
        labels=["feature", "reason"],
    )


def _collect_disk_metrics(fsync_latency: FsyncLatencyTracker | None) -> Iterator[Metric]:
    """Yield the fsync latency metrics of the Raft log, or nothing if the engine has no disk."""
    if fsync_latency is None:
        return
    bounds = [*map(str, BUCKETS_S), "+Inf"]
    yield HistogramMetricFamily(
        "licraft_disk_sync_seconds",
        "Time taken to sync the Raft log to disk",
        buckets=list(zip(bounds, accumulate(fsync_latency.counts), strict=True)),
        sum_value=fsync_latency.total_s,
    )
    yield GaugeMetricFamily(
        "licraft_disk_sync_pending_seconds",
        "Duration of the sync in progress; it keeps growing while the disk hangs",
        fsync_latency.pending_s,
    )
