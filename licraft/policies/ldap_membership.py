"""Lookup of the LDAP groups that a client's user belongs to."""

from collections.abc import Mapping
from dataclasses import replace

from licraft.policies.subjects import PolicyClient


class LdapMembership:
    """The members of LDAP groups.

    They are kept apart from the parsed policy, so that a change of members needs no parsing.
    """

    def __init__(self) -> None:
        self._texts: Mapping[str, str] = {}
        self._members: dict[str, frozenset[str]] = {}

    def update(self, members: Mapping[str, str]) -> bool:
        """Set each group's lowercase user names, one on each line. Return whether any changed."""
        if members == self._texts:
            return False
        self._members = {
            group: self._members[group]
            if self._texts.get(group) == text
            else frozenset(text.split("\n"))
            for group, text in members.items()
        }
        self._texts = members
        return True

    def add_groups(self, client: PolicyClient) -> PolicyClient:
        """Return the client with its `ldap_groups` filled in."""
        if not self._members:
            return client
        names = tuple(client.name_variants("user"))
        groups = (group for group, users in self._members.items() if not users.isdisjoint(names))
        return replace(client, ldap_groups=tuple(groups))
