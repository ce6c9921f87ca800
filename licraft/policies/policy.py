"""The policy of a site: rules for access to features, limits and reservations.

    number: 3
    groups:
      design: ann, bob
      lab: host ws31, address 10.1.2.0/24
    rules:
    - deny: cad
      for: group lab
    - allow: cad
      for: group design
    - deny: cad
      for: everyone
      say: ask the design office
    - limit: cad
      for: everyone
      each: 2
      except: bob
    - reserve: cad
      for: ann
      seats: 1

Of the rules that allow or deny, the first one that fits decides; if none fits, the checkout is
allowed. All limits that fit count. A rule that cannot be read has no effect, and is a fault of the
policy; the others count. `licraft.policies.rule` has all that a rule can do.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, tzinfo
from functools import cached_property
from typing import Any

from licraft.errors import TextError
from licraft.people import common_part
from licraft.policies.by_feature import Chapter, RulesByFeature
from licraft.policies.rule import EACH, USUAL_PLACE, Rule, listed, read_rule, text_of
from licraft.policies.times import ALWAYS, read_zone
from licraft.policies.unclear import in_names, in_rule, in_zone
from licraft.policies.who import HINTS, Person, UnknownGroup, Who, near, read_who
from licraft.yaml_text import Document, YamlFault, read_document

MAX_NUMBER = 2**53
REST = "rest"
_ACCESS = ("allow", "deny")
_COUNTED = ("limit", "reserve")
_MAX_OVERDRAFT_PATTERNS = 100
"""Each server compares them with all features when it applies a command."""
_INDEXED = 100
"""From this number on, rules about the same features are indexed by the names of people."""
_MAX_TURNS = 1_000
"""The most moments that `Policy.opens` tries: a refusal must not take long."""
_KEYS = frozenset({"number", "date", "zone", "groups", "rules"})


@dataclass(frozen=True)
class Demand:
    """The counts, limits and reservations that concern a checkout.

    It adds its seats to the counts `keys`. `limits` has the most that some of these may be.
    `reserved` has the reservations of the feature, in their order, with the seats of each; the last
    is for people without a reservation. `version` is set for a program that needs a newer version
    than the oldest that is licensed, and `newer` has the reservations for seats of such versions.
    If the seats are to be proved, `proofs` says how many may be.
    """

    keys: tuple[str, ...] = ()
    limits: tuple[tuple[str, int], ...] = ()
    reserved: tuple[tuple[str, int], ...] = ()
    version: str | None = None
    newer: tuple[tuple[str, int], ...] = ()
    proofs: int | None = None


@dataclass(frozen=True)
class Fault:
    """A line of a policy, and its fault."""

    line: int
    detail: str

    def __str__(self) -> str:
        return f"line {self.line}: {self.detail}"


class _Deciding:
    """The rules of one chapter, indexed by the users, machines and programs that they name.

    So a decision takes the same time for a hundred rules and for thousands. Fewer rules are tried
    one by one: that saves an index of all members of their groups for each chapter.
    """

    def __init__(self, rules: list[tuple[int, Rule]]) -> None:
        self._rules = dict(rules)
        self._places: dict[str, int] = {}
        # Looked at one by one: rules with patterns or networks, for everyone, or for some time.
        self._others: list[int] = []
        seen: set[int] = set()
        for place, rule in rules:
            if len(rules) < _INDEXED or rule.times is not ALWAYS or rule.spared != Who():
                self._others.append(place)
                continue
            todo = [rule.who]
            while todo:
                who = todo.pop()
                if id(who) in seen:
                    continue  # A rule before names the same group, and decides.
                seen.add(id(who))
                todo += who.groups
                for key in who.keys:
                    self._places.setdefault(key, place)
                if who.everyone or who.patterns or who.networks:
                    self._others.append(place)

    def first(self, person: Person, at: datetime) -> tuple[int, Rule] | None:
        """The first rule that fits at a moment, with its place."""
        places = self._places
        first = min((places[key] for key in person.keys if key in places), default=None)
        for place in self._others:
            if first is not None and place >= first:
                break
            rule = self._rules[place]
            if rule.times.hold(at) and rule.fits(person):
                first = place
                break
        return None if first is None else (first, self._rules[first])


@dataclass
class Policy:
    """The rules of a policy in their order.

    Lines in `faults` have no effect. Those in `unclear` have one, and may mean another.
    """

    number: int
    rules: list[Rule]
    faults: list[Fault]
    unclear: list[Fault] = field(default_factory=list)
    zone: tzinfo = UTC
    _indices: dict[tuple[str, ...], RulesByFeature] = field(default_factory=dict)
    _deciding: dict[Chapter, _Deciding] = field(default_factory=dict)

    def rules_for(self, feature: str) -> list[Rule]:
        """The rules that concern a feature, in their order."""
        return self.by_feature().rules(feature)

    def by_feature(self, *verbs: str) -> RulesByFeature:
        """The rules with some verbs, or all, by the features that they name."""
        found = self._indices.get(verbs)
        if found is None:
            rules = [rule for rule in self.rules if not verbs or rule.verb in verbs]
            found = self._indices[verbs] = RulesByFeature(rules)
        return found

    def learn(self, features: Collection[str]) -> None:
        """Find the rules of many features at once, so that no decision has to."""
        others = self.verbs.difference(_ACCESS)
        for verbs in ((), _ACCESS, *((verb,) for verb in others)):
            self.by_feature(*verbs).learn(features)

    def decide(self, feature: str, person: Person, at: datetime) -> Rule | None:
        """The rule that allows or denies a checkout; None if none does, so that it is allowed."""
        return self._first(_ACCESS, feature, person, at)

    def opens(self, feature: str, person: Person, at: datetime) -> datetime | None:
        """The first moment after `at` at which a denied person may use a feature; None if never."""
        if not self.timed:
            return None
        rules = self.by_feature(*_ACCESS).rules(feature)
        times = {rule.times for rule in rules if rule.times is not ALWAYS and rule.fits(person)}
        turns = sorted({turn for each in times for turn in each.turns(at)})
        for turn in turns[:_MAX_TURNS]:
            rule = self.decide(feature, person, turn)
            if rule is None or rule.allows:
                return turn
        return None

    def first(self, verb: str, feature: str, person: Person, at: datetime) -> Rule | None:
        """The first rule with a verb that fits somebody, such as `idle`."""
        return self._first((verb,), feature, person, at)

    def place(self, feature: str, person: Person, at: datetime) -> int:
        """The place in the queue of somebody who waits: a lower one is served first."""
        rule = self.first("priority", feature, person, at)
        place = rule.place if rule is not None else USUAL_PLACE
        lends = any(
            rule.lends and rule.times.hold(at) and rule.fits(person)
            for rule in self.by_feature("reserve").rules(feature)
        )
        return min(place, 1) if lends else place

    def _first(
        self, verbs: tuple[str, ...], feature: str, person: Person, at: datetime
    ) -> Rule | None:
        found = []
        for chapter in self.by_feature(*verbs).about(feature):
            known = self._deciding.get(chapter)
            if known is None:
                known = self._deciding[chapter] = _Deciding(chapter.rules)
            if (first := known.first(person, at)) is not None:
                found.append(first)
        return min(found)[1] if found else None

    @cached_property
    def verbs(self) -> frozenset[str]:
        """The verbs of its rules."""
        return frozenset(rule.verb for rule in self.rules)

    @cached_property
    def timed(self) -> bool:
        """Whether a rule counts only at some time."""
        return any(rule.times is not ALWAYS for rule in self.rules)

    @cached_property
    def counts(self) -> bool:
        """Whether seats have to be counted for it, for limits or reservations."""
        return not self.verbs.isdisjoint(_COUNTED)

    @cached_property
    def overdraft(self) -> tuple[tuple[str, int], ...]:
        """The most seats of features above the licensed ones; the first name that fits counts."""
        rules = [rule for rule in self.rules if rule.verb == "overdraft"]
        return tuple((name, rule.seats) for rule in rules for name in listed(rule.features))

    def demand(
        self, feature: str, person: Person, at: datetime, versions: int = 1
    ) -> Demand | None:
        """The limits and reservations that concern a checkout; None if there are none.

        `versions` is the number of the feature's licensed versions.
        Seats count also for a limit or a reservation that does not hold now: it may begin later.
        """
        keys: dict[str, None] = {}
        limits = []
        for rule in self.by_feature("limit").rules(feature):
            if rule.fits(person):
                whose = count_of(rule, person)
                keys[f"{feature}/{whose}"] = None
                if rule.times.hold(at):
                    limits.append((f"{feature}/{whose}", rule.seats))
        reserved = self.reserved(feature, at, versions)
        if reserved:
            reserving = self.by_feature("reserve").rules(feature)
            own = next((at for at, rule in enumerate(reserving) if rule.fits(person)), -1)
            keys[reserved[own][0]] = None
        return Demand(tuple(keys), tuple(limits), reserved) if keys else None

    def reserved(
        self, feature: str, at: datetime, versions: int = 1
    ) -> tuple[tuple[str, int], ...]:
        """The reservations of a feature as a `Demand` has them; empty if there are none."""
        found = [
            (
                f"{feature}/line {rule.line}",
                rule.seats * (versions if rule.version == EACH else 1)
                if rule.times.hold(at) and not rule.lends
                else 0,
            )
            for rule in self.by_feature("reserve").rules(feature)
        ]
        return (*found, (f"{feature}/{REST}", 0)) if found else ()

    def reserved_versions(self, feature: str, at: datetime) -> list[tuple[str, str, int]]:
        """The reservations for seats of one version: the version, the count and the seats."""
        return [
            (rule.version, f"{feature}/line {rule.line}", rule.seats)
            for rule in self.by_feature("reserve").rules(feature)
            if rule.version not in ("", EACH) and rule.times.hold(at) and not rule.lends
        ]

    def rule_at(self, key: str) -> Rule | None:
        """The rule of a count that is kept for a group of people, or for a reservation."""
        line = key.rpartition("/line ")[2]
        return next((rule for rule in self.rules if str(rule.line) == line), None)


def count_of(rule: Rule, person: Person) -> str:
    """The count of a limit to which this person's seats belong."""
    if rule.each_host:
        return f"host {common_part('', person.host)[1]}"
    return f"each {called(person)}" if rule.each else f"line {rule.line}"


