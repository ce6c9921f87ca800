"""Turns the lines of an options file about offline seats into rules of a policy.

Several lines about one feature make its rules together: the people who may take seats along, the
time, and the number. A list of included people shuts out all others, as other lists do.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from licraft.policies.imported import ImportedRule
from licraft.policies.who import EVERYONE

USUAL = "30d"


@dataclass
class _Feature:
    """The lines about one feature; `*` is all of them."""

    excluded: list[ImportedRule] = field(default_factory=list)
    included: list[ImportedRule] = field(default_factory=list)
    time: str = ""
    more: dict[str, int] = field(default_factory=dict)
    line: int = 0


class OfflineLines:
    """The lines about offline seats that were read so far."""

    def __init__(self) -> None:
        self._features: dict[str, _Feature] = {}

    def list(self, rule: ImportedRule, *, included: bool) -> None:
        """Take a line that allows or forbids people to take seats along."""
        feature = self._feature(rule.features, rule.line)
        (feature.included if included else feature.excluded).append(rule)

    def bound(self, name: str, line: int, *, time: str = "", **more: int) -> None:
        """Take a line that limits for how long, or how many; of several the last one counts."""
        feature = self._feature(name, line)
        feature.time = time or feature.time
        feature.more |= more
        feature.line = line

    def rules(self) -> Iterator[ImportedRule]:
        """The rules, those for single features before those for all.

        The first one that fits decides, so the lists for all features are repeated for each.
        """
        for name in sorted(self._features, key=lambda name: name == "*"):
            feature = self._features[name]
            lists = [
                self._features[each]
                for each in dict.fromkeys((name, "*"))
                if each in self._features
            ]
            excluded = [rule for each in lists for rule in each.excluded]
            included = [rule for each in lists for rule in each.included]
            bounds: tuple[tuple[str, str | int], ...]
            bounds = (("time", feature.time or USUAL), *feature.more.items())
            for rule in excluded:
                yield ImportedRule("offline", name, rule.people, rule.line, more=(("time", "0s"),))
            for rule in included:
                yield ImportedRule("offline", name, rule.people, rule.line, more=bounds)
            if included:
                because = "who is on no list takes no seat along"
                yield ImportedRule(
                    "offline", name, EVERYONE, because=because, more=(("time", "0s"),)
                )
            elif feature.time or feature.more:
                yield ImportedRule("offline", name, EVERYONE, feature.line, more=bounds)

    def _feature(self, name: str, line: int) -> _Feature:
        found = self._features.setdefault(name, _Feature())
        found.line = found.line or line
        return found
