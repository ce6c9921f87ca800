"""Collects the inputs of `planning` at a site's leader, and remembers each feature's trend."""

import math
from collections import Counter
from collections.abc import Container, Mapping
from dataclasses import dataclass, field

from licraft.core.counting.lease_admission import awaits_license_recount
from licraft.core.pool.state import PoolState
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.site_records.sites import MAX_LEASE_S, EffectiveLimits, SeatDemand
from licraft.core.site_records.uplink import FeatureLease
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.context import ServerContext
from licraft.server.license.leased_seats import LeasableFeature, LeasedSeats
from licraft.server.seats.grants import GrantManager
from licraft.server.sites.messages import Contested, FeatureReport
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.feature_plan import plan_feature
from licraft.server.sites.uplink.planning.held_seats import (
    count_held_seats,
    drop_second_seats,
    list_running_terms,
)
from licraft.server.sites.uplink.planning.model import (
    Demand,
    DemandByServer,
    FeaturePlan,
    Holdings,
    Trend,
)
from licraft.server.sites.uplink.planning.trades import without_idle_seats

_NO_LEASE = FeatureLease({}, {}, 0)
_NOT_OFFERED = LeasableFeature((), EffectiveLimits(0, 0, 0), 0)
_NO_TREND = Trend()


@dataclass(slots=True)
class LeasePlan:
    """What to tell the parent, and to which numbers of seats the lease should shrink first."""

    reports: dict[str, FeatureReport] = field(default_factory=dict)
    shrink_to: dict[str, dict[str, int]] = field(default_factory=dict)
    stalled_features: list[str] = field(default_factory=list)

    def add_feature(self, name: str, held: FeatureReport, plan: FeaturePlan) -> None:
        """Add the plan for a feature, of which the site has the `held` seats."""
        self.reports[name] = plan.complete_report(held)
        if plan.shrink_to:
            self.shrink_to[name] = dict(plan.shrink_to)
        if plan.is_stalled:
            self.stalled_features.append(name)


