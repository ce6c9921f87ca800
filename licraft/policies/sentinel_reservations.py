"""Import of Sentinel reservation files (lsreserv) as policy rules.

Each line has the form `feature[,version]:group:seats:members`. The members get `seats` reserved
seats, or are denied if `seats` is 0. A member prefixed with `!` is also denied. If several members
of a line match a user, the first one applies. Lines that start with `#` are comments.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import groupby

from licraft.core.seat_distribution import MAX_SEATS
from licraft.policies.import_result import (
    ImportedRule,
    ImportResult,
    ImportVerdict,
    format_address,
    format_user,
    join_subjects,
)
from licraft.policies.options_file import has_restriction_keyword
from licraft.policies.subjects import EVERYONE, MAX_NAME

SENTINEL = "Sentinel"

_LINE = re.compile(r"([^:]*):([^:]*):\s*(-?\d{1,18})\s*:(.*)", re.DOTALL)
_BAN = re.compile(r"(?<![^\s:,])!|:\s*0\s*:[^:]*$")
_SENTINEL_MACHINE_ID = re.compile(r"\$0x[0-9a-f]+", re.IGNORECASE)
"""Matches a member that identifies a machine by its Sentinel ID."""


def is_lsreserv_file(text: str) -> bool:
    """Return whether a text has a line of four colon-separated fields, as reservation files do."""
    if has_restriction_keyword(text):
        return False  # The colons are in an IPv6 address or a comment.
    lines = (line.strip() for line in text.split("\n"))
    return any(_LINE.fullmatch(line) for line in lines if not line.startswith("#"))


def read_lsreserv(text: str, features: Sequence[str] = ()) -> ImportResult:
    """Import a Sentinel reservation file.

    An invalid line is reported, and the rest of the file is still read. A ban that cannot be
    converted applies to everyone, so that it never becomes a permission. `features` are those of
    the file's vendor, if they are known.
    """
    result = ImportResult(SENTINEL)
    feature = "*"
    for number, line in _iter_lines(text):
        if ":" in line:
            feature = re.split("[:,]", line)[0].strip() or "*"
        result.record_features(number, feature)
        reason = "expected feature:group:seats:members"
        if match := _LINE.fullmatch(line):
            _import_line(result, number, feature, match)
        elif _BAN.search(line):
            result.rules.append(ImportedRule("deny", feature, EVERYONE, number))
            result.record_inexact(number, line, f"{reason}; {_describe_full_ban(feature)}")
        else:
            result.to_review.add(number)
            result.unrecognized.add(number)
            result.record_verdict(number, line, ImportVerdict.NO_EFFECT, reason)
    result.limit_to_vendor(features)
    return result


def _iter_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield each line with its number, joined with the members that follow a backslash."""
    begun = 0
    words = list[str]()
    is_continued = False
    for number, line in enumerate(map(str.strip, [*text.split("\n"), ""]), start=1):
        if line.startswith("#"):
            continue
        if not (is_continued and line) or _LINE.fullmatch(line):
            if words:
                yield begun, " ".join(words)
            begun = number
            words = []
        words += line.removesuffix("\\").split()
        is_continued = line.endswith("\\")


def _import_line(result: ImportResult, number: int, feature: str, line: re.Match[str]) -> None:
    seats = min(int(line[3]), MAX_SEATS)
    version = line[1].partition(",")[2].strip()
    remarks = [f"for all versions of {feature}, not only {version}"] if version else []
    if " " in feature:
        feature, _, surplus = feature.partition(" ")
        result.to_review.add(number)
        result.record_features(number, feature)
        remarks.append(f"expected one feature: `{surplus[:40]}` is not used")
    before = len(result.rules)
    allowed = list[str]()
    members = line[4].partition(" #")[0].replace(",", " ").replace("! ", "!").replace("$!", "!$")
    for is_banned, run in groupby(members.split(), lambda each: "!" in each or seats <= 0):
        subjects = {member: _member_to_subject(member.removeprefix("!")) for member in run}
        people = list(filter(None, subjects.values()))
        if lost := ", ".join(member for member, subject in subjects.items() if not subject):
            remarks.append(f"{lost} was left out: use a user name, host name or address instead")
            result.to_review.add(number)
        if not is_banned:
            allowed += people
            continue
        if lost:
            people = [EVERYONE]
            remarks.append(_describe_full_ban(feature))
        # An `allow` rule for the earlier members would also override the bans on later lines.
        spared = (("except", join_subjects(allowed)),) if allowed else ()
        result.rules.append(
            ImportedRule("deny", feature, join_subjects(people), number, "", spared)
        )
    if allowed:
        more = (("seats", seats),)
        result.rules.append(
            ImportedRule("reserve", feature, join_subjects(allowed), number, "", more)
        )
    verdict = ImportVerdict.CHANGED if remarks else ImportVerdict.KEPT
    verdict = verdict if len(result.rules) > before else ImportVerdict.NO_EFFECT
    result.record_verdict(number, line[0], verdict, "; ".join(remarks))


def _describe_full_ban(feature: str) -> str:
    return f"the ban on {feature} applies to everyone until you edit the policy"


def _member_to_subject(member: str) -> str | None:
    """Convert a member to the syntax of a policy rule, or return None if there is none."""
    name = re.sub("%(%?)", r"\1", member).removeprefix("$")
    if name != "*" and (address := format_address(name)):
        return address
    is_range = re.match(r"\d+\.\d+\.", name)
    if (
        not 0 < len(name) < MAX_NAME
        or re.search("[:!]", name)
        or is_range
        or _SENTINEL_MACHINE_ID.fullmatch(member)
    ):
        return None
    return f"host {name}" if member.startswith("$") else format_user(name)
