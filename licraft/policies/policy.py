"""Parsing and evaluation of a site policy: access rules, limits and reservations.

    number: 3
    groups:
      design: ann, bob
      lab: host ws31, address 10.1.2.0/24
      sales: {ldap: Sales Team}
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

The first matching `allow` or `deny` rule decides; if none matches, the checkout is allowed. All
matching limits apply. An invalid rule is reported in `Policy.errors` and ignored, and the other
rules still apply. `licraft.policies.rule` defines every rule type.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, tzinfo
from functools import cached_property
from typing import Any

from licraft.core.licenses.license_terms import TermsDemand
from licraft.core.prices import Price, ProductDemand
from licraft.core.seats.quota import unreserved_counter
from licraft.errors import TextError
from licraft.policies.ambiguity import (
    find_rule_ambiguities,
    find_subject_ambiguities,
    find_time_zone_ambiguities,
)
from licraft.policies.rule import (
    DEFAULT_PRIORITY,
    EACH_VERSION,
    PolicyRule,
    join_names,
    read_rule,
    split_names,
)
from licraft.policies.rule_index import RuleGroup, RulesByFeature
from licraft.policies.schedule import ALWAYS, parse_time_zone
from licraft.policies.subjects import (
    MAX_SPELLING_HINTS,
    GroupIndex,
    PolicyClient,
    SubjectSet,
    UnknownGroupError,
    ldap_group_key,
    parse_subjects,
    suggest_similar_name,
)
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.strict_yaml import YamlDocument, YamlError, read_document, repair_yaml
from licraft.util.text_input import normalize_nfc
from licraft.util.user_host_matching import user_host_key

MAX_NUMBER = 2**53
_ACCESS_VERBS = ("allow", "deny")
QUOTA_VERBS = ("limit", "reserve")
ADMISSION_VERBS = frozenset(_ACCESS_VERBS + QUOTA_VERBS)
"""The types of the rules that can deny a checkout."""
_MAX_OVERDRAFT_PATTERNS = 100
"""The maximum number of wildcard patterns in `overdraft` rules.

