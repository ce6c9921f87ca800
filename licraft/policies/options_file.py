"""Reads options files of FlexNet and RLM, and makes rules of a policy from them.

Both deny a person whom an EXCLUDE line names, and once there is an INCLUDE line for a feature,
everybody whom none names. MAX limits people, and RESERVE keeps seats for them. Names in FlexNet are
exact; RLM knows no capital letters. Some cases are open in their documentation: this module decides
them, and the report says so.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from operator import itemgetter
from typing import NamedTuple

from licraft.policies.access_lines import AccessLines
from licraft.policies.imported import Imported, ImportedRule, Verdict, together, user
from licraft.policies.offline_lines import OfflineLines
from licraft.policies.rule import EACH, MAX_SEATS, USUAL_PLACE
from licraft.policies.who import EVERYONE, is_address
from licraft.values import shown_duration

FLEXNET, RLM = "FlexNet", "RLM"

_MAX_RLM_LINE = 1024
_WORD = re.compile(r'"([^"]*)"|(\S+)')
_QUALIFIER = re.compile(r"(?P<name>.*?)(?:[: ])(?P<what>[A-Za-z_]+=.*)")
_KINDS = {
    "user": "user",
    "host": "host",
    "display": "display",
    "internet": "address",
    "project": "project",
}
_GROUPS = ("group", "host_group", "internet_group")
_ALL_GROUPS = "ALL_GROUPS"
_DEFINED = {
    "GROUP": "group",
    "USER_GROUP": "group",
    "HOST_GROUP": "host_group",
    "INTERNET_GROUP": "internet_group",
}
_OPERATION = re.compile(
    "REPORTLOG|DEBUGLOG|NOLOG|AUTOMATIC_REREAD|DAEMON_SELECT_TIMEOUT|MAX_CONNECTIONS|ROTATE"
    "|CLIENT_CACHE|NO_OLD_RLMUTIL|PURGE_REPORTLOG"
)
_OTHER = {
    "TIMEZONE": "rules by time zone",
    "MINREMOVE": "times before a seat can be revoked",
}
_LEAST_IDLE_S = 3600
"""RLM takes no seat back sooner."""
_MOST_PLACE = USUAL_PLACE - 1
_TIMES = {"TIMEOUT": "idle", "TIMEOUTALL": "idle", "LINGER": "linger"}
_FEATURE_AT = {"INCLUDE": 1, "EXCLUDE": 1, "MAX": 2, "RESERVE": 2, "INCLUDEALL": 0, "EXCLUDEALL": 0}
"""The place of the feature in a line; the kind of people follows."""
_RLM_ALONE = re.compile("INTERNET_GROUP|PRIORITY|EXPRESS|EXEMPT(ALL)?_MAX|ROAM_MAX_.*|.*_ROAM")
"""Keywords that FlexNet has not."""
_PRIVILEGES = re.compile("edit_.*|logfiles|manage_service|remove|reread|shutdown|status", re.I)
"""Privileges, which RLM's own server has in place of features in its file `rlm.opt`."""
_OFFLINE = re.compile(r"(IN|EX)CLUDE(ALL)?_(BORROW|ROAM)")
_BOUNDS = {
    "MAX_BORROW_HOURS": "hours",
    "ROAM_MAX_DAYS": "days",
    "BORROW_LOWWATER": "keep",
    "ROAM_MAX_COUNT": "together",
    "MAX_OVERDRAFT": "overdraft",
}
"""Lines of a feature and a number, with the meaning of the number."""


class _Line(NamedTuple):
    number: int
    text: str
    words: list[str]


