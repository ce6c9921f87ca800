"""Import of FlexNet and RLM options files as policy rules.

Both products deny users named on an EXCLUDE line. Once a feature has an INCLUDE line, they also
deny everyone who is not included. MAX limits the seats of users, and RESERVE reserves seats for
them. Names are case-sensitive in FlexNet but not in RLM. Where the products' documentation leaves a
case open, this module picks a meaning and says so in the import report. A ban that cannot be
converted applies to everyone, so that it never becomes a permission.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from operator import itemgetter
from typing import NamedTuple

from licraft.core.seat_distribution import MAX_SEATS
from licraft.policies.import_access_rules import AccessRuleBuilder
from licraft.policies.import_offline_rules import OfflineRuleBuilder
from licraft.policies.import_result import (
    ImportedRule,
    ImportResult,
    ImportVerdict,
    format_address,
    format_user,
    join_subjects,
)
from licraft.policies.rule import DEFAULT_PRIORITY, EACH_VERSION, split_names
from licraft.policies.subjects import EVERYONE, MAX_NAME
from licraft.util.value_parsing import format_duration

FLEXNET = "FlexNet"
RLM = "RLM"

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
_GROUP_KEYWORDS = {
    "GROUP": "group",
    "USER_GROUP": "group",
    "HOST_GROUP": "host_group",
    "INTERNET_GROUP": "internet_group",
}
_SERVER_OPERATION_KEYWORDS = {
    **dict.fromkeys(("NOLOG", "AUTOMATIC_REREAD", "DAEMON_SELECT_TIMEOUT", "MAX_CONNECTIONS"), 1),
    **{"ROTATE": 1, "PURGE_REPORTLOG": 1, "NO_OLD_RLMUTIL": 0, "CLIENT_CACHE": 3},
    **{"REPORTLOG": 3, "DEBUGLOG": 4},
}
"""Keywords that configure the server itself, mapped to the most words that may follow them."""
_GLOBAL_OPTIONS = {
    "GROUPCASEINSENSITIVE": ("ON", "OFF"),
    "FQDN_MATCHING": ("EXACT", "LENIENT", "PRIMARY_ONLY"),
}
_NUMBER = re.compile(r"[+-]?[0-9]{1,18}")
_RESTRICTION = re.compile(
    r"\s*((IN|EX)CLUDE\w*\s|(MAX|RESERVE)\s+-?\d|ROAM_MAX_|MAX_(BORROW|OVERDRAFT)|BORROW_)", re.I
)
"""Matches the start of a line that restricts the use of a feature."""
_FLEXNET_ONLY_KEYWORDS = re.compile(".*BORROW.*|GROUPCASEINSENSITIVE|FQDN_MATCHING|MAX_OVERDRAFT")
_ROAM_LICENSE = "rlm_roam"
"""In RLM, only those who may check out this product can roam."""
_RLM_MIN_IDLE_S = 3600
"""RLM's minimum idle time before it reclaims a seat."""
_MAX_IMPORTED_PRIORITY = DEFAULT_PRIORITY - 1
_DURATION_KEYWORDS = {"TIMEOUT": "idle", "TIMEOUTALL": "idle", "LINGER": "linger"}
_FEATURE_WORD_INDEX = {
    "INCLUDE": 1,
    "EXCLUDE": 1,
    "MAX": 2,
    "RESERVE": 2,
    "INCLUDEALL": 0,
    "EXCLUDEALL": 0,
}
"""The index of the feature among a line's words, by keyword. The subject type follows it."""
_RLM_ONLY_KEYWORDS = re.compile(
    "INTERNET_GROUP|PRIORITY|EXPRESS|EXEMPT(ALL)?_MAX|ROAM_MAX_.*|.*_ROAM"
)
"""Keywords that exist in RLM but not in FlexNet."""
_PRIVILEGES = re.compile("edit_.*|logfiles|manage_service|remove|reread|shutdown|status", re.I)
"""The privileges that `rlm.opt`, the RLM server's options file, uses as features."""
_OFFLINE = re.compile(r"(IN|EX)CLUDE(_?ALL)?_(BORROW|ROAM)")
_NUMERIC_LIMIT_KEYWORDS = {
    "MAX_BORROW_HOURS": "hours",
    "ROAM_MAX_DAYS": "days",
    "BORROW_LOWWATER": "keep",
    "ROAM_MAX_COUNT": "together",
    "MAX_OVERDRAFT": "overdraft",
}
"""Keywords that take a feature and a number, mapped to the meaning of the number."""