Every server matches these patterns against all features when it applies the policy.
"""
_MAX_SHARED_RESERVATIONS = 10_000
"""A bound on the features, because a wildcard also matches names that no license has."""
_MIN_RULES_TO_INDEX = 100
"""The size from which a rule group is indexed by the names of its subjects."""
_MAX_TRANSITIONS = 1_000
"""The most points in time that `Policy.next_allowed_time` tries, to keep denials fast."""
_MAX_LDAP_GROUPS = 500
_MAX_LDAP_NAME_CHARS = 512
_UNRECORDED_KINDS = frozenset({"address", "project", "display"})
"""The attributes that are not known for every existing checkout."""
_WITHOUT_UNRECORDED = frozenset(f"without {kind}" for kind in _UNRECORDED_KINDS)
_KEYS = frozenset({"number", "date", "zone", "groups", "rules"})


@dataclass(frozen=True)
class QuotaDemand:
    """The quota counters, limits and reservations that apply to one checkout.

    * `keys` names the quota counters to which the checkout's seats are added.
    * `limits` gives the maximum for each of those counters that has one.
    * `reserved` lists the feature's reservations in order, with the seats of each. The last
      entry stands for the clients without a reservation.
    * `version` is the product version that the application needs. It is set only if that is
      newer than the oldest licensed version.
    * `newer` lists the reservations for seats of such newer versions.
    * `proofs` is the maximum number of seats that may have a license proof (a signature that
      shows an application that its vendor licensed the pool). It is set only if this checkout
      needs a proof.
    """

    keys: tuple[str, ...] = ()
    limits: tuple[tuple[str, int], ...] = ()
    reserved: tuple[tuple[str, int], ...] = ()
    version: str | None = None
    newer: tuple[tuple[str, int], ...] = ()
    proofs: int | None = None
    terms: TermsDemand | None = None
    """Set if the seats are counted under the terms of their license code."""
    product: ProductDemand | None = None
    """Set if the seats pay for a product that has quotas of its own, or is leveled."""
    newer_positions: tuple[int, ...] = ()
    """For each of `newer`: how many of the licensed versions are too old for it."""

    @cached_property
    def has_only_limits(self) -> bool:
        """Whether every counter has an active limit, and no other kind of quota applies."""
        is_for_license = self.version is not None or self.proofs is not None or self.terms
        return not (is_for_license or self.product) and 0 < len(self.keys) == len(dict(self.limits))


type SoldProducts = Sequence[tuple[str, Price]]
"""The products without seats of their own that a counted feature pays for first."""


@dataclass(frozen=True)
class _Reservation:
    """A `reserve` rule as it applies to one feature. `product` is set if it is for that product."""

    key: str
    rule: PolicyRule
    seats: int
    product: str = ""


@dataclass(frozen=True)
class PolicyIssue:
    """An error or warning about one line of a policy."""

    line: int
    detail: str

    def __str__(self) -> str:
        return f"line {self.line}: {self.detail}"


class _RuleMatcher:
    """Finds the first rule that matches a client, among rules with the same feature list.

    The rules are indexed by user, host and application, so a lookup is as fast with thousands of
    rules as with a hundred. A short list of rules is scanned in order instead, because building the
    index would mean adding every member of every user group that the rules name.
    """

    def __init__(self, rules: list[tuple[int, PolicyRule]]) -> None:
        self._rules = dict(rules)
        self._position_by_key: dict[str, int] = {}
        # Rules that must be scanned: those with wildcards, networks, `everyone` or a schedule.
        self._unindexed: list[int] = []
        seen: set[int] = set()
        for place, rule in rules:
            if (
                len(rules) < _MIN_RULES_TO_INDEX
                or rule.schedule is not ALWAYS
                or rule.exempt != SubjectSet()
            ):
                self._unindexed.append(place)
                continue
            todo = [rule.subjects]
            while todo:
                subjects = todo.pop()
                if id(subjects) in seen:
                    continue  # An earlier rule names the same group and takes precedence.
                seen.add(id(subjects))
                todo += subjects.groups
                for key in subjects.keys:
                    self._position_by_key.setdefault(key, place)
                if subjects.everyone or subjects.patterns or subjects.networks:
                    self._unindexed.append(place)

    def find_first_match(
        self, client: PolicyClient, moment: datetime
    ) -> tuple[int, PolicyRule] | None:
        """Return the position and rule of the first rule that matches `client` at time `moment`."""
        places = self._position_by_key
        first = min((places[key] for key in client.keys if key in places), default=None)
        for place in self._unindexed:
            if first is not None and place >= first:
                break
            rule = self._rules[place]
            if rule.schedule.is_active(moment) and rule.matches(client):
                first = place
                break
        return None if first is None else (first, self._rules[first])


@dataclass
class Policy:
    """A parsed site policy, with its rules in order.

    The lines in `errors` are invalid and have no effect. The lines in `ambiguities` do take effect,
    but may not mean what their author intended.
    """

    number: int
    rules: list[PolicyRule]
    errors: list[PolicyIssue]
    ambiguities: list[PolicyIssue] = field(default_factory=list)
    zone: tzinfo = UTC
    ldap_groups: dict[str, int] = field(default_factory=dict)
    """The lowercase name of each LDAP group, with the first line that names it."""
    groups: GroupIndex = field(default=GroupIndex({}), compare=False)
    _indices: dict[tuple[str, ...], RulesByFeature] = field(default_factory=dict)
    _matchers: dict[RuleGroup, _RuleMatcher] = field(default_factory=dict)
    _reserved: dict[str, tuple[tuple[str, int], ...]] = field(default_factory=dict, init=False)
    """The latest result of `list_reservations` for each feature that has reservations."""

    def rules_for(self, feature: str) -> list[PolicyRule]:
        """Return the rules that apply to a feature, in policy order."""
        return self.index_by_feature().rules_for(feature)

    def rule_types_for(self, features: Iterable[str]) -> set[str]:
        """Return the types of the rules that apply to any of these features."""
        groups_for = self.index_by_feature().groups_for
        groups = {group for feature in features for group in groups_for(feature)}
        return {verb for group in groups for verb in group.rule_types}

    def covers(self, rule: PolicyRule | None, feature: str) -> bool:
        """Return whether one of this policy's rules applies to a feature."""
        return any(rule is each for each in self.rules_for(feature))

    def index_by_feature(self, *verbs: str) -> RulesByFeature:
        """Return a cached index of each feature's rules of the given types, such as `limit`.

        If no type is given, the index covers all rules.
        """
        found = self._indices.get(verbs)
        if found is None:
            rules = [rule for rule in self.rules if not verbs or rule.verb in verbs]
            found = self._indices[verbs] = RulesByFeature(rules)
        return found

    def preload_features(self, features: Collection[str]) -> None:
        """Index the rules for many features in one batch, so that later decisions are fast."""
        others = self.rule_types.difference(_ACCESS_VERBS)
        for verbs in ((), _ACCESS_VERBS, *((verb,) for verb in others)):
            self.index_by_feature(*verbs).preload_features(features)

    def find_access_rule(
        self, feature: str, client: PolicyClient, moment: datetime
    ) -> PolicyRule | None:
        """Return the `allow` or `deny` rule that decides a checkout.

        Returns None if no rule matches, in which case the checkout is allowed.
        """
        return self._find_first_match(_ACCESS_VERBS, feature, client, moment)

    def next_allowed_time(
        self, feature: str, client: PolicyClient, moment: datetime
    ) -> datetime | None:
        """Return the first time after `moment` when a denied client may use a feature.

        Returns None if the client will never be allowed.
        """
        if not self.has_schedules:
            return None
        rules = self.index_by_feature(*_ACCESS_VERBS).rules_for(feature)
        times = {
            rule.schedule for rule in rules if rule.schedule is not ALWAYS and rule.matches(client)
        }
        transitions = sorted({turn for each in times for turn in each.list_transitions(moment)})
        for turn in transitions[:_MAX_TRANSITIONS]:
            rule = self.find_access_rule(feature, client, turn)
            if rule is None or rule.is_allow_rule:
                return turn
        return None

    def find_first_rule(
        self, verb: str, feature: str, client: PolicyClient, moment: datetime
    ) -> PolicyRule | None:
        """Return the first rule of type `verb`, such as `idle`, for a feature and client."""
        return self._find_first_match((verb,), feature, client, moment)

    def queue_priority(
        self, feature: str, client: PolicyClient, moment: datetime, product: str = ""
    ) -> int:
        """Return a waiting client's queue priority. Lower numbers are served first.

        If the feature pays for a `product`, a `priority` rule for that takes precedence.
        """
        names = (product, feature) if product else (feature,)
        rules = (self.find_first_rule("priority", name, client, moment) for name in names)
        place = next((rule.place for rule in rules if rule is not None), DEFAULT_PRIORITY)
        lends = any(
            rule.lends and rule.schedule.is_active(moment) and rule.matches(client)
            for name in names
            for rule in self.index_by_feature("reserve").rules_for(name)
        )
        return min(place, 1) if lends else place

    def _find_first_match(
        self, verbs: tuple[str, ...], feature: str, client: PolicyClient, moment: datetime
    ) -> PolicyRule | None:
        found = []
        for group in self.index_by_feature(*verbs).groups_for(feature):
            known = self._matchers.get(group)
            if known is None:
                known = self._matchers[group] = _RuleMatcher(group.rules)
            if (first := known.find_first_match(client, moment)) is not None:
                found.append(first)
        return min(found)[1] if found else None

    @cached_property
    def rule_types(self) -> frozenset[str]:
        """The rule types, such as `allow` or `limit`, that occur in this policy."""
        return frozenset(rule.verb for rule in self.rules)

    @cached_property
    def has_schedules(self) -> bool:
        """Whether any rule applies only at certain times."""
        return any(rule.schedule is not ALWAYS for rule in self.rules)

    @cached_property
    def has_quotas(self) -> bool:
        """Whether the policy has limits or reservations, which need pool-wide quota counters."""
        return not self.rule_types.isdisjoint(QUOTA_VERBS)

    @cached_property
    def overdraft(self) -> tuple[tuple[str, int], ...]:
        """The seats allowed beyond the license, as (feature pattern, seats) pairs.

        The first pattern that matches a feature applies.
        """
        rules = [rule for rule in self.rules if rule.verb == "overdraft"]
        return tuple((name, rule.seats) for rule in rules for name in split_names(rule.features))

    def quota_demand(
        self,
        feature: str,
        client: PolicyClient,
        moment: datetime,
        versions: int = 1,
        product: str = "",
        sold_products: SoldProducts = (),
    ) -> QuotaDemand | None:
        """Return the limits and reservations that apply to a checkout, or None if none do.

        `versions` is the number of licensed versions of the feature, and `product` is what its
        seats pay for. Seats are counted even toward a limit or reservation that is not active now,
        because it may become active later.
        """
        keys: dict[str, None] = {}
        limits = []
        for rule in self._list_limits(feature, product):
            if rule.matches(client):
                whose = limit_counter_name(rule, client)
                keys[f"{feature}/{whose}"] = None
                if rule.schedule.is_active(moment):
                    limits.append((f"{feature}/{whose}", rule.seats))
        reserved = self.list_reservations(feature, moment, versions, sold_products)
        if reserved:
            usable = (
                r
                for r in self._list_reserving(feature, sold_products)
                if r.product in ("", product)
            )
            own = (r.key for r in usable if r.rule.matches(client))
            keeping = {key for key, seats in reserved if seats}  # Active now, and not lent.
            keys[max(own, key=keeping.__contains__, default=reserved[-1][0])] = None
        return QuotaDemand(tuple(keys), tuple(limits), reserved) if keys else None

    def _list_limits(self, feature: str, product: str) -> list[PolicyRule]:
        """Return a feature's `limit` rules. One that also covers `product` counts only that."""
        index = self.index_by_feature("limit")
        if not product:
            return index.rules_for(feature)
        own = set(map(id, index.rules_for(product)))
        return [rule for rule in index.rules_for(feature) if id(rule) not in own]

    def _list_reserving(self, feature: str, sold_products: SoldProducts) -> list[_Reservation]:
        """Return a feature's reservations in order, with the units for those of its products."""
        index = self.index_by_feature("reserve")
        found = [
            _Reservation(f"{feature}/{rule.counter_name}", rule, rule.seats)
            for rule in index.rules_for(feature)
        ]
        own = {id(each.rule) for each in found}
        for name, price in sold_products:
            for rule in index.rules_for(name):
                if id(rule) not in own:
                    # The seats may be checked out one by one, or all at once.
                    units = max(
                        rule.seats * (price.units_for(1) or 0), price.units_for(rule.seats) or 0
                    )
                    found.append(
                        _Reservation(f"{feature}/{name}/{rule.counter_name}", rule, units, name)
                    )
        if sold_products:
            found.sort(key=lambda each: (each.rule.line, each.rule.index_in_line))
        return found

    def can_recount_limits(self, feature: str) -> bool:
        """Return whether every existing checkout of a feature can be matched to its limits."""
        unknown = _UNRECORDED_KINDS | _WITHOUT_UNRECORDED
        return all(
            unknown.isdisjoint(rule.subjects.kinds | rule.exempt.kinds)
            for rule in self.index_by_feature("limit").rules_for(feature)
        )

    def update_quota_keys(
        self,
        feature: str,
        client: PolicyClient,
        keys: tuple[str, ...],
        product: str = "",
        sold_products: SoldProducts = (),
    ) -> tuple[str, ...]:
        """Return the quota counters of an existing checkout, whose user's LDAP groups may differ.

        `keys` are its present counters. An attribute that was not recorded, such as its address,
        may have put it into a counter or kept it out of one, so neither decision is reversed.
        """

        def applies(rule: PolicyRule, key: str) -> bool:
            kinds = rule.subjects.kinds | rule.exempt.kinds
            if kinds.isdisjoint(_UNRECORDED_KINDS):
                return rule.matches(client)
            may_join = (
                "ldap" in kinds
                and rule.exempt.kinds.isdisjoint(_UNRECORDED_KINDS)
                and kinds.isdisjoint(_WITHOUT_UNRECORDED)
            )
            return key in keys or (may_join and rule.matches(client))

        found = [
            key
            for rule in self._list_limits(feature, product)
            if applies(rule, key := f"{feature}/{limit_counter_name(rule, client)}")
        ]
        if reserving := self._list_reserving(feature, sold_products):
            own = (
                r.key for r in reserving if r.product in ("", product) and applies(r.rule, r.key)
            )
            found.append(max(own, key=keys.__contains__, default=unreserved_counter(feature)))
        return tuple(dict.fromkeys(found))

    def list_reservations(
        self, feature: str, moment: datetime, versions: int = 1, sold_products: SoldProducts = ()
    ) -> tuple[tuple[str, int], ...]:
        """Return a feature's reservations in order, as (quota counter key, seats) pairs.

        This is the format of `QuotaDemand.reserved`. The result is empty if there are no
        reservations. Callers share one tuple while it stays the same, because a server keeps it in
        its cached decision for each client.
        """
        found = [
            (
                each.key,
                each.seats * (versions if each.rule.version == EACH_VERSION else 1)
                if each.rule.schedule.is_active(moment) and not each.rule.lends
                else 0,
            )
            for each in self._list_reserving(feature, sold_products)
        ]
        if not found:
            return ()
        reserved = (*found, (unreserved_counter(feature), 0))
        if self._reserved.get(feature) != reserved:
            if len(self._reserved) >= _MAX_SHARED_RESERVATIONS:
                self._reserved.clear()
            self._reserved[feature] = reserved
        return self._reserved[feature]

    def list_version_reservations(
        self, feature: str, moment: datetime
    ) -> list[tuple[str, str, int]]:
        """Return a feature's active reservations that are for a specific product version.

        Each is a tuple of the version, the name of its quota counter, and the number of seats.
        """
        return [
            (rule.version, f"{feature}/{rule.counter_name}", rule.seats)
            for rule in self.index_by_feature("reserve").rules_for(feature)
            if rule.version not in ("", EACH_VERSION)
            and rule.schedule.is_active(moment)
            and not rule.lends
        ]

    def rule_for_quota_key(self, key: str) -> PolicyRule | None:
        """Return the `limit` or `reserve` rule that the quota counter `key` belongs to.

        This works for reservations and for limits that several clients share, but not for per-user
        or per-host limits.
        """
        name = key.rpartition("/")[2]
        counted = (rule for rule in self.rules if rule.verb in QUOTA_VERBS)
        return next((rule for rule in counted if rule.counter_name == name), None)

    def with_counters_by_line(self) -> Policy:
        """Return the policy with one counter per line, user and host, as before state version 5."""
        if not any(rule.index_in_line or rule.has_own_counters for rule in self.rules):
            return self
        rules = [replace(rule, index_in_line=0, has_own_counters=False) for rule in self.rules]
        return replace(self, rules=rules, _indices={}, _matchers={})


