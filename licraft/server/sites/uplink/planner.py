"""What a site asks of its parent: the borrowing threshold, applied to the site as a whole.

The site wants enough seats to stay below its threshold, and at least its floor. It returns seats
that have been spare for a minute. While others are waiting, it keeps only the seats in use, and
exchanges those of the classes that they need for others.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice

from msgspec import structs

from licraft.core.counting.lease_admission import awaits_license_recount
from licraft.core.counting.leased_license import count_claimed_seats
from licraft.core.pool.state import PoolState
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrowing import min_allocation_within_threshold
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import MAX_LEASE_S, EffectiveLimits, OwnSeats, SeatDemand
from licraft.core.site_records.uplink import FeatureLease
from licraft.server.checkout.acquisition.site_demand import DemandPublisher, name_code
from licraft.server.context import ServerContext
from licraft.server.license.leased_seats import LeasableFeature, LeasedSeats
from licraft.server.seats.grants import GrantManager
from licraft.server.sites.messages import (
    MAX_QUEUED,
    MAX_WISHES,
    Contested,
    FeatureReport,
    QueuedRequest,
    Wish,
    limit_wishes,
)
from licraft.server.sites.uplink.class_mix import ClassMix
from licraft.server.sites.uplink.stalled_requests import StallDetector, trim_stalled
from licraft.server.sites.uplink.trades import (
    plan_reverse_trade,
    plan_suspended_trades,
    plan_trades,
    plan_vacating_trade,
    request_trades,
)
from licraft.server.sites.uplink.turns import list_unserved_requests

_NO_LEASE = FeatureLease({}, {}, 0)
_NOT_OFFERED = LeasableFeature((), EffectiveLimits(0, 0, 0), 0)


@dataclass(slots=True)
class _Trend:
    """What the planner remembers of one feature."""

    leased: int = 0
    grown_s: float = -math.inf
    least_in_use: int = 0
    """The fewest seats that were in use since the lease last had any to spare for long."""
    spare_since_s: float = math.inf
    most_wanted: int = 0
    """The most seats that were wanted since `spare_since_s`."""
    peaks: Counter[str] = field(default_factory=Counter)
    """The most seats of each class that holders have needed."""
    floor: Counter[str] = field(default_factory=Counter)
    """The seats of each class that the floor should have, if there are several classes."""
    completed_s: float = -math.inf
    """When the site last began to ask for the classes that its floor is missing."""
    regrouped_s: float = -math.inf
    """When the site last began to exchange seats that one license proof cannot combine."""
    before_trade: Counter[str] | None = None
    """The lease at the time of the last plan, if that asked for a trade."""
    own_seats: dict[str, OwnSeats] = field(default_factory=dict)
    """The seats that waiting requests had at the time of the last plan, by ticket."""
    stalls: StallDetector = field(default_factory=StallDetector)


@dataclass(slots=True)
class LeasePlan:
    """What to tell the parent, and to which numbers of seats the lease should shrink first."""

    reports: dict[str, FeatureReport] = field(default_factory=dict)
    shrink_to: dict[str, dict[str, int]] = field(default_factory=dict)
    stalled_features: list[str] = field(default_factory=list)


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
        self._trends: dict[str, _Trend] = {}

    def plan(self, short_features: Container[str], contested: Contested | None) -> LeasePlan:
        """Plan the next request. Requests have lately waited for `short_features`."""
        state = self._context.state
        now = self._context.now()
        plan = LeasePlan()
        demand: dict[str, dict[str, list[SeatDemand]]] = {}
        for server in state.servers.values():
            for row in server.demand:
                demand.setdefault(row.feature, {}).setdefault(server.name, []).append(row)
        features = self._leased_seats.features()
        left_s = _list_remaining_promises(state)
        leases = self._leased_seats.uplink.leases
        for name, seats in state.table.features.items():
            feature = features.get(name, _NOT_OFFERED)
            # Leased seats that are out of service can come back without a word from the parent.
            lease = leases.get(name, _NO_LEASE)
            if lease.seats and name not in demand and self._is_idle(seats, feature, lease):
                until_s = self._count_seconds_left(name, left_s[name])
                plan.reports[name] = FeatureReport(lease.seats, lease.seats, left_s=until_s)
            elif seats.deployed or lease.seats or feature.limits.floor or name in demand:
                report = plan.reports[name] = self._report_holdings(seats, feature, left_s[name])
                if not seats.is_unlimited or len(feature.classes) > 1:
                    class_mix = ClassMix(state, seats, feature, report.keeps)
                    stalls = self._trends.setdefault(name, _Trend()).stalls
                    rows: Mapping[str, list[SeatDemand]] = demand.get(name, {})
                    if stalled := stalls.find_stalled(rows, now):
                        plan.stalled_features.append(name)
                        rows = trim_stalled(rows, stalled, feature.limits.cap - class_mix.total)
                    self._plan_feature(plan, class_mix, rows, name in short_features, contested)
                    if class_mix.is_mixed:
                        self._plan_trades(report, class_mix, rows)
                    stalls.record_report(rows, report, now)
                report.in_use = min(report.in_use, sum(report.holds.values()))
                self._queue_for_excess(report, name)
        age_s = self._leased_seats.clock.age_s()
        for name, report in plan.reports.items():
            report.may_have_ended = age_s is None or age_s >= self._leased_seats.uplink.length_for(
                name
            )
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

    def _queue_for_excess(self, report: FeatureReport, name: str) -> None:
        """Wait at the head of the parent's queue for holders who would lose their seats."""
        if name not in self._leased_seats.list_overdrawn():
            return
        if report.more and report.in_use > self._leased_seats.count_kept(name):
            report.first = Wish(report.more[0].classes, 1)
            report.waited_s = MAX_LEASE_S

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
        state = self._context.state
        uplink = self._leased_seats.uplink
        lease = uplink.leases.get(seats.feature, _NO_LEASE)
        holds = Counter(lease.seats)
        ids = [*dict.fromkeys([*lease.kept, *(each.id for each in feature.classes)])]
        if len(ids) > 1:
            holds = _count_held_seats(ClassMix(state, seats, feature, lease.seats), lease.kept)
        if ids and not seats.is_unlimited:
            holds[ids[0]] += max(0, min(seats.deployed, MAX_SEATS) - holds.total())
        left_s = self._count_seconds_left(seats.feature, promised_s)
        return FeatureReport(dict(+holds), dict(+Counter(lease.seats)), left_s=left_s)

    def _count_seconds_left(self, feature: str, promised_s: int) -> int:
        """Return for how long the site may go on using a feature's seats without an answer."""
        left_s = self._leased_seats.uplink.length_for(feature) - (
            self._leased_seats.clock.age_s() or 0.0
        )
        longest_s = max(left_s, promised_s, self._context.state.longest_ttl_s)
        return min(MAX_LEASE_S, math.ceil(longest_s))

    def _plan_feature(
        self,
        plan: LeasePlan,
        class_mix: ClassMix,
        demand: Mapping[str, list[SeatDemand]],
        is_short: bool,
        contested: Contested | None,
    ) -> None:
        name = class_mix.seats.feature
        report = plan.reports[name]
        trend = self._trends[name]
        report.in_use = self._count_in_use(class_mix.seats, demand)
        if class_mix.seats.is_unlimited:
            # The holders of uncounted seats need none of the leased ones.
            report.in_use = min(
                report.in_use, class_mix.total - class_mix.find_spare(class_mix.leased).total()
            )
        has_traded = trend.before_trade and Counter(class_mix.leased) - trend.before_trade
        trend.before_trade = None
        if class_mix.total > trend.leased or has_traded:
            trend.grown_s = self._context.now()
        trend.leased = class_mix.total
        trend.least_in_use = min(trend.least_in_use, report.in_use)
        trend.floor = Counter()
        if class_mix.is_mixed and class_mix.feature.limits.floor:
            trend.peaks |= class_mix.count_use()
            trend.floor = class_mix.spread_floor(trend.peaks)
        if class_mix.is_mixed:
            report.spare = dict(class_mix.find_spare(class_mix.leased))
        if name in self._leased_seats.uplink.turns and not class_mix.seats.is_unlimited:
            wanted = _find_wanted_classes(class_mix, (contested or {}).get(name, ()))
            self._plan_contested(plan, class_mix, demand, wanted)
            return
        if is_short and contested is None:
            trend.floor = Counter()
        self._plan_uncontested(plan, class_mix, demand, is_short, takes_turns=contested is not None)
        if contested is not None and class_mix.is_mixed and self._is_returning_parts(name, report):
            report.more = []
            report.first = None
        if contested is not None and class_mix.is_mixed:
            self._regroup_for_proof(plan, class_mix, _list_waiting_rows(demand), is_short)
        if class_mix.is_mixed and not (report.more or demand or name in plan.shrink_to):
            if not is_short:
                self._complete_floor(plan, class_mix)
            elif contested is None and class_mix.total <= max(
                class_mix.feature.limits.floor, report.in_use
            ):
                headroom = class_mix.feature.max_seats - class_mix.total
                report.more = list(limit_wishes(_swap_rare_seats(class_mix), headroom))

    def _plan_trades(
        self, report: FeatureReport, class_mix: ClassMix, demand: Mapping[str, list[SeatDemand]]
    ) -> None:
        """Ask for other classes in place of held seats that requests are waiting to use."""
        name = class_mix.seats.feature
        trend = self._trends[name]
        uplink = self._leased_seats.uplink
        if self._context.now() < trend.grown_s + timeouts.ARRIVAL_S:
            return
        waiting = (each for row in _list_waiting_rows(demand) for each in row.requests)
        # Suspended seats are an excess, which a takeover no longer counts as its own.
        known = trend.own_seats if class_mix.seats.excess_seats else {}
        own_seats = {
            each.ticket: own for each in waiting if (own := known.get(each.ticket, each.own_seats))
        }
        trend.own_seats = own_seats
        kept = uplink.leases.get(name, _NO_LEASE).kept
        if own_seats:
            idle = max(0, class_mix.total - report.in_use)
            requests = self._list_requests(demand)
            unoffered = (Counter(kept) & Counter(report.holds)) - Counter(class_mix.leased)
            trades = plan_suspended_trades(class_mix, requests, own_seats, unoffered, report.in_use)
            if trades := trades or plan_trades(class_mix, requests, own_seats, idle):
                request_trades(report, trades, takes_turns=name in uplink.turns)
                trend.before_trade = Counter(class_mix.leased)
        elif class_mix.total == class_mix.feature.limits.cap and (
            trade := plan_reverse_trade(class_mix, kept)
        ):
            report.trades = [trade]
            report.more = [trade.wish]

    def _is_returning_parts(self, name: str, report: FeatureReport) -> bool:
        """Return whether a report gives up seats that its first request could not combine.

        The parent must free them before the site asks again, or it would offer the same ones.
        """
        holding = Counter(self._leased_seats.uplink.leases.get(name, _NO_LEASE).kept)
        first = report.first
        returned = holding - Counter(report.holds)
        return (
            first is not None and first.count > 1 and not returned.keys().isdisjoint(first.classes)
        )

    def _regroup_for_proof(
        self, plan: LeasePlan, class_mix: ClassMix, rows: list[SeatDemand], is_short: bool
    ) -> None:
        """Return idle seats that one proof cannot combine, if the site can get no further ones.

        It then asks for all that the request needs, and the parent chooses one class if it can.
        """
        if (row := min(rows, key=lambda each: each.since_s, default=None)) is None:
            return
        name = class_mix.seats.feature
        now = self._context.now()
        report = plan.reports[name]
        trend = self._trends[name]
        missing = _find_missing_seats(class_mix, row, max(0, class_mix.total - report.in_use))
        is_stuck = is_short or class_mix.total + missing.count > class_mix.feature.max_seats
        is_split = (
            is_stuck and missing.classes != row.classes and now > trend.grown_s + timeouts.ARRIVAL_S
        )
        if is_split and now > trend.regrouped_s + timeouts.REGROUP_AGAIN_S:
            trend.regrouped_s = now
        if trend.grown_s < trend.regrouped_s and now < trend.regrouped_s + timeouts.COMPLETION_S:
            if is_split:
                _shrink_to(plan, class_mix, class_mix.total - row.first, row.classes, {})
            elif self._leased_seats.count_kept(name) > class_mix.total:
                report.more, report.first = [], None  # The parent would offer the same seats.

    def _plan_uncontested(
        self,
        plan: LeasePlan,
        class_mix: ClassMix,
        demand: Mapping[str, list[SeatDemand]],
        is_short: bool,
        *,
        takes_turns: bool,
    ) -> None:
        """Ask for the seats that the threshold requires, and return those that stay unused."""
        state = self._context.state
        now = self._context.now()
        feature = class_mix.feature
        report = plan.reports[class_mix.seats.feature]
        trend = self._trends[class_mix.seats.feature]
        leased = class_mix.total
        in_use = report.in_use
        floor = feature.limits.floor
        rows = sorted(_list_waiting_rows(demand), key=lambda row: row.since_s)
        if class_mix.is_mixed and now < trend.grown_s + timeouts.ARRIVAL_S:
            rows = []
        waiting = sum(row.seats for row in rows)
        headroom = feature.max_seats - leased
        wanted = self._count_wanted_seats(
            class_mix.seats, feature, trend, in_use + waiting, is_short, rows
        )
        # Unused seats of one class do not serve the requests that are waiting for another.
        more = [Wish(row.classes, row.seats) for row in rows] if class_mix.is_mixed else []
        first = _find_missing_seats(class_mix, rows[0], max(0, leased - in_use)) if rows else None
        if first and more and max(0, leased - in_use) < rows[0].first:
            parts = class_mix.allow_substitutes(first, rows[0].first)
            if parts != [first]:
                more[:1] = [*parts, Wish(first.classes, rows[0].seats - first.count)]
                first = Wish(parts[0].classes, first.count)
        if (rest := wanted - leased - sum(wish.count for wish in more)) > 0:
            # Otherwise the parent would offer the seats again that the site has just returned.
            absent = [id for id in trend.floor if id not in class_mix.leased]
            insists = absent and leased < floor and now < trend.completed_s + timeouts.COMPLETION_S
            more += _wish_for_seats(
                class_mix, trend.floor, absent if insists else class_mix.rank_by_use(), rest
            )
        report.more = list(limit_wishes(more[:MAX_WISHES], headroom))
        missing = first.count if first else 0
        if 0 < missing <= headroom:
            report.first = first
            report.waited_s = min(MAX_LEASE_S, max(0, state.time_s - rows[0].since_s))
        needs_other_class = class_mix.is_mixed and bool(rows) and (is_short or headroom < missing)
        order = class_mix.rank_by_rarity() if is_short else class_mix.rank_by_use()[::-1]
        preferred = trend.floor
        if takes_turns and class_mix.is_mixed and report.first and rows[0].first > missing:
            # No other pool is waiting, and the request counts on the idle seats of its classes.
            in_use += rows[0].first - missing
            usable = Counter(
                {id: n for id, n in class_mix.leased.items() if id in report.first.classes}
            )
            order = tuple(sorted(order, key=usable.__contains__))
            preferred = preferred | usable
        if is_short or needs_other_class:
            # Other servers report their use with a delay, so new seats may only seem to be unused.
            delay_s = state.lease_s / 2 if len(state.servers) > 1 else timeouts.ARRIVAL_S
            needed = max(floor, in_use + (0 if class_mix.is_mixed or report.first else waiting))
            retained = needed if now > trend.grown_s + delay_s else leased
        else:
            retained = _count_seats_to_keep(trend, wanted, in_use, now)
        if retained >= leased and needs_other_class:
            retained = max(in_use, _count_seats_after_exchange(class_mix, rows, missing))
            order = tuple(id for id in order if id not in rows[0].classes)
        _shrink_to(plan, class_mix, retained, order, preferred)

    def _plan_contested(
        self,
        plan: LeasePlan,
        class_mix: ClassMix,
        demand: Mapping[str, list[SeatDemand]],
        wanted: list[str],
    ) -> None:
        """Queue all requests at the parent, and return unused seats, `wanted` classes first."""
        name = class_mix.seats.feature
        feature = class_mix.feature
        leased = class_mix.total
        report = plan.reports[name]
        requests = self._list_requests(demand)
        served = [each for each in requests if each.ticket in self._leased_seats.uplink.turns[name]]
        in_use = report.in_use
        if class_mix.is_mixed and not (requests or class_mix.seats.pool_held):
            # Holders of seats that the parent keeps, but no longer offers, need no leased ones.
            unoffered = self._leased_seats.count_kept(name) - leased
            in_use -= max(0, min(in_use, unoffered, class_mix.count_uncovered()))
        busy = in_use + sum(each.count for each in served)
        floor = min(feature.limits.floor, feature.max_seats)
        needed = {id for each in served for id in each.classes} if class_mix.is_mixed else set()
        if class_mix.is_mixed and requests and not served and leased <= floor:
            # At its cap, the site exchanges even the seats of its floor for some that will do.
            floor = min(floor, feature.max_seats - requests[0].count)
            needed = set(requests[0].classes)
        retained = max(floor, busy)
        rows = _list_waiting_rows(demand)
        idle = max(0, min(leased, feature.limits.floor) - busy)
        queue = list_unserved_requests(
            class_mix, rows, requests, served, idle, feature.limits.cap - leased
        )
        report.queue = list(islice(queue, MAX_QUEUED))
        if report.queue and leased <= retained and not (served or wanted):
            # Seats that other pools wait for must go through the parent's queue instead.
            report.queue[0] = _widen_request(class_mix, report.queue[0], requests)
        others = [id for id in class_mix.rank_by_use() if id not in wanted]
        spread = Counter({id: n for id, n in self._trends[name].floor.items() if id in others})
        missing = max(floor, in_use) - leased
        order = [*wanted, *others[::-1]]
        if wanted and leased <= retained and not served:
            swapped = min(class_mix.find_spare(wanted).total(), class_mix.count_unleased(others))
            if (
                not (swapped or missing)
                and (moved := class_mix.find_substitutes(wanted, leased)).count
            ):
                swapped = moved.count
                others = list(moved.classes)
            missing += swapped
            if swapped and leased >= feature.max_seats:
                retained = max(busy, leased - swapped)
                order = wanted
        ids = [*dict.fromkeys([*others, *wanted])] if in_use > leased else others
        report.more = _wish_for_seats(
            class_mix, spread, ids, min(missing, feature.max_seats - leased)
        )
        is_full = busy == leased == feature.limits.cap
        if is_full and not served and (trade := plan_vacating_trade(class_mix, wanted, others)):
            report.trades = [trade]
            report.more = [trade.wish]
        _shrink_to(plan, class_mix, retained, [id for id in order if id not in needed], spread)

    def _list_requests(self, demand: Mapping[str, list[SeatDemand]]) -> list[QueuedRequest]:
        """Return the requests that the site's servers have published, in the order of the queue."""
        found = [
            QueuedRequest(
                each.ticket,
                row.classes,
                each.count,
                min(
                    MAX_LEASE_S,
                    each.waited_ms / 1000 + self._demand_publisher.age_of_demand_s(server),
                ),
                each.priority,
                each.overtakes,
                each.needs_proof,
            )
            for server, rows in demand.items()
            for row in rows
            for each in row.requests
        ]
        return sorted(found, key=lambda each: (each.priority, -each.waited_s))

    def _complete_floor(self, plan: LeasePlan, class_mix: ClassMix) -> None:
        """Now and then, ask for the classes that were not available for the floor."""
        name = class_mix.seats.feature
        now = self._context.now()
        report = plan.reports[name]
        trend = self._trends[name]
        absent = [id for id in trend.floor if id not in class_mix.leased][:MAX_WISHES]
        if not absent or class_mix.seats.is_unlimited:
            return
        headroom = class_mix.feature.max_seats - class_mix.total
        if now > trend.completed_s + (
            timeouts.SPARE_FOR_S if headroom > 0 else timeouts.COMPLETE_AT_CAP_S
        ):
            trend.completed_s = now
        if now < trend.completed_s + timeouts.COMPLETION_S:
            report.more = list(
                limit_wishes((Wish((id,), trend.floor[id]) for id in absent), headroom)
            )
            if headroom <= 0 and trend.grown_s < trend.completed_s:
                retained = max(report.in_use, class_mix.total - len(absent))
                _shrink_to(plan, class_mix, retained, list(class_mix.leased), trend.floor)

    def _count_in_use(self, seats: FeatureSeats, demand: Mapping[str, list[SeatDemand]]) -> int:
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

    def _count_wanted_seats(
        self,
        seats: FeatureSeats,
        feature: LeasableFeature,
        trend: _Trend,
        needed: int,
        is_short: bool,
        rows: list[SeatDemand],
    ) -> int:
        if seats.is_unlimited:
            return 0  # Only the counted classes are leased, for the requests that need them.
        if not is_short:
            own = self._context.state.servers[self._context.name].threshold
            # If requests have had to wait, assume that demand goes on rising as it has.
            growth = max(0, needed - rows[0].first - trend.least_in_use) if rows else 0
            needed = min_allocation_within_threshold(
                needed + growth, seats.borrowing_threshold_at("", own)
            )
        return min(feature.max_seats, max(feature.limits.floor, needed))


