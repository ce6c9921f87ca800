"""Idle timeouts, which take seats back from a client that has not used them for too long.

Only the client knows how long it has been idle, and it reports that in its heartbeats. The policy
sets the timeout (`idle`), and the vendor's license may set a minimum (`min_idle`).
"""

from __future__ import annotations

from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.editions import MIN_IDLE
from licraft.core.seats.ledger import LedgerCheckout
from licraft.policies.rule import PolicyRule
from licraft.schema.checkouts import ClientInfo, HeartbeatRequest, HeartbeatResult
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import parse_duration_option
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.tokens import decode_trusted_token


class IdleTimeoutEnforcer:
    """Ends this server's checkouts whose clients report being idle for too long."""

    def __init__(
        self,
        grants: GrantManager,
        policy_evaluator: PolicyEvaluator,
        license_manager: LicenseManager,
        sharing: SharedSeatManager,
    ) -> None:
        self._grants = grants
        self._sharing = sharing
        self._policy_evaluator = policy_evaluator
        self._license_manager = license_manager

    def timeout_s(self, checkout: LedgerCheckout, client: ClientInfo | None) -> float | None:
        """Return the idle seconds after which the client loses its seats, or None if never."""
        product = checkout.product
        rule = self._policy_evaluator.find_rule(
            "idle", checkout.feature, client, product=product.feature if product else ""
        )
        return self._timeout_under(rule, checkout)

    def _timeout_under(self, rule: PolicyRule | None, checkout: LedgerCheckout) -> float | None:
        if rule is None or not rule.time_s:
            return None
        terms = decode_trusted_token(checkout.token).license_terms
        options = self._license_manager.terms.options_of(checkout.feature, terms, checkout.product)
        return max(rule.time_s, parse_duration_option(options, MIN_IDLE))

    def end_idle_checkouts(self, request: HeartbeatRequest) -> dict[str, HeartbeatResult]:
        """End checkouts that were idle too long, and return their heartbeat results by token.

        If several clients share a checkout, only the idle client loses it.
        """
        ended: dict[str, HeartbeatResult] = {}
        for token, idle_s in zip(request.tokens, request.idle or (), strict=False):
            if not idle_s:
                continue
            checkout = self._sharing.find_checkout(token)
            if checkout is None or not self._has_timed_out(checkout, token, idle_s):
                continue
            if not self._sharing.remove_client(checkout, token):
                self._grants.revoke(checkout.id)
            ended[token] = HeartbeatResult(checkout.id, "lost", code=DenialCode.IDLE)
        return ended

    def _has_timed_out(self, checkout: LedgerCheckout, token: str, idle_s: float) -> bool:
        rule = self._policy_evaluator.find_holder_rule("idle", decode_trusted_token(token))
        after_s = self._timeout_under(rule, checkout)
        return after_s is not None and idle_s >= after_s