def limit_counter_name(rule: PolicyRule, client: PolicyClient) -> str:
    """Return the name of the quota counter to which a `limit` rule charges a client's seats."""
    own = f" in {rule.counter_name}" if rule.has_own_counters else ""
    if rule.each_host:
        return f"host {user_host_key('', client.host)[1]}{own}"
    return f"each {canonical_user_name(client)}{own}" if rule.each else rule.counter_name


def _matches_some_seats(rule: PolicyRule) -> bool:
    """Return whether a limit per user or host can match one of their seats, but not another."""
    if not (rule.each or rule.each_host):
        return False
    constant = {"host"} if rule.each_host else {"user", "ldap"}
    return not (rule.subjects.kinds | rule.exempt.kinds) <= constant


def canonical_user_name(client: PolicyClient) -> str:
    """Return a client's normalized user name, or its host name if it reports no user."""
    return (["", *client.name_variants("host"), *client.name_variants("user")])[-1]


def read_policy(
    text: str, name: str = "", *, allow_ldap: bool = True, is_new: bool = False
) -> Policy:
    """Parse a policy. Raise TextError if the text as a whole is not a policy.

    Invalid individual rules and groups are reported in `Policy.errors` instead. Without
    `allow_ldap`, a group that names an LDAP group is invalid, as it is in earlier releases. Unless
    the policy `is_new`, it may come from a pool's state, a backup or an export, and is repaired.
    """
    try:
        document = read_document(text if is_new else repair_yaml(text))
    except YamlError as error:
        raise TextError(explain_wrong_file(text, FileKind.POLICY) or str(error), name) from None
    value = document.value
    if not isinstance(value, dict) or not {"rules", "groups", "number"} & value.keys():
        detail = "this is not a policy: expected `number`, `groups` and `rules`"
        raise TextError(explain_wrong_file(text, FileKind.POLICY) or detail, name)
    unknown = next((key for key in value if key not in _KEYS), None)
    if unknown is not None:
        detail = f"unknown key `{unknown}`; known here: {', '.join(sorted(_KEYS))}"
        if reason := explain_wrong_file(text, FileKind.POLICY):
            raise TextError(reason, name)
        raise TextError(detail, name, document.line_number(unknown))
    number = value.get("number")
    if type(number) is not int or not 1 <= number < MAX_NUMBER:
        quotes = ", without quotes" if isinstance(number, str) else ""
        detail = f"number: expected a whole number, 1 or more{quotes}"
        raise TextError(detail, name, document.line_number("number"))
    issues: list[PolicyIssue] = []
    zone: tzinfo = UTC
    try:
        zone = parse_time_zone(value.get("zone"))
    except ValueError as error:
        issues.append(PolicyIssue(document.line_number("zone"), f"zone: {error}"))
    ldap: dict[str, int] = {}
    given = value.get("groups") or {}
    groups = dict(_parse_groups(document, given, issues, ldap, allow_ldap=allow_ldap))
    if len(ldap) > _MAX_LDAP_GROUPS:
        detail = f"a policy can have at most {_MAX_LDAP_GROUPS} LDAP groups"
        raise TextError(detail, name, list(ldap.values())[_MAX_LDAP_GROUPS])
    rules = dict(_parse_rules(document, value.get("rules") or [], groups, zone, issues))
    issues.sort(key=lambda error: error.line)
    unclear = list(_find_ambiguities(document, groups, rules))
    return Policy(number, [*rules.values()], issues, unclear, zone, ldap, GroupIndex(groups))