class _OptionsLine(NamedTuple):
    number: int
    text: str
    words: list[str]


@dataclass
class _ParserState:
    """The state accumulated while parsing one options file."""

    result: ImportResult
    case_sensitive: bool
    """Whether names are case-sensitive: true for FlexNet, false for RLM."""
    packages: Mapping[str, Sequence[str]]
    group_case: bool = True
    """Whether the names of group members are case-sensitive."""
    host_matching: str = "EXACT"
    """FlexNet's FQDN_MATCHING. In the other modes, a short name matches a fully qualified one."""
    groups: frozenset[str] = frozenset()
    """The lowercase names of all groups."""
    is_rlm_server_file: bool = False
    """Whether the file controls who may administer the RLM server, not who may use features."""
    members: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    incomplete_groups: set[tuple[str, str]] = field(default_factory=set)
    """The groups with a member that a policy cannot express."""
    access: AccessRuleBuilder = field(default_factory=AccessRuleBuilder)
    limits: list[ImportedRule] = field(default_factory=list)
    reserved: list[ImportedRule] = field(default_factory=list)
    offline: OfflineRuleBuilder = field(default_factory=OfflineRuleBuilder)
    times: list[ImportedRule] = field(default_factory=list)
    """The idle and linger rules. In the options file, the last matching line applies."""
    priorities: list[ImportedRule] = field(default_factory=list)
    overdrafts: list[ImportedRule] = field(default_factory=list)
    others: list[ImportedRule] = field(default_factory=list)
    limited: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    """The subjects that have a limit, by feature."""
    limited_for_all: set[tuple[str, str]] = field(default_factory=set)
    """The (subject type, feature) pairs that have a limit for all users or for all groups."""
    exemptions: dict[str, list[tuple[int, str]]] = field(default_factory=lambda: defaultdict(list))
    """The (line number, subjects) pairs that are exempt from per-user limits, by feature."""

    def expand_feature(self, feature: str) -> str:
        """Return a feature name in policy syntax, or the list of features if it is a package."""
        names = split_names(feature) or ["?"]
        return ", ".join(each for name in names for each in self.packages.get(name, [name]))

    def format_subject(self, kind: str, name: str, *, exact: bool) -> str | None:
        """Convert a user or host name to the syntax of a policy rule, or None if there is none."""
        address = format_address(name)
        if kind == "address" or (kind == "host" and address and name != "*"):
            return address
        if not 0 < len(name) < MAX_NAME:
            return None
        if kind == "host" and self.host_matching in ("LENIENT", "PRIMARY_ONLY"):
            exact = False
            name = name if self.host_matching == "LENIENT" else name.partition(".")[0] or name
        name = name.replace(",", "?")
        if exact and "*" not in name and "?" not in name:
            name = f"={name}"
        return format_user(name, self.groups) if kind == "user" else f"{kind} {name}"

    def group_key(self, kind: str, name: str) -> tuple[str, str]:
        """Return the key of a group in `members`."""
        key = kind, name if self.case_sensitive else name.lower()
        if self.group_case or key in self.members:
            return key
        return next((k for k in self.members if (k[0], k[1].lower()) == (kind, name.lower())), key)


def has_restriction_keyword(text: str) -> bool:
    """Return whether a text has a line such as EXCLUDE or MAX, which only options files have."""
    return any(map(_RESTRICTION.match, text.split("\n")))


def detect_product(text: str) -> str:
    """Return whether an options file is for RLM or, by default, for FlexNet."""
    return RLM if find_first_rlm_specific_line(text) else FLEXNET


def find_first_rlm_specific_line(text: str) -> int:
    """Return the number of the first line that shows that an options file is for RLM.

    Returns 0 if there is no such line, which means that the file is for FlexNet. One clue is that
    subject types are lowercase in RLM's documentation and uppercase in FlexNet's.
    """
    small = 0
    lines = list(_parse_lines(text, RLM))
    for line in lines:
        if _RLM_ONLY_KEYWORDS.fullmatch(line.words[0].upper()):
            return line.number
        if _FLEXNET_ONLY_KEYWORDS.fullmatch(line.words[0].upper()) or line.text.endswith("\\"):
            return 0
    for line in lines:
        keyword, *words = line.words
        keyword, at = keyword.upper(), _FEATURE_WORD_INDEX.get(keyword.upper())
        if keyword in ("TIMEOUT", "LINGER") and len(words) > 1:
            return line.number if words[0].isdigit() else 0
        if at is None:
            continue
        if words[-1:] == ["noproject"] or _parse_license_id(words):
            return line.number
        kind = words[at] if len(words) > at else ""
        if _is_subject_type(kind.lower()):
            if kind.isupper():
                return 0
            small = small or line.number
    return small


