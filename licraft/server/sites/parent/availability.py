"""Estimates of the seats that a checkout could get from a parent pool, or from its sites.

They are for dry runs, monitoring and job schedulers. No grant depends on them.
"""

from collections import Counter
from collections.abc import Container
from dataclasses import dataclass

from licraft.core.counting.site_seats import SeatsAtSite, list_site_seats
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import Site, resolve_limits
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeSelector, filter_for_request
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.sites.parent.catalog import ParentCatalog
from licraft.server.sites.parent.gathering import SeatGatherer
from licraft.server.sites.status import SiteState, find_site_state

_FRESH_S = 2.0
"""How long one count serves the answers to all sites, because it looks at every lease."""


@dataclass(frozen=True, slots=True)
class _Snapshot:
    time_s: float
    digest: str
    taken: Counter[str]
    """The seats of each feature that no other pool could get."""
    taken_by_site: dict[str, dict[str, int]]
    """The part of `taken` that is at each site."""


class TakenSeatCounter:
    """Counts for each site how many of the parent's licensed seats it could not get."""

    def __init__(
        self, context: ServerContext, seat_gatherer: SeatGatherer, policy_evaluator: PolicyEvaluator
    ) -> None:
        self._context = context
        self._seat_gatherer = seat_gatherer
        self._policy_evaluator = policy_evaluator
        self._last: _Snapshot | None = None

    def count_for(self, name: str, catalog: ParentCatalog) -> dict[str, int]:
        """Return the seats that others use or keep, by feature. Those with none are omitted."""
        last = self._last
        now = self._context.now()
        if last is None or now >= last.time_s + _FRESH_S or last.digest != catalog.digest:
            last = self._last = self._count(catalog, now)
        return dict(last.taken - Counter(last.taken_by_site.get(name)))

    def _count(self, catalog: ParentCatalog, now: float) -> _Snapshot:
        state = self._context.state
        taken = Counter[str]()
        kept_by_site: dict[str, dict[str, int]] = {}
        for name, offered in catalog.features.items():
            licensed = sum(each.seats for each in offered.classes.values())
            taken[name] = licensed - self._count_unreserved_seats(name)
        now_s = state.median_wall_clock_s
        for name, site in state.sites.items():
            retained = kept_by_site[name] = {}
            for feature, seats in list_site_seats(state, site).items():
                spare = _count_spare_seats(state, site, feature, seats, now_s)
                retained[feature] = seats.leased - spare
                taken[feature] -= spare
        return _Snapshot(now, catalog.digest, +taken, kept_by_site)

    def _count_unreserved_seats(self, feature: str) -> int:
        state = self._context.state
        unused = self._seat_gatherer.estimate_unused_seats(feature)
        if unused and (reserved := self._policy_evaluator.active_reservations(feature)):
            deployed = state.table.features[feature].deployed
            unused -= sum(state.quotas.idle_reserved_seats(deployed, unused, reserved).values())
        return unused


def _count_spare_seats(
    state: PoolState, site: Site, feature: str, seats: SeatsAtSite, now_s: int
) -> int:
    """Return how many of its leased seats a site would return if it were asked."""
    if seats.leased <= seats.in_use:
        return 0
    if find_site_state(state, site, now_s) is not SiteState.CONNECTED:
        return 0
    return max(0, seats.leased - max(seats.in_use, resolve_limits(site.limits, feature).floor))


@dataclass(eq=False, repr=False)
class RemoteSeatEstimator:
    """Estimates how many seats this pool's parent, or its sites, would give for a request."""

    _context: ServerContext
    _leased_seats: LeasedSeats
    _code_selector: CodeSelector
    _demand_publisher: DemandPublisher

    def count_for(self, request: SeatRequest) -> int:
        """Return the estimate, which is 0 in a pool that is no site and has none."""
        if not self._demand_publisher.is_enabled:
            return 0
        terms = self._list_fitting_terms(request)
        if self._context.state.uplink is None:
            return self._count_returnable(request.feature, terms)
        return self._count_leasable(request.feature, terms)

    def count_uncertain(self, request: SeatRequest, estimate: int) -> int:
        """Return the part of a site's `estimate` that may have other terms than a request needs.

        The parent does not say which classes are taken, so they may all be the request's.
        """
        uplink = self._context.state.uplink
        found = self._leased_seats.features().get(request.feature) if uplink and estimate else None
        if uplink is None or found is None:
            return 0
        terms = self._list_fitting_terms(request)
        if all(each.terms in terms for each in found.classes):
            return 0
        unleased = self._count_unleased(request.feature, terms)
        return max(0, estimate - max(0, unleased - uplink.taken.get(request.feature, 0)))

    def most_leasable(self, feature: str) -> int:
        """Return the most seats that this site could ever lease."""
        return self._leased_seats.max_leasable_seats(feature)

    def _list_fitting_terms(self, request: SeatRequest) -> Container[str]:
        return self._code_selector.select(request.feature, filter_for_request(request)).by_key

    def _count_leasable(self, feature: str, terms: Container[str]) -> int:
        unleased = self._count_unleased(feature, terms)
        return min(unleased, self._leased_seats.count_obtainable(feature))

    def _count_unleased(self, feature: str, terms: Container[str]) -> int:
        found = self._leased_seats.features().get(feature)
        fitting = (each for each in (found.classes if found else ()) if each.terms in terms)
        lease = self._leased_seats.uplink.leases.get(feature)
        leased = lease.seats if lease else {}
        return sum(max(0, each.licensed - leased.get(each.id, 0)) for each in fitting)

    def _count_returnable(self, feature: str, terms: Container[str]) -> int:
        state = self._context.state
        total = 0
        if self._demand_publisher.is_scarce(feature):
            return 0
        now_s = state.median_wall_clock_s
        for site in state.sites.values():
            idle = sum(
                max(0, state.pool_held[id].count - lease.in_use)
                for id, lease in site.leases.items()
                if lease.seat_class.feature == feature
                and lease.seat_class.terms in terms
                and id in state.pool_held
            )
            if idle:
                seats = list_site_seats(state, site).get(feature, SeatsAtSite())
                total += min(idle, _count_spare_seats(state, site, feature, seats, now_s))
        return total
