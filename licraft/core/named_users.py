"""The lists of people who may use the features that are licensed to named users.

A license code with `named_users` gives its feature that many *places*. A user takes a place at the
first checkout, or when an administrator assigns it, and no seat is granted before that is
committed. A removed user's place stays taken until none of the user's seats can be in use anymore,
and until the vendor's waiting time is over. `core.rules.named_users` changes the lists.
"""

from __future__ import annotations

from dataclasses import dataclass, field

MAX_NAMED_USERS = 10_000
"""The most places that one feature can have."""
MAX_NAME_CHARS = 256
DEFAULT_REASSIGN_S = 86_400
"""How long after its first use a place can go to someone else, unless the license code says."""


@dataclass(frozen=True, slots=True)
class NamedUser:
    """One place on a list. Times are on the pool clock, and 0 stands for never."""

    assigned_s: int
    first_used_s: int = 0
    reassign_at_s: int = 0
    """The earliest time at which the vendor lets the place go to someone else."""
    free_at_s: int = 0
    """After a removal: when the place becomes free, unless the user still has offline or booked
    seats."""
    is_suspended: bool = False
    """Whether the license has shrunk, so that it has no room for this user."""
    by_administrator: bool = False
    """Whether an administrator assigned the place before the user's first checkout."""

    @property
    def is_removed(self) -> bool:
        """Whether an administrator has removed the user, whose place is not free yet."""
        return self.free_at_s > 0

    @property
    def is_active(self) -> bool:
        """Whether the user may check out seats."""
        return not (self.free_at_s or self.is_suspended)

    @property
    def status(self) -> str:
        """The word for the user's state in the audit log and the HTTP API."""
        return "removed" if self.is_removed else "suspended" if self.is_suspended else "active"


@dataclass(slots=True)
class NamedUserList:
    """The named users of one feature, in the order in which they got their places.

    `limit` is 0 while no valid code has named users. The list is kept anyway, so that installing
    another license for a moment does not empty it.
    """

    limit: int = 0
    reassign_s: int = 0
    users: dict[str, NamedUser] = field(default_factory=dict)
    """The places that are taken, by `user_key`."""

    @property
    def has_room(self) -> bool:
        """Whether a place is free."""
        return len(self.users) < self.limit


def add_named_users(lists: dict[str, NamedUserList], more: dict[str, NamedUserList]) -> None:
    """Add the users from one part of a backup to the lists from the earlier parts."""
    for feature, names in more.items():
        lists.setdefault(feature, NamedUserList()).users |= names.users


def user_key(user: str) -> str:
    """Return the name under which a user is listed: in lowercase, and without a domain."""
    name = user.strip().lower()
    return name.rpartition("\\")[2].partition("@")[0].strip() or name


def is_valid_user_key(key: str) -> bool:
    """Return whether `key` can be on a list."""
    return 0 < len(key) <= MAX_NAME_CHARS