def read_options_file(
    text: str,
    product: str,
    packages: Mapping[str, Sequence[str]] | None = None,
    features: Sequence[str] = (),
) -> ImportResult:
    """Import an options file of `product`. An invalid line is reported and the rest is still read.

    `packages` maps each package in a FlexNet site's license file to its features. `features` are
    those of the file's vendor, if they are known.
    """
    state = _ParserState(
        ImportResult(product), case_sensitive=product == FLEXNET, packages=packages or {}
    )
    lines = list(_parse_lines(text, product))
    _scan_global_options(state, lines)
    for line in lines:
        if line.words[0].upper() in _GROUP_KEYWORDS:
            _import_group_line(state, line)
    for line in lines:
        if line.words[0].upper() not in _GROUP_KEYWORDS:
            _import_line(state, line)
    result = state.result
    result.rules = [*state.access.build_rules()]
    result.rules += [
        *map(partial(_add_exempt_users_to_limit, state), state.limits),
        *state.reserved,
    ]
    result.rules += [*state.priorities, *reversed(state.times), *state.offline.build_rules()]
    result.rules += sorted(state.overdrafts, key=lambda rule: rule.extra_keys)  # Strictest first
    result.rules += sorted(state.others, key=lambda rule: rule.features == "*")
    if product == RLM and not state.is_rlm_server_file:
        more = (("seats", MAX_SEATS),)
        result.rules.append(
            ImportedRule("overtake", "*", EVERYONE, comment=_EXPRESS_COMMENT, extra_keys=more)
        )
    named = (f"{rule.people}, {dict(rule.extra_keys).get('except', '')}" for rule in result.rules)
    used = {name for people in named for name in re.findall("group ([^,]+)", people)}
    result.groups = {name: each for name, each in result.groups.items() if name in used}
    result.lines.sort(key=lambda line: line.number)
    result.limit_to_vendor(features)
    return result


def _scan_global_options(state: _ParserState, lines: Sequence[_OptionsLine]) -> None:
    """Scan for lines that affect the whole file, including the lines above them."""
    groups = set[str]()
    features = set[str]()
    for line in lines:
        keyword, *words = line.words
        keyword = keyword.upper()
        if keyword == "GROUPCASEINSENSITIVE" and state.case_sensitive:
            state.group_case = "".join(words[:1]).upper() != "ON"
        elif keyword == "FQDN_MATCHING" and state.case_sensitive:
            state.host_matching = "".join(words[:1]).upper()
        elif keyword in _GROUP_KEYWORDS:
            groups.update(name.lower() for name in words[:1])
        elif _FEATURE_WORD_INDEX.get(keyword):
            feature, license = _parse_feature(state, line)
            features.add(feature)
            if license:
                state.access.register_license(feature, license)
    state.groups = frozenset(groups)
    privileges = bool(features) and all(map(_PRIVILEGES.fullmatch, features))
    state.is_rlm_server_file = privileges and not state.case_sensitive


def _parse_lines(text: str, product: str) -> Iterator[_OptionsLine]:
    """Yield the nonempty lines of an options file, each joined with its continuation lines."""
    begun = 0
    whole = ""
    for number, line in enumerate(text.split("\n"), start=1):
        if line.lstrip().startswith("#") and line.rstrip().endswith("\\"):
            continue
        if whole and _RESTRICTION.match(line):  # A stray backslash must not swallow a ban.
            yield from _tokenize_line(begun, whole)
            whole = ""
        begun = begun if whole else number
        whole += line
        if product == FLEXNET and whole.rstrip().endswith("\\"):
            whole = whole.rstrip()[:-1] + " "
            continue
        yield from _tokenize_line(begun, whole)
        whole = ""
    yield from _tokenize_line(begun, whole)


