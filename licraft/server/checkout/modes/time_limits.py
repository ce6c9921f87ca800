"""Time limits on checkouts (the policy's `max_time` rule), with an advance warning to the holder.

The start time and the limit are stored in the signed token as a `CheckoutTerm`, so they survive
failover, restarts and the reacquisition of a lost checkout. A client that joins a shared seat
copies the start time of those that have the same limit. Job steps are exempt, because their booking
has an end time.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from msgspec import structs

from licraft.core.prices import Product
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.policies.rule import PolicyRule
from licraft.schema.checkouts import AskNote
from licraft.schema.problems import TIME_LIMIT
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.token_fields import CheckoutTerm, TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.clock import Clock
from licraft.util.value_parsing import format_duration

VERB = "max_time"
_SENDER = "The license policy"
_WARNING_REPEATS = 3
"""How many heartbeats carry the warning. Later ones can again carry a colleague's release
request.
"""
_CLEANUP_INTERVAL_S = 10.0


@dataclass(frozen=True, slots=True)
class TimeLeft:
    """The seconds until a checkout's time limit, and any warning that is due to its holder."""

    seconds: float
    warning: AskNote | None = None


@dataclass(slots=True)
class _WarningState:
    """The end time announced to a holder, and the heartbeats counted since the warning began."""

    ends_s: float
    times: int = 0