def called(person: Person) -> str:
    """One name for a user, however programs spell it."""
    return (["", *person.names("host"), *person.names("user")])[-1]


def read_policy(text: str, name: str = "") -> Policy:
    """Read a policy; raises TextError if its text is none.

    Single rules and groups that cannot be read are faults of the policy.
    """
    try:
        document = read_document(text)
    except YamlFault as fault:
        raise TextError(str(fault), name) from None
    value = document.value
    if not isinstance(value, dict) or not {"rules", "groups", "number"} & value.keys():
        raise TextError("this is no policy: expected `number`, `groups` and `rules`", name)
    unknown = next((key for key in value if key not in _KEYS), None)
    if unknown is not None:
        detail = f"unknown key `{unknown}`; known here: {', '.join(sorted(_KEYS))}"
        raise TextError(detail, name, document.line(unknown))
    number = value.get("number")
    if type(number) is not int or not 1 <= number < MAX_NUMBER:
        raise TextError("number: expected a whole number, 1 or more", name, document.line("number"))
    faults: list[Fault] = []
    zone: tzinfo = UTC
    try:
        zone = read_zone(value.get("zone"))
    except ValueError as fault:
        faults.append(Fault(document.line("zone"), f"zone: {fault}"))
    groups = dict(_groups(document, value.get("groups") or {}, faults))
    rules = dict(_rules(document, value.get("rules") or [], groups, zone, faults))
    faults.sort(key=lambda fault: fault.line)
    unclear = list(_unclear(document, groups, rules))
    return Policy(number, [*rules.values()], faults, unclear, zone)


