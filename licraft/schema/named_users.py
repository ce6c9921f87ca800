"""HTTP bodies that list, assign and remove the named users of a feature."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

HIDDEN_TIME = "hidden"
"""Replaces a time that the caller may not see. Null would mean that the place was never used."""


class NamedUserCounts(Struct):
    """The places of a feature that is licensed to named users.

    `assigned` includes removed users whose places are not free yet. It can exceed `limit` if the
    license has shrunk.
    """

    limit: int
    """The licensed places. A user may need several if the license codes differ."""
    assigned: int
    """The places that are taken, including those of removed users until they are free."""


class NamedUserView(Struct):
    """One named user of a feature. Times are on the pool clock."""

    user: str
    """The user's name, in lowercase and without a domain."""
    status: str
    """One of active, suspended (the license has shrunk) or removed."""
    assigned_by: str
    """Either first_use or administrator."""
    assigned_at: str
    """When the user got the place."""
    first_used_at: str | None
    """The time of the user's first checkout, or null."""
    reassignable_at: str | None
    """When the vendor's waiting time ends; null if never used."""
    free_at: str | None
    """When a removed user's place becomes free, otherwise null."""
    in_use: int | None
    """The user's seats, including offline ones; null if unknown."""
    places: list[str] | UnsetType = UNSET
    """Each place's version and options; omitted if all places are alike."""


class NamedUsersView(Struct):
    """Response of `GET /v1/features/F/named-users`: the users in the order of their assignment.

    `limit` is 0 if no valid license code has named users. The list is then not enforced.
    """

    feature: str
    """The feature's name."""
    limit: int
    """The licensed places. A user may need several if the license codes differ."""
    assigned: int
    """The places that are taken, including those of removed users until they are free."""
    reassign_after: int
    """Seconds from a user's first use until reassignment."""
    users: list[NamedUserView]
    """The named users, in the order of their assignment."""
    index: int
    """The Raft log index of this state."""


class NamedUserRequest(Struct, forbid_unknown_fields=True):
    """A request to assign or remove a named user."""

    user: Annotated[str, Meta(max_length=256)]
    """The user's login name; case and domain are ignored."""


class NamedUserChange(Struct):
    """The result of assigning or removing a named user.

    After a removal, `free_at` is null if the place is free already.
    """

    feature: str
    """The feature's name."""
    user: str
    """The user's name, in lowercase and without a domain."""
    status: str
    """One of active, suspended (the license has shrunk) or removed."""
    free_at: str | None
    """When a removed user's place becomes free, otherwise null."""
    limit: int
    """The licensed places. A user may need several if the license codes differ."""
    assigned: int
    """The places that are taken, including those of removed users until they are free."""
    index: int
    """The Raft log index of the change."""
    message: str | UnsetType = UNSET
    """What a removal did, in words that may change."""


class UserListText(Struct, forbid_unknown_fields=True):
    """User names as they were typed, or copied from a file or a spreadsheet."""

    text: str
    """Names with commas, semicolons or line breaks, or a table with headings."""


class UserList(Struct):
    """The user names that were found in a text."""

    users: list[str]
    """The login names, in their order in the text."""
