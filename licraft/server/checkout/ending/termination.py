"""Termination of checkouts that reached a time limit, were released, or lost their named user.

Such a checkout is ended at its next heartbeat (see `PendingEnds`). The check runs before the
renewal, which would keep the seats for longer, and again for a checkout that the heartbeat has just
moved here from another server. It is skipped while `CheckoutTerminator.is_needed` is false.
"""

from collections.abc import Iterable

from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import HeartbeatResult
from licraft.server.checkout.eligibility.named_users import is_removed
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.ending.pending_user_releases import PendingReleases
from licraft.server.checkout.modes import time_limits
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.heartbeat_entries import HeartbeatEntry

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
        events: EventStream,
    ) -> None:
        self._context = context
        self._grants = grants
        self._policy_evaluator = policy_evaluator
        self._seat_modes = seat_modes
        self.releases = PendingReleases(
            context, grants, seat_modes.sharing, seat_modes.revoker, events
        )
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

    def end_due_checkouts(self, entries: Iterable[HeartbeatEntry]) -> None:
        """End the checkouts in a heartbeat that may not be renewed.

        The heartbeat results of the other checkouts get the time left until their limit.
        """
        for entry in entries:
            if entry.result.ttl is not None:
                entry.result = self.end_if_due(entry) or entry.result
            elif entry.result.code == DenialCode.REMOVED:
                self._add_termination_reason(entry)

    def end_if_due(self, entry: HeartbeatEntry) -> HeartbeatResult | None:
        """End a checkout that may not be renewed, and return its result. Otherwise return None."""
        is_renewed = entry.result.ttl is not None
        token = entry.current_token
        checkout = self._seat_modes.sharing.find_checkout(token)
        if checkout is None:
            return None  # The checkout is on another server, which checks it.
        state = self._context.state
        limits = self._seat_modes.time_limits
        if self._may_be_released and self.releases.is_released(checkout.id, checkout.granted_at_s):
            code = DenialCode.RELEASED
        # Clients that share a checkout each have their own token, and may be different users.
        elif checkout.feature in state.named_users and is_removed(
            state, checkout.feature, entry.read(token).client.user
        ):
            code = DenialCode.REMOVED
        elif (left := limits.check_at_heartbeat(checkout, entry, warns=is_renewed)) is None:
            return None
        elif left.seconds > 0:
            if is_renewed:
                entry.result.ends_in = round(left.seconds, 3)
                entry.result.ask = left.warning
            return None
        else:
            code = DenialCode.TIME_LIMIT
        return self._seat_modes.ends.end(checkout, entry, code)

    def _add_termination_reason(self, entry: HeartbeatEntry) -> None:
        """Replace the generic reason `removed` with a time limit or the user's own release."""
        left_s = self._seat_modes.time_limits.seconds_left(entry.fields)
        if entry.result.id in self.releases.pending:
            entry.result.code = DenialCode.RELEASED
        elif left_s is not None and left_s <= 0:
            entry.result.code = DenialCode.TIME_LIMIT
