"""An index that quickly finds the rules for a feature in a policy with thousands of rules.

Rules with identical feature lists form a rule group. Literal feature names are looked up in a dict,
wildcard patterns are matched once per feature, and features that match the same rule groups share
one list of rules.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate

from licraft.policies.rule import PolicyRule, split_names
from licraft.policies.wildcards import compile_wildcards


@dataclass(eq=False)
class RuleGroup:
    """The rules that have an identical feature list, each with its position in the policy."""

    names: list[str]
    rules: list[tuple[int, PolicyRule]] = field(default_factory=list)

    @cached_property
    def pattern(self) -> re.Pattern[str]:
        """A case-insensitive regular expression that matches the group's feature names."""
        return compile_wildcards(self.names, "*", re.IGNORECASE)

    @cached_property
    def rule_types(self) -> frozenset[str]:
        """The types of the group's rules, such as `allow` or `limit`."""
        return frozenset(rule.verb for _, rule in self.rules)


class RulesByFeature:
    """An index of a policy's rules by feature."""

    def __init__(self, rules: Sequence[PolicyRule]) -> None:
        self.rule_groups: dict[str, RuleGroup] = {}
        self._groups_by_name: dict[str, list[RuleGroup]] = {}
        self._wildcard_groups: list[RuleGroup] = []
        self._groups_by_feature: dict[str, tuple[RuleGroup, ...]] = {}
        self._merged_rules: dict[tuple[RuleGroup, ...], list[PolicyRule]] = {}
        for place, rule in enumerate(rules):
            group = self.rule_groups.get(rule.features)
            if group is None:
                group = self.rule_groups[rule.features] = RuleGroup(split_names(rule.features))
                self._index_group(group)
            group.rules.append((place, rule))

    def _index_group(self, group: RuleGroup) -> None:
        if any("*" in name for name in group.names):
            self._wildcard_groups.append(group)
            return
        for name in dict.fromkeys(name.lower() for name in group.names):
            self._groups_by_name.setdefault(name, []).append(group)

    def rules_for(self, feature: str) -> list[PolicyRule]:
        """Return the rules that apply to a feature, in policy order."""
        groups = self.groups_for(feature)
        found = self._merged_rules.get(groups)
        if found is None:
            placed = sorted(each for chapter in groups for each in chapter.rules)
            found = self._merged_rules[groups] = [rule for _, rule in placed]
        return found

    def groups_for(self, feature: str) -> tuple[RuleGroup, ...]:
        """Return the rules that apply to a feature, grouped by their feature list."""
        found = self._groups_by_feature.get(feature)
        if found is None:
            patterned = (each for each in self._wildcard_groups if each.pattern.fullmatch(feature))
            found = self._groups_by_feature[feature] = (
                *self._groups_by_name.get(feature.lower(), ()),
                *patterned,
            )
        return found

    def preload_features(self, features: Iterable[str]) -> None:
        """Look up and cache the rules for many features at once, to speed up later lookups.

        With thousands of wildcard patterns, this takes about a second.
        """
        todo = [feature for feature in features if feature not in self._groups_by_feature]
        found = {feature: list(self._groups_by_name.get(feature.lower(), ())) for feature in todo}
        names = _FeatureNameSearch(todo)
        for chapter in self._wildcard_groups:
            for feature in names.find_candidates(chapter.names):
                if chapter.pattern.fullmatch(feature):
                    found[feature].append(chapter)
        self._groups_by_feature |= {feature: tuple(chapters) for feature, chapters in found.items()}


class _FeatureNameSearch:
    """A substring search over many feature names, which are joined into one string for speed."""

    def __init__(self, features: Iterable[str]) -> None:
        self._plain: list[str] = []
        # Non-ASCII names are always candidates, because a regular expression folds their case
        # differently from `lower`.
        self._others: list[str] = []
        for feature in features:
            (self._plain if feature.isascii() else self._others).append(feature)
        self._text = "\n".join(self._plain).lower()
        self._ends = list(accumulate(len(feature) + 1 for feature in self._plain))

    def find_candidates(self, patterns: Iterable[str]) -> Iterable[str]:
        """Return the features that might match a wildcard pattern.

        These are the features whose names contain the pattern's longest part without wildcards.
        """
        found = dict.fromkeys(self._others)
        for pattern in patterns:
            part = max(pattern.lower().split("*"), key=len)
            if part and part.isascii():
                found |= dict.fromkeys(self._find_names_containing(part))
            else:
                found |= dict.fromkeys(self._plain)
        return found

    def _find_names_containing(self, part: str) -> Iterator[str]:
        at = self._text.find(part)
        while at >= 0:
            place = bisect_right(self._ends, at)
            yield self._plain[place]
            at = self._text.find(part, self._ends[place])
