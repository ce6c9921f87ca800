"""Comparison of the version strings of licensed products, in the formats that vendors use.

`R2025b` comes after `R2025a`, `2026 SP1` after `2026`, and `5.6.0-rc1` before `v5.6.0`. Two
versions cannot be compared if they differ in an unknown word, or in two words with no defined
order.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import accumulate
from string import ascii_lowercase, ascii_uppercase

_PREFIX = re.compile(r"^(?:version|ver|v|release|rel|r)[\s.]*(?=[0-9])")
# Unicode letter classes and case mappings differ between Python releases, and servers on different
# releases must reach the same result.
_PART = re.compile(r"[0-9]+|(?:[a-z]|[^\x00-\x7f])+")
_ASCII_LOWERCASE = str.maketrans(ascii_uppercase, ascii_lowercase)
_PRE_RELEASE_LABELS = ("dev", "alpha", "beta", "pre", "preview", "rc")
"""Pre-release labels, in ascending order."""
_POST_RELEASE_LABELS = frozenset(
    ("sp", "update", "u", "patch", "p", "hotfix", "hf", "fix", "rev", "build", "cu")
)
"""Post-release labels, each followed by a number. Different labels cannot be compared."""

VersionPart = tuple[int, str, int]
"""One component of a version: (rank, label, number).

The rank is -1 for a pre-release, 0 for the end of the version, 1 for a word and 2 for a number.
"""

_END: VersionPart = (0, "", 0)
_ALL: VersionPart = (9, "", 0)

SeatsByVersion = tuple[tuple[str, int], ...]
"""The seats licensed up to each product version, oldest first. "" stands for all versions.

An application can use a seat licensed for its own version or a newer one.
"""


@lru_cache(maxsize=4096)
def version_sort_key(version: str) -> tuple[VersionPart, ...]:
    """Return a sort key for a version. Unknown words sort alphabetically, before numbers."""
    text = " ".join(version.translate(_ASCII_LOWERCASE).split())
    text = text.replace("service pack", "sp").replace("release candidate", "rc")
    first, *rest = _PART.findall(_PREFIX.sub("", text)) or [""]
    begin = (
        _parse_version_part(first, "")
        if first.isdigit() or len(first) == 1
        else _version_part_for_unknown_word(first)
    )
    return (begin, *map(_parse_version_part, rest, [*rest[1:], ""]), _END)


def is_plain_version(version: str) -> bool:
    """Return whether a version begins with a number, and has no words but known labels."""
    parts = version_sort_key(version)
    return parts[0][0] == 2 and not any("word" in label for _, label, _ in parts)


def covers_version(licensed: str | None, required_version: str | None) -> bool | None:
    """Return whether a license for product version `licensed` permits `required_version`.

    For example, 2026 covers 2025.4 and 2026 SP1. Return None if the versions cannot be compared.
    """
    if licensed is None or required_version is None:
        return True
    bound = version_sort_key(licensed)[:-1]
    parts = version_sort_key(required_version)
    for part, maximum in zip(parts, bound, strict=False):
        if part != maximum:
            return part < maximum if _are_comparable(part, maximum) else None
    return True


@lru_cache(maxsize=4096)
def version_coverage_sort_key(licensed: str) -> tuple[VersionPart, ...]:
    """Return a key that sorts license codes by the newest product version they permit.

    An empty version permits all versions.
    """
    return (*version_sort_key(licensed)[:-1], _ALL) if licensed else (_ALL,)


def required_version_sort_key(version: str) -> tuple[VersionPart, ...]:
    """Return a key that sorts the versions that applications need. An empty one is the newest."""
    return version_sort_key(version) if version else (_ALL,)


@lru_cache(maxsize=4096)
def find_latest_covered(licensed: str) -> str:
    """Return a product version that needs a code for `licensed`, and not for one of its updates.

    A code for 2026.1 also serves the product version 2026, but only one for 2026 serves 2026.5.
    """
    latest = f"{licensed}.999999999"
    return latest if licensed and covers_version(licensed, latest) else licensed


@lru_cache(maxsize=4096)
def count_too_old_versions(versions: SeatsByVersion, required_version: str) -> int:
    """Return how many of the licensed versions, oldest first, are too old for `required_version`.

    An empty version is treated as newer than any named version.
    """
    places = enumerate(versions, start=1)
    return max(
        (
            place
            for place, (licensed, _) in places
            if not _can_serve_version(licensed, required_version)
        ),
        default=0,
    )


def sum_newer_seats(versions: SeatsByVersion, needed: Iterable[tuple[str, int]]) -> list[int]:
    """Return for each position in `versions` how many seats need that version or a later one.

    `needed` pairs a version with seats. One more entry at the end has those that no version serves.
    """
    by_version: dict[str, int] = {}
    for version, count in needed:
        by_version[version] = by_version.get(version, 0) + count
    seats = [0] * (len(versions) + 1)
    for version, count in by_version.items():
        seats[count_too_old_versions(versions, version)] += count
    return [*accumulate(reversed(seats))][::-1]


def _can_serve_version(licensed: str, required_version: str) -> bool:
    return not licensed or (
        required_version != "" and covers_version(licensed, required_version) is True
    )


def _parse_version_part(text: str, following: str) -> VersionPart:
    if text.isascii() and text.isdigit():
        return 2, "", int(text)
    if text in _PRE_RELEASE_LABELS:
        return -1, "", _PRE_RELEASE_LABELS.index(text)
    if text in _POST_RELEASE_LABELS:
        return 1, text, 0
    # `2025b` is a release of its own, but only the vendor knows whether `1.0b2` is a beta.
    if len(text) == 1 and text.isascii() and not following.isdigit():
        return 1, "letter", ord(text)
    return _version_part_for_unknown_word(text)


def _version_part_for_unknown_word(text: str) -> VersionPart:
    """Return the comparison key for an unrecognized word in a product version string.

    Such a word has no defined order: it equals itself, and cannot be compared with anything else.
    """
    return 1, f"word {text}", 0


def _are_comparable(first: VersionPart, other: VersionPart) -> bool:
    if "word" in first[1] or "word" in other[1]:
        return False
    return first[0] < 1 or other[0] < 1 or first[1] == other[1]