def _tokenize_line(number: int, raw_line: str) -> Iterator[_OptionsLine]:
    """Yield a line split into words, without its comment. Yield nothing if it has no words."""
    comment = next((word.start() for word in _WORD.finditer(raw_line) if word[0][0] == "#"), None)
    text = raw_line[:comment]
    if words := [quoted or word for quoted, word in _WORD.findall(text)]:
        yield _OptionsLine(number, " ".join(text.split()), words)


def _parse_license_id(words: list[str]) -> str:
    """Return the RLM license (`id=...`) that a line is restricted to, or "" for all licenses."""
    return words[-1] if words and words[-1].lower().startswith("id=") else ""


def _parse_feature(state: _ParserState, line: _OptionsLine) -> tuple[str, str]:
    """Return a line's feature and the license that the line is restricted to ("" for all)."""
    at = _FEATURE_WORD_INDEX[line.words[0].upper()]
    word = line.words[at] if at < len(line.words) else ""
    match = _QUALIFIER.fullmatch(word)
    name, license = (match["name"], match["what"]) if match else (word, "")
    return state.expand_feature(name), _parse_license_id(line.words) or license


def _import_group_line(state: _ParserState, line: _OptionsLine) -> None:
    """Import a line that defines the members of a group."""
    result = state.result
    kind = _GROUP_KEYWORDS[line.words[0].upper()]
    if len(line.words) < 3:
        result.record_verdict(
            line.number, line.text, ImportVerdict.NO_EFFECT, "the group has no members"
        )
        return
    name = line.words[1]
    members = line.words[2:]
    verdict = ImportVerdict.KEPT
    reason = ""
    if not state.case_sensitive and len(line.text) > _MAX_RLM_LINE:
        whole = line.text[:_MAX_RLM_LINE].split()[2:]
        if not line.text[_MAX_RLM_LINE].isspace():
            whole.pop()  # Drop the name that was cut in half.
        lost = members[len(whole) :]
        members = whole
        verdict = ImportVerdict.CHANGED
        reason = (
            f"RLM reads only {_MAX_RLM_LINE} characters of a line: {len(lost)} members, starting "
            f"with `{lost[0]}`, never had any effect and are left out"
        )
    exact = state.case_sensitive and state.group_case
    usual = "host" if kind == "host_group" else "address" if kind == "internet_group" else "user"
    key = state.group_key(kind, name)
    for member in _split_at_commas(members):
        if subject := state.format_subject(usual, member, exact=exact):
            state.members.setdefault(key, []).append(subject)
            result.groups[_make_policy_group_name(key)] = state.members[key]
        else:
            state.incomplete_groups.add(key)
            result.to_review.add(line.number)
            verdict = ImportVerdict.CHANGED
            reason = f"`{member[:40]}` is not a valid {usual}"
    result.record_verdict(
        line.number,
        line.text,
        verdict,
        "; ".join(filter(None, [reason, _format_windows_domain_warning(members)])),
    )


def _split_at_commas(words: Sequence[str]) -> list[str]:
    """Split words such as `ann,bob`, but not a quoted name such as `Lee, Ann`."""
    return [
        name for word in words for name in ([word] if " " in word.strip() else split_names(word))
    ]


def _format_windows_domain_warning(names: Sequence[str]) -> str:
    """Return a warning if a user name includes a Windows domain, or else ""."""
    name = next((name for name in names if "\\" in name), "")
    return name and f"`{name}` does not match a user who logs in without this domain"


def _make_policy_group_name(key: tuple[str, str]) -> str:
    kind, name = key
    name = name.replace(",", "_")
    return name if kind == "group" else f"{name} {kind.partition('_')[0]}s"