def _count_held_seats(class_mix: ClassMix, retained: Mapping[str, int]) -> Counter[str]:
    """Return the leased seats, and those of the others in `retained` that holders may be using."""
    seats = class_mix.seats
    holds = Counter(class_mix.leased)
    is_settled = not (seats.excess_seats or awaits_license_recount(seats))
    if is_settled and class_mix.covers_holders(holds):
        return holds
    holds |= Counter({id: min(count, seats.deployed) for id, count in retained.items()})
    # A code that was removed for a while may still have holders here.
    terms = {
        each.id: each.terms for each in class_mix.feature.classes if not each.code.is_uncounted
    }
    if (claimed := count_claimed_seats(class_mix.state.quotas, seats.feature, terms)) - holds:
        return holds | claimed | Counter(retained)
    if not class_mix.is_mixed:
        return holds
    # This can last until the holders have finished, so it must not tie up seats that none needs.
    ids = [id for id, count in holds.items() if count > class_mix.leased.get(id, 0)]
    has_old_terms = class_mix.state.quotas.terms.get(seats.feature, {}).keys() - terms.values()
    if has_old_terms or replace(class_mix, leased=holds).count_uncovered():
        ids = [id for id in ids if id in terms]  # The classes that are gone still have holders.
    for id in sorted(ids, key=terms.__contains__):
        count = min(holds.total() - seats.deployed, holds[id] - class_mix.leased.get(id, 0))
        holds = Counter(replace(class_mix, leased=holds).shrink(count, [id], {}))
    return holds


