"""This server's source of `SeatCounts`, for every view of the pool."""

from collections.abc import Mapping

from licraft.core.counting.competition import Competition
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.seat_counting import (
    count_seats,
    split_reserved_seats,
    sum_pool_held_seats,
)
from licraft.core.counting.supply import derive_terms_demand, has_displaced_holders
from licraft.core.licenses.license_terms import TermsDemand
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.seat_counts import SeatCounts
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.quota import cached_counter
from licraft.schema.policies import RuleList, RuleView
from licraft.schema.queue import WaitReason
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import has_options
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.pool_use import list_use
from licraft.server.seats.queue_statistics import pool_wait_counts
from licraft.util.memoization import memoize_by

MAX_RULES_LISTED = 100


class SeatCounter:
    """Counts the pool's seats: exactly for this server, and as last reported for its peers."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        policy_evaluator: PolicyEvaluator,
        license_manager: LicenseManager,
        leased_seats: LeasedSeats,
        lingering: Mapping[str, int],
    ) -> None:
        self._context = context
        self._grants = grants
        self._policy_evaluator = policy_evaluator
        self._license_manager = license_manager
        self._leased_seats = leased_seats
        self._lingering = lingering
        self._pool_held = memoize_by(
            lambda: sum_pool_held_seats(context.state), key=lambda: context.state.index
        )

    def count(self, seats: FeatureSeats, use: Mapping[str, int] | None = None) -> SeatCounts:
        """Count a feature's seats. Pass the `use` at each server if it is known already."""
        state = self._context.state
        own_name = self._context.name
        feature = seats.feature
        use = list_use(self._grants, seats) if use is None else use
        lingering = sum(
            min(
                use.get(name, 0),
                (self._lingering if name == own_name else server.lingering).get(feature, 0),
            )
            for name, server in state.servers.items()
        )
        return count_seats(
            state,
            seats,
            use,
            self._pool_held(),
            unit=self._license_manager.terms.unit_of(feature),
            reservations=self._policy_evaluator.active_reservations(feature),
            lingering=lingering,
            wanted=self._count_wanted(feature),
            has_lease=not self.has_lease_ended(feature),
            claimable=self.count_claimable(feature)
            if self.has_displaced_holders(feature)
            else None,
        )

    def _count_wanted(self, feature: str) -> int:
        """Return the seats that requests wait for, but no more of an edition than it has left."""
        state = self._context.state
        terms = self._license_manager.terms
        waiting = pool_wait_counts(
            state, self._context.name, feature, self._grants.wait_queue, with_options=True
        )
        wanted = 0
        for key, (_, seats) in waiting.items():
            reason, *options = key.split("\n")
            if options and feature in terms.different_options:
                wanted += min(seats, self.count_claimable(feature, required=tuple(options)))
            elif reason == WaitReason.SEATS:
                wanted += seats
        return wanted

    def has_displaced_holders(self, feature: str) -> bool:
        """Return whether holders from an earlier license may count toward several codes."""
        state = self._context.state
        has_editions = feature in self._license_manager.terms.different_options
        if not (has_editions and feature in state.quotas.holders):
            return False
        demand = self._build_demand(feature)
        return has_displaced_holders(state, feature, demand, state.quotas)

    def count_claimable(
        self,
        feature: str,
        version: str | None = None,
        options: str = "",
        required: tuple[str, ...] = (),
    ) -> int:
        """Return the seats left for a version, a digest of options, or a request's options."""
        claim = ProposedClaim(feature, MAX_SEATS, version=version)
        demand = self._build_demand(feature, version, options, required)
        return Competition(self._context.state, claim, demand).room

    def _build_demand(
        self,
        feature: str,
        version: str | None = None,
        options: str = "",
        required: tuple[str, ...] = (),
    ) -> TermsDemand:
        groups = self._license_manager.terms.groups(feature).values()
        eligible = (
            each.key
            for each in groups
            if options in ("", each.terms.options)
            and has_options(each.code.program_options, required)
            and (version is None or reach(each.terms.version) >= reach(version))
        )
        return derive_terms_demand(eligible, ((each.key, each.seats) for each in groups))

    def has_lease_ended(self, feature: str) -> bool:
        """Return whether this pool is a site whose lease of a feature has ended."""
        return (
            self._context.state.uplink is not None and self._leased_seats.seconds_left(feature) == 0
        )

    def _split_reserved(self, seats: FeatureSeats) -> dict[str, int]:
        use = list_use(self._grants, seats)
        reserved = self._policy_evaluator.active_reservations(seats.feature)
        return split_reserved_seats(self._context.state, seats, use, reserved)

    def list_rules(self, feature: str, seats: FeatureSeats | None) -> RuleList:
        """List a feature's policy rules, with the used and idle seats under each rule.

        For a product without seats, `seats` are its units, in which its reservations are counted.
        """
        policy = self._policy_evaluator.policy
        counts = self._context.state.quotas.counts
        found = policy.rules_for(feature)
        idle = self._split_reserved(seats) if seats else {}
        views = []
        for rule in found[:MAX_RULES_LISTED]:
            key = f"{feature}/{rule.counter_name}"
            if rule.verb == "reserve" and seats is not None and seats.feature != feature:
                own = f"{seats.feature}/{rule.counter_name}"  # The rule covers both names.
                key = own if own in idle else f"{seats.feature}/{key}"
            together = rule.verb == "limit" and not (rule.each or rule.each_host)
            counted = rule.verb == "reserve" or together
            held = counts.get(key, 0) - counts.get(cached_counter(key), 0) if counted else None
            # In a policy from before state version 5, rules on one line share a counter.
            unused = idle.pop(key, 0) if rule.verb == "reserve" else 0
            views.append(RuleView(rule.line, str(rule), rule.people, held, unused))
        return RuleList(policy.number, views, len(found))
