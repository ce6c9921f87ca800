"""Compares versions of licensed programs as their makers write them.

`R2025b` comes after `R2025a`, `2026 SP1` after 2026, and `5.6.0-rc1` before `v5.6.0`. Versions that
differ in a word that is not known, or in two that have no order, cannot be compared.
"""

from __future__ import annotations

import re
from functools import lru_cache
from string import ascii_lowercase, ascii_uppercase

_PREFIX = re.compile(r"^(?:version|ver|v|release|rel|r)[\s.]*(?=[0-9])")
# Unicode's set of letters, and their small forms, differ between releases of Python. Servers that
# run on two of them have to decide alike.
_PART = re.compile(r"[0-9]+|(?:[a-z]|[^\x00-\x7f])+")
_SMALL = str.maketrans(ascii_uppercase, ascii_lowercase)
_BEFORE = ("dev", "alpha", "beta", "pre", "preview", "rc")
"""The names of releases before the version itself, in this order."""
_AFTER = frozenset(("sp", "update", "u", "patch", "p", "hotfix", "hf", "fix", "rev", "build", "cu"))
"""The names of releases after the version, with a number; one kind has no order with another."""

Part = tuple[int, str, int]
"""A part of a version: -1 before the version itself, 0 its end, 1 and 2 after it; kind; number."""

_END: Part = (0, "", 0)
_ALL: Part = (9, "", 0)

Versions = tuple[tuple[str, int], ...]
"""How many seats are licensed up to each version, the oldest first; an empty one is every version.

A program gets a seat of its version or a newer one.
"""


@lru_cache(maxsize=4096)
def order(version: str) -> tuple[Part, ...]:
    """A key to sort versions by; unknown words come before numbers, by the alphabet."""
    text = " ".join(version.translate(_SMALL).split())
    text = text.replace("service pack", "sp").replace("release candidate", "rc")
    first, *rest = _PART.findall(_PREFIX.sub("", text)) or [""]
    begin = _part(first, "") if first.isdigit() or len(first) == 1 else _word(first)
    return (begin, *map(_part, rest, [*rest[1:], ""]), _END)


def covers(licensed: str | None, asked: str | None) -> bool | None:
    """Whether a code for version `licensed` covers `asked`: 2026 covers 2025.4 and 2026 SP1.

    None if the two cannot be compared.
    """
    if licensed is None or asked is None:
        return True
    bound, parts = order(licensed)[:-1], order(asked)
    for part, most in zip(parts, bound):
        if part != most:
            return part < most if _have_order(part, most) else None
    return True


@lru_cache(maxsize=4096)
def reach(licensed: str) -> tuple[Part, ...]:
    """A key to sort codes by the versions that they cover; without a version they cover all."""
    return (*order(licensed)[:-1], _ALL) if licensed else (_ALL,)


@lru_cache(maxsize=4096)
def too_old(versions: Versions, asked: str) -> int:
    """How many of the licensed versions, from the oldest on, a program cannot use.

    An empty version is newer than all that have a name.
    """
    places = enumerate(versions, start=1)
    return max(
        (place for place, (licensed, _) in places if not _serves(licensed, asked)), default=0
    )


def _serves(licensed: str, asked: str) -> bool:
    return not licensed or (asked != "" and covers(licensed, asked) is True)


def _part(text: str, following: str) -> Part:
    if text.isascii() and text.isdigit():
        return 2, "", int(text)
    if text in _BEFORE:
        return -1, "", _BEFORE.index(text)
    if text in _AFTER:
        return 1, text, 0
    # `2025b` is a release of its own; whether `1.0b2` is a beta only its maker knows.
    if len(text) == 1 and text.isascii() and not following.isdigit():
        return 1, "letter", ord(text)
    return _word(text)


def _word(text: str) -> Part:
    """A word that has an order with none but itself."""
    return 1, f"word {text}", 0


def _have_order(one: Part, other: Part) -> bool:
    if "word" in one[1] or "word" in other[1]:
        return False
    return one[0] < 1 or other[0] < 1 or one[1] == other[1]
