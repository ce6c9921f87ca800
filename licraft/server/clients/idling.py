"""Takes seats back that a program has not used for too long.

Only the program knows that: it says so with its heartbeats. The policy sets the time
(`idle`), and the vendor's license may name a least time (`min_idle`).
"""

from __future__ import annotations

from licraft.core.kept import is_step
from licraft.core.outcomes import Code
from licraft.core.record import Checkout
from licraft.server.clients.access_rules import AccessRules
from licraft.server.clients.sharing import Sharing
from licraft.server.license.license_keeper import LicenseKeeper
from licraft.server.license.terms import seconds
from licraft.server.seats.grants import Grants
from licraft.server.seats.tokens import fields_in
from licraft.wire import ClientInfo, HeartbeatRequest, HeartbeatResult

OPTION = "min_idle"


class Idling:
    """The seats of one server that programs hold without using them."""

    def __init__(
        self, grants: Grants, rules: AccessRules, keeper: LicenseKeeper, sharing: Sharing
    ) -> None:
        self._grants = grants
        self._sharing = sharing
        self._rules = rules
        self._keeper = keeper

    def after(self, feature: str, client: ClientInfo | None) -> float | None:
        """After how many idle seconds a client loses its seats; None if it does not."""
        rule = self._rules.rule("idle", feature, client)
        if rule is None or not rule.time_s:
            return None
        _, options = self._keeper.terms.get(feature, (None, {}))
        return max(rule.time_s, seconds(options, OPTION))

    def end(self, request: HeartbeatRequest) -> dict[str, HeartbeatResult]:
        """End the checkouts that were idle for too long; returns the answer for each token.

        A checkout that other programs share goes on for them.
        """
        ended: dict[str, HeartbeatResult] = {}
        for token, idle_s in zip(request.tokens, request.idle or (), strict=False):
            if not idle_s:
                continue
            checkout = self._grants.record.find(token) or self._sharing.find(token)
            if checkout is None or not self._is_over(checkout, idle_s):
                continue
            if is_step(checkout.id) or not self._sharing.leave(checkout, token):
                self._grants.revoke(checkout.id)
            ended[token] = HeartbeatResult(checkout.id, "lost", code=Code.IDLE)
        return ended

    def _is_over(self, checkout: Checkout, idle_s: float) -> bool:
        after_s = self.after(checkout.feature, fields_in(checkout.token).info)
        return after_s is not None and idle_s >= after_s
