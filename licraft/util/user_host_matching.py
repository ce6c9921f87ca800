"""Comparison of user names and host names across their different spellings.

Comparisons ignore case and Unicode form. The name `ann` matches `ACME\\ann` and `ann@acme.com`, but
`ACME\\ann` matches only itself. Host names such as `ws12` and `ws12.example.com` match if the
shorter name is a label prefix of the longer one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import Protocol
from unicodedata import normalize


class _UserOnHost(Protocol):
    @property
    def user(self) -> str: ...

    @property
    def host(self) -> str: ...


def fold_name(name: str) -> str:
    """Return a name in lowercase and Unicode NFC. macOS may report `ö` as two characters."""
    return normalize("NFC", name.lower())


def normalize_user(user: str) -> str:
    """Return a user name in lowercase and without its domain."""
    name = fold_name(user)
    return name.rpartition("\\")[2].partition("@")[0] or name


def matches_user(listed_name: str, user: str) -> bool:
    """Return whether the user name `listed_name` refers to `user`.

    `listed_name` may omit the domain: `ann` matches `ann@acme.com`.
    """
    return fold_name(listed_name) in (fold_name(user), normalize_user(user))


def is_same_user(user: str, other: str) -> bool:
    """Return whether two names, such as `ACME\\ann`, `ann@acme.com` or `ann`, are the same user."""
    domains = _user_domain(user), _user_domain(other)
    return normalize_user(user) == normalize_user(other) and (
        not all(domains) or is_same_host(*domains)
    )


def _user_domain(user: str) -> str:
    before, _, name = user.rpartition("\\")
    return before or name.partition("@")[2]


def is_same_host(listed_name: str, host: str) -> bool:
    """Return whether two host names refer to the same machine."""
    short, long = sorted((fold_name(listed_name), fold_name(host)), key=len)
    return short == long or short in host_prefixes(long)


def matches_user_and_host(user: str, host: str, client: _UserOnHost) -> bool:
    """Return whether a search for a user and a host selects a client. An empty name matches any."""
    return (not user or matches_user(user, client.user)) and (
        not host or is_same_host(host, client.host)
    )


def user_host_key(user: str, host: str) -> tuple[str, str]:
    """Return a lookup key that is the same however a user and host are spelled.

    For example, `ann` and `ann@acme.com` give the same key. Different users or hosts can share a
    key too, so a match must still be confirmed.
    """
    name = fold_name(host)
    return normalize_user(user), next(host_prefixes(name), name)


def host_prefixes(host: str) -> Iterator[str]:
    """Yield the short forms of a host name: `ws12` and `ws12.example` for `ws12.example.com`."""
    if host.count(".") == 3 and host.replace(".", "").isdigit():
        return  # An IP address has no short form.
    at = host.find(".")
    while at > 0:
        yield host[:at]
        at = host.find(".", at + 1)


def canonical_user_names(names: Collection[str]) -> dict[str, str]:
    """Map each user name to the shortest spelling of the same user in `names`."""
    shortest: dict[str, str] = {}
    for name in sorted(names, key=lambda name: (len(name), name.swapcase())):
        shortest.setdefault(normalize_user(name), name)
    return {name: shortest[normalize_user(name)] for name in names}


def canonical_spellings(names: Collection[str]) -> dict[str, str]:
    """Map names that differ only in capitalization to the same one of them."""
    spellings = {fold_name(name): name for name in sorted(names, reverse=True)}
    return {name: spellings[fold_name(name)] for name in names}


def canonical_host_names(names: Collection[str]) -> dict[str, str]:
    """Map each host name to the longest spelling of the same host in `names`.

    A short name that matches several hosts is ambiguous and maps to itself.
    """
    longest: dict[str, str] = {}
    longer = defaultdict[str, set[str]](set)
    for name in sorted(names, key=lambda name: (-len(name), name.swapcase())):
        host = fold_name(name)
        if host not in longest:
            longest[host] = longer[host].pop() if len(longer[host]) == 1 else name
            for short in host_prefixes(host):
                longer[short].add(longest[host])
    return {name: longest[fold_name(name)] for name in names}