def _import_line(state: _ParserState, line: _OptionsLine) -> None:
    """Import any line other than a group definition, dispatching on its keyword."""
    result = state.result
    keyword = line.words[0].upper()
    words = line.words[1:]
    has_number = bool(words and _NUMBER.fullmatch(words[0]))
    seats = min(max(int(words[0]), 0), MAX_SEATS) if has_number else 0
    if keyword in ("INCLUDE", "EXCLUDE") and "".join(words[:1]).lower() == _ROAM_LICENSE:
        _import_subject_line(state, line, f"{keyword[:2]}-OFFLINE", ["*"], words[1:])
    elif keyword in ("INCLUDE", "EXCLUDE"):
        _import_subject_line(state, line, keyword, words[:1], words[1:])
    elif keyword in ("INCLUDEALL", "EXCLUDEALL", "INCLUDE_ALL", "EXCLUDE_ALL"):
        _import_subject_line(state, line, keyword[:7], ["*"], words)
    elif keyword in ("MAX", "RESERVE") and has_number:
        _import_subject_line(state, line, keyword, words[1:2], words[2:], seats)
    elif keyword in ("EXEMPT_MAX", "EXEMPTALL_MAX") and not state.case_sensitive:
        features = words[:1] if keyword == "EXEMPT_MAX" else ["*"]
        _import_subject_line(
            state, line, "EXEMPT", features, words[len(words) and keyword == "EXEMPT_MAX" :]
        )
    elif keyword == "PRIORITY" and has_number and not state.case_sensitive:
        _import_subject_line(state, line, keyword, words[1:2], words[2:], seats)
    elif match := _OFFLINE.fullmatch(keyword):
        features = ["*"] if match[2] else words[:1]
        _import_subject_line(
            state, line, f"{match[1]}-OFFLINE", features, words[0 if match[2] else 1 :]
        )
    elif keyword in _DURATION_KEYWORDS or keyword in _NUMERIC_LIMIT_KEYWORDS:
        _import_numeric_line(state, line, keyword)
    elif keyword == "EXPRESS" and not state.case_sensitive:
        _import_express_line(state, line)
    elif keyword in _GLOBAL_OPTIONS and state.case_sensitive:
        if "".join(words[:1]).upper() in _GLOBAL_OPTIONS[keyword]:
            _record_line(state, line, ImportVerdict.KEPT, [], words[1:])
        else:
            reason = f"expected {' or '.join(_GLOBAL_OPTIONS[keyword])}"
            _import_unreadable_line(state, line, keyword, [], reason)
    elif keyword in _SERVER_OPERATION_KEYWORDS:
        reason = "it configures the license server's operation, not who may use a feature"
        surplus = words[_SERVER_OPERATION_KEYWORDS[keyword] :]
        _record_line(state, line, ImportVerdict.NO_EFFECT, [reason], surplus)
    elif re.search("ACTIVATION|ENTITLEMENT", keyword):
        result.to_review.add(line.number)
        reason = "licraft has no activation: use offline seats to tie seats to one machine"
        result.record_verdict(line.number, line.text, ImportVerdict.NO_EFFECT, reason)
    elif keyword == "TIMEZONE":
        feature = words[1] if len(words) > 1 and not _parse_license_id(words[:2]) else "*"
        _deny_everyone(state, line, "EXCLUDE", feature, "licraft has no rules by time zone")
    elif keyword == "MINREMOVE":
        reason = "licraft has no times before a seat can be revoked"
        surplus = words[2 : -1 if _parse_license_id(words) else None]
        _record_line(state, line, ImportVerdict.NO_EFFECT, [reason], surplus)
    elif keyword in ("MAX", "RESERVE"):
        result.to_review.add(line.number)
        reason = f"expected {keyword} NUMBER FEATURE TYPE NAME"
        result.record_verdict(line.number, line.text, ImportVerdict.NO_EFFECT, reason)
    else:
        result.to_review.add(line.number)
        result.unrecognized.add(line.number)
        reason = f"{result.product} has no keyword `{line.words[0][:40]}`"
        if state.case_sensitive:
            reason += "; if it belongs to the line above, end that with `\\`"
        result.record_verdict(line.number, line.text, ImportVerdict.NO_EFFECT, reason)


def _record_line(
    state: _ParserState,
    line: _OptionsLine,
    verdict: ImportVerdict,
    remarks: list[str],
    surplus: Sequence[str],
) -> None:
    """Record a line's verdict. A line with `surplus` words is never reported as kept."""
    if surplus:
        state.result.to_review.add(line.number)
        remarks = [f"too many words: `{' '.join(surplus)[:40]}` is not used", *remarks]
        verdict = ImportVerdict.CHANGED if verdict == ImportVerdict.KEPT else verdict
    state.result.record_verdict(line.number, line.text, verdict, "; ".join(remarks))


