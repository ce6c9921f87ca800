"""The policy of a pool, as its log has it: a text with a number. `licraft.policies` reads it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from licraft.core.distribution import MAX_SEATS


@dataclass(frozen=True, slots=True)
class PolicyFile:
    """The rules for the use of features; number 0 if nobody has installed a policy."""

    number: int = 0
    text: str = ""
    overdraft: tuple[tuple[str, int], ...] = ()
    """The most seats of a feature above the licensed ones, by its name or a pattern with `*`."""

    @property
    def overdraft_of(self) -> Callable[[str], int]:
        """Tells the most seats of a feature above the licensed ones: the first name that fits.

        Every server asks it for all features at once, so names without a pattern are looked up.
        """
        named: dict[bytes, tuple[int, int]] = {}
        patterns: list[tuple[int, str, int]] = []
        for place, (name, most) in enumerate(self.overdraft):
            if "*" in name:
                patterns.append((place, name, most))
            else:
                named.setdefault(name.encode().lower(), (place, most))
        nowhere = len(self.overdraft), MAX_SEATS

        def most_of(feature: str) -> int:
            first, found = named.get(feature.encode().lower(), nowhere)
            for place, name, most in patterns:
                if place > first:
                    break
                if _fits(name, feature):
                    return most
            return found

        return most_of


NO_POLICY = PolicyFile()


def _fits(name: str, feature: str) -> bool:
    """Whether a name or pattern means a feature; capital letters, of ASCII, do not count."""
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
