"""Counts of the unused seats that are booked for a job or reserved by the policy."""

from __future__ import annotations

from collections.abc import Mapping

from licraft.core.allocation_table import FeatureSeats
from licraft.core.pool_held_seats import HoldPurpose, count_idle_held_seats
from licraft.core.quota import share_counter
from licraft.core.site_seats import sum_site_seats
from licraft.schema.policies import RuleList, RuleView
from licraft.server.checkout.policy_evaluator import PolicyEvaluator
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.util.memoization import memoize_by

MAX_RULES_LISTED = 100


class IdleReservedSeatCounter:
    """Counts the pool's unused seats that are held for bookings and policy reservations."""

    def __init__(self, replicated: ReplicatedState, rules: PolicyEvaluator) -> None:
        self._replicated = replicated
        self._rules = rules
        self._booked = memoize_by(
            lambda: count_idle_held_seats(replicated.state.kept, HoldPurpose.BOOKING),
            key=lambda: replicated.state.index,
        )
        self.seats_at_sites = memoize_by(
            lambda: sum_site_seats(replicated.state), key=lambda: replicated.state.index
        )
        """Returns the seats that are leased to sites, and those that are in use there."""

    def idle_booked_seats(self, feature: str) -> int:
        """Return the number of seats that batch jobs have booked but are not using."""
        return self._booked()[feature]

    def idle_reserved_seats(self, seats: FeatureSeats, in_use: int) -> Mapping[str, int]:
        """Return the number of unused seats in each policy reservation of a feature.

        The result is keyed by the name of the quota counter that counts the reservation's seats.
        """
        reserved = self._rules.active_reservations(seats.feature)
        if not reserved:
            return {}
        unused = seats.deployed - seats.commuters - in_use
        return self._replicated.state.rights.idle_reserved_seats(
            seats.deployed, max(0, unused), reserved
        )

    def list_rules(self, feature: str, seats: FeatureSeats | None, in_use: int) -> RuleList:
        """List a feature's policy rules, with the used and idle seats under each rule.

        For a product without seats, `seats` and `in_use` are those of its units, in which its
        reservations are counted.
        """
        policy, counts = self._rules.policy, self._replicated.state.rights.counts
        found = policy.rules_for(feature)
        idle = dict(self.idle_reserved_seats(seats, in_use)) if seats else {}
        views = []
        for rule in found[:MAX_RULES_LISTED]:
            key = f"{feature}/{rule.counter_name}"
            if rule.verb == "reserve" and seats is not None and seats.feature != feature:
                own = f"{seats.feature}/{rule.counter_name}"  # The rule covers both names.
                key = own if own in idle else f"{seats.feature}/{key}"
            together = rule.verb == "limit" and not (rule.each or rule.each_host)
            counted = rule.verb == "reserve" or together
            held = counts.get(key, 0) - counts.get(share_counter(key), 0) if counted else None
            # In a policy from before state version 5, rules on one line share a counter.
            unused = idle.pop(key, 0) if rule.verb == "reserve" else 0
            views.append(RuleView(rule.line, str(rule), rule.people, held, unused))
        return RuleList(policy.number, views, len(found))