def _deny_everyone(
    state: _ParserState, line: _OptionsLine, keyword: str, feature: str, reason: str
) -> None:
    """Import an INCLUDE or EXCLUDE line whose subject is unknown, so that nobody gains access."""
    qualified = _QUALIFIER.fullmatch(feature)
    included = keyword.startswith("IN")
    feature = qualified["name"] if qualified else feature
    is_roaming = keyword.endswith("-OFFLINE") and feature.lower() == _ROAM_LICENSE
    feature = "*" if is_roaming else state.expand_feature(feature)
    state.result.record_features(line.number, feature)
    what = "every feature" if feature == "*" else feature
    comment = f"line {line.number} could not be converted: replace this rule"
    rule = ImportedRule("deny", feature, EVERYONE, line.number, comment)
    rule = replace(rule, verb="allow", people="") if included else rule
    if keyword.endswith("-OFFLINE"):
        what = f"offline use of {what}"
        state.offline.add_access_line(rule, included=included)
    else:
        license = qualified["what"] if qualified else _parse_license_id(line.words)
        state.access.add_line(rule, license)
    whom = "whom no other line includes" if included else "until you edit the policy"
    state.result.record_inexact(
        line.number, line.text, f"{reason}; {what} is denied to everyone {whom}"
    )


def _import_unreadable_line(
    state: _ParserState, line: _OptionsLine, keyword: str, features: list[str], reason: str
) -> None:
    """Import a line whose subject is unknown. It has no effect, unless it is about access."""
    if features and keyword.startswith(("IN", "EXCLUDE", "EX-")):
        _deny_everyone(state, line, keyword, features[0], reason)
    else:
        state.result.to_review.add(line.number)
        state.result.record_verdict(line.number, line.text, ImportVerdict.NO_EFFECT, reason)


def _read_subjects(
    state: _ParserState, line: _OptionsLine, keyword: str, features: list[str], words: list[str]
) -> str | None:
    """Return whom TYPE NAME in `words` means, or else import the line without it and return None.

    A ban applies to every name on its line, and any other line only to the first.
    """
    kind = "".join(words[:1]).lower()
    names = _split_at_commas(words[1:])
    if not features or not (kind == "noproject" or (names and _is_subject_type(kind))):
        reason = "expected a feature, a type such as USER, HOST or GROUP, and a name"
        _import_unreadable_line(state, line, keyword, features, reason)
        return None
    if kind == "noproject":
        return "without project"
    is_ban = keyword in _BANS
    names = names if is_ban else names[:1]
    if kind == "user" and len(names) > 1 and names == words[1:] and len(line.text) < MAX_NAME:
        names.append(" ".join(names))
    subjects = [_to_subject_expression(state, kind, name) for name in names]
    if kind in _GROUPS:
        is_lost = any(state.group_key(kind, name) in state.incomplete_groups for name in names)
    else:
        is_lost = not all(subjects)
    if any(subjects) and not (is_ban and is_lost):
        return join_subjects(filter(None, subjects))
    reason = f"there is no {kind.upper()} `{names[0]}`"
    if is_lost:
        reason = f"a policy cannot express {kind.upper()} `{' '.join(words[1:])[:40]}`"
    # A group without members bans nobody.
    _import_unreadable_line(
        state, line, keyword, [] if is_ban and not is_lost else features, reason
    )
    return None