def _parse_groups(
    document: YamlDocument,
    section: object,
    issues: list[PolicyIssue],
    ldap: dict[str, int],
    *,
    allow_ldap: bool,
) -> Iterator[tuple[str, SubjectSet]]:
    """Yield each valid group, and add the LDAP groups that it names to `ldap`."""
    if not isinstance(section, dict):
        issues.append(
            PolicyIssue(document.line_number("groups"), "groups: expected `name: members`")
        )
        return
    known: dict[str, SubjectSet] = {}
    for name, members in section.items():
        line = document.line_number("groups", name)
        try:
            others, names = _split_ldap_groups(members)
            if names and not allow_ldap:
                raise ValueError(
                    "an earlier release installed this policy and ignored `ldap`: install it "
                    "again with a higher `number`"
                )
            subjects = (
                parse_subjects(join_names(others), known) if others or not names else SubjectSet()
            )
            subjects.keys.update(map(ldap_group_key, names))
            known[str(name)] = subjects
            for each in names:
                ldap.setdefault(each, line)
        except ValueError as error:
            issues.append(
                PolicyIssue(
                    line, f"group `{name}`: {_format_error_with_hint(error, known, issues)}"
                )
            )
        else:
            yield str(name), known[str(name)]


def _split_ldap_groups(members: object) -> tuple[list[object], list[str]]:
    """Split a group's entries into ordinary ones, and the lowercase names of LDAP groups.

    An LDAP group is written `ldap: NAME`. The text `ldap NAME` already means a user of that name.
    """
    others = []
    names = []
    for entry in members if isinstance(members, list) else [members]:
        if not isinstance(entry, dict) or list(entry) != ["ldap"]:
            others.append(entry)
            continue
        given = entry["ldap"]
        for name in given if isinstance(given, list) and given else [given]:
            if not isinstance(name, str) or not name.strip() or not name.isprintable():
                raise ValueError("ldap: expected a group's name or DN, in quotes if it is a number")
            if len(name) > _MAX_LDAP_NAME_CHARS:
                raise ValueError(f"ldap: a name has at most {_MAX_LDAP_NAME_CHARS} characters")
            names.append(normalize_nfc(name).strip().lower())
    return others, names


