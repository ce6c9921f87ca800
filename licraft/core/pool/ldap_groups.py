"""The members of the LDAP groups that the policy uses, as the replicated state stores them.

A group's members are one string with a name on each line. Servers encode, decode and copy their
state on the event loop, and one long string costs far less there than thousands of short ones.
"""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class LdapGroupStatus:
    """What a synchronization found out about a group, apart from its members."""

    problem: str = ""
    """Why the directory's answer was not applied in full, or "" if it was."""
    pending_removals: int = 0
    """How many users are still members although the directory no longer lists them."""
    unresolved: int = 0
    """How many of the group's entries could not be read, such as references to deleted users."""
    subgroups: str = ""
    """Digests of the nested groups that have members, separated by spaces."""


@dataclass(frozen=True, slots=True)
class LdapGroup:
    """One LDAP group. `members` has the sorted, lowercase user names, one on each line."""

    members: str = ""
    status: LdapGroupStatus = LdapGroupStatus()
    synced_s: int = 0
    """When the directory's answer was last applied in full, in seconds since 1970."""

    @property
    def names(self) -> list[str]:
        """The names of the members."""
        return self.members.split("\n") if self.members else []

    @property
    def size(self) -> int:
        """The number of members."""
        return self.members.count("\n") + 1 if self.members else 0


@dataclass(frozen=True, slots=True)
class LdapSync:
    """The result of reading the directory, apart from the staged changes."""

    batch: str = ""
    """The ID of the staged changes, or "" if no group's members have changed."""
    groups: tuple[str, ...] = ()
    statuses: tuple[LdapGroupStatus, ...] = ()
    """The new status of each of `groups`. The other groups keep theirs."""
    interval_s: int = 0


@dataclass(frozen=True, slots=True)
class LdapLogin:
    """What the servers share so that they send a wrong password only once."""

    reader: str = ""
    """The server whose turn it is to read the directory, or "" if none is reading."""
    rejections: tuple[tuple[str, str], ...] = ()
    """The short digest of each login that the directory has rejected, with the error."""


@dataclass(slots=True)
class LdapState:
    """The LDAP groups of the installed policy, and the progress of their synchronization."""

    groups: dict[str, LdapGroup] = field(default_factory=dict)
    """The groups by lowercase name."""
    revision: int = 0
    """The log index of the last synchronization, policy installation or restore."""
    synced_s: int = 0
    """When the directory last answered, in seconds since 1970."""
    interval_s: int = 0
    """The synchronization interval of the server that it answered."""
    error: str = ""
    """Why the last attempt to read the directory failed, or "" if it succeeded."""
    batch: str = ""
    """The ID of the batch of changes in `staged`."""
    staged: dict[str, str] = field(default_factory=dict)
    """The changes that are not in effect yet, by group: lines of the form `+ann` or `-bob`."""
