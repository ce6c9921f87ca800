"""Finds words of a policy that can be read in two ways, and says how to write each meaning.

Each release gives such words the same meaning, so that all servers of a pool decide alike and an
installed policy stays as it is. An administrator who installs one is asked.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_interface

from licraft.policies.rule import Rule
from licraft.policies.times import shown_days
from licraft.policies.who import EVERYONE, KINDS, is_address

_EXPLICIT = (*KINDS, "group", "without")
_ALONE = ("host", "project", "app", "display")
"""Kinds that people write once for several names."""
_KIND = re.compile(r"(address|group|without|user|host|project|app|display)(?:e?s)?[ :=]+(.+)", re.I)
_MACHINE = re.compile(r"(?:computer|machine|workstation|pc|hostname)s?[ :=]+(.+)", re.I)
_ALL = frozenset({"*", "all", "any", "anybody", "anyone", "everybody", "others", "rest"})
_NOBODY = frozenset({"nobody", "none", "no one", "-"})
_QUOTES = "\"'`\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"
_BETWEEN = re.compile(r"\s*(?:[;/|&\uff0c\u3001]|\b(?:and|or)\b|\s)\s*")
_SIGNS = re.compile(r"[\[\]{}()^]")

_DAY = (
    "(?:mon(?:day)?|tue(?:s|sday)?|wed(?:s|nesday)?|thu(?:r|rs|rsday)?|fri(?:day)?|sat(?:urday)?"
    "|sun(?:day)?)s?"
)
_DAYS = re.compile(rf"\s*{_DAY}(?:\s*-\s*{_DAY})?(?:\s*,\s*{_DAY}(?:\s*-\s*{_DAY})?)*\s*")
_TO = re.compile(r"\s*(?:[-\u2010-\u2015\u2212~]+|\b(?:to|through|thru|till|until)\b)\s*")
_HOURS = re.compile(r"([1-9]|1[0-2])(?::[0-5]\d)?\s*-\s*([1-9])(:[0-5]\d)?")
_LEAST_OFFLINE_S = 3600
_SECONDS = re.compile(r"[\d.]*[1-9][\d.]*")
_TEXTS = ("for", "except", "say", "version")


def in_rule(
    rule: Rule, given: Mapping[str, object], groups: Collection[str], numbers: Mapping[object, str]
) -> Iterator[str]:
    """Find such words in the text of a rule.

    `groups` has the names of all groups in small letters, and `numbers` the text of each value that
    YAML takes for a number of another text.
    """
    for key, value in given.items():
        text = str(value).strip()
        if key in numbers and key in (rule.verb, *_TEXTS):
            yield f"{key}: put quotes around `{numbers[key]}`, which is a number otherwise"
        elif key in ("for", "except"):
            yield from in_names(value, groups)
        elif key == "days" and not _DAYS.fullmatch(text.lower()):
            counts = shown_days(rule.times.weekdays)
            yield f"days: `{text}` counts as `{counts}`: write {_usual_days(text)}"
        elif key == "hours":
            yield from _in_hours(text)
        elif key == "time" and _SECONDS.fullmatch(text):
            yield f"time: `{text}` is in seconds: write `{text}s`, or `{text}d` for days"
        elif key == "warn" and _SECONDS.fullmatch(text):
            yield f"warn: `{text}` is in seconds: write `{text}s`, or `{text}m` for minutes"
        elif key == "time" and rule.verb == "offline" and 0 < rule.time_s < _LEAST_OFFLINE_S:
            yield f"time: `{text}` is less than an hour: a month is `30d`"
        elif key == "version" and text.lower() in ("*", "all", "any", "every"):
            yield f"version: no version is called `{text}`: write `each`, or leave the line out"


def in_zone(name: str) -> Iterator[str]:
    """Find a time zone that is probably another than its name says."""
    if re.fullmatch(r"EST|MST|HST|GMT", name):
        place = "Europe/London" if name == "GMT" else "America/New_York"
        yield f"zone: `{name}` has no summer time: write the zone of a place, such as {place}"
    elif found := re.fullmatch(r"Etc/GMT([+-])(\d+)", name):
        side = "ahead of" if found[1] == "-" else "behind"
        yield (
            f"zone: `{name}` is {found[2]} hours {side} UTC: write the zone of a place, such as"
            " Europe/Berlin"
        )


def in_names(value: object, groups: Collection[str]) -> Iterator[str]:
    """Find such words among the names of people and machines."""
    if isinstance(value, list):
        for each in value:
            yield from in_names(each, groups)
        return
    before = ""
    for item in (" ".join(item.split()) for item in str(value).split(",")):
        kind, _, name = item.partition(" ")
        if kind not in _EXPLICIT or not name:
            if meant := _meant(item, before, groups):
                yield f"`{item}` is the name of a user here: write {meant}"
            continue
        before = kind
        if name.startswith("="):
            continue
        if kind == "host" and is_address(name):
            yield f"`{name}` is the name of a machine here: write `address {name}`"
        elif kind == "host" and len(parts := _BETWEEN.split(name)) > 1:
            each = ", ".join(f"host {part}" for part in parts if part)
            yield f"`{name}` is the name of one machine here: write `{each}`"
        elif kind == "address" and (network := _larger_network(name)):
            yield f"`{name}` is all of {network}: write this, or `{name.partition('/')[0]}` alone"
        elif kind == "host" and _SIGNS.search(name):
            yield f"`{name}`: only `*` and `?` stand for other characters in a name"


def _meant(item: str, before: str, groups: Collection[str]) -> str:
    """Clearer words for a name without a kind; empty if it can only be a user's.

    The name stands behind one of the kind `before`.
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
        return f"`{EVERYONE}`, and those whom it does not mean in a line `except:`"
    if name in _NOBODY:
        return f"a name, leave the line out, or `user {item}`"
    if bare != item:
        return f"`{'user ' if ' ' in bare else ''}{bare}`, without quotes"
    if item.startswith("!"):
        return f"`except: {item[1:].strip()}`"
    if re.search(r"\d[.:]|::", item) and is_address(item):
        return f"`address {item}`"
    if len(parts := _BETWEEN.split(item)) > 1:
        return f"`{', '.join(part for part in parts if part)}`, or `user {item}`"
    if _SIGNS.search(item):
        return f"`*` or `?` for other characters, or `user {item}`"
    return f"`{before} {item}`, or `user {item}`" if before in _ALONE else ""


def _larger_network(name: str) -> str:
    """The network of an address that is written with the network's length; empty for others."""
    if "/" not in name or "*" in name:
        return ""
    written = ip_interface(name)
    return "" if written.ip == written.network[0] else str(written.network)


def _usual_days(text: str) -> str:
    """How a policy has the days of a text, if it names some."""
    parts = re.split(r"[\s,]+", _BETWEEN.sub(" ", _TO.sub("-", text.lower())))
    meant = ", ".join(part for part in parts if part)
    return f"`{meant}`" if _DAYS.fullmatch(meant) else "days such as `mon-fri` or `sat, sun`"


def _in_hours(text: str) -> Iterator[str]:
    found = _HOURS.fullmatch(text)
    if found and int(found[2]) < int(found[1]):
        begins, minutes = text[: found.start(2)], found[3] or ""
        yield (
            f"hours: `{text}` ends on the next morning: write"
            f" `{begins}{int(found[2]) + 12}{minutes}`, or `{begins}0{found[2]}{minutes}`"
        )
