"""Finds likely mistakes in a policy, such as rules without effect.

A policy may have thousands of rules for thousands of features. So the rules of a chapter are
examined once, and each feature looks only at its own chapters (see `by_feature`).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate

from licraft.policies.by_feature import Chapter
from licraft.policies.policy import Fault, Policy
from licraft.policies.rule import VERBS_SINCE, Rule, listed
from licraft.policies.times import ALWAYS
from licraft.policies.who import HINTS, Who, near

_NEVER = float("inf")
_ALL = ("all", "any", "every", "everything")


def doubts(policy: Policy, seats: Mapping[str, int]) -> Iterator[Fault]:
    """Find likely mistakes in a policy for a pool with these licensed seats."""
    yield from policy.faults
    yield from policy.unclear
    yield from _unknown_features(policy, seats)
    index = policy.by_feature()
    index.learn(seats)
    fitting = {chapter for feature in seats for chapter in index.about(feature)}
    for chapter in index.chapters.values():
        if chapter not in fitting and all("*" in name != "*" for name in chapter.names):
            _, rule = chapter.rules[0]
            yield Fault(rule.line, f"no feature of the pool fits `{rule.features}`")
    chapters = {chapter: _Access(chapter) for chapter in index.chapters.values()}
    reservations = _Reservations()
    for feature, licensed in seats.items():
        about = index.about(feature)
        access = [chapters[chapter] for chapter in about]
        closers = [each.closer for each in access if each.closer]
        place, closer = min(closers, default=(0, None))
        if closer is not None and not closer.allows and all(e.allows > place for e in access):
            yield Fault(closer.line, f"nobody at all can use {feature}")
        for each in access:
            each.is_closed_by(closer)
        if (beyond := reservations.beyond(about, licensed)) is not None:
            reserved, rule = beyond
            detail = f"{reserved} seats of {feature} are reserved up to here, of {licensed}"
            yield Fault(rule.line, detail)
    for rule in policy.rules:
        first, last = chapters[index.chapters[rule.features]].closed
        if rule.verb in ("allow", "deny") and first <= last < rule.line:
            yield Fault(rule.line, f"has no effect: line {first} decides for everyone before")


def unsupported(policy: Policy, servers: Mapping[str, int]) -> Iterator[Fault]:
    """Find the first rule of each verb that some servers ignore, given their state versions."""
    for verb in sorted(policy.verbs & VERBS_SINCE.keys()):
        if old := sorted(name for name, knows in servers.items() if knows < VERBS_SINCE[verb]):
            line = next(rule.line for rule in policy.rules if rule.verb == verb)
            detail = f"servers of an earlier release ignore `{verb}`: upgrade {', '.join(old)}"
            yield Fault(line, detail)


def _unknown_features(policy: Policy, seats: Mapping[str, int]) -> Iterator[Fault]:
    known = {feature.lower() for feature in seats}
    hints = HINTS
    for rule in policy.rules:
        for name in listed(rule.features):
            if "*" not in name and name.lower() not in known:
                hint = near(name, seats) if hints > 0 else ""
                hint = ': write "*" for all' if name.lower() in _ALL else hint
                hints -= 1
                yield Fault(rule.line, f"the pool has no feature `{name}`{hint}")


class _Access:
    """The `allow` and `deny` rules of one chapter, and earlier rules that overrule them."""

    def __init__(self, chapter: Chapter) -> None:
        rules = [(place, rule) for place, rule in chapter.rules if rule.verb in ("allow", "deny")]
        self.allows: float = next((place for place, rule in rules if rule.allows), _NEVER)
        """The place of the first one that allows something."""
        self.closer = next(((place, rule) for place, rule in rules if _always(rule)), None)
        """The first one that decides for everyone at all times, with its place."""
        self.closed: tuple[float, float] = _NEVER, 0
        """The first and the last line that decides for everyone in one of the features."""

    def is_closed_by(self, rule: Rule | None) -> None:
        """Note the line that decides for everyone in one more feature; None if there is none."""
        first, last = self.closed
        line = _NEVER if rule is None else rule.line
        self.closed = min(first, line), max(last, line)


def _always(rule: Rule) -> bool:
    """Whether a rule fits everybody at any time."""
    return rule.who.everyone and rule.spared == Who() and rule.times is ALWAYS


class _Reservations:
    """The sums of reserved seats, from the first rule to the last."""

    def __init__(self) -> None:
        self._reserving: dict[Chapter, list[tuple[int, Rule]]] = {}
        self._sums: dict[tuple[Chapter, ...], tuple[list[int], list[Rule]]] = {}

    def beyond(self, about: Sequence[Chapter], licensed: int) -> tuple[int, Rule] | None:
        """The first reservation for which too few seats are left, and the sum up to it."""
        chapters = tuple(chapter for chapter in about if self._of(chapter))
        if chapters not in self._sums:
            placed = sorted(each for chapter in chapters for each in self._of(chapter))
            rules = [rule for _, rule in placed]
            self._sums[chapters] = list(accumulate(rule.seats for rule in rules)), rules
        sums, rules = self._sums[chapters]
        at = bisect_right(sums, licensed)
        return (sums[at], rules[at]) if at < len(sums) else None

    def _of(self, chapter: Chapter) -> list[tuple[int, Rule]]:
        if chapter not in self._reserving:
            found = [(place, rule) for place, rule in chapter.rules if rule.verb == "reserve"]
            self._reserving[chapter] = found
        return self._reserving[chapter]
