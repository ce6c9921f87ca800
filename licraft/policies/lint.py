"""Detection of likely mistakes in a policy, such as rules that have no effect.

A policy may have thousands of rules for thousands of features. Each group of rules with the same
feature list (see `rule_index`) is therefore analyzed once, and each feature is checked only against
the groups that apply to it.
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate

from licraft.policies.policy import Policy, PolicyIssue
from licraft.policies.rule import PolicyRule, split_names
from licraft.policies.rule_index import RuleGroup
from licraft.policies.schedule import ALWAYS
from licraft.policies.subjects import MAX_SPELLING_HINTS, SubjectSet, suggest_similar_name
from licraft.util.plurals import format_count

_NEVER = float("inf")
_WORDS_FOR_ALL = ("all", "any", "every", "everything")


def lint_policy(
    policy: Policy, seats: Mapping[str, int], products: Mapping[str, Sequence[str]] | None = None
) -> Iterator[PolicyIssue]:
    """Yield a policy's errors and likely mistakes, given the licensed `seats` of each feature.

    `seats` includes products, and `products` lists those that each counted feature pays for.
    """
    yield from policy.errors
    yield from policy.ambiguities
    yield from _find_unknown_features(policy, seats)
    index = policy.index_by_feature()
    index.preload_features(seats)
    fitting = {chapter for feature in seats for chapter in index.groups_for(feature)}
    for chapter in index.rule_groups.values():
        if chapter not in fitting and all("*" in name != "*" for name in chapter.names):
            _, rule = chapter.rules[0]
            yield PolicyIssue(rule.line, f"no feature of the pool matches `{rule.features}`")
    access_by_group = {
        chapter: _AccessRuleSummary(chapter) for chapter in index.rule_groups.values()
    }
    reservations = _ReservationTotals()
    for feature, licensed in seats.items():
        about = index.groups_for(feature)
        access = [access_by_group[chapter] for chapter in about]
        closers = [each.catch_all for each in access if each.catch_all]
        place, closer = min(closers, default=(0, None))
        if (
            closer is not None
            and not closer.is_allow_rule
            and all(e.first_allow_position > place for e in access)
            # A rule that also covers a product does not keep it from being paid with these seats.
            and not any(policy.covers(closer, name) for name in (products or {}).get(feature, ()))
        ):
            yield PolicyIssue(closer.line, f"nobody at all can use {feature}")
        last_deny = max((each.last_deny_position for each in access), default=-1)
        for each in access:
            each.record_catch_all(_NEVER if closer is None else place)
            each.last_overlapping_deny = max(each.last_overlapping_deny, last_deny)
        if (beyond := reservations.find_first_excess(about, licensed)) is not None:
            reserved, rule = beyond
            detail = (
                f"the reservations up to this line total {format_count(reserved, 'seat')} of "
                f"{feature}, but "
                f"the license has {licensed}"
            )
            yield PolicyIssue(rule.line, detail)
    for place, rule in enumerate(policy.rules):
        group = index.rule_groups[rule.features]
        first, last = access_by_group[group].catch_all_places
        if rule.verb in ("allow", "deny") and first <= last < place:
            line = policy.rules[int(first)].line
            yield PolicyIssue(rule.line, f"has no effect: line {line} already decides for everyone")
        elif (
            rule.verb == "allow"
            and group in fitting
            and access_by_group[group].last_overlapping_deny < place
            and not _is_catch_all(rule)
        ):
            yield PolicyIssue(
                rule.line,
                "`allow` alone keeps nobody out: add a later rule that denies "
                f"{rule.features} for everyone",
            )
        if rule.verb == "overdraft" and rule.exempt != SubjectSet():
            yield PolicyIssue(rule.line, "`except` has no effect: overdraft applies to everyone")


def is_closed(policy: Policy, feature: str, products: Sequence[str] = ()) -> bool:
    """Return whether nobody can ever use a feature's seats, not even to pay for its `products`."""
    denying = _list_closing_rules(policy, feature)
    limits = policy.index_by_feature("limit").rules_for(feature)
    if not (denying or any(_is_catch_all(rule) and not rule.seats for rule in limits)):
        return False
    # A rule that also covers a product counts only for the product.
    return all(
        is_closed(policy, name) or (denying and not any(policy.covers(r, name) for r in denying))
        for name in products
    )


