"""Compares the names of users and of machines, however they are spelled.

Capital letters do not count. `ann` is also `ACME\\ann` and `ann@acme.com`, while `ACME\\ann` is
nobody else. Of two names of a machine, `ws12` and `ws12.example.com`, only the common labels count.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator


def bare(user: str) -> str:
    """A user's name without capital letters and domain."""
    name = user.lower()
    return name.rpartition("\\")[2].partition("@")[0] or name


def is_user(named: str, user: str) -> bool:
    """Whether somebody who names a user means this one."""
    return named.lower() in (user.lower(), bare(user))


def same_user(user: str, other: str) -> bool:
    """Whether two programs say the same user: `ACME\\ann`, `ann@acme.com` or `ann`."""
    domains = _domain(user), _domain(other)
    return bare(user) == bare(other) and (not all(domains) or is_machine(*domains))


def _domain(user: str) -> str:
    before, _, name = user.rpartition("\\")
    return before or name.partition("@")[2]


def is_machine(named: str, host: str) -> bool:
    """Whether two names are of one machine."""
    short, long = sorted((named.lower(), host.lower()), key=len)
    return short == long or short in shorter_hosts(long)


def common_part(user: str, host: str) -> tuple[str, str]:
    """The part that all names of a user, and of a machine, share; others may have it, too."""
    name = host.lower()
    return bare(user), next(shorter_hosts(name), name)


def shorter_hosts(host: str) -> Iterator[str]:
    """The shorter names of a machine: `ws12` and `ws12.example` of `ws12.example.com`."""
    if host.count(".") == 3 and host.replace(".", "").isdigit():
        return  # An address has no shorter name.
    at = host.find(".")
    while at > 0:
        yield host[:at]
        at = host.find(".", at + 1)


def one_user(names: Collection[str]) -> dict[str, str]:
    """For each name one that its user has: the shortest of them."""
    shortest: dict[str, str] = {}
    for name in sorted(names, key=lambda name: (len(name), name.swapcase())):
        shortest.setdefault(bare(name), name)
    return {name: shortest[bare(name)] for name in names}


def one_machine(names: Collection[str]) -> dict[str, str]:
    """For each name one that its machine has: the longest of them.

    A short name that several machines have stands for itself: it could be any of them.
    """
    longest: dict[str, str] = {}
    longer = defaultdict[str, set[str]](set)
    for name in sorted(names, key=lambda name: (-len(name), name.swapcase())):
        host = name.lower()
        if host not in longest:
            longest[host] = longer[host].pop() if len(longer[host]) == 1 else name
            for short in shorter_hosts(host):
                longer[short].add(longest[host])
    return {name: longest[name.lower()] for name in names}