def _import_subject_line(
    state: _ParserState,
    line: _OptionsLine,
    keyword: str,
    features: list[str],
    words: list[str],
    seats: int = 0,
) -> None:
    """Import a line for certain users or hosts, such as INCLUDE, MAX or RESERVE."""
    result = state.result
    remarks = []
    if state.is_rlm_server_file and "CLUDE" in keyword:
        reason = (
            "it says who may control RLM's server; licraft authenticates administrators by token"
        )
        _record_line(state, line, ImportVerdict.NO_EFFECT, [reason], words[2:])
        return
    license = _parse_license_id(words)
    words = words[:-1] if license else words
    kind = words[0].lower() if words else ""
    people: str | None = _ALL_GROUPS
    if not (keyword == "MAX" and kind in _GROUPS and words[1:2] == [_ALL_GROUPS]):
        meaning = "EXCLUDE" if keyword == "MAX" and not seats else keyword
        people = _read_subjects(state, line, meaning, features, words)
    if people is None:
        return
    feature = features[0]
    version = EACH_VERSION if state.case_sensitive else ""
    if match := _QUALIFIER.fullmatch(feature):
        feature = match["name"]
        license = match["what"]
        version = ""
        if keyword == "RESERVE" and license.upper().startswith("VERSION="):
            license, version = "", license.partition("=")[2]
    feature = state.expand_feature(feature)
    if keyword != "EXEMPT":  # An exemption changes only the limits of this file.
        result.record_features(line.number, feature)
    divided = keyword in ("INCLUDE", "EXCLUDE") and state.access.has_multiple_licenses(feature)
    if license and keyword != "RESERVE":
        result.to_review.add(line.number)
    if license and divided:
        remarks.append(
            "anyone who may use one license of the feature gets seats from all its licenses"
        )
    elif license:
        remarks.append(f"for all licenses of the feature, not only `{license}`")
    names = _split_at_commas(words[1:])
    surplus = names if kind == "noproject" else names[1:]
    if are_all_banned := ", " in people and len(names) > 1:
        result.to_review.add(line.number)
        remarks.append("expected one name without spaces: all are used")
    rule = ImportedRule(_VERBS.get(keyword, ""), feature, people, line.number)
    verdict = ImportVerdict.CHANGED if license or len(names) > 1 else ImportVerdict.KEPT
    is_overridden = state.case_sensitive and (kind, feature) in state.limited_for_all
    if keyword == "MAX" and is_overridden and seats and not license:
        verdict = ImportVerdict.NO_EFFECT
        remarks += ["it is ignored", f"an earlier line applies to all {kind}s"]
    elif keyword == "MAX":
        remarks += _import_max_line(state, rule, kind, seats)
    elif keyword == "RESERVE":
        which = (("version", version),) if version else ()
        state.reserved.append(replace(rule, extra_keys=(("seats", seats), *which)))
    elif keyword == "EXEMPT":
        state.exemptions[feature].append((line.number, people))
    elif keyword == "PRIORITY":
        place = ("place", min(max(seats, 1), _MAX_IMPORTED_PRIORITY))
        state.priorities.append(replace(rule, verb="priority", extra_keys=(place,)))
    elif keyword.endswith("-OFFLINE"):
        state.offline.add_access_line(rule, included=keyword.startswith("IN"))
    else:
        state.access.add_line(rule, license)
        if keyword == "INCLUDE" and not divided:
            whom = "every feature" if feature == "*" else feature
            remarks.append(f"it denies {whom} to everyone who is not on the list")
    if people.startswith("="):
        remarks.append("the name is case-sensitive: remove the `=` to ignore case")
    if kind == "user" and (domain := _format_windows_domain_warning(words[1:2])):
        remarks.append(domain)
    _record_line(state, line, verdict, remarks, [] if are_all_banned else surplus)


_EXPRESS_COMMENT = (
    "RLM grants small requests while larger ones wait; remove this rule to serve them in order"
)
_BANS = ("EXCLUDE", "EX-OFFLINE")
_VERBS = {"INCLUDE": "allow", "EXCLUDE": "deny", "MAX": "limit", "RESERVE": "reserve"}


def _import_max_line(state: _ParserState, rule: ImportedRule, kind: str, seats: int) -> list[str]:
    """Import a MAX line, which limits seats, and return remarks for the import report.

    A MAX line for all users gives each user a separate limit. To give one user a different limit,
    that user's own MAX line must come before the line for all users; a later one has no effect. MAX
    lines for groups work in the same way.
    """
    if rule.people == _ALL_GROUPS:
        state.limited_for_all.add((kind, rule.features))
        groups = [
            f"group {_make_policy_group_name(key)}" for key in state.members if key[0] == "group"
        ]
        more = (("together", seats),)
        state.limits += [
            replace(rule, people=group, extra_keys=more)
            for group in groups
            if group not in state.limited[rule.features]
        ]
        return ["for each group together"]
    each = rule.people == EVERYONE
    if each:
        named = [people for people in state.limited[rule.features] if " " not in people]
        state.exemptions[rule.features] += [(rule.line, people) for people in named]
        state.limited_for_all.add((kind, rule.features))
    state.limited[rule.features].append(rule.people)
    state.limits.append(replace(rule, extra_keys=(("each" if each else "together", seats),)))
    return ["for the whole group together"] if kind in _GROUPS else []


