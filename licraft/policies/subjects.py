"""Matching of clients against the subject expression of a policy rule.

A subject expression lists whom a rule covers, such as `ann, host ws12, group design`.

User and host names are normalized before they are compared, except that a name prefixed with `=`
must match exactly. Both the expression and the client are converted to sets of keys, and they match
if the sets intersect. A group with a thousand members is therefore as fast to check as a single
name.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from itertools import islice

from licraft.policies.wildcards import compile_wildcards
from licraft.util.text_input import normalize_nfc
from licraft.util.user_host_matching import fold_name, host_prefixes, normalize_user

SUBJECT_TYPES = ("user", "host", "address", "project", "app", "display")
EVERYONE = "everyone"
MAX_NAME = 128
MAX_SPELLING_HINTS = 3
"""The maximum number of misspelled names per policy for which a correction is suggested."""
_MAX_NAMES_COMPARED = 5_000
_WILDCARD_ADDRESS = re.compile(r"(\d+|\*)(\.(\d+|\*)){3}")


class UnknownGroupError(ValueError):
    """An error for a subject expression that refers to an undefined group."""

    def __init__(self, name: str) -> None:
        super().__init__(f"there is no group `{name}`")
        self.name = name


@dataclass(frozen=True)
class PolicyClient:
    """The attributes of a client that policy rules can match.

    These are the names that the application reports, such as user and host, and the IP address.
    """

    user: str = ""
    host: str = ""
    address: str = ""
    project: str = ""
    app: str = ""
    display: str = ""
    ldap_groups: tuple[str, ...] = ()
    """The LDAP groups of the user (see `ldap_membership`)."""

    @cached_property
    def keys(self) -> frozenset[str]:
        """The strings, such as `user ann`, by which a policy rule can name this client.

        Wildcards and networks are matched separately.
        """
        return frozenset(self._generate_lookup_keys())

    def name_variants(self, kind: str) -> Iterator[str]:
        """Yield the lowercase spellings of one of the client's attributes.

        For example, a `user` name is yielded both with and without its domain.
        """
        name = fold_name(getattr(self, kind))
        if name:
            yield name
        if kind == "user" and (short := normalize_user(name)) != name:
            yield short

    def _generate_lookup_keys(self) -> Iterator[str]:
        for kind in SUBJECT_TYPES:
            if not (name := getattr(self, kind)):
                yield f"without {kind}"
                continue
            yield f"={kind} {normalize_nfc(name)}"
            for called in self.name_variants(kind):
                yield f"{kind} {called}"
        host = fold_name(self.host)
        for part in host_prefixes(host):
            yield f"host {part}"
        yield f"within {host}"
        yield from map(ldap_group_key, self.ldap_groups)


def ldap_group_key(name: str) -> str:
    """Return the lookup key that the members of an LDAP group have."""
    return f"ldap {name}"


@dataclass
class SubjectSet:
    """A parsed subject expression: the set of users, hosts and other clients that a rule covers."""

    everyone: bool = False
    keys: set[str] = field(default_factory=set)
    patterns: list[tuple[str, re.Pattern[str]]] = field(default_factory=list)
    networks: list[IPv4Network | IPv6Network] = field(default_factory=list)
    groups: list[SubjectSet] = field(default_factory=list)

    def matches(self, client: PolicyClient) -> bool:
        """Return whether a client is among these users and hosts, directly or through a group."""
        return self._matches_directly(client) or any(
            group._matches_directly(client) for group in self._iter_nested_groups()
        )

    def _matches_directly(self, client: PolicyClient) -> bool:
        """Return whether a client is among these users and hosts, without looking into groups."""
        return (
            self.everyone
            # Most rules have no `except`, and a client's keys are costly to compute.
            or (bool(self.keys) and not self.keys.isdisjoint(client.keys))
            or any(
                pattern.fullmatch(name)
                for kind, pattern in self.patterns
                for name in client.name_variants(kind)
            )
            or (bool(self.networks) and self._is_in_networks(client))
        )

    def _iter_nested_groups(self) -> Iterator[SubjectSet]:
        """Yield this set's groups and their nested groups, each only once."""
        todo = list(self.groups)
        seen = set[int]()
        while todo:
            group = todo.pop()
            if id(group) not in seen:
                seen.add(id(group))
                todo += group.groups
                yield group

    @cached_property
    def kinds(self) -> frozenset[str]:
        """The kinds of names, such as `user`, `ldap` or `without app`, in this set or a group."""
        return frozenset[str]().union(
            *(each._own_kinds for each in (self, *self._iter_nested_groups()))
        )

    @cached_property
    def _own_kinds(self) -> frozenset[str]:
        keys = (key.removeprefix("without ").removeprefix("=") for key in self.keys)
        kinds = {key.partition(" ")[0] for key in keys} | {kind for kind, _ in self.patterns}
        kinds.update(key for key in self.keys if key.startswith("without "))
        return frozenset(kinds | {"address"} if self.networks else kinds)

    @cached_property
    def exact_keys_lowercased(self) -> frozenset[str]:
        """The lookup keys of the names that must match exactly (written `=name`), in lowercase."""
        return frozenset(fold_name(key) for key in self.keys if key.startswith("="))

    def _is_in_networks(self, client: PolicyClient) -> bool:
        try:
            address = ip_address(client.address)
        except ValueError:
            return False
        return any(address in network for network in self.networks)


