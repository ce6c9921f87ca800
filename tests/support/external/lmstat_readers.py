"""Four parsers of `lmstat` output, one for each approach that published tools take.

Each parser reads a whole report, and is as strict as the strictest tool of its kind.
"""

import re
from dataclasses import dataclass, field

_HOST = r"[A-Za-z0-9-]+(?:\.[A-Za-z0-9-]+)*"
_SERVERS = re.compile(r"License server status: ([\w,.@-]+)", re.ASCII)
_UP = re.compile(rf"\s*({_HOST}): license server UP( \(MASTER\))? v[\d.]+")
_SILENT = re.compile(rf"\s*({_HOST}): [A-Z].* \(-\d+,\d+.*\)")
_VENDOR = re.compile(r"\s+(\w+): UP v[\d.]+", re.ASCII)
_FEATURE = re.compile(
    r"Users of (.+):  \(Total of (\d+) licenses? issued;  Total of (\d+) licenses? in use\)"
)
_HOLDER = re.compile(
    rf"    ([!-~]+) ({_HOST}) ([!-~]+) \(v\d+(?:\.\d+)+\) \(({_HOST})/(\d+) (\d+)\),"
    r" start (?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) \d+/\d+ \d+:\d\d(?:, (\d+) licenses)?"
    r"(?:  \(linger: \d+ / \d+\))?"
)
_RESERVED = re.compile(rf"        (\d+) RESERVATIONs? for (HOST|GROUP) (\w+) \({_HOST}/\d+\)")


def by_words(text: str) -> dict[str, tuple[int, int]]:
    """Return issued and used seats by feature, from words 3, 6 and 11 of each line, as awk scripts
    do.
    """
    lines = [line.split() for line in text.splitlines() if line.startswith("Users of")]
    return {words[2].rstrip(":"): (int(words[5]), int(words[10])) for words in lines}


@dataclass
class ParsedLmstat:
    """The result of the parser that has a regular expression for each kind of line."""

    servers: dict[str, str] = field(default_factory=dict)
    masters: list[str] = field(default_factory=list)
    vendors: list[str] = field(default_factory=list)
    features: dict[str, tuple[int, int]] = field(default_factory=dict)
    holders: dict[str, list[tuple[str, str, str, str, int, int]]] = field(default_factory=dict)
    """By feature: user, host, display, server, handle and seats."""
    reserved: dict[str, int] = field(default_factory=dict)


def by_lines(text: str) -> ParsedLmstat:
    """Parse a whole report, with a regular expression for each kind of line."""
    read, feature = ParsedLmstat(), ""
    for line in text.splitlines():
        if found := _SERVERS.fullmatch(line):
            names = [server.partition("@")[2] for server in found[1].split(",")]
            read.servers = dict.fromkeys((name.split(".")[0] for name in names), "unknown")
        elif found := _UP.fullmatch(line) or _SILENT.fullmatch(line):
            label = found[1].split(".")[0]
            assert label in read.servers, "a widely used exporter exits on this line"
            read.servers[label] = "up" if found.re is _UP else "silent"
            read.masters += [label] * (found.re is _UP and found[2] is not None)
        elif found := _VENDOR.fullmatch(line):
            read.vendors.append(found[1])
        elif found := _FEATURE.fullmatch(line):
            feature = found[1]
            read.features[feature] = int(found[2]), int(found[3])
        elif found := _HOLDER.fullmatch(line):
            user, host, display, server, _, handle, count = found.groups()
            seats = user, host, display, server, int(handle), int(count or 1)
            read.holders.setdefault(feature, []).append(seats)
        elif found := _RESERVED.fullmatch(line):
            read.reserved[feature] = read.reserved.get(feature, 0) + int(found[1])
    return read


def by_paragraphs(text: str) -> dict[str, list[str]]:
    """Split a report at blank lines, and return the paragraphs under each heading."""
    head, *rest = text.split("\n\n")
    assert len(head.splitlines()) == 2, "a title and the time"
    found: dict[str, list[str]] = {}
    heading = ""
    for paragraph in rest:
        if re.match(r"License server status: |Vendor daemon status |Users of ", paragraph):
            heading = paragraph.splitlines()[0]
            found[heading] = []
        elif paragraph.strip("\n"):
            found[heading].append(paragraph.strip("\n"))
    return found


def by_sums(text: str) -> dict[str, tuple[int, int]]:
    """Return each feature's reported seats in use, and the sum of its checkouts and
    reservations.
    """
    read = by_lines(text)
    return {
        feature: (
            in_use,
            sum(seats[-1] for seats in read.holders.get(feature, []))
            + read.reserved.get(feature, 0),
        )
        for feature, (_, in_use) in read.features.items()
    }


def check(text: str) -> ParsedLmstat:
    """Assert that all four parsers agree on a report. Feature names must not contain spaces."""
    read = by_lines(text)
    assert by_words(text) == read.features
    assert {in_use == total for in_use, total in by_sums(text).values()} <= {True}
    paragraphs = by_paragraphs(text)
    for feature, (_, in_use) in read.features.items():
        (below,) = [
            lines for head, lines in paragraphs.items() if head.startswith(f"Users of {feature}:")
        ]
        assert bool(in_use) == bool(below)
    handles = [seats[4] for holders in read.holders.values() for seats in holders]
    assert all(1 <= handle <= 2147483647 for handle in handles)
    assert len({*handles}) == len(handles)
    return read
