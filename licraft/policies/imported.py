"""The result of an import of another product's file, and the equivalent policy."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum

from licraft.policies.unclear import in_names

_WIDTH = 96
_PLAIN = re.compile(r"=?[A-Za-z][\w.-]*( [=\w][\w./-]*)?(, =?[A-Za-z][\w.-]*( [=\w][\w./-]*)?)*")
_TIME = re.compile(r"(\d+[dhms])+")
_SAID_OTHERWISE = frozenset({"yes", "no", "on", "off", "true", "false", "null", "y", "n"})


class Verdict(Enum):
    """Whether a line was kept, was changed, or has no effect."""

    KEPT = "kept"
    CHANGED = "changed"
    NO_EFFECT = "no effect"


@dataclass(frozen=True)
class ImportedLine:
    """A line of the file, with its verdict; `why` explains a difference in meaning."""

    number: int
    text: str
    verdict: Verdict
    why: str = ""


@dataclass(frozen=True)
class ImportedRule:
    """A rule, and the line that it comes from; 0 for one that several lines make together.

    `more` has the keys that a limit or a reservation has beside `for`.
    """

    verb: str
    features: str
    people: str
    line: int = 0
    because: str = ""
    more: tuple[tuple[str, str | int], ...] = ()


@dataclass
class Imported:
    """The groups and rules from a file of another product, with a verdict for each line."""

    product: str
    groups: dict[str, list[str]] = field(default_factory=dict)
    rules: list[ImportedRule] = field(default_factory=list)
    lines: list[ImportedLine] = field(default_factory=list)

    def note(self, number: int, text: str, verdict: Verdict, why: str = "") -> None:
        """Record the verdict for a line."""
        self.lines.append(ImportedLine(number, text, verdict, why))

    def policy(self, number: int, source: str) -> str:
        """The policy as text, with the lines that it comes from beside each rule."""
        return "\n".join(self._written(number, source)) + "\n"

    def _written(self, number: int, source: str) -> Iterator[str]:
        yield f"# From {' '.join(source.split())}, a file of {self.product}."
        yield f"number: {number}"
        if self.groups:
            yield "groups:"
        for name, members in self.groups.items():
            yield from _pair("  ", name, ", ".join(members))
        if not self.rules:
            yield "rules: []"
            return
        yield "rules:"
        for rule in self.rules:
            yield f"# {rule.because}" if rule.because else f"# line {rule.line}"
            yield from _pair("- ", rule.verb, rule.features)
            yield from _pair("  ", "for", rule.people)
            for key, value in rule.more:
                if isinstance(value, int):
                    yield f"  {key}: {value}"
                else:
                    yield from _pair("  ", key, value)


def user(name: str, groups: Collection[str] = ()) -> str:
    """A user's name in a policy, behind `user` where it may mean something else.

    `groups` has the names of all groups, in small letters.
    """
    return f"user {name}" if " " in name or any(in_names(name, groups)) else name


def together(people: Iterable[str]) -> str:
    """Several expressions as one.

    Users come first: behind a machine, a name without a kind may be another machine's.
    """
    return ", ".join(sorted(dict.fromkeys(people), key=lambda each: " " in each))


def _pair(before: str, key: str, value: str) -> Iterator[str]:
    """`key: value` in YAML, over several lines if it is long."""
    text = f"{before}{_scalar(key)}: {_scalar(value)}"
    yield from textwrap.wrap(
        text, _WIDTH, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False
    )


def _scalar(text: str) -> str:
    """A text in YAML: as it is where that cannot mean anything else, or in quotes."""
    words = {word.strip().lower() for word in text.split(",")}
    if _TIME.fullmatch(text):
        return text
    if _PLAIN.fullmatch(text) and not words & _SAID_OTHERWISE:
        return text
    return json.dumps(text, ensure_ascii=False)