class GroupIndex:
    """Finds the groups of a client, without testing those that only list names."""

    def __init__(self, groups: Mapping[str, SubjectSet]) -> None:
        self.names = list(groups)
        self._by_key: dict[str, list[int]] = {}
        self._unindexed: dict[int, SubjectSet] = {}
        for position, group in enumerate(groups.values()):
            if group.everyone or group.patterns or group.networks or group.groups:
                self._unindexed[position] = group
                continue
            for key in group.keys:
                self._by_key.setdefault(key, []).append(position)

    def find_groups(self, client: PolicyClient) -> list[str]:
        """Return the names of the groups that a client is in, in the order of their definitions."""
        found = {position for key in client.keys for position in self._by_key.get(key, ())}
        found.update(n for n, group in self._unindexed.items() if group.matches(client))
        return [self.names[position] for position in sorted(found)]


def is_address(name: str) -> bool:
    """Return whether a name is an IP address, a network, or a wildcard address such as 10.1.2.*."""
    if "*" in name:
        return _WILDCARD_ADDRESS.fullmatch(name) is not None
    try:
        ip_network(name, strict=False)
    except ValueError:
        return False
    return True


def parse_subjects(text: str, groups: Mapping[str, SubjectSet]) -> SubjectSet:
    """Parse the list of clients that a rule covers, such as `ann, host ws12, group design`.

    Raise ValueError with the reason if invalid.
    """
    subjects = SubjectSet()
    for item in (item.strip() for item in text.split(",")):
        if item:
            _add_subject(subjects, item, groups)
    if subjects == SubjectSet():
        raise ValueError("nobody is named: write `everyone`, or a name")
    return subjects


def _add_subject(subjects: SubjectSet, item: str, groups: Mapping[str, SubjectSet]) -> None:
    kind, _, name = item.partition(" ")
    name = name.strip()
    if item.lower() == EVERYONE:
        subjects.everyone = True
    elif kind == "group" and name:
        if name not in groups:
            raise UnknownGroupError(name)
        subjects.groups.append(groups[name])
    elif kind == "without" and name in SUBJECT_TYPES:
        subjects.keys.add(item)
    else:
        kind, name = (kind, name) if kind in SUBJECT_TYPES and name else ("user", item)
        if len(name) > MAX_NAME:
            raise ValueError(
                f"`{name[:20]}...` is too long: a name has at most {MAX_NAME} characters"
            )
        _add_name_to_subject_set(subjects, kind, name)


def _add_name_to_subject_set(subjects: SubjectSet, kind: str, name: str) -> None:
    if name.startswith("="):
        subjects.keys.add(f"={kind} {normalize_nfc(name[1:].strip())}")
        return
    name = fold_name(name)
    if kind == "address" and "*" not in name:
        try:
            network = ip_network(name, strict=False)
        except ValueError:
            raise ValueError(
                f"`{name}` is not an address: write 10.1.2.3, 10.1.2.0/24 or 10.1.2.*"
            ) from None
        subjects.networks.append(network)
    elif "*" in name or "?" in name:
        subjects.patterns.append((kind, compile_wildcards([name])))
    else:
        subjects.keys.add(f"{kind} {name}")
        if kind == "host":
            subjects.keys.update(f"within {part}" for part in host_prefixes(name))


def suggest_similar_name(name: str, known_names: Mapping[str, object]) -> str:
    """Return a "did you mean" suffix with the closest of `known_names`, or "" if none is close.

    With thousands of names this takes a third of a second, so call it for only a few errors.
    """
    from difflib import get_close_matches

    if len(name) > MAX_NAME:
        return ""
    lower = {each.lower(): each for each in islice(known_names, _MAX_NAMES_COMPARED)}
    found = get_close_matches(name.lower(), lower, 1, 0.6)
    return f": did you mean `{lower[found[0]]}`?" if found else ""