@dataclass
class _Reading:
    """The state of reading one options file."""

    found: Imported
    exact: bool
    """Whether capital letters count."""
    packages: Mapping[str, Sequence[str]]
    group_case: bool = True
    """Whether they count for the members of groups."""
    lenient: bool = False
    """Whether a short name of a machine is as good as its full one."""
    groups: frozenset[str] = frozenset()
    """The names of all groups, in small letters."""
    of_server: bool = False
    """Whether the file is about the control of RLM's server, not about the use of features."""
    members: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    access: AccessLines = field(default_factory=AccessLines)
    limits: list[ImportedRule] = field(default_factory=list)
    reserved: list[ImportedRule] = field(default_factory=list)
    offline: OfflineLines = field(default_factory=OfflineLines)
    times: list[ImportedRule] = field(default_factory=list)
    """Idle and linger times; the last line that fits counts."""
    places: list[ImportedRule] = field(default_factory=list)
    others: list[ImportedRule] = field(default_factory=list)
    limited: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    """The people with a limit, by feature."""
    limited_for_all: set[tuple[str, str]] = field(default_factory=set)
    """The features with a limit for all users, or for all groups."""
    spared: dict[str, list[tuple[int, str]]] = field(default_factory=lambda: defaultdict(list))
    """The people whom the limits for each user spare: the line and their names, by feature."""

    def named(self, feature: str) -> str:
        """A feature as a rule names it, or the features of a package."""
        return ", ".join(self.packages.get(feature, [feature.replace(",", "?")]))

    def person(self, kind: str, name: str, *, exact: bool) -> str:
        """A name of the file as an expression of a policy."""
        if kind in ("host", "address") and is_address(name):
            return f"address {name}"
        name = name.replace(",", "?")
        if "*" not in name and exact and not (kind == "host" and self.lenient):
            name = f"={name}"
        return user(name, self.groups) if kind == "user" else f"{kind} {name}"


def guess(text: str) -> str:
    """The product that an options file is for: FlexNet if nothing speaks for RLM."""
    return RLM if rlm_line(text) else FLEXNET


def rlm_line(text: str) -> int:
    """The number of the first line by which an options file is one of RLM; 0 for FlexNet.

    The kinds of people have small letters in the documentation of RLM, and capitals in that of
    FlexNet.
    """
    small = 0
    for line in _lines(text, RLM):
        keyword, *words = line.words
        keyword, at = keyword.upper(), _FEATURE_AT.get(keyword.upper())
        if keyword in ("TIMEOUT", "LINGER") and len(words) > 1:
            return line.number if words[0].isdigit() else 0
        if _RLM_ALONE.fullmatch(keyword):
            return line.number
        if at is None:
            continue
        if words[-1:] == ["noproject"] or _license_id(words):
            return line.number
        kind = words[at] if len(words) > at else ""
        if _is_kind(kind.lower()):
            if kind.isupper():
                return 0
            small = small or line.number
    return small


def read_options_file(
    text: str, product: str, packages: Mapping[str, Sequence[str]] | None = None
) -> Imported:
    """Read an options file of `product`: a line that cannot be read does not lose the others.

    `packages` has the features of each package that the license of a FlexNet site names.
    """
    reading = _Reading(Imported(product), exact=product == FLEXNET, packages=packages or {})
    lines = list(_lines(text, product))
    _survey(reading, lines)
    for line in lines:
        if line.words[0].upper() in _DEFINED:
            _define(reading, line)
    for line in lines:
        if line.words[0].upper() not in _DEFINED:
            _take(reading, line)
    found = reading.found
    found.rules = [*reading.access.rules()]
    found.rules += [*map(partial(_sparing, reading), reading.limits), *reading.reserved]
    found.rules += [*reading.places, *reversed(reading.times), *reading.offline.rules()]
    found.rules += reading.others
    if product == RLM and not reading.of_server:
        more = (("seats", MAX_SEATS),)
        found.rules.append(ImportedRule("overtake", "*", EVERYONE, because=_EXPRESS, more=more))
    named = (f"{rule.people}, {dict(rule.more).get('except', '')}" for rule in found.rules)
    used = {name for people in named for name in re.findall("group ([^,]+)", people)}
    found.groups = {name: each for name, each in found.groups.items() if name in used}
    found.lines.sort(key=lambda line: line.number)
    return found


def _survey(reading: _Reading, lines: Sequence[_Line]) -> None:
    """Find the lines that count for the whole file, also for the lines before them."""
    groups, features = set[str](), set[str]()
    for line in lines:
        keyword, *words = line.words
        keyword = keyword.upper()
        if keyword == "GROUPCASEINSENSITIVE" and reading.exact:
            reading.group_case = " ".join(words).upper() != "ON"
        elif keyword == "FQDN_MATCHING" and reading.exact:
            reading.lenient = " ".join(words).upper() == "LENIENT"
        elif keyword in _DEFINED:
            groups.update(name.lower() for name in words[:1])
        elif _FEATURE_AT.get(keyword):
            feature, license = _feature(reading, line)
            features.add(feature)
            if license:
                reading.access.know(feature, license)
    reading.groups = frozenset(groups)
    privileges = bool(features) and all(map(_PRIVILEGES.fullmatch, features))
    reading.of_server = privileges and not reading.exact


