"""The data model and parser for a single policy rule.

A rule has a verb, features, subjects (the clients that it covers) and a schedule.

The verb is the rule's type, such as `allow` or `limit`. Among rules with the same verb, the first
one that matches a client applies; `allow` and `deny` are treated as one verb for this. All matching
limits apply, and all reservations hold seats back.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import tzinfo
from math import ceil
from typing import Any

from licraft.core.seat_distribution import MAX_SEATS
from licraft.policies.schedule import ALWAYS, SCHEDULE_KEYS, RuleSchedule, parse_schedule
from licraft.policies.subjects import EVERYONE, PolicyClient, SubjectSet, parse_subjects
from licraft.util.plurals import format_count
from licraft.util.value_parsing import format_duration, parse_duration

EACH_VERSION = "each"
"""The `version` value that makes a reservation apply to every licensed version."""
DEFAULT_PRIORITY = 100
"""The queue priority of clients that no `priority` rule matches."""
MAX_PRIORITY = 999
_DEFAULT_WARNING_S = 15 * 60.0
_MAX_SAY_CHARS = 200
_MAX_TIME_S = 366 * 86_400.0
_COMMON_SUBJECT = re.compile(rf"{EVERYONE}|(group|project) [^,]{{1,64}}")


@dataclass(frozen=True)
class PolicyRule:
    """One rule of a policy, such as a limit or a reservation.

    * `line` is the rule's line number, and `verb` is its type, such as `limit`.
    * `index_in_line` is the number of earlier rules on the same line, as in a JSON policy.
    * `people` is the text of the `for` key, and `subjects` is its parsed form. `exempt` is the
      parsed `except` key.
    * `seats` is the size of a limit, reservation or overdraft. In an `offline` rule, it is the
      most seats that may be offline, and `min_in_pool` seats must stay in the pool. In an
      `overtake` rule, it is the largest request that may overtake waiting ones.
    * A limit applies per user (`each`), per host (`each_host`), or to all its subjects together.
      Rules share a user's or host's counter, except one that `has_own_counters` because it matches
      only some of that user's or host's seats.
    * If `lends` is true, other clients may use a reservation's seats, but the reservation's own
      subjects are served first. A reservation may be for one `version`, or for `seats` of each
      version.
    * `place` is a queue priority.
    * In a `max_time` rule, the holder is warned `warn_s` seconds before `time_s` runs out.
    """

    line: int
    verb: str
    features: str
    people: str
    subjects: SubjectSet
    say: str = ""
    seats: int = 0
    each: bool = False
    each_host: bool = False
    exempt: SubjectSet = field(default_factory=SubjectSet)
    schedule: RuleSchedule = ALWAYS
    time_s: float = 0.0
    place: int = DEFAULT_PRIORITY
    min_in_pool: int = 0
    lends: bool = False
    version: str = ""
    warn_s: float = 0.0
    index_in_line: int = 0
    has_own_counters: bool = False

    @property
    def counter_name(self) -> str:
        """The rule's part of the keys of its quota counters, which the replicated state stores."""
        return f"line {self.line}" + (f".{self.index_in_line}" if self.index_in_line else "")

    @property
    def common_subject(self) -> str:
        """The `for` key if it is everyone, one group or one project as a whole, otherwise ""."""
        is_whole = not (self.each or self.each_host or self.exempt.everyone or self.exempt.kinds)
        return self.people if is_whole and _COMMON_SUBJECT.fullmatch(self.people) else ""

    @property
    def is_allow_rule(self) -> bool:
        """Whether this is an `allow` rule."""
        return self.verb == "allow"

    def matches(self, client: PolicyClient) -> bool:
        """Return whether the rule's `for` key covers a client, and its `except` key does not."""
        return self.subjects.matches(client) and not self.exempt.matches(client)

    def __str__(self) -> str:
        text = f"{self.verb} {self.features} for {self.people}"
        match self.verb:
            case "limit":
                whose = "each host" if self.each_host else "each" if self.each else "together"
                text += f": {self.seats} {whose}"
            case "reserve" | "overdraft" | "overtake":
                text += f": {self.seats}" + (", lent while idle" if self.lends else "")
                text += f" of version {self.version}" if self.version else ""
            case "priority":
                text += f": place {self.place}"
            case "max_time" if not self.time_s:
                text += ": no limit"
            case "max_time":
                text += f": {format_duration(self.time_s)}"
                text += f", warn {format_duration(self.warn_s)} before"
            case "idle" | "linger" | "offline":
                text += f": {format_duration(self.time_s)}"
                if self.verb == "offline" and self.seats < MAX_SEATS and self.time_s:
                    text += f", {self.seats} together"
                text += (
                    f", {format_count(self.min_in_pool, 'stays', 'stay')}"
                    if self.min_in_pool
                    else ""
                )
        return f"{text} {self.schedule}".rstrip()


