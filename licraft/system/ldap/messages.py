"""The query for LDAP groups and its result, which are sent to the worker process and to peers."""

from typing import Protocol

from msgspec import Struct

MAX_MEMBERS = 200_000
"""The most members of all groups together. A user counts once for each group."""
MAX_MEMBER_BYTES = 3 * 1024 * 1024
"""The most bytes in the names of those members, so that any group fits in one log entry."""
MAX_SUBGROUPS = 10_000
READ_TIMEOUT_S = 120.0
"""The time limit for reading all groups, including failover."""


class LimitExceeded(Exception):
    """The groups are too large to be replicated."""


def check_limits(members: int, member_bytes: int, subgroups: int) -> None:
    """Raise LimitExceeded if one of the totals of all groups is too large."""
    for found, limit, what in (
        (members, MAX_MEMBERS, "members"),
        (member_bytes, MAX_MEMBER_BYTES, "bytes of user names"),
        (subgroups, MAX_SUBGROUPS, "nested groups"),
    ):
        if found > limit:
            raise LimitExceeded(
                f"the groups have more than {limit:,} {what} in total: use fewer or smaller groups"
            )


class GroupQuery(Struct):
    """The groups to read: their names, each with the `subgroups` of its last reading."""

    groups: dict[str, str]


class GroupReading(Struct):
    """One group as the directory returned it. `core.pool.ldap_groups` describes the fields.

    If `error` is set, the other fields mean nothing. `lost_subgroup` is the DN of a nested group
    that used to have members, and is now empty or unreadable.
    """

    members: str = ""
    unresolved: int = 0
    subgroups: str = ""
    lost_subgroup: str = ""
    error: str = ""


class DirectoryReading(Struct):
    """The complete answer to a `GroupQuery`, or the `error` that prevented it."""

    groups: dict[str, GroupReading] = {}
    error: str = ""
    interval_s: int = 0
    """The synchronization interval of the server that read the directory."""
    is_password_rejected: bool = False
    """Whether the `error` is a failed login that the directory may count toward a lockout."""


class Directory(Protocol):
    """A source of group members."""

    @property
    def interval_s(self) -> float:
        """The time between two synchronizations."""

    async def digest_login(self, key: str) -> str:
        """Return a digest of the account and its current password, or "" if there is none."""

    async def read_groups(self, query: GroupQuery) -> DirectoryReading:
        """Read groups within `READ_TIMEOUT_S`. A failure is reported in the result."""
