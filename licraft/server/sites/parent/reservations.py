"""Taking back leased seats that the policy has reserved since they were leased."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from msgspec import structs

from licraft.core.counting.lease_admission import HeldSeats
from licraft.core.product_version import count_too_old_versions, find_latest_covered
from licraft.core.seats.quota import QuotaState
from licraft.core.site_records.sites import Site, resolve_limits
from licraft.policies.schedule import to_utc_datetime
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.context import ServerContext
from licraft.server.seats.quota_waiters import QuotaWaiterRegistry
from licraft.server.sites.messages import FeatureReport, Wish
from licraft.server.sites.parent.offers import OfferedClasses


@dataclass(frozen=True, slots=True)
class UnreservedSeats:
    """How many more seats of these `classes` sites may lease. It is negative if too many are."""

    classes: frozenset[str]
    headroom: int


class ReservationGuard:
    """Keeps the sites' leases, floors included, out of the reserved seats."""

    def __init__(
        self,
        context: ServerContext,
        policy_evaluator: PolicyEvaluator,
        quota_waiters: QuotaWaiterRegistry,
    ) -> None:
        self._context = context
        self._policy_evaluator = policy_evaluator
        self._quota_waiters = quota_waiters

    @property
    def is_needed(self) -> bool:
        """Whether the policy reserves any seats."""
        return "reserve" in self._policy_evaluator.policy.rule_types

    def key(self, short_features: Iterable[str]) -> object:
        """Return a value that changes whenever leased seats may have become reserved."""
        if not self.is_needed:
            return None
        recalled = {feature: self._list_recalled(feature) for feature in short_features}
        return (
            self._policy_evaluator.cache_generation,
            self._context.state.quotas.recounted_servers,
            recalled,
        )

    def has_reserved_seats(
        self, site: Site, held_seats: HeldSeats, classes: OfferedClasses, offer: dict[str, int]
    ) -> bool:
        """Return whether the last `offer` to a site has seats that are reserved now."""
        return (
            self.trim_report(site, held_seats, classes, FeatureReport(keeps=offer)).keeps != offer
        )

    def trim_report(
        self, site: Site, held_seats: HeldSeats, classes: OfferedClasses, report: FeatureReport
    ) -> FeatureReport:
        """Return a site's report as if it had offered to return the reserved seats that it has."""
        if not (held_seats and self.is_needed):
            return report
        feature = next(iter(held_seats)).feature
        # Above a floor, the owners of lent seats get them back by their priority in the queue.
        is_floor = sum(held_seats.values()) <= resolve_limits(site.limits, feature).floor
        total = UnreservedSeats(frozenset(classes), self._count_room(feature, recalls=is_floor))
        for each in (*self.iter_versions(self._context.state.quotas, feature, classes), total):
            if each.headroom < 0:
                there = sum(count for own, count in held_seats.items() if own.id in each.classes)
                report = _limit_report(report, each.classes, there + each.headroom)
        return report

    def iter_versions(
        self, quotas: QuotaState, feature: str, classes: OfferedClasses
    ) -> Iterator[UnreservedSeats]:
        """Yield the room in each version of which reserved seats are unused, newest first."""
        state = self._context.state
        versions = state.table.features[feature].versions if feature in state.table.features else ()
        for place in range(len(versions) - 1, 0, -1):
            reserved = self._policy_evaluator.find_version_reservations(feature, place)
            if idle := sum(max(0, n - state.quotas.counts.get(key, 0)) for key, n in reserved):
                used = quotas.count_newer_version_seats(feature, versions, place)
                ids = frozenset(
                    id
                    for id, each in classes.items()
                    if count_too_old_versions(
                        versions, find_latest_covered(each.code.version or "")
                    )
                    >= place
                )
                yield UnreservedSeats(ids, sum(n for _, n in versions[place:]) - used - idle)

    def _count_room(self, feature: str, *, recalls: bool) -> int:
        state = self._context.state
        reserved = dict(self._policy_evaluator.active_reservations(feature))
        reserved |= self._list_recalled(feature) if recalls else {}
        seats = state.table.features.get(feature)
        counts = state.quotas.counts
        taken = sum(max(count, counts.get(key, 0)) for key, count in reserved.items())
        if seats is None or not any(reserved.values()):
            return 0
        return seats.deployed - seats.excess_seats - taken

    def _list_recalled(self, feature: str) -> dict[str, int]:
        """Return the seats of the lent reservations whose owners are waiting, by quota counter."""
        found = {}
        now = to_utc_datetime(self._context.state.time_s)
        for key, seats in self._policy_evaluator.active_reservations(feature)[:-1]:
            if not seats and self._quota_waiters.has_waiters(key):
                rule = self._policy_evaluator.policy.rule_for_quota_key(key)
                if rule is not None and rule.schedule.is_active(now):
                    found[key] = rule.seats
        return found


def _limit_report(report: FeatureReport, ids: frozenset[str], maximum: int) -> FeatureReport:
    """Let a site keep up to `maximum` seats of these classes. It gives up its spare ones first."""
    keeps = Counter(report.keeps)
    excess = sum(keeps[id] for id in ids) - maximum
    candidates: Mapping[str, int]
    for candidates in (report.spare, report.keeps):
        for id, count in candidates.items():
            returned = max(0, min(excess, count, keeps[id])) if id in ids else 0
            keeps[id] = keeps[id] - returned
            excess = excess - returned
    more = [Wish(tuple(id for id in w.classes if id not in ids), w.count) for w in report.more]
    return structs.replace(report, keeps=dict(+keeps), more=more)