def _lines(text: str, product: str) -> Iterator[_Line]:
    """The lines with content, each joined with its continuation lines."""
    begun, whole = 0, ""
    for number, line in enumerate(text.split("\n"), start=1):
        begun = begun if whole else number
        whole += line
        if product == FLEXNET and whole.rstrip().endswith("\\"):
            whole = whole.rstrip()[:-1] + " "
            continue
        yield from _split(begun, whole)
        whole = ""
    yield from _split(begun, whole)


def _split(number: int, whole: str) -> Iterator[_Line]:
    """A line with its words, up to a comment; nothing for a line without words."""
    comment = next((word.start() for word in _WORD.finditer(whole) if word[0][0] == "#"), None)
    text = whole[:comment]
    if words := [quoted or word for quoted, word in _WORD.findall(text)]:
        yield _Line(number, " ".join(text.split()), words)


def _license_id(words: list[str]) -> str:
    """The license of RLM that a line is about; empty for all."""
    return words[-1] if words and words[-1].lower().startswith("id=") else ""


def _feature(reading: _Reading, line: _Line) -> tuple[str, str]:
    """The feature of a line, and the license of it that the line is about; empty for all."""
    at = _FEATURE_AT[line.words[0].upper()]
    word = line.words[at] if at < len(line.words) else ""
    match = _QUALIFIER.fullmatch(word)
    name, license = (match["name"], match["what"]) if match else (word, "")
    return reading.named(name), _license_id(line.words) or license


def _define(reading: _Reading, line: _Line) -> None:
    """Take a line that names the members of a group."""
    found, kind = reading.found, _DEFINED[line.words[0].upper()]
    if len(line.words) < 3:
        found.note(line.number, line.text, Verdict.NO_EFFECT, "the group has no members")
        return
    name, members = line.words[1], line.words[2:]
    verdict, why = Verdict.KEPT, ""
    if not reading.exact and len(line.text) > _MAX_RLM_LINE:
        whole = line.text[:_MAX_RLM_LINE].split()[2:]
        if not line.text[_MAX_RLM_LINE].isspace():
            whole.pop()  # Half a name is nobody's.
        lost = members[len(whole) :]
        members = whole
        verdict = Verdict.CHANGED
        why = (
            f"RLM reads {_MAX_RLM_LINE} characters of a line: {len(lost)} members from"
            f" `{lost[0]}` on never counted, and are left out"
        )
    exact = reading.exact and reading.group_case
    usual = "host" if kind == "host_group" else "address" if kind == "internet_group" else "user"
    key = kind, name if reading.exact else name.lower()
    reading.members.setdefault(key, []).extend(
        reading.person(usual, member, exact=exact) for member in members
    )
    found.groups[_group_name(key)] = reading.members[key]
    found.note(line.number, line.text, verdict, "; ".join(filter(None, [why, _domain(members)])))


def _domain(names: Sequence[str]) -> str:
    """A remark about users who are named with their domain; empty if there are none."""
    name = next((name for name in names if "\\" in name), "")
    return name and f"`{name}` is nobody who logs in without this domain"


def _group_name(key: tuple[str, str]) -> str:
    kind, name = key
    name = name.replace(",", "_")
    return name if kind == "group" else f"{name} {kind.partition('_')[0]}s"


def _take(reading: _Reading, line: _Line) -> None:
    """Take any other line."""
    found, keyword, words = reading.found, line.words[0].upper(), line.words[1:]
    if keyword in ("INCLUDE", "EXCLUDE"):
        _list(reading, line, keyword, words[:1], words[1:])
    elif keyword in ("INCLUDEALL", "EXCLUDEALL"):
        _list(reading, line, keyword[:7], ["*"], words)
    elif keyword in ("MAX", "RESERVE") and words and words[0].isdigit():
        _list(reading, line, keyword, words[1:2], words[2:], int(words[0]))
    elif keyword in ("EXEMPT_MAX", "EXEMPTALL_MAX") and not reading.exact:
        features = words[:1] if keyword == "EXEMPT_MAX" else ["*"]
        _list(reading, line, "EXEMPT", features, words[len(words) and keyword == "EXEMPT_MAX" :])
    elif keyword == "PRIORITY" and words and words[0].isdigit() and not reading.exact:
        _list(reading, line, keyword, words[1:2], words[2:], int(words[0]))
    elif match := _OFFLINE.fullmatch(keyword):
        features = ["*"] if match[2] else words[:1]
        _list(reading, line, f"{match[1]}-OFFLINE", features, words[0 if match[2] else 1 :])
    elif keyword in _TIMES or keyword in _BOUNDS:
        _number(reading, line, keyword)
    elif keyword == "EXPRESS" and not reading.exact:
        _express(reading, line)
    elif keyword in ("GROUPCASEINSENSITIVE", "FQDN_MATCHING") and reading.exact:
        found.note(line.number, line.text, Verdict.KEPT)
    elif _OPERATION.fullmatch(keyword):
        why = "it is about the license server's work, not about who may use a feature"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)
    elif re.search("ACTIVATION|ENTITLEMENT", keyword):
        why = "licraft has no activation: seats for a machine alone are offline seats"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)
    elif keyword in _OTHER:
        why = f"licraft has no {_OTHER[keyword]}"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)
    else:
        why = f"{found.product} has no keyword `{line.words[0][:40]}`"
        if reading.exact:
            why += "; if it belongs to the line above, end that with `\\`"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)