def _parse_rules(
    document: YamlDocument,
    section: object,
    groups: Mapping[str, SubjectSet],
    zone: tzinfo,
    issues: list[PolicyIssue],
) -> Iterator[tuple[int, PolicyRule]]:
    """Yield (position, rule) for each valid rule; add an issue to `issues` for the others."""
    if not isinstance(section, list):
        issues.append(
            PolicyIssue(
                document.line_number("rules"), "rules: expected a list, with a `-` before each rule"
            )
        )
        return
    patterns = 0
    rules_by_line = Counter[int]()
    for place, one in enumerate(section):
        line = document.line_number("rules", place)
        earlier = rules_by_line[line]  # Invalid rules count too: a later release may accept them.
        rules_by_line[line] += 1
        try:
            rule = read_rule(one, line, groups, zone)
            if rule.verb == "overdraft" and "*" in rule.features:
                patterns += len(split_names(rule.features))
                if patterns > _MAX_OVERDRAFT_PATTERNS:
                    raise ValueError("overdraft: too many features with `*`, write their names")
            if _matches_some_seats(rule):
                rule = replace(rule, has_own_counters=True)
            yield place, replace(rule, index_in_line=earlier) if earlier else rule
        except ValueError as error:
            issues.append(PolicyIssue(line, _format_error_with_hint(error, groups, issues)))


