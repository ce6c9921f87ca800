"""Idle timeouts, which take seats back from a client that has not used them for too long.

Only the client knows how long it has been idle, and it reports that in its heartbeats. The policy
sets the timeout (`idle`), and the vendor's license may set a minimum (`min_idle`).
"""

from collections import OrderedDict
from collections.abc import Iterable

from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.editions import MIN_IDLE
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.policies.policy import Policy
from licraft.policies.schedule import RuleSchedule, to_utc_datetime
from licraft.schema.checkouts import ClientInfo, HeartbeatResult
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import parse_duration_option
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.pending_ends import PendingEnds
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.clock import Clock


class IdleTimeoutEnforcer:
    """Ends this server's checkouts whose clients report being idle for too long."""

    def __init__(
        self,
        grants: GrantManager,
        ends: PendingEnds,
        policy_evaluator: PolicyEvaluator,
        license_manager: LicenseManager,
        sharing: SharedSeatManager,
        clock: Clock,
    ) -> None:
        self._grants = grants
        self._ends = ends
        self._sharing = sharing
        self._policy_evaluator = policy_evaluator
        self._license_manager = license_manager
        self._clock = clock
        self.reports: OrderedDict[str, tuple[float, float]] = OrderedDict()
        """The time and the idle seconds of the last report by each idle token, oldest first."""
        self.is_announcing = False
        """Whether heartbeats must call `announce_timeouts`, which makes them much slower."""
        self._policy: Policy | None = None
        self._schedules: list[RuleSchedule] = []
        self._are_active: list[bool] = []
        self._announce_until_s = 0.0

    def tick(self) -> None:
        """Announce changed timeouts until every holder has sent several heartbeats.

        They change with the policy, and when the schedule of an `idle` rule begins or ends.
        """
        now = self._clock.now()
        state = self._grants.state
        policy = self._policy_evaluator.current
        if policy is not self._policy:
            self._policy = policy
            self._schedules = list(
                dict.fromkeys(rule.schedule for rule in policy.rules if rule.verb == "idle")
            )
            self._are_active = []
        are_active = [each.is_active(to_utc_datetime(state.time_s)) for each in self._schedules]
        if are_active != self._are_active:
            self._are_active = are_active
            self._announce_until_s = now + 2 * state.longest_ttl_s
        self.is_announcing = now < self._announce_until_s

    def timeout_s(self, checkout: LedgerCheckout, client: ClientInfo | None) -> float | None:
        """Return the idle seconds after which a new holder loses its seats, or None if never."""
        if is_step_checkout(checkout.id):
            rule = self._policy_evaluator.find_holder_rule(
                "idle", decode_trusted_token(checkout.token)
            )
        else:
            product = checkout.product.feature if checkout.product else ""
            rule = self._policy_evaluator.find_rule(
                "idle", checkout.feature, client, product=product
            )
        if rule is None or not rule.time_s:
            return None
        return max(rule.time_s, self._minimum_s(decode_trusted_token(checkout.token)))

    def announce_timeouts(self, entries: Iterable[HeartbeatEntry]) -> None:
        """Add the current timeout to each renewal, since the grant may predate the rule.

        A client reports idle time only for seats whose timeout it knows.
        """
        has_rules = self._policy_evaluator.current.index_by_feature("idle").groups_for
        for entry in entries:
            checkout = self._sharing.find_checkout(entry.current_token)
            if checkout is None or entry.result.ttl is None:
                continue
            product = checkout.product
            if has_rules(checkout.feature) or (product and has_rules(product.feature)):
                rule = self._policy_evaluator.find_holder_rule("idle", entry.fields)
                if rule is not None and rule.time_s:
                    minimum_s = self._minimum_s(entry.read(checkout.token))
                    entry.result.idle_after = max(rule.time_s, minimum_s)

    def _minimum_s(self, seat: TokenFields) -> float:
        terms = self._license_manager.terms
        options = terms.options_of(seat.feature, seat.license_terms, seat.product)
        return parse_duration_option(options, MIN_IDLE)

    def reported_idle_s(self, checkout: LedgerCheckout) -> float:
        """Return the idle time in a checkout's last heartbeat, or 0 if no rule could end it yet."""
        _, idle_s = self.reports.get(checkout.token, (0.0, 0.0))
        counts = idle_s and idle_s >= self._minimum_s(decode_trusted_token(checkout.token))
        return idle_s if counts else 0.0

    def end_if_idle(self, entry: HeartbeatEntry, idle_s: float) -> HeartbeatResult | None:
        """End a checkout that was idle too long, and return its result. Otherwise return None.

        If several clients share a checkout, only the idle client loses it.
        """
        now = self._clock.now()
        self._forget_reports(now - self._grants.state.longest_ttl_s)
        self.reports.pop(entry.token, None)
        checkout = self._sharing.find_checkout(entry.token) if idle_s else None
        if checkout is None:
            return None
        rule = self._policy_evaluator.find_holder_rule("idle", entry.fields)
        if (
            rule is None
            or not rule.time_s
            or idle_s < max(rule.time_s, self._minimum_s(entry.read(checkout.token)))
        ):
            self.reports[entry.token] = now, idle_s
            return None
        return self._ends.end(checkout, entry, DenialCode.IDLE)

    def _forget_reports(self, before_s: float) -> None:
        while self.reports and next(iter(self.reports.values()))[0] < before_s:
            self.reports.popitem(last=False)
