"""Matches people against an expression such as `ann, host ws12, group design`.

Names are compared as `licraft.people` does. One behind `=` is meant exactly as it is written.

Every expression becomes a set of keys, and so does a person: they fit if they share one. So a group
of a thousand members is looked at as quickly as a single one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from itertools import islice

from licraft.people import bare, shorter_hosts
from licraft.policies.patterns import matcher

KINDS = ("user", "host", "address", "project", "app", "display")
EVERYONE = "everyone"
MAX_NAME = 128
HINTS = 3
"""The most mistyped names in a policy for which `near` suggests another."""
_COMPARED = 5_000
_SOME_ADDRESSES = re.compile(r"(\d+|\*)(\.(\d+|\*)){3}")


class UnknownGroup(ValueError):
    """An expression names a group that does not exist."""

    def __init__(self, name: str) -> None:
        super().__init__(f"there is no group `{name}`")
        self.name = name


@dataclass(frozen=True)
class Person:
    """A person who asks for a seat: the names that the program reports, and its address."""

    user: str = ""
    host: str = ""
    address: str = ""
    project: str = ""
    app: str = ""
    display: str = ""

    @cached_property
    def keys(self) -> frozenset[str]:
        """The keys by which an expression can match this person, without patterns and networks."""
        return frozenset(self._keys())

    def names(self, kind: str) -> Iterator[str]:
        """The person's names of one kind, such as `user`, in lower case."""
        name = getattr(self, kind).lower()
        if name:
            yield name
        if kind == "user" and bare(name) != name:
            yield bare(name)

    def _keys(self) -> Iterator[str]:
        for kind in KINDS:
            name = getattr(self, kind)
            yield f"={kind} {name}" if name else f"without {kind}"
            for called in self.names(kind):
                yield f"{kind} {called}"
        for part in shorter_hosts(self.host.lower()):
            yield f"host {part}"
        yield f"within {self.host.lower()}"


@dataclass
class Who:
    """The people whom an expression means."""

    everyone: bool = False
    keys: set[str] = field(default_factory=set)
    patterns: list[tuple[str, re.Pattern[str]]] = field(default_factory=list)
    networks: list[IPv4Network | IPv6Network] = field(default_factory=list)
    groups: list[Who] = field(default_factory=list)

    def fits(self, person: Person) -> bool:
        """Whether the expression means this person."""
        return self._names(person) or any(group._names(person) for group in self._all_groups())

    def _names(self, person: Person) -> bool:
        """Whether it means this person without its groups."""
        return (
            self.everyone
            or not self.keys.isdisjoint(person.keys)
            or any(
                pattern.fullmatch(name)
                for kind, pattern in self.patterns
                for name in person.names(kind)
            )
            or (bool(self.networks) and self._is_near(person))
        )

    def _all_groups(self) -> Iterator[Who]:
        """Its groups and those within them, each once however many others contain it."""
        todo, seen = list(self.groups), set[int]()
        while todo:
            group = todo.pop()
            if id(group) not in seen:
                seen.add(id(group))
                todo += group.groups
                yield group

    @cached_property
    def exact(self) -> frozenset[str]:
        """The names that are meant exactly as they are written, here without capital letters."""
        return frozenset(key.lower() for key in self.keys if key.startswith("="))

    def _is_near(self, person: Person) -> bool:
        try:
            address = ip_address(person.address)
        except ValueError:
            return False
        return any(address in network for network in self.networks)


def is_address(name: str) -> bool:
    """Whether a name is an address, a network, or an address with `*` for some of its numbers."""
    if "*" in name:
        return _SOME_ADDRESSES.fullmatch(name) is not None
    try:
        ip_network(name, strict=False)
    except ValueError:
        return False
    return True


def read_who(text: str, groups: Mapping[str, Who]) -> Who:
    """Read names with commas between them; raises ValueError with the fault."""
    who = Who()
    for item in (item.strip() for item in text.split(",")):
        if item:
            _add(who, item, groups)
    if who == Who():
        raise ValueError("nobody is named: write `everyone`, or a name")
    return who


def _add(who: Who, item: str, groups: Mapping[str, Who]) -> None:
    kind, _, name = item.partition(" ")
    name = name.strip()
    if item.lower() == EVERYONE:
        who.everyone = True
    elif kind == "group" and name:
        if name not in groups:
            raise UnknownGroup(name)
        who.groups.append(groups[name])
    elif kind == "without" and name in KINDS:
        who.keys.add(item)
    else:
        kind, name = (kind, name) if kind in KINDS and name else ("user", item)
        if len(name) > MAX_NAME:
            raise ValueError(f"`{name[:20]}...` is longer than any name, which has {MAX_NAME}")
        _add_name(who, kind, name)


def _add_name(who: Who, kind: str, name: str) -> None:
    if name.startswith("="):
        who.keys.add(f"={kind} {name[1:].strip()}")
        return
    name = name.lower()
    if kind == "address" and "*" not in name:
        try:
            network = ip_network(name, strict=False)
        except ValueError:
            raise ValueError(
                f"`{name}` is no address: write 10.1.2.3, 10.1.2.0/24 or 10.1.2.*"
            ) from None
        who.networks.append(network)
    elif "*" in name or "?" in name:
        who.patterns.append((kind, matcher([name])))
    else:
        who.keys.add(f"{kind} {name}")
        if kind == "host":
            who.keys.update(f"within {part}" for part in shorter_hosts(name))


def near(name: str, known: Mapping[str, object]) -> str:
    """A known name that is written alike, as the end of a sentence; empty if there is none.

    It takes a third of a second among thousands of names: ask for a few mistakes alone.
    """
    from difflib import get_close_matches

    if len(name) > MAX_NAME:
        return ""
    lower = {each.lower(): each for each in islice(known, _COMPARED)}
    found = get_close_matches(name.lower(), lower, 1, 0.6)
    return f": did you mean `{lower[found[0]]}`?" if found else ""
