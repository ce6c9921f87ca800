"""The Raft log commands that change pool-wide settings. The rules of `commands` apply."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands import Command
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class SetPool(Command):
    """Change pool-wide settings.

    A field that is None leaves its setting unchanged. An empty string in `contacts` removes that
    contact.
    """

    SINCE: ClassVar[int] = 3

    ttl_s: float | None = None
    shown_as: str | None = None
    contacts: tuple[tuple[str, str], ...] = ()
    public: bool | None = None
    public_names: bool | None = None
    muted: tuple[str, ...] | None = None
    mail_to: tuple[str, ...] | None = None
    grace_s: float | None = field(default=None, metadata=added_in_version(6))
    backup_interval_s: float | None = field(default=None, metadata=added_in_version(6))


@dataclass(frozen=True, slots=True)
class ForgetTtl(Command):
    """Finish shortening the checkout TTL, once no client relies on the old, longer value.

    `index` is the log index at which the TTL was changed.
    """

    SINCE: ClassVar[int] = 3

    index: int


@dataclass(frozen=True, slots=True)
class SetOldCa(Command):
    """Record the expiration date of a replaced CA certificate that clients may still use.

    An empty string clears the date.
    """

    SINCE: ClassVar[int] = 4

    expires: str


@dataclass(frozen=True, slots=True)
class SetLeaderPriority(Command):
    """Move `servers` to the front of the leader priority list. The others keep their order.

    This replaces any `PreferLeader`, and moves no seats.
    """

    SINCE: ClassVar[int] = 6

    servers: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RecordBackup(Command):
    """Record that a complete backup of the pool has just been written."""

    SINCE: ClassVar[int] = 6