def _import_numeric_line(state: _ParserState, line: _OptionsLine, keyword: str) -> None:
    """Import an options file line that has a feature and a number, such as TIMEOUT.

    FlexNet puts the feature first, while RLM puts the number first.
    """
    license = _parse_license_id(line.words)
    kind = _NUMERIC_LIMIT_KEYWORDS.get(keyword)
    words = line.words[1 : -1 if license else None]
    meaning = keyword if kind in (None, "overdraft") else "EX-OFFLINE"
    if surplus := words[1 if keyword == "TIMEOUTALL" else 2 :]:
        # Any word could be the number: a feature's name may consist of digits.
        named = [word for word in words[:2] if word != "*" and not _NUMBER.fullmatch(word)]
        features = named or words[0 if state.case_sensitive else 1 :]
        reason = f"too many words: unexpected `{' '.join(surplus)[:40]}`"
        _import_unreadable_line(state, line, meaning, features, reason)
        return
    if keyword == "TIMEOUTALL" or (kind and len(words) == 1 and _NUMBER.fullmatch(words[0])):
        words = [*words[:1], "*"]
    elif state.case_sensitive:
        words.reverse()
    words.sort(key=lambda word: not _NUMBER.fullmatch(word))  # Accept the other product's order.
    if len(words) < 2 or not _NUMBER.fullmatch(words[0]) or (not kind and int(words[0]) < 0):
        reason = f"expected {keyword} with a feature and a number"
        _import_unreadable_line(state, line, meaning, words[-1:], reason)
        return
    number = int(words[0])
    feature = words[1]
    remarks = []
    if number < 0:
        remarks.append("a negative number is read as 0")
    number = min(max(number, 0), MAX_SEATS) if kind else number
    if qualified := _QUALIFIER.fullmatch(feature):
        feature = qualified["name"]
        license = qualified["what"]
    if license:
        remarks.append(f"for all licenses of the feature, not only `{license}`")
    feature = "*" if feature.lower() == _ROAM_LICENSE else state.expand_feature(feature)
    state.result.record_features(line.number, feature)
    rule = ImportedRule(
        _DURATION_KEYWORDS.get(keyword, "overdraft"), feature, EVERYONE, line.number
    )
    match kind:
        case "days":
            state.offline.add_limit_line(rule, "hours", 24 * number, license)
        case "hours" | "keep" | "together":
            state.offline.add_limit_line(rule, kind, number, license)
        case "overdraft":
            state.overdrafts.append(replace(rule, extra_keys=(("seats", number),)))
        case _:
            if rule.verb == "idle":
                remarks.append("only for applications that report when they are idle")
                if not state.case_sensitive and number < _RLM_MIN_IDLE_S:
                    number = _RLM_MIN_IDLE_S
                    remarks.append("RLM's minimum is one hour")
            state.times.append(replace(rule, extra_keys=(("time", format_duration(number)),)))
    verdict = ImportVerdict.CHANGED if license else ImportVerdict.KEPT
    state.result.record_verdict(line.number, line.text, verdict, "; ".join(remarks))


def _import_express_line(state: _ParserState, line: _OptionsLine) -> None:
    """Import an EXPRESS line of an options file.

    The line says whether small requests may overtake larger ones that are waiting for seats.
    """
    on, *words = line.words[1:] or [""]
    if on.upper() not in ("ON", "OFF"):
        _import_unreadable_line(state, line, "EXPRESS", [], "expected ON or OFF")
        return
    feature = state.expand_feature(words[0]) if words else "*"
    more = (("seats", MAX_SEATS if on.upper() == "ON" else 0),)
    state.others.append(ImportedRule("overtake", feature, EVERYONE, line.number, extra_keys=more))
    state.result.record_features(line.number, feature)
    _record_line(state, line, ImportVerdict.KEPT, [], words[1:])


def _add_exempt_users_to_limit(state: _ParserState, rule: ImportedRule) -> ImportedRule:
    """Add the users whom the options file exempts to the `except` key of a `limit` rule.

    Only a rule that applies to everyone is changed.
    """
    found = [each for name in {"*", rule.features} for each in state.exemptions.get(name, ())]
    if rule.people != EVERYONE or not found:
        return rule
    spared = join_subjects(people for _, people in sorted(found, key=itemgetter(0)))
    return replace(rule, extra_keys=(*rule.extra_keys, ("except", spared)))


def _is_subject_type(kind: str) -> bool:
    return kind in _KINDS or kind in _GROUPS


def _to_subject_expression(state: _ParserState, kind: str, name: str) -> str | None:
    """Convert a user, host or group in an options file to the syntax of a policy rule.

    Return None for a group that the file does not define, or a name that a policy cannot express.
    """
    if kind in _GROUPS:
        key = state.group_key(kind, name)
        return f"group {_make_policy_group_name(key)}" if key in state.members else None
    if kind == "user" and name in ("*", "ALL_USERS"):
        return EVERYONE
    return state.format_subject(_KINDS[kind], name, exact=state.case_sensitive)