_Values = dict[str, Any]
_KeyParser = Callable[[Mapping[str, object], str], _Values]


def _parse_seats(raw_rule: Mapping[str, object], key: str) -> _Values:
    return {"seats": _parse_int_in_range(raw_rule, key, 0, MAX_SEATS)}


def _parse_rule_duration(raw_rule: Mapping[str, object], key: str) -> _Values:
    try:
        return {"time_s": parse_duration(raw_rule[key], 0.0, _MAX_TIME_S)}
    except ValueError as error:
        raise ValueError(f"{key}: expected {error}") from None


def _parse_max_time(raw_rule: Mapping[str, object], key: str) -> _Values:
    time_s = _parse_rule_duration(raw_rule, key)["time_s"]
    if "warn" not in raw_rule:
        return {
            "time_s": time_s,
            "warn_s": min(_DEFAULT_WARNING_S, float(ceil(time_s / 4)), time_s),
        }
    warn_s = _parse_rule_duration(raw_rule, "warn")["time_s"]
    if not 0 < warn_s < time_s:
        raise ValueError("warn: expected more than 0, and less than `time`")
    return {"time_s": time_s, "warn_s": warn_s}


def _parse_priority(raw_rule: Mapping[str, object], key: str) -> _Values:
    return {"place": _parse_int_in_range(raw_rule, key, 1, MAX_PRIORITY)}


def _parse_reservation_lend_flag(raw_rule: Mapping[str, object], key: str) -> _Values:
    if not isinstance(raw_rule[key], bool):
        raise ValueError(f"{key}: expected `true` or `false`")
    return {"lends": raw_rule[key]}


@dataclass(frozen=True)
class _RuleTypeSyntax:
    """The keys that a rule type accepts: exactly one of `required`, and any of `optional`."""

    required: dict[str, _KeyParser] = field(default_factory=dict)
    optional: dict[str, _KeyParser] = field(default_factory=dict)


_SAY: dict[str, _KeyParser] = {"say": lambda given, key: {"say": _parse_custom_message(given[key])}}
_VERBS = {
    "allow": _RuleTypeSyntax(optional=_SAY),
    "deny": _RuleTypeSyntax(optional=_SAY),
    "limit": _RuleTypeSyntax(
        {
            "each": lambda given, key: {**_parse_seats(given, key), "each": True},
            "each_host": lambda given, key: {**_parse_seats(given, key), "each_host": True},
            "together": _parse_seats,
        }
    ),
    "reserve": _RuleTypeSyntax(
        {"seats": _parse_seats},
        {
            "lend": _parse_reservation_lend_flag,
            "version": lambda given, key: {"version": join_names(given[key])},
        },
    ),
    "priority": _RuleTypeSyntax({"place": _parse_priority}),
    "idle": _RuleTypeSyntax({"time": _parse_rule_duration}),
    "linger": _RuleTypeSyntax({"time": _parse_rule_duration}),
    # `_parse_max_time` reads both keys.
    "max_time": _RuleTypeSyntax({"time": _parse_max_time}, {"warn": lambda *_: {}}),
    "self_release": _RuleTypeSyntax(),
    "overdraft": _RuleTypeSyntax({"seats": _parse_seats}),
    "overtake": _RuleTypeSyntax({"seats": _parse_seats}),
    "offline": _RuleTypeSyntax(
        {"time": _parse_rule_duration},
        {
            "together": _parse_seats,
            "keep": lambda given, key: {
                "min_in_pool": _parse_int_in_range(given, key, 0, MAX_SEATS)
            },
        },
    ),
}