def _groups(document: Document, given: object, faults: list[Fault]) -> Iterator[tuple[str, Who]]:
    if not isinstance(given, dict):
        faults.append(Fault(document.line("groups"), "groups: expected `name: members`"))
        return
    known: dict[str, Who] = {}
    for name, members in given.items():
        line = document.line("groups", name)
        try:
            known[str(name)] = read_who(text_of(members), known)
        except ValueError as fault:
            faults.append(Fault(line, f"group `{name}`: {_said(fault, known, faults)}"))
        else:
            yield str(name), known[str(name)]


def _rules(
    document: Document,
    given: object,
    groups: Mapping[str, Who],
    zone: tzinfo,
    faults: list[Fault],
) -> Iterator[tuple[int, Rule]]:
    """The rules that can be read, each with its place."""
    if not isinstance(given, list):
        faults.append(Fault(document.line("rules"), "rules: expected a list, a `-` before each"))
        return
    patterns = 0
    for place, one in enumerate(given):
        line = document.line("rules", place)
        try:
            rule = read_rule(one, line, groups, zone)
            if rule.verb == "overdraft" and "*" in rule.features:
                patterns += len(listed(rule.features))
                if patterns > _MAX_OVERDRAFT_PATTERNS:
                    raise ValueError("overdraft: too many features with `*`, write their names")
            yield place, rule
        except ValueError as fault:
            faults.append(Fault(line, _said(fault, groups, faults)))


def _unclear(
    document: Document, groups: Collection[str], rules: Mapping[int, Rule]
) -> Iterator[Fault]:
    """The lines with words that can be read in two ways."""
    value: Any = document.value
    names = {name.lower() for name in groups}
    for detail in in_zone(str(value.get("zone"))):
        yield Fault(document.line("zone"), detail)
    for name, members in value["groups"].items() if groups else ():
        for detail in in_names(members, names) if str(name) in groups else ():
            yield Fault(document.line("groups", name), f"group `{name}`: {detail}")
    numbers: dict[object, dict[object, str]] = defaultdict(dict)
    for path, text in document.numbers.items():
        if path[0] == "rules" and len(path) > 2:
            numbers[path[1]][path[2]] = text
    lines = document.text.split("\n")
    for place, rule in rules.items():
        for detail in in_rule(rule, value["rules"][place], names, numbers[place]):
            yield Fault(rule.line, detail)
        if rule.say and "#" not in rule.say:
            line = document.line("rules", place, "say")
            if re.search(r"\s#\S", lines[line - 1] if line <= len(lines) else ""):
                yield Fault(line, "say: a comment begins at `#`: put quotes around the text")


def _said(fault: ValueError, groups: Mapping[str, Who], faults: list[Fault]) -> str:
    """The text of a fault; the first ones about unknown groups suggest a known group."""
    if isinstance(fault, UnknownGroup) and len(faults) < HINTS:
        return f"{fault}{near(fault.name, groups)}"
    return str(fault)