def _find_ambiguities(
    document: YamlDocument, groups: Collection[str], rules: Mapping[int, PolicyRule]
) -> Iterator[PolicyIssue]:
    """Yield a warning for each line of a policy that could be read in two ways."""
    value: Any = document.value
    names = {name.lower() for name in groups}
    for detail in find_time_zone_ambiguities(str(value.get("zone"))):
        yield PolicyIssue(document.line_number("zone"), detail)
    for name, members in value["groups"].items() if groups else ():
        others = _split_ldap_groups(members)[0] if str(name) in groups else []
        for detail in find_subject_ambiguities(others, names):
            yield PolicyIssue(document.line_number("groups", name), f"group `{name}`: {detail}")
    numbers: dict[object, dict[object, str]] = defaultdict(dict)
    for path, text in document.numbers.items():
        if path[0] == "rules" and len(path) > 2:
            numbers[path[1]][path[2]] = text
    lines = document.text.split("\n")
    for place, rule in rules.items():
        for detail in find_rule_ambiguities(rule, value["rules"][place], names, numbers[place]):
            yield PolicyIssue(rule.line, detail)
        if rule.say and "#" not in rule.say:
            line = document.line_number("rules", place, "say")
            if re.search(r"\s#\S", lines[line - 1] if line <= len(lines) else ""):
                yield PolicyIssue(line, "say: a comment begins at `#`: put quotes around the text")


def _format_error_with_hint(
    error: ValueError, groups: Mapping[str, SubjectSet], issues: list[PolicyIssue]
) -> str:
    """Return an error's text, suggesting a known group for the first few unknown group names."""
    if isinstance(error, UnknownGroupError) and len(issues) < MAX_SPELLING_HINTS:
        return f"{error}{suggest_similar_name(error.name, groups)}"
    return str(error)