def _list(
    reading: _Reading,
    line: _Line,
    keyword: str,
    features: list[str],
    words: list[str],
    seats: int = 0,
) -> None:
    """Take a line that says something of a feature and people."""
    found, doubts = reading.found, []
    if reading.of_server and "CLUDE" in keyword:
        why = "it says who may control RLM's server; licraft knows its administrators by a token"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)
        return
    license = _license_id(words)
    words = words[:-1] if license else words
    kind = words[0].lower() if words else ""
    if not features or not (kind == "noproject" or (len(words) > 1 and _is_kind(kind))):
        why = f"expected {keyword} FEATURE TYPE NAME, where TYPE is USER, HOST, GROUP and others"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)
        return
    feature, version = features[0], EACH if reading.exact else ""
    if match := _QUALIFIER.fullmatch(feature):
        feature, license, version = match["name"], match["what"], ""
        if keyword == "RESERVE" and license.upper().startswith("VERSION="):
            license, version = "", license.partition("=")[2]
    feature = reading.named(feature)
    divided = keyword in ("INCLUDE", "EXCLUDE") and reading.access.divided(feature)
    if license and divided:
        doubts.append("who may use one license of the feature gets seats of all licenses")
    elif license:
        doubts.append(f"for all licenses of the feature, not only `{license}`")
    people = _people(reading, kind, words[1] if len(words) > 1 else "")
    if keyword == "MAX" and people is None and words[1] == _ALL_GROUPS and reading.groups:
        people = _ALL_GROUPS
    if people is None:
        why = f"there is no {kind.upper()} `{words[1]}`"
        found.note(line.number, line.text, Verdict.NO_EFFECT, why)
        return
    if len(words) > 2:
        doubts.append(f"a name has no spaces: only `{words[1]}` counts")
    rule = ImportedRule(_VERBS.get(keyword, ""), feature, people, line.number)
    verdict = Verdict.CHANGED if license else Verdict.KEPT
    if keyword == "MAX" and (kind, feature) in reading.limited_for_all:
        verdict = Verdict.NO_EFFECT
        doubts += ["it is void", f"a line before is for all {kind}s"]
    elif keyword == "MAX":
        doubts += _limit(reading, rule, kind, seats)
    elif keyword == "RESERVE":
        which = (("version", version),) if version else ()
        reading.reserved.append(replace(rule, more=(("seats", seats), *which)))
    elif keyword == "EXEMPT":
        reading.spared[feature].append((line.number, people))
    elif keyword == "PRIORITY":
        place = ("place", min(max(seats, 1), _MOST_PLACE))
        reading.places.append(replace(rule, verb="priority", more=(place,)))
    elif keyword.endswith("-OFFLINE"):
        reading.offline.list(rule, included=keyword.startswith("IN"))
    else:
        reading.access.take(rule, license)
        if keyword == "INCLUDE" and not divided:
            whom = "every feature" if feature == "*" else feature
            doubts.append(f"it closes {whom} to everybody who is not on the list")
    if people.startswith("="):
        doubts.append("capital letters count: write the name without `=` if they should not")
    if kind == "user" and (domain := _domain(words[1:2])):
        doubts.append(domain)
    found.note(line.number, line.text, verdict, "; ".join(doubts))


_EXPRESS = "RLM grants what fits though others wait for more; without this rule they come first"
_VERBS = {"INCLUDE": "allow", "EXCLUDE": "deny", "MAX": "limit", "RESERVE": "reserve"}


