"""Analysis of which current seat holders a policy would deny or cut off."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from licraft.policies.policy import Policy, limit_counter_name
from licraft.policies.rule import PolicyRule
from licraft.policies.subjects import PolicyClient


@dataclass(frozen=True)
class CurrentHolder:
    """A client that currently holds seats of a feature."""

    feature: str
    person: PolicyClient
    count: int = 1
    granted_at: str = ""
    """The grant time in ISO 8601 format, or an empty string if it is unknown."""
    product: str = ""
    """The product that the seats pay for, if they are units. It has its own `CurrentHolder`."""
    idle_s: float = 0.0
    """For how long the client has reported that it is idle."""


def find_denied_holders(
    policy: Policy, holders: Iterable[CurrentHolder], moment: datetime
) -> Iterator[tuple[PolicyRule, CurrentHolder]]:
    """Yield (rule, holder) for each holder whom a `deny` rule of the policy would deny."""
    for holder in holders:
        rule = policy.find_access_rule(holder.feature, holder.person, moment)
        if rule is not None and not rule.is_allow_rule and _applies(policy, rule, holder):
            yield rule, holder


def find_overdue_holders(
    policy: Policy, holders: Iterable[CurrentHolder], moment: datetime
) -> Iterator[tuple[PolicyRule, CurrentHolder]]:
    """Yield (rule, holder) for each holder whose checkout already exceeds a `max_time` rule."""
    for holder in holders if "max_time" in policy.rule_types else ():
        since = datetime.fromisoformat(holder.granted_at) if holder.granted_at else moment
        rule = _find_timer_rule(policy, "max_time", holder, since)
        if rule is not None and 0 < rule.time_s <= (moment - since).total_seconds():
            yield rule, holder


def _find_idle_holders(
    policy: Policy, holders: Iterable[CurrentHolder], moment: datetime
) -> Iterator[tuple[PolicyRule, CurrentHolder]]:
    """Yield (rule, holder) for each holder that has been idle for longer than a rule allows."""
    for holder in holders:
        rule = _find_timer_rule(policy, "idle", holder, moment) if holder.idle_s else None
        if rule is not None and 0 < rule.time_s <= holder.idle_s:
            yield rule, holder


def _find_timer_rule(
    policy: Policy, verb: str, holder: CurrentHolder, moment: datetime
) -> PolicyRule | None:
    if holder.product and policy.find_first_rule(verb, holder.product, holder.person, moment):
        return None  # The product's rule takes precedence.
    return policy.find_first_rule(verb, holder.feature, holder.person, moment)


def find_holders_over_limit(
    rule: PolicyRule, holders: Iterable[CurrentHolder]
) -> Iterator[CurrentHolder]:
    """Yield the holders who already have more seats than a `limit` rule allows."""
    held: Counter[str] = Counter()
    counted = [holder for holder in holders if rule.matches(holder.person)]
    for holder in counted:
        held[_get_holder_quota_key(rule, holder)] += holder.count
    for holder in counted:
        if held[_get_holder_quota_key(rule, holder)] > rule.seats:
            yield holder


def find_affected_holders(
    policy: Policy, holders: Sequence[CurrentHolder], moment: datetime
) -> Iterator[tuple[PolicyRule, list[CurrentHolder]]]:
    """Yield each rule with the holders whom it would deny or whose seats it would revoke."""
    found: dict[int, list[CurrentHolder]] = defaultdict(list)
    for rule, holder in (
        *find_denied_holders(policy, holders, moment),
        *find_overdue_holders(policy, holders, moment),
        *_find_idle_holders(policy, holders, moment),
    ):
        found[id(rule)].append(holder)
    limited: dict[int, list[CurrentHolder]] = defaultdict(list)
    for holder in holders:
        for rule in policy.rules_for(holder.feature):
            if (
                rule.verb == "limit"
                and rule.schedule.is_active(moment)
                and _applies(policy, rule, holder)
            ):
                limited[id(rule)].append(holder)
    for rule in policy.rules:
        candidates = limited.get(id(rule))
        yield (
            rule,
            list(find_holders_over_limit(rule, candidates)) if candidates else found[id(rule)],
        )


def _applies(policy: Policy, rule: PolicyRule, holder: CurrentHolder) -> bool:
    """Return False for units if the rule also covers their product: it then counts for that."""
    return not (holder.product and policy.covers(rule, holder.product))


def _get_holder_quota_key(rule: PolicyRule, holder: CurrentHolder) -> str:
    return f"{holder.feature}/{limit_counter_name(rule, holder.person)}"
