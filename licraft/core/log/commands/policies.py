"""Commands that change the policy and its LDAP groups."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands.base import Command
from licraft.core.pool.ldap_groups import LdapLogin, LdapSync
from licraft.core.pool.policy import PolicyFile
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class InstallPolicy(Command):
    """Install a policy file: the site's rules for the use of features.

    `counts` is true if the policy has limits or reservations, which require quota counters (see
    `core.seats.quota`).
    """

    SINCE: ClassVar[int] = 2

    policy: PolicyFile
    counts: bool = False
    ldap: LdapSync | None = field(default=None, metadata=added_in_version(4))
    """If the policy has LDAP groups: the first reading of those that the pool does not have."""


@dataclass(frozen=True, slots=True)
class StageLdapChanges(Command):
    """Add part of a batch of changes to LDAP groups, as (group, lines such as `+ann` or `-bob`)."""

    SINCE: ClassVar[int] = 4

    batch: str
    is_first: bool
    changes: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class SyncLdapGroups(Command):
    """Put a reading of all LDAP groups into effect, if they are still at `revision`.

    `accepted` lists, for the audit log, the groups whose removals an administrator has accepted.
    """

    SINCE: ClassVar[int] = 4

    revision: int
    sync: LdapSync
    accepted: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class FailLdapSync(Command):
    """Record why the LDAP groups could not be read, if they are still at `revision`."""

    SINCE: ClassVar[int] = 4

    revision: int
    error: str


@dataclass(frozen=True, slots=True)
class SetLdapLogin(Command):
    """Replace the record of the pool's logins to the directory, if it is still `expected`."""

    SINCE: ClassVar[int] = 5

    expected: LdapLogin
    login: LdapLogin