def _count_seats_to_keep(trend: _Trend, wanted: int, in_use: int, now: float) -> int:
    """Return the most seats that were wanted lately, once that has been less than the lease."""
    is_over = now - trend.spare_since_s > 2 * timeouts.SPARE_FOR_S
    if wanted >= trend.leased or trend.most_wanted >= trend.leased or is_over:
        trend.spare_since_s = math.inf
        trend.most_wanted = 0
    if wanted >= trend.leased:
        return trend.leased
    trend.spare_since_s = min(trend.spare_since_s, now)
    trend.most_wanted = max(trend.most_wanted, wanted)
    if now - trend.spare_since_s < timeouts.SPARE_FOR_S:
        return trend.leased
    trend.least_in_use = in_use
    return trend.most_wanted


def _count_seats_after_exchange(
    class_mix: ClassMix, rows: Sequence[SeatDemand], missing: int
) -> int:
    """Return the lease size that leaves room for the classes that the first request needs.

    The site gives up even seats of its floor for what that request is `missing`. It also makes room
    for the later requests of the same kind, but only above the floor: the parent may have no such
    seats, and the floor must be there if the link fails.
    """
    floor = class_mix.feature.limits.floor
    cap = class_mix.feature.max_seats
    for_first = (floor if class_mix.total <= floor else cap) - missing
    later = sum(row.seats for row in rows if row.classes == rows[0].classes) - rows[0].first
    for_all = cap - min(missing + later, class_mix.count_unleased(rows[0].classes))
    return min(for_first, max(for_all, floor))


