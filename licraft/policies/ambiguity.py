"""Detection of ambiguous wording in a policy, with suggestions for clearer wording.

An example is `time: 30`, which means seconds although its author may have meant days. The
administrator is asked to confirm such wording when installing the policy.

A later release cannot reinterpret the wording instead: servers on different releases would then
disagree, and an installed policy would change its behavior.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_interface

from licraft.policies.rule import PolicyRule
from licraft.policies.schedule import format_weekdays
from licraft.policies.subjects import EVERYONE, SUBJECT_TYPES, is_address

_EXPLICIT = (*SUBJECT_TYPES, "group", "without")
_OFTEN_OMITTED_KINDS = ("host", "project", "app", "display")
"""Subject types that users tend to write only once before several names, as in `host a, b`."""
_KIND = re.compile(r"(address|group|without|user|host|project|app|display)(?:e?s)?[ :=]+(.+)", re.I)
_MACHINE = re.compile(r"(?:computer|machine|workstation|pc|hostname)s?[ :=]+(.+)", re.I)
_ALL = frozenset({"*", "all", "any", "anybody", "anyone", "everybody", "others", "rest"})
_NOBODY = frozenset({"nobody", "none", "no one", "-"})
_QUOTES = "\"'`\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"
_SEPARATOR = re.compile(r"\s*(?:[;/|&\uff0c\u3001]|\b(?:and|or)\b|\s)\s*")
_REGEX_CHARACTERS = re.compile(r"[\[\]{}()^]")

_DAY = (
    "(?:mon(?:day)?|tue(?:s|sday)?|wed(?:s|nesday)?|thu(?:r|rs|rsday)?|fri(?:day)?|sat(?:urday)?"
    "|sun(?:day)?)s?"
)
_DAYS = re.compile(rf"\s*{_DAY}(?:\s*-\s*{_DAY})?(?:\s*,\s*{_DAY}(?:\s*-\s*{_DAY})?)*\s*")
_RANGE_SEPARATOR = re.compile(
    r"\s*(?:[-\u2010-\u2015\u2212~]+|\b(?:to|through|thru|till|until)\b)\s*"
)
_HOURS = re.compile(r"([1-9]|1[0-2])(?::[0-5]\d)?\s*-\s*([1-9])(:[0-5]\d)?")
_MIN_OFFLINE_S = 3600
_SECONDS = re.compile(r"[\d.]*[1-9][\d.]*")
_TEXT_KEYS = ("for", "except", "say", "version")


def find_rule_ambiguities(
    rule: PolicyRule,
    raw_rule: Mapping[str, object],
    groups: Collection[str],
    numbers: Mapping[object, str],
) -> Iterator[str]:
    """Yield a warning for each ambiguous value in a rule's YAML mapping.

    `groups` holds the lowercase names of all groups. `numbers` holds the original text of each
    value that YAML parsed as a number with a different spelling.
    """
    for key, value in raw_rule.items():
        text = str(value).strip()
        if key in numbers and key in (rule.verb, *_TEXT_KEYS):
            yield f"{key}: put quotes around `{numbers[key]}`, or it is read as a number"
        elif key in ("for", "except"):
            yield from find_subject_ambiguities(value, groups)
        elif key == "days" and not _DAYS.fullmatch(text.lower()):
            counts = format_weekdays(rule.schedule.weekdays)
            yield f"days: `{text}` is read as `{counts}`: write {_suggest_weekday_syntax(text)}"
        elif key == "hours":
            yield from _find_hours_ambiguities(text)
        elif key == "time" and _SECONDS.fullmatch(text):
            yield f"time: `{text}` is in seconds: write `{text}s`, or `{text}d` for days"
        elif key == "warn" and _SECONDS.fullmatch(text):
            yield f"warn: `{text}` is in seconds: write `{text}s`, or `{text}m` for minutes"
        elif key == "time" and rule.verb == "offline" and 0 < rule.time_s < _MIN_OFFLINE_S:
            yield f"time: `{text}` is less than an hour: a month is `30d`"
        elif key == "version" and text.lower() in ("*", "all", "any", "every"):
            yield f"version: no version is called `{text}`: write `each`, or leave the line out"


def find_time_zone_ambiguities(name: str) -> Iterator[str]:
    """Yield a warning if a time zone name probably does not mean what its author intended."""
    if re.fullmatch(r"EST|MST|HST|GMT", name):
        place = "Europe/London" if name == "GMT" else "America/New_York"
        yield (
            f"zone: `{name}` has no daylight saving time: use a location-based zone, such as "
            f"{place}"
        )
    elif found := re.fullmatch(r"Etc/GMT([+-])(\d+)", name):
        side = "ahead of" if found[1] == "-" else "behind"
        yield (
            f"zone: `{name}` is {found[2]} hours {side} UTC: use a location-based zone, such as "
            "Europe/Berlin"
        )


def find_subject_ambiguities(value: object, groups: Collection[str]) -> Iterator[str]:
    """Yield a warning for each ambiguous entry in a list of users, hosts and other subjects."""
    if isinstance(value, list):
        for each in value:
            yield from find_subject_ambiguities(each, groups)
        return
    before = ""
    for item in (" ".join(item.split()) for item in str(value).split(",")):
        kind, _, name = item.partition(" ")
        if kind not in _EXPLICIT or not name:
            meant = _suggest_explicit_subject(item, before, groups)
            if kind.lower() == "ldap" and name:
                meant = f"`{{ldap: {name}}}` as a group under `groups`, or `user {item}`"
            if meant:
                yield f"`{item}` is read as a user name: write {meant}"
            continue
        before = kind
        if name.startswith("="):
            continue
        if kind == "host" and is_address(name):
            yield f"`{name}` is read as a host name: write `address {name}`"
        elif kind == "host" and len(parts := _SEPARATOR.split(name)) > 1:
            each = ", ".join(f"host {part}" for part in parts if part)
            yield f"`{name}` is read as a single host name: write `{each}`"
        elif kind == "address" and (network := _network_if_host_bits_set(name)):
            yield (
                f"`{name}` matches all of {network}: write that network, or just "
                f"`{name.partition('/')[0]}`"
            )
        elif kind == "host" and _REGEX_CHARACTERS.search(name):
            yield f"`{name}`: the only wildcards in a name are `*` and `?`"


def _suggest_explicit_subject(item: str, before: str, groups: Collection[str]) -> str:
    """Suggest an unambiguous way to write a bare name in a policy, such as `host ws12`.

    Return "" if the name is clearly a user. `before` is the most recent type prefix in the same
    list, such as `host`.
    """
    name = item.lower()
    bare = item.strip(_QUOTES)
    if not item or name == EVERYONE or item.startswith("="):
        return ""
    if found := _KIND.fullmatch(item):
        return f"`{found[1].lower()} {found[2]}`"
    if found := _MACHINE.fullmatch(item):
        return f"`host {found[1]}`"
    if name in groups:
        return f"`group {item}`, or `user {item}`"
    if name in _ALL:
        return f"`{EVERYONE}`, or `user {item}`"
    if name.partition(" ")[0] in (EVERYONE, *_ALL):
        return f"`{EVERYONE}`, and list the exceptions under `except:`"
    if name in _NOBODY:
        return f"a name, leave the line out, or `user {item}`"
    if bare != item:
        return f"`{'user ' if ' ' in bare else ''}{bare}`, without quotes"
    if item.startswith("!"):
        return f"`except: {item[1:].strip()}`"
    if re.search(r"\d[.:]|::", item) and is_address(item):
        return f"`address {item}`"
    if len(parts := _SEPARATOR.split(item)) > 1:
        return f"`{', '.join(part for part in parts if part)}`, or `user {item}`"
    if _REGEX_CHARACTERS.search(item):
        return f"`*` or `?` as wildcards, or `user {item}`"
    return f"`{before} {item}`, or `user {item}`" if before in _OFTEN_OMITTED_KINDS else ""


def _network_if_host_bits_set(name: str) -> str:
    """Return the network of a CIDR address that has host bits set, such as 10.1.2.3/24; else ""."""
    if "/" not in name or "*" in name:
        return ""
    written = ip_interface(name)
    return "" if written.ip == written.network[0] else str(written.network)


def _suggest_weekday_syntax(text: str) -> str:
    """Suggest the policy syntax for the days of the week that a text appears to name."""
    parts = re.split(r"[\s,]+", _SEPARATOR.sub(" ", _RANGE_SEPARATOR.sub("-", text.lower())))
    meant = ", ".join(part for part in parts if part)
    return f"`{meant}`" if _DAYS.fullmatch(meant) else "days such as `mon-fri` or `sat, sun`"


def _find_hours_ambiguities(text: str) -> Iterator[str]:
    found = _HOURS.fullmatch(text)
    if found and int(found[2]) < int(found[1]):
        begins = text[: found.start(2)]
        minutes = found[3] or ""
        yield (
            f"hours: `{text}` ends on the next morning: write"
            f" `{begins}{int(found[2]) + 12}{minutes}`, or `{begins}0{found[2]}{minutes}`"
        )