def _limit(reading: _Reading, rule: ImportedRule, kind: str, seats: int) -> list[str]:
    """Take a MAX line; returns remarks for the report.

    A line for all users limits each user, except users that an earlier line names. A later line for
    a user has no effect. The same holds for groups.
    """
    if rule.people == _ALL_GROUPS:
        reading.limited_for_all.add((kind, rule.features))
        groups = [f"group {_group_name(key)}" for key in reading.members if key[0] == "group"]
        more = (("together", seats),)
        reading.limits += [
            replace(rule, people=group, more=more)
            for group in groups
            if group not in reading.limited[rule.features]
        ]
        return ["for each group together"]
    each = rule.people == EVERYONE
    if each:
        named = [people for people in reading.limited[rule.features] if " " not in people]
        reading.spared[rule.features] += [(rule.line, people) for people in named]
        reading.limited_for_all.add((kind, rule.features))
    reading.limited[rule.features].append(rule.people)
    reading.limits.append(replace(rule, more=(("each" if each else "together", seats),)))
    return ["for the whole group together"] if kind in _GROUPS else []


def _number(reading: _Reading, line: _Line, keyword: str) -> None:
    """Take a line of a number and a feature: FlexNet has the feature first, RLM the number."""
    words = line.words[1:]
    if keyword == "TIMEOUTALL":
        words = [*words[:1], "*"]
    elif reading.exact:
        words = words[1::-1] + words[2:]
    if len(words) < 2 or not words[0].isdigit():
        why = f"expected {keyword} with a feature and a number"
        reading.found.note(line.number, line.text, Verdict.NO_EFFECT, why)
        return
    number, feature, doubts = int(words[0]), words[1], []
    if qualified := _QUALIFIER.fullmatch(feature):
        feature = qualified["name"]
        doubts.append(f"for all licenses of the feature, not only `{qualified['what']}`")
    feature = feature.replace(",", "?")
    rule = ImportedRule(_TIMES.get(keyword, "overdraft"), feature, EVERYONE, line.number)
    match _BOUNDS.get(keyword):
        case "hours":
            reading.offline.bound(feature, line.number, time=f"{number}h")
        case "days":
            reading.offline.bound(feature, line.number, time=f"{number}d")
        case "keep":
            reading.offline.bound(feature, line.number, keep=number)
        case "together":
            reading.offline.bound(feature, line.number, together=number)
        case "overdraft":
            reading.others.append(replace(rule, more=(("seats", number),)))
        case _:
            if rule.verb == "idle":
                doubts.append("for programs that say when they are idle")
                if not reading.exact and number < _LEAST_IDLE_S:
                    number = _LEAST_IDLE_S
                    doubts.append("an hour is RLM's least time")
            reading.times.append(replace(rule, more=(("time", shown_duration(number)),)))
    verdict = Verdict.CHANGED if qualified else Verdict.KEPT
    reading.found.note(line.number, line.text, verdict, "; ".join(doubts))


def _express(reading: _Reading, line: _Line) -> None:
    """Take a line that says whether a waiting request for many seats may be overtaken."""
    on, *features = line.words[1:]
    if on.upper() == "OFF" and features:
        rule = ImportedRule("overtake", features[0], EVERYONE, line.number, more=(("seats", 0),))
        reading.others.append(rule)
    reading.found.note(line.number, line.text, Verdict.KEPT)


def _sparing(reading: _Reading, rule: ImportedRule) -> ImportedRule:
    """Spare people from a limit for everyone where other lines say so."""
    found = [each for name in {"*", rule.features} for each in reading.spared.get(name, ())]
    if rule.people != EVERYONE or not found:
        return rule
    spared = together(people for _, people in sorted(found, key=itemgetter(0)))
    return replace(rule, more=(*rule.more, ("except", spared)))


def _is_kind(kind: str) -> bool:
    return kind in _KINDS or kind in _GROUPS


def _people(reading: _Reading, kind: str, name: str) -> str | None:
    """The policy's expression for a kind and a name; None if there is no such group."""
    if kind == "noproject":
        return "without project"
    if kind in _GROUPS:
        key = kind, name if reading.exact else name.lower()
        return f"group {_group_name(key)}" if key in reading.members else None
    if kind == "user" and name in ("*", "ALL_USERS"):
        return EVERYONE
    return reading.person(_KINDS[kind], name, exact=reading.exact)
