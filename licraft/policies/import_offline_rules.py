"""Conversion of FlexNet borrow lines and RLM roam lines to `offline` policy rules.

Several lines combine to form a feature's rules: who may check out seats for offline use, for how
long, and how many. As with other INCLUDE lines, including some users denies all others.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial

from licraft.policies.import_result import ImportedRule, join_subjects
from licraft.policies.subjects import EVERYONE
from licraft.util.value_parsing import format_duration

_DEFAULT_HOURS = 30 * 24
_MAX_HOURS = 366 * 24
_FORBIDDEN = (("time", "0s"),)


@dataclass
class _FeatureOfflineOptions:
    """The offline options collected for one feature, or for all features (`*`)."""

    name: str
    line: int
    excluded: list[ImportedRule] = field(default_factory=list)
    included: list[ImportedRule] = field(default_factory=list)
    limits: dict[tuple[str, str], int] = field(default_factory=dict)
    """The numbers by kind of limit and by license, which is "" for all licenses."""


class OfflineRuleBuilder:
    """A collector of borrow and roam lines that produces `offline` rules."""

    def __init__(self) -> None:
        self._features: dict[str, _FeatureOfflineOptions] = {}

    def add_access_line(self, rule: ImportedRule, *, included: bool) -> None:
        """Add an options file line that allows or forbids offline checkouts for some users."""
        for feature in self._get_or_add_features(rule):
            (feature.included if included else feature.excluded).append(rule)

    def add_limit_line(self, rule: ImportedRule, kind: str, number: int, license: str) -> None:
        """Add a line that limits offline checkouts. `kind` is `hours`, `together` or `keep`.

        A later line overrides an earlier one for the same license. Otherwise the stricter applies.
        """
        for feature in self._get_or_add_features(rule):
            feature.limits[kind, license] = number
            feature.line = rule.line

    def build_rules(self) -> Iterator[ImportedRule]:
        """Yield the `offline` policy rules for single features, then those for all features.

        A policy applies only the first matching rule. The lines for all features are therefore
        repeated in the rules of each individual feature.
        """
        for name in sorted(self._features, key=lambda name: name == "*"):
            keys = dict.fromkeys((name, "*"))
            yield from _build_feature_rules(
                [self._features[k] for k in keys if k in self._features]
            )

    def _get_or_add_features(self, rule: ImportedRule) -> Iterator[_FeatureOfflineOptions]:
        for name in rule.features.split(", "):
            yield self._features.setdefault(name.lower(), _FeatureOfflineOptions(name, rule.line))


def _build_feature_rules(options: list[_FeatureOfflineOptions]) -> Iterator[ImportedRule]:
    """Yield a feature's rules, from its own options and any for all features."""
    build = partial(ImportedRule, "offline", options[0].name)
    limits: dict[str, int] = {}
    for each in options:
        for rule in each.excluded:
            yield build(rule.people, rule.line, extra_keys=_FORBIDDEN)
        for (kind, _), number in each.limits.items():
            limits[kind] = (max if kind == "keep" else min)(number, limits.get(kind, number))
    hours = min(limits.pop("hours", _DEFAULT_HOURS), _MAX_HOURS)
    bounds: tuple[tuple[str, str | int], ...]
    bounds = (("time", format_duration(hours * 3600)), *limits.items())
    if included := [rule for each in options for rule in each.included]:
        # One rule for all of them, because each rule counts its offline seats separately.
        if people := join_subjects(rule.people for rule in included if rule.people):
            lines = ", ".join(f"line {rule.line}" for rule in included)
            yield build(people, included[0].line, lines, bounds)
        because = "anyone who is not listed cannot check out seats for offline use"
        yield build(EVERYONE, comment=because, extra_keys=_FORBIDDEN)
    elif any(each.limits for each in options):
        yield build(EVERYONE, options[0].line, extra_keys=bounds)