class TimeLimitTracker:
    """Computes the time left for checkouts under `max_time` rules, using the wall clock."""

    def __init__(
        self, replicated: ReplicatedState, policy_evaluator: PolicyEvaluator, clock: Clock
    ) -> None:
        self._replicated = replicated
        self._policy_evaluator = policy_evaluator
        self._clock = clock
        self._warned: dict[tuple[str, str, float, float], _WarningState] = {}
        self._next_cleanup_s = 0.0
        self._policy = policy_evaluator.current
        self._rules_for_feature = self._policy.index_by_feature(VERB).groups_for

    def term_for_request(
        self, request: SeatRequest, inherited: CheckoutTerm | None, instead_of: str
    ) -> CheckoutTerm | None:
        """Return the start time and time limit for a checkout that is granted now, if it has any.

        It keeps those of the checkout that it replaces, unless it got another alternative.
        """
        if inherited is not None and (
            not instead_of
            or decode_trusted_token(instead_of).requested[0] == request.client_request.feature
        ):
            return inherited
        feature = request.feature
        product = request.product
        if not self.has_rule_for(feature, product):
            return None
        now = self._clock.wall()
        name = request.product_name
        rule = self._policy_evaluator.find_rule(VERB, feature, request.client, now, name)
        return self._make_term(rule, now)

    def term_for_sharer(
        self, own: CheckoutTerm, seat: LedgerCheckout, others: Sequence[TokenFields]
    ) -> CheckoutTerm:
        """Return the term of a client that joins the `others` on a seat.

        It continues the latest running timer with the same limit. If there is none, and the seat is
        already older than all their limits, it ends no later than the others. Without these two
        rules, clients that use the seat in turn could keep it forever.
        """
        if not own.time_s:
            return own
        alike = {
            each.term.since_s: each
            for each in others
            if each.term is not None and each.term.time_s == own.time_s
        }
        running = (since_s for since_s, each in alike.items() if (self.seconds_left(each) or 0) > 0)
        since_s = max(running, default=None)
        longest_s = max([own.time_s, *(each.term.time_s for each in others if each.term)])
        if since_s is None and own.since_s - seat.granted_at_s >= longest_s:
            times_s = map(self.seconds_left, others)
            left_s = max((inf if each is None else each for each in times_s), default=inf)
            since_s = own.since_s - max(0.0, own.time_s - left_s)
        return own if since_s is None else structs.replace(own, since_s=since_s)

    def seconds_left(self, fields: TokenFields) -> float | None:
        """Return the seconds until a checkout reaches its time limit, or None if no limit applies.

        A limit does not apply if it is stricter than what the client was told at checkout.
        """
        if fields.term is None or not self.has_rule_for(fields.feature, fields.product):
            return None
        term = self._current_checkout_term(fields, fields.term.since_s)
        is_binding = _was_limit_announced(term, fields.term)
        return term.since_s + term.time_s - self._clock.wall() if is_binding else None

    def seconds_left_at_grant(self, checkout: LedgerCheckout) -> float | None:
        """Return how many seconds a newly granted checkout may last, or None if unlimited."""
        return (
            self.seconds_left(decode_trusted_token(checkout.token))
            if self.has_rule_for(checkout.feature, checkout.product)
            else None
        )

    def heartbeat_interval_s(self, time_s: float) -> float:
        """Return the heartbeat interval for a checkout with a time limit of `time_s` seconds.

        A short limit needs more frequent heartbeats. The result is never below one twentieth of the
        checkout's time to live (TTL), the shortest interval that clients accept.
        """
        ttl_s = self._replicated.state.ttl_s
        return min(ttl_s / 3, max(time_s / 4, ttl_s / 20))

    def check_at_heartbeat(
        self, checkout: LedgerCheckout, entry: HeartbeatEntry, *, warns: bool
    ) -> TimeLeft | None:
        """Return the client's remaining time, or None if it has no limit.

        With `warns`, add any warning that is due, which then counts as sent.
        """
        if not self.has_rule_for(checkout.feature, checkout.product) or is_step_checkout(
            checkout.id
        ):
            return None
        fields = entry.read(entry.current_token)
        now = self._clock.wall()
        since_s = (fields.sharer.since_s if fields.sharer else 0.0) or checkout.granted_at_s
        term = self._current_checkout_term(fields, fields.term.since_s if fields.term else since_s)
        if not term.time_s:
            return None
        ends_s = term.since_s + term.time_s
        if ends_s - now > term.warn_s + self.heartbeat_interval_s(term.time_s):
            return TimeLeft(ends_s - now)
        key = checkout.id, (fields.sharer or fields.client).id, term.since_s, term.time_s
        warned = self._warned.get(key)
        if warned is None:
            # A new or very short limit may have passed before any heartbeat could carry a warning.
            is_short = term.time_s <= self._replicated.state.ttl_s / 2
            if is_short or not _was_limit_announced(term, fields.term):
                ends_s = max(ends_s, now + term.warn_s)
            warned = self._warned[key] = _WarningState(ends_s)
        warned.times += warns
        left_s = warned.ends_s - now
        if not warns or warned.times > _WARNING_REPEATS or left_s <= 0:
            return TimeLeft(left_s)
        note = (
            f"a checkout may last {format_duration(term.time_s)}, and this one ends in"
            f" {format_duration(_round_for_display(left_s))}; save your work"
        )
        id = f"{TIME_LIMIT}.{term.since_s + term.time_s:.0f}"
        return TimeLeft(left_s, AskNote(id, _SENDER, note, TIME_LIMIT))

    def tick(self) -> None:
        """Discard the warning state of checkouts that have ended."""
        if self._warned and self._clock.now() >= self._next_cleanup_s:
            self._next_cleanup_s = self._clock.now() + _CLEANUP_INTERVAL_S
            over_s = self._clock.wall() - 2 * self._replicated.state.longest_ttl_s
            self._warned = {key: it for key, it in self._warned.items() if it.ends_s > over_s}

    def has_rule_for(self, feature: str, product: Product | None) -> bool:
        """Return whether any `max_time` rule applies to the feature or to its product."""
        if self._policy is not self._policy_evaluator.current:
            self._policy = self._policy_evaluator.current
            self._rules_for_feature = self._policy.index_by_feature(VERB).groups_for
        return bool(
            self._rules_for_feature(feature)
            or (product and self._rules_for_feature(product.feature))
        )

    def _current_checkout_term(self, fields: TokenFields, since_s: float) -> CheckoutTerm:
        """Return a checkout's start time and time limit under the current policy.

        The values in its token are used unless the policy has changed since the token was issued.
        """
        if fields.term is not None and fields.term.policy == self._policy_evaluator.current.number:
            return fields.term
        rule = self._policy_evaluator.find_holder_rule(VERB, fields, since_s)
        return self._make_term(rule, since_s)

    def _make_term(self, rule: PolicyRule | None, since_s: float) -> CheckoutTerm:
        number = self._policy_evaluator.current.number
        return (
            CheckoutTerm(since_s, number, rule.time_s, rule.warn_s)
            if rule
            else CheckoutTerm(since_s, number)
        )


def _was_limit_announced(checkout_term: CheckoutTerm, granted: CheckoutTerm | None) -> bool:
    """Return whether the checkout was granted with a limit, and the current limit is no shorter."""
    return granted is not None and 0 < granted.time_s <= checkout_term.time_s


def _round_for_display(seconds: float) -> int:
    """Round a duration down to whole minutes, or below two minutes to seconds (at least 1)."""
    return int(seconds // 60 * 60) if seconds >= 120 else max(1, int(seconds))