def _list_closing_rules(policy: Policy, feature: str) -> list[PolicyRule]:
    """Return the `deny` rules that decide a feature's checkouts, or [] if some may be allowed."""
    rules = policy.index_by_feature("allow", "deny").rules_for(feature)
    for place, rule in enumerate(rules):
        if rule.is_allow_rule:
            break
        if _is_catch_all(rule):
            return rules[: place + 1]
    return []


def _find_unknown_features(policy: Policy, seats: Mapping[str, int]) -> Iterator[PolicyIssue]:
    known = {feature.lower() for feature in seats}
    hints = MAX_SPELLING_HINTS
    for rule in policy.rules:
        for name in split_names(rule.features):
            if "*" not in name and name.lower() not in known:
                hint = suggest_similar_name(name, seats) if hints > 0 else ""
                hint = ': write "*" for all' if name.lower() in _WORDS_FOR_ALL else hint
                hints -= 1
                yield PolicyIssue(rule.line, f"the pool has no feature `{name}`{hint}")


class _AccessRuleSummary:
    """A summary of the `allow` and `deny` rules that share one feature list.

    It is used to find rules that can never match because an earlier rule always does.
    """

    def __init__(self, group: RuleGroup) -> None:
        rules = [(place, rule) for place, rule in group.rules if rule.verb in ("allow", "deny")]
        self.first_allow_position: float = next(
            (place for place, rule in rules if rule.is_allow_rule), _NEVER
        )
        """The position in the policy of the group's first `allow` rule."""
        self.last_deny_position = max(
            (place for place, rule in rules if not rule.is_allow_rule), default=-1
        )
        self.last_overlapping_deny = -1
        """The position of the policy's last `deny` rule for any of the group's features."""
        self.catch_all = next(((place, rule) for place, rule in rules if _is_catch_all(rule)), None)
        """The position and rule of the group's first rule that matches everyone at all times."""
        self.catch_all_places: tuple[float, float] = _NEVER, 0
        """The lowest and highest position of the catch-all rules of the group's features."""

    def record_catch_all(self, place: float) -> None:
        """Record the position of one feature's catch-all rule.

        A catch-all rule matches everyone at all times. Pass `_NEVER` if the feature has none.
        `catch_all_places` keeps the lowest and highest position recorded so far.
        """
        first, last = self.catch_all_places
        self.catch_all_places = min(first, place), max(last, place)


def _is_catch_all(rule: PolicyRule) -> bool:
    """Return whether a rule matches everyone at all times."""
    return rule.subjects.everyone and rule.exempt == SubjectSet() and rule.schedule is ALWAYS


class _ReservationTotals:
    """Cached running totals of reserved seats, in rule order."""

    def __init__(self) -> None:
        self._reserving: dict[RuleGroup, list[tuple[int, PolicyRule]]] = {}
        self._sums: dict[tuple[RuleGroup, ...], tuple[list[int], list[PolicyRule]]] = {}

    def find_first_excess(
        self, groups: Sequence[RuleGroup], licensed: int
    ) -> tuple[int, PolicyRule] | None:
        """Find the `reserve` rule at which a feature's reserved seats first exceed `licensed`.

        Return the total reserved up to that rule, and the rule. Return None if all reservations
        fit.
        """
        chapters = tuple(chapter for chapter in groups if self._get_reserve_rules(chapter))
        if chapters not in self._sums:
            placed = sorted(
                each for chapter in chapters for each in self._get_reserve_rules(chapter)
            )
            rules = [rule for _, rule in placed]
            self._sums[chapters] = list(accumulate(rule.seats for rule in rules)), rules
        sums, rules = self._sums[chapters]
        at = bisect_right(sums, licensed)
        return (sums[at], rules[at]) if at < len(sums) else None

    def _get_reserve_rules(self, group: RuleGroup) -> list[tuple[int, PolicyRule]]:
        if group not in self._reserving:
            found = [(place, rule) for place, rule in group.rules if rule.verb == "reserve"]
            self._reserving[group] = found
        return self._reserving[group]