def read_rule(
    raw_rule: object, line: int, groups: Mapping[str, SubjectSet], zone: tzinfo
) -> PolicyRule:
    """Parse one rule from its YAML mapping. Raise ValueError with the reason if it is invalid."""
    verbs = [name for name in _VERBS if name in raw_rule] if isinstance(raw_rule, dict) else []
    if not isinstance(raw_rule, dict) or len(verbs) != 1:
        *other_verbs, last = (f"`{name}:`" for name in _VERBS)
        raise ValueError(f"expected one of {', '.join(other_verbs)} and {last} with a feature")
    name = verbs[0]
    verb = _VERBS[verbs[0]]
    known = (name, "for", "except", *verb.required, *verb.optional, *SCHEDULE_KEYS)
    unknown = next((key for key in raw_rule if key not in known), None)
    if unknown is not None:
        raise ValueError(f"unknown key `{unknown}`; known here: {', '.join(known)}")
    features = join_names(raw_rule[name])
    if not any(split_names(features)):
        raise ValueError(f"{name}: expected a feature, or `*` for all")
    if "for" not in raw_rule:
        raise ValueError("`for:` is missing: list users, or write `everyone`")
    people = join_names(raw_rule["for"])
    needed = [key for key in verb.required if key in raw_rule]
    if len(needed) != bool(verb.required):
        raise ValueError(f"{name}: expected {' or '.join(f'`{key}:`' for key in verb.required)}")
    values: _Values = {"seats": MAX_SEATS} if name == "offline" else {}
    for key, read in (verb.required | verb.optional).items():
        if key in raw_rule:
            values |= read(raw_rule, key)
    spared = (
        parse_subjects(join_names(raw_rule["except"]), groups)
        if "except" in raw_rule
        else SubjectSet()
    )
    subjects = parse_subjects(people, groups)
    times = parse_schedule(raw_rule, zone)
    if name == "overdraft" and people != EVERYONE:
        raise ValueError("overdraft: it can only be `for: everyone`")
    if name == "overdraft" and times is not ALWAYS:
        raise ValueError("overdraft: it cannot be restricted to certain times")
    return PolicyRule(
        line, name, features, people, subjects, exempt=spared, schedule=times, **values
    )


def split_names(text: str) -> list[str]:
    """Split a comma-separated list of names."""
    return [name.strip() for name in text.split(",") if name.strip()]


def join_names(value: object) -> str:
    """Convert a YAML name or list of names to a comma-separated string. Raises ValueError."""
    if isinstance(value, list):
        return ", ".join(map(join_names, value))
    if value is None:
        raise ValueError("a name is missing: add one, or put quotes around a name such as `null`")
    if isinstance(value, bool):
        raise ValueError("put quotes around names such as `no` and `on`")
    if isinstance(value, dict):
        raise ValueError("expected names with commas between them, without `:`")
    return " ".join(str(value).split())


def _parse_custom_message(value: object) -> str:
    text = join_names(value) if value is not None else ""
    if len(text) > _MAX_SAY_CHARS:
        raise ValueError(f"say: at most {_MAX_SAY_CHARS} characters")
    return text


def _parse_int_in_range(raw_rule: Mapping[str, object], key: str, low: int, high: int) -> int:
    value = raw_rule[key]
    if type(value) is not int or not low <= value <= high:
        raise ValueError(f"{key}: expected a whole number from {low} to {high}")
    return value