def _list_waiting_rows(demand: Mapping[str, list[SeatDemand]]) -> list[SeatDemand]:
    return [row for rows in demand.values() for row in rows if row.seats]


def _list_remaining_promises(state: PoolState) -> Counter[str]:
    """Return the seconds until the last offline checkout or booking of each feature ends."""
    found = Counter[str]()
    for holding in state.pool_held.values():
        found[holding.feature] = max(found[holding.feature], holding.until_s - state.time_s)
    return found


def _wish_for_seats(
    class_mix: ClassMix, floor: Counter[str], ids: Sequence[str], count: int
) -> list[Wish]:
    """Ask for `count` seats of the classes `ids`, first those that the floor is missing."""
    missing = [each for each in (floor - Counter(class_mix.leased)).items() if each[0] in ids]
    wishes = [Wish(tuple(dict.fromkeys((id, *ids))), n) for id, n in missing[: MAX_WISHES - 1]]
    return list(limit_wishes([*wishes, Wish(tuple(ids), count)], count))


def _swap_rare_seats(class_mix: ClassMix) -> list[Wish]:
    """Ask for common seats in place of rare ones, for a parent that does not say which it needs."""
    *rare, common = class_mix.rank_by_rarity()
    count = class_mix.find_spare(rare).total()
    return [Wish((common,), count)] if count else []


