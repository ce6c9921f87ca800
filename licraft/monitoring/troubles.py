"""Knows a trouble again, though the line that tells it changes with time."""

from __future__ import annotations

import re
from collections.abc import Iterable

_WHEN = re.compile(r"\b(?:in ([0-9]+) days|tomorrow|today)\b")
_DOWN = re.compile(r"\A(server \S+ is down):.*")
"""The fate of the server's seats stands behind it, and changes."""
_TOKENS = re.compile(r"\A.* (have different access tokens)")
"""The servers that are up stand before it."""
_NUMBER = re.compile(r"(?<!\Aserver )(?<=[ (])[0-9](?:[\w.:-]*\w)?")
"""A count, a time or a day. Digits in the names of servers and features tell troubles apart."""
_TOLD_ANEW = (1, 7, 14)
"""So many days before the end of a license people are told of it once more."""


def key_of(line: str) -> str:
    """The same for all lines that tell one trouble, as `grants nothing for another 41 s`."""
    trouble = _DOWN.sub(r"\1", _WHEN.sub("soon", line))
    return _NUMBER.sub("N", _TOKENS.sub(r"servers \1", trouble))


def topic_of(advice: str) -> str:
    """The same for all lines of advice on one topic, whichever features they name."""
    return advice.partition(":")[0]


def is_more_urgent(line: str, told: str) -> bool:
    """Whether a trouble that people know by the line `told` has come so near that they forget."""
    return _nearness(line) < _nearness(told)


def may_last(line: str, down: Iterable[str]) -> bool:
    """Whether a trouble names one of the servers that are down: these tell nothing of theirs."""
    return any(re.search(rf"(?<![\w.-]){re.escape(name)}(?![\w-]|\.\w)", line) for name in down)


def _nearness(line: str) -> float:
    """The least of `_TOLD_ANEW` that has come; infinity if none has."""
    when = _WHEN.search(line)
    if when is None:
        return float("inf")
    days = int(when[1] or 1)
    return next((notice for notice in _TOLD_ANEW if days <= notice), float("inf"))
