"""The result of importing another license manager's file, and its rendering as a policy."""

import json
import re
import textwrap
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from licraft.policies.ambiguity import find_subject_ambiguities
from licraft.policies.subjects import EVERYONE, is_address

_WIDTH = 96
_PLAIN = re.compile(r"=?[A-Za-z][\w.-]*( [=\w][\w./-]*)?(, =?[A-Za-z][\w.-]*( [=\w][\w./-]*)?)*")
_TIME = re.compile(r"(\d+[dhms])+")
_YAML_KEYWORDS = frozenset({"yes", "no", "on", "off", "true", "false", "null", "y", "n"})


class ImportVerdict(Enum):
    """Whether an imported line kept its meaning, changed its meaning, or has no effect."""

    KEPT = "kept"
    CHANGED = "changed"
    NO_EFFECT = "no effect"


@dataclass(frozen=True)
class ImportedLine:
    """A line of the imported file and its verdict. `why` explains any change in meaning."""

    number: int
    text: str
    verdict: ImportVerdict
    why: str = ""


@dataclass(frozen=True)
class ImportedRule:
    """A policy rule produced by an import.

    `line` is the source line number, or 0 if the rule derives from several lines; `comment` then
    explains it. `extra_keys` holds the rule's YAML keys other than its type and `for`.
    """

    verb: str
    features: str
    people: str
    line: int = 0
    comment: str = ""
    extra_keys: tuple[tuple[str, str | int], ...] = ()


@dataclass
class ImportResult:
    """The groups and rules imported from another license manager's file, and a verdict per line."""

    product: str
    groups: dict[str, list[str]] = field(default_factory=dict)
    rules: list[ImportedRule] = field(default_factory=list)
    lines: list[ImportedLine] = field(default_factory=list)
    to_review: set[int] = field(default_factory=set)
    """The numbers of the lines whose restriction could not be converted exactly."""
    unrecognized: set[int] = field(default_factory=set)
    """The numbers of the lines that do not have the product's syntax at all."""
    for_all_features: set[int] = field(default_factory=set)
    """The numbers of the lines that apply to all features of the file's vendor."""

    @property
    def has_converted_rules(self) -> bool:
        """Whether any rule comes from the file, as opposed to the product's defaults."""
        return any(rule.line or rule.verb in ("deny", "offline") for rule in self.rules)

    @property
    def reaches_other_vendors(self) -> bool:
        """Whether a rule applies to every feature of a pool."""
        return any("*" in rule.features.split(", ") for rule in self.rules)

    def limit_to_vendor(self, features: Sequence[str]) -> None:
        """Limit the rules for all features to `features` and to those that other rules name.

        The original file belongs to one vendor, while a policy covers the whole pool. If `features`
        is empty, the lines that now apply more widely are reported as changed.
        """
        if features:
            named = (name for rule in self.rules for name in rule.features.split(", "))
            own = {name.lower(): name for name in (*named, *features) if name != "*"}
            self.rules = [
                replace(rule, features=", ".join(own.values()))
                if "*" in rule.features.split(", ")
                else rule
                for rule in self.rules
            ]
            return
        for index, line in enumerate(self.lines):
            if line.number in self.for_all_features and line.verdict != ImportVerdict.NO_EFFECT:
                why = "; ".join(
                    filter(None, ["it also applies to other vendors' features", line.why])
                )
                self.lines[index] = replace(line, verdict=ImportVerdict.CHANGED, why=why)

    def record_features(self, number: int, features: str) -> None:
        """Record the features of a line, in the syntax of a policy rule."""
        if "*" in features.split(", "):
            self.for_all_features.add(number)

    def record_inexact(self, number: int, text: str, reason: str) -> None:
        """Record a restriction that was changed, and that the administrator should review."""
        self.to_review.add(number)
        self.record_verdict(number, text, ImportVerdict.CHANGED, reason)

    def record_verdict(
        self, number: int, text: str, verdict: ImportVerdict, reason: str = ""
    ) -> None:
        """Record whether an imported line kept its meaning, changed it, or has no effect."""
        self.lines.append(ImportedLine(number, text, verdict, reason))

    def render_policy(self, number: int, source: str) -> str:
        """Return the policy as YAML, with a comment above each rule that gives its source line."""
        return "\n".join(self._render_lines(number, source)) + "\n"

    def _render_lines(self, number: int, source: str) -> Iterator[str]:
        yield f"# From {' '.join(source.split())}, a file of {self.product}."
        yield f"number: {number}"
        if self.groups:
            yield "groups:"
        for name, members in self.groups.items():
            yield from _format_yaml_pair("  ", name, ", ".join(members))
        if not self.rules:
            yield "rules: []"
            return
        yield "rules:"
        for rule in self.rules:
            yield f"# {rule.comment}" if rule.comment else f"# line {rule.line}"
            yield from _format_yaml_pair("- ", rule.verb, rule.features)
            yield from _format_yaml_pair("  ", "for", rule.people)
            for key, value in rule.extra_keys:
                if isinstance(value, int):
                    yield f"  {key}: {value}"
                else:
                    yield from _format_yaml_pair("  ", key, value)


def format_user(name: str, groups: Collection[str] = ()) -> str:
    """Format a user name for a policy, adding the `user` prefix if it is ambiguous.

    `groups` holds the lowercase names of all groups.
    """
    is_keyword = " " in name or name.lower() == EVERYONE
    return f"user {name}" if is_keyword or any(find_subject_ambiguities(name, groups)) else name


def format_address(name: str) -> str | None:
    """Format an IP address or a pattern for a policy. Return None if it is neither."""
    if re.fullmatch(r"[0-9*?]+(\.[0-9*?]+){1,3}", name):
        name = re.sub(r"(?<![^.])0+(?=[0-9])", "", name)
        if "*" in name:
            return f"address {name}"
    # A pattern would miss IPv6 addresses, which are compared in their compressed form.
    if prefix := re.fullmatch(r"((?:[0-9A-Fa-f]{1,4}:){1,7})\*(?::\*)*", name):
        name = f"{prefix[1]}:/{16 * prefix[1].count(':')}"
    return f"address {name}" if name == "*" or is_address(name) else None


def join_subjects(people: Iterable[str]) -> str:
    """Join subject expressions into one comma-separated list.

    Users come first, because a bare name that follows a host could be misread as another host.
    """
    return ", ".join(sorted(dict.fromkeys(people), key=lambda each: " " in each))


def _format_yaml_pair(before: str, key: str, value: str) -> Iterator[str]:
    """Yield `key: value` as YAML, wrapped over several lines if it is long."""
    text = f"{before}{_format_yaml_scalar(key)}: {_format_yaml_scalar(value)}"
    yield from textwrap.wrap(
        text, _WIDTH, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False
    )


def _format_yaml_scalar(text: str) -> str:
    """Format a string for YAML, quoting it unless it is unambiguous without quotes."""
    words = {word.strip().lower() for word in text.split(",")}
    if _TIME.fullmatch(text):
        return text
    if _PLAIN.fullmatch(text) and not words & _YAML_KEYWORDS:
        return text
    return json.dumps(text, ensure_ascii=False)