def _find_wanted_classes(class_mix: ClassMix, kinds: Sequence[Sequence[str]]) -> list[str]:
    """Return the classes that other pools wait for, if other classes would do for this site."""
    classes = class_mix.feature.classes
    found = dict[str, None]()
    for names in kinds:
        fitting = (c.id for c in classes if c.terms in names or name_code(c.code) in names)
        if len(both := found | dict.fromkeys(fitting)) < len(classes):
            found = both
    return list(found)


def _find_missing_seats(class_mix: ClassMix, row: SeatDemand, idle: int) -> Wish:
    """Return the seats that the first request of a row needs beyond the site's `idle` ones."""
    headroom = class_mix.feature.max_seats - class_mix.total
    if not class_mix.is_mixed:
        # If the rest must come from checkins here, the request still needs its place there.
        return Wish(row.classes, min(row.first - idle, headroom))
    spare = class_mix.find_spare(row.classes)
    if (usable := min(idle, spare.total())) < row.first:
        return Wish(row.classes, row.first - usable)
    # There are enough seats, but one license proof may be unable to combine their classes.
    for id, count in spare.most_common() if row.requests and row.requests[0].needs_proof else ():
        if 0 < row.first - count <= class_mix.count_unleased([id]):
            return Wish((id,), row.first - count)
    return Wish(row.classes, row.first)


def _widen_request(
    class_mix: ClassMix, missing: QueuedRequest, requests: Sequence[QueuedRequest]
) -> QueuedRequest:
    """Let one of the `requests` also wait for seats to which the site's holders could move."""
    count = next(each.count for each in requests if each.ticket == missing.ticket)
    classes = class_mix.allow_substitutes(Wish(missing.classes, missing.count), count)[0].classes
    needs_proof = missing.needs_proof and classes == missing.classes
    return structs.replace(missing, classes=classes, needs_proof=needs_proof)


def _shrink_to(
    plan: LeasePlan,
    class_mix: ClassMix,
    retained_seats: int,
    order: Sequence[str],
    floor: Mapping[str, int],
) -> None:
    if (
        retained_seats < class_mix.total
        and (lower := class_mix.shrink(class_mix.total - retained_seats, order, floor))
        != class_mix.leased
    ):
        plan.shrink_to[class_mix.seats.feature] = lower
