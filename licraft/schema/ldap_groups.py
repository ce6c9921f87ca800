"""Requests and responses that show and synchronize the policy's LDAP groups."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct


class LdapGroupView(Struct):
    """An LDAP group of the policy."""

    name: str
    """The group's name or DN as in the policy, in lowercase."""
    size: int
    """The number of members, including those of nested groups."""
    synced_at: str
    """When the directory's answer was last applied in full."""
    unresolved: int
    """The number of entries that have no readable user name."""
    pending_removals: int
    """The number of members whose removal is held back."""
    problem: str
    """Why the group is not up to date; empty if it is."""


class LdapGroupList(Struct):
    """Response of `GET /v1/policy/groups`."""

    groups: list[LdapGroupView]
    """The LDAP groups of the installed policy, sorted by name."""
    error: str
    """Why the directory could not be read last time; empty if it could."""


class LdapMemberList(Struct):
    """Response of `GET /v1/policy/groups/members`: the user names in each LDAP group."""

    members: dict[str, list[str]]
    """The lowercase user names, by group."""


class LdapSyncRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/policy/groups/sync`. `accept` lists the groups whose removals are intended."""

    accept: Annotated[list[str], Meta(max_length=1000)] = []
    """The groups whose removals are applied even if they look suspicious."""
    retry_password: bool = False
    """Whether to send a rejected password once more."""
