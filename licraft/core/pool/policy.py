"""The site's feature access rules (the policy), in the form that the Raft log stores.

The policy is a text with a revision number. `licraft.policies` parses it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.state_version import added_in_version

_COUNTS_BY_RULE_SINCE = 5
"""The state version from which rules on one line have separate quota counters."""
HISTORY_SINCE = 9
"""The first state version that remembers past policies."""
MAX_PAST_POLICIES = 100
MAX_HISTORY_CHARS = 512 * 1024
"""Every snapshot and backup contains the past policies."""


@dataclass(frozen=True, slots=True)
class PolicyFile:
    """The site's rules for the use of features. `number` is 0 if no policy is installed."""

    number: int = 0
    text: str = ""
    overdraft: tuple[tuple[str, int], ...] = ()
    """The maximum overdraft seats, by feature name or `*` pattern."""
    ldap_groups: tuple[str, ...] = field(default=(), metadata=added_in_version(4))
    """The lowercase names of its LDAP groups (see `core.pool.ldap_groups`)."""
    counts_by_rule: bool = field(default=False, compare=False, metadata=added_in_version(5))
    """Whether rules on one line have separate quota counters. It is set at installation."""

    def installed_in(self, state_version: int) -> PolicyFile:
        """Return the policy as a pool stores it. Its claims keep their keys during an upgrade."""
        return replace(self, counts_by_rule=state_version >= _COUNTS_BY_RULE_SINCE)

    @property
    def overdraft_lookup(self) -> Callable[[str], int]:
        """A function that returns how many seats beyond the license a feature may use.

        The limit comes from the first overdraft entry in the policy whose name or pattern matches
        the feature. Every server calls the function for all features at once, so for speed, names
        without wildcards are looked up in a dict.
        """
        named: dict[bytes, tuple[int, int]] = {}
        patterns: list[tuple[int, str, int]] = []
        for place, (name, maximum) in enumerate(self.overdraft):
            if "*" in name:
                patterns.append((place, name, maximum))
            else:
                named.setdefault(name.encode().lower(), (place, maximum))
        nowhere = len(self.overdraft), MAX_SEATS

        def most_of(feature: str) -> int:
            first, found = named.get(feature.encode().lower(), nowhere)
            for place, name, maximum in patterns:
                if place > first:
                    break
                if _matches_feature(name, feature):
                    return maximum
            return found

        return most_of


NO_POLICY = PolicyFile()


@dataclass(frozen=True, slots=True)
class PastPolicy:
    """A policy's text, and when and by whom it was installed. Both are empty if unknown."""

    text: str
    time: str = ""
    who: str = ""


def trim_history(policies: dict[int, PastPolicy]) -> None:
    """Drop the oldest policies beyond the limits. The latest one is kept whatever its size."""
    while len(policies) > MAX_PAST_POLICIES or (
        len(policies) > 1 and sum(len(each.text) for each in policies.values()) > MAX_HISTORY_CHARS
    ):
        del policies[next(iter(policies))]


def _matches_feature(name: str, feature: str) -> bool:
    """Return whether a name or `*` pattern matches `feature`, ignoring ASCII case."""
    first, *others = name.encode().lower().split(b"*")
    rest = feature.encode().lower()
    if not others or not rest.startswith(first):
        return rest == first
    *middle, last = others
    rest = rest[len(first) :]
    for part in middle:
        _, found, rest = rest.partition(part) if part else (b"", b"*", rest)
        if not found:
            return False
    return rest.endswith(last)
