"""Wildcard matching of names without catastrophic backtracking.

A policy's patterns are matched against names that clients choose themselves. A regular expression
such as `.*-.*-.*x` tries every way to split a name, which can take minutes. `fnmatch` instead takes
the first match for each part of the pattern and never backtracks.
"""

import re
from collections.abc import Iterable
from fnmatch import translate


def compile_wildcards(
    patterns: Iterable[str], wildcards: str = "*?", flags: int = 0
) -> re.Pattern[str]:
    """Compile wildcard patterns into one regular expression for use with `fullmatch`.

    `wildcards` says which of `*` (any characters) and `?` (one character) are special. All other
    characters match literally.
    """
    plain = [sign for sign in "[*?" if sign not in wildcards]
    found = []
    for pattern in patterns:
        for sign in plain:
            pattern = pattern.replace(sign, f"[{sign}]")
        found.append(translate(pattern))
    return re.compile("|".join(found), flags)