class LeasePlanner:
    """Derives a site's request from its replicated state."""

    def __init__(
        self,
        context: ServerContext,
        leased_seats: LeasedSeats,
        grants: GrantManager,
        demand_publisher: DemandPublisher,
    ) -> None:
        self._demand_publisher = demand_publisher
        self._context = context
        self._grants = grants
        self._leased_seats = leased_seats
        self._trends: dict[str, Trend] = {}
        self.parent_counts_holders = False
        """See `LeaseAnswer.counts_holders`."""

    def plan(self, short_features: Container[str], contested: Contested | None) -> LeasePlan:
        """Plan the next request. Requests have lately waited for `short_features`."""
        state = self._context.state
        uplink = self._leased_seats.uplink
        now = self._context.now()
        plan = LeasePlan()
        rows = _group_demand(state)
        features = self._leased_seats.features()
        left_s = _list_remaining_promises(state)
        for name, seats in state.table.features.items():
            feature = features.get(name, _NOT_OFFERED)
            # Leased seats that are out of service can come back without a word from the parent.
            lease = uplink.leases.get(name, _NO_LEASE)
            if lease.seats and name not in rows and self._is_idle(seats, feature, lease):
                until_s = self._count_seconds_left(name, left_s[name])
                plan.reports[name] = FeatureReport(lease.seats, lease.seats, left_s=until_s)
            elif seats.deployed or lease.seats or feature.limits.floor or name in rows:
                held = self._report_holdings(seats, feature, left_s[name])
                demand = self._read_demand(name, rows.get(name, {}), short_features, contested)
                holdings = self._read_holdings(seats, feature, held, demand.by_server)
                planned = plan_feature(holdings, demand, self._trends.get(name, _NO_TREND), now)
                self._trends[name] = planned.trend
                # The parent would otherwise undo a trade before its request has the seat.
                mix = holdings.class_mix
                own_seats = planned.trend.own_seats
                held.running = list_running_terms(
                    without_idle_seats(mix, own_seats) if own_seats else mix
                )
                plan.add_feature(name, held, planned)
        age_s = self._leased_seats.clock.age_s()
        for name, report in plan.reports.items():
            report.may_have_ended = age_s is None or age_s >= uplink.length_for(name)
        return plan

    def keep_claimed_seats(self, reports: Mapping[str, FeatureReport], shrunk: LeasePlan) -> None:
        """Ask to undo the shrinking of a lease if a checkout claimed one of those seats first.

        Otherwise, the parent would keep that seat for its holder, and also another in its place.
        """
        state = self._context.state
        features = self._leased_seats.features()
        for name in shrunk.shrink_to.keys() & reports.keys() & features.keys():
            report = reports[name]
            before = shrunk.reports[name].keeps
            class_mix = ClassMix(state, state.table.features[name], features[name], before)
            if class_mix.list_shortfalls(report.keeps) != class_mix.list_shortfalls(before):
                report.keeps = dict(Counter(before) & Counter(report.holds))

    def _read_demand(
        self,
        name: str,
        rows: DemandByServer,
        short_features: Container[str],
        contested: Contested | None,
    ) -> Demand:
        return Demand(
            by_server=rows,
            ages_s={server: self._demand_publisher.age_of_demand_s(server) for server in rows},
            is_short=name in short_features,
            supports_turns=contested is not None,
            turns=self._leased_seats.uplink.turns.get(name),
            needed_elsewhere=(contested or {}).get(name, ()),
        )

    def _read_holdings(
        self,
        seats: FeatureSeats,
        feature: LeasableFeature,
        held: FeatureReport,
        rows: DemandByServer,
    ) -> Holdings:
        return Holdings(
            class_mix=ClassMix(self._context.state, seats, feature, held.keeps),
            holds=held.holds,
            kept=self._leased_seats.uplink.leases.get(seats.feature, _NO_LEASE).kept,
            in_use=self._count_in_use(seats, rows),
            leader=self._context.name,
            is_overdrawn=seats.feature in self._leased_seats.list_overdrawn(),
        )

    def _is_idle(self, seats: FeatureSeats, feature: LeasableFeature, lease: FeatureLease) -> bool:
        """Return whether the site has exactly its floor, and uses none of it.

        There is nothing to plan then. A floor for all features may put thousands in this state.
        """
        floor = feature.limits.floor
        trend = self._trends.get(seats.feature)
        return (
            len(feature.classes) == 1
            and lease.seats == lease.kept == {feature.classes[0].id: floor}
            and 0 < seats.deployed == floor <= feature.max_seats
            and trend is not None
            and (trend.leased, trend.least_in_use, trend.spare_since_s) == (floor, 0, math.inf)
            and not self._count_in_use(seats, {})
        )

    def _report_holdings(
        self, seats: FeatureSeats, feature: LeasableFeature, promised_s: int
    ) -> FeatureReport:
        """Report every seat that may be in use, under the class that it was leased as."""
        lease = self._leased_seats.uplink.leases.get(seats.feature, _NO_LEASE)
        class_mix = ClassMix(self._context.state, seats, feature, lease.seats)
        holds = count_held_seats(class_mix, lease.kept)
        if self.parent_counts_holders:
            holds = drop_second_seats(class_mix, holds, lease.kept)
        left_s = self._count_seconds_left(seats.feature, promised_s)
        uncovered = 0
        if awaits_license_recount(seats):
            uncovered = sum(holds.values())
        elif class_mix.is_mixed:
            counted = Counter(holds) & Counter(lease.kept)
            uncovered = class_mix.count_missing_seats(counted) + class_mix.count_proofs_of_any_key()
            uncovered = max(uncovered, class_mix.count_missing_successors(counted))
        keeps = dict(+Counter(lease.seats))
        return FeatureReport(holds, keeps, left_s=left_s, uncovered=min(uncovered, MAX_SEATS))

    def _count_seconds_left(self, feature: str, promised_s: int) -> int:
        """Return for how long the site may go on using a feature's seats without an answer."""
        left_s = self._leased_seats.uplink.length_for(feature) - (
            self._leased_seats.clock.age_s() or 0.0
        )
        longest_s = max(left_s, promised_s, self._context.state.longest_ttl_s)
        return min(MAX_LEASE_S, math.ceil(longest_s))

    def _count_in_use(self, seats: FeatureSeats, demand: DemandByServer) -> int:
        """Return the seats that no new checkout can get, as far as the servers have reported."""
        total = seats.pool_held
        for name, allocated in seats.allocations.items():
            server = self._context.state.servers[name]
            unconfirmed = server.unconfirmed.get(seats.feature, 0)
            if name in demand:
                total += min(allocated, demand[name][0].in_use + unconfirmed)
            elif server.is_active:
                in_use = self._grants.ledger.in_use if name == self._context.name else server.in_use
                total += min(allocated, in_use.get(seats.feature, 0) + unconfirmed)
            elif not (server.has_reclaimable_seats or seats.is_unlimited):
                total += allocated
        return total


def _group_demand(state: PoolState) -> Mapping[str, DemandByServer]:
    """Return the published demand by feature."""
    demand: dict[str, dict[str, list[SeatDemand]]] = {}
    for server in state.servers.values():
        for row in server.demand:
            demand.setdefault(row.feature, {}).setdefault(server.name, []).append(row)
    return demand


def _list_remaining_promises(state: PoolState) -> Counter[str]:
    """Return the seconds until the last offline checkout or booking of each feature ends."""
    found = Counter[str]()
    for holding in state.pool_held.values():
        found[holding.feature] = max(found[holding.feature], holding.until_s - state.time_s)
    return found
