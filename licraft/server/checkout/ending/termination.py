"""Termination of checkouts that reached a time limit, were released, or lost their named user.

Such a checkout is ended at its next heartbeat. The check runs after the heartbeat has been
processed, so it also covers a checkout that the heartbeat has just moved here from another server.
It is skipped while `CheckoutTerminator.is_needed` is false.
"""

from __future__ import annotations

from collections.abc import Sequence

from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import HeartbeatResult
from licraft.server.checkout.eligibility.named_users import is_removed
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.ending.checkin import CheckinProcessor
from licraft.server.checkout.ending.pending_user_releases import PendingReleases
from licraft.server.checkout.modes import time_limits
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.tokens import decode_trusted_token

SELF_RELEASE = "self_release"


class CheckoutTerminator:
    """Ends this server's checkouts under the policy's `max_time` and `self_release` rules, and
    those of removed named users.
    """

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        policy_evaluator: PolicyEvaluator,
        seat_modes: SeatModes,
        checkin_processor: CheckinProcessor,
        events: EventStream,
    ) -> None:
        self._context = context
        self._grants = grants
        self._policy_evaluator = policy_evaluator
        self._seat_modes = seat_modes
        self._checkin_processor = checkin_processor
        self._events = events
        self.releases = PendingReleases(context, grants, seat_modes.sharing, events)
        self.is_needed = False
        self._may_be_released = False
        self._incarnation = 0
        self._restarted_until_s = 0.0

    def tick(self) -> None:
        """Update `is_needed`, which says whether heartbeats must check for checkouts to end."""
        self.releases.tick()
        self._seat_modes.time_limits.tick()
        now = self._context.now()
        verbs = self._policy_evaluator.current.rule_types
        if self._incarnation != self._grants.incarnation:
            # Releases from before a restart are known only from the tombstones on disk.
            self._incarnation = self._grants.incarnation
            self._restarted_until_s = now + self.releases.retention_s
        has_restarted = self._incarnation > 1 and now < self._restarted_until_s
        self._may_be_released = bool(self.releases.pending) or (
            has_restarted and SELF_RELEASE in verbs
        )
        has_removed_users = self._context.state.named_users_due_s > 0
        self.is_needed = self._may_be_released or time_limits.VERB in verbs or has_removed_users

    def end_due_checkouts(self, tokens: Sequence[str], results: list[HeartbeatResult]) -> None:
        """End the checkouts in a heartbeat that may not be renewed.

        The heartbeat results of the other checkouts get the time left until their limit.
        """
        find = self._grants.ledger.find_by_token
        covers = self._seat_modes.time_limits.has_rule_for
        state = self._context.state
        for index, token in enumerate(tokens):
            checkout = find(token)
            if (
                checkout is None
                or self._may_be_released
                or covers(checkout.feature, checkout.product)
                or is_removed(state, checkout.feature, checkout.client.user)
            ):
                results[index] = self._end_checkout_if_due(token, results[index])

    def _end_checkout_if_due(self, sent: str, result: HeartbeatResult) -> HeartbeatResult:
        if result.ttl is None:
            return (
                self._add_termination_reason(sent, result)
                if result.code == DenialCode.REMOVED
                else result
            )
        token = result.token or sent
        checkout = self._seat_modes.sharing.find_checkout(token)
        if checkout is None:
            return result  # The checkout is shared on another server, which has already checked it.
        if self._may_be_released and self.releases.is_released(checkout.id, checkout.granted_at_s):
            code = DenialCode.RELEASED
        elif self._is_user_removed(checkout.feature, token):
            code = DenialCode.REMOVED
        elif (left := self._seat_modes.time_limits.check_at_heartbeat(checkout, token)) is None:
            return result
        elif left.seconds > 0:
            result.ends_in = round(left.seconds, 3)
            result.ask = left.warning
            return result
        else:
            code = DenialCode.TIME_LIMIT
        if self._checkin_processor.revoke(checkout, token):
            self._events.set_end_reason(checkout.id, code)
        # If this heartbeat converted the checkout, the client still knows it by the old id.
        return HeartbeatResult(decode_trusted_token(sent).id, "lost", code=code)

    def _is_user_removed(self, feature: str, token: str) -> bool:
        state = self._context.state
        # Clients that share a checkout each have their own token, and may be different users.
        return feature in state.named_users and is_removed(
            state, feature, decode_trusted_token(token).client.user
        )

    def _add_termination_reason(self, token: str, result: HeartbeatResult) -> HeartbeatResult:
        """Replace the generic reason `removed` in a heartbeat result with a specific one.

        The checkout either reached its time limit or was released by its user.
        """
        fields = self._grants.token_issuer.verify(token)
        left_s = self._seat_modes.time_limits.seconds_left(fields) if fields is not None else None
        if result.id in self.releases.pending:
            result.code = DenialCode.RELEASED
        elif left_s is not None and left_s <= 0:
            result.code = DenialCode.TIME_LIMIT
        return result
