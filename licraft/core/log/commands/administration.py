"""Commands for settings, administrators, alerts, backups and audit records."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands.base import Command
from licraft.core.pool.alerts import AlertDetails, DeliveryReceipt
from licraft.core.pool.state import PoolState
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
    client_names: bool | None = field(default=None, metadata=added_in_version(9))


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
class AddAdministrator(Command):
    """Add a named administrator whose access token has the hash `sha256`."""

    SINCE: ClassVar[int] = 3

    name: str
    role: str
    sha256: str
    expires_s: int | None = field(default=None, metadata=added_in_version(9))
    subject: str = field(default="", metadata=added_in_version(9))


@dataclass(frozen=True, slots=True)
class RemoveAdministrator(Command):
    """Remove a named administrator, which revokes their access token."""

    SINCE: ClassVar[int] = 3

    name: str


@dataclass(frozen=True, slots=True)
class RecordRefusedTokens(Command):
    """Record in the audit log that a server refused `count` credentials, the last for `reason`."""

    SINCE: ClassVar[int] = 9

    at: str
    count: int
    reason: str


@dataclass(frozen=True, slots=True)
class RecordAlerts(Command):
    """Record changes to alerts, and the progress of the notifications about them.

    * `begun`: the key and text of each alert that was raised or escalated.
    * `details`: the structured data of those alerts.
    * `over`: the keys of the alerts that were resolved.
    * `time_s`: when the alerts were raised, escalated or resolved.
    * `told`: the notifications that all channels have finished, as (alert key, is resolved).
    * `receipts`: the progress of individual channels.

    See `core.pool.alerts`.
    """

    STORED_AS: ClassVar[str] = "NoteTrouble"
    SINCE: ClassVar[int] = 3
    BY: ClassVar[str] = "server"

    server: str
    begun: tuple[tuple[str, str], ...] = ()
    over: tuple[str, ...] = ()
    told: tuple[tuple[str, bool], ...] = ()
    details: tuple[AlertDetails, ...] = field(default=(), metadata=added_in_version(4))
    receipts: tuple[DeliveryReceipt, ...] = field(default=(), metadata=added_in_version(4))
    time_s: int = field(default=0, metadata=added_in_version(4))


@dataclass(frozen=True, slots=True)
class RecordBackup(Command):
    """Record that a complete backup of the pool has just been written."""

    SINCE: ClassVar[int] = 6


@dataclass(frozen=True, slots=True)
class RestorePool(Command):
    """Restore a lost pool from a backup (see `core.pool.backup`) that was taken at time `saved_s`.

    If the backup is too large for one command, `parts` is the number of `RestorePart` commands that
    follow.
    """

    SINCE: ClassVar[int] = 3

    saved: PoolState
    saved_s: int | None = field(default=None, metadata=added_in_version(4))
    parts: int | None = field(default=None, metadata=added_in_version(4))


@dataclass(frozen=True, slots=True)
class RestorePart(Command):
    """Add the next part of a backup to the restore that began at log index `index`.

    `left` is the number of parts that follow this one.
    """

    SINCE: ClassVar[int] = 4

    index: int
    left: int
    part: PoolState


@dataclass(frozen=True, slots=True)
class RecordRevocation(Command):
    """Record in the audit log that a checkout is revoked. `holder` describes its client.

    Nothing else in the replicated state changes. Once this command is committed, the server that
    has the checkout in its ledger is told to end it.
    """

    STORED_AS: ClassVar[str] = "RemoveAuthorization"

    id: str
    holder: str


@dataclass(frozen=True, slots=True)
class SignalServer(Command):
    """Record in the audit log that a server was told to reload, restart or stop (`to`).

    The command changes nothing else.
    """

    SINCE: ClassVar[int] = 3

    server: str
    to: str


@dataclass(frozen=True, slots=True)
class ReadNames(Command):
    """Record in the audit log that someone read past usage with names. Nothing else changes."""

    SINCE: ClassVar[int] = 9

    purpose: str


@dataclass(frozen=True, slots=True)
class ExpireAuditRecords(Command):
    """Drop the audit records up to number `through`, which are from before the day `before`."""

    SINCE: ClassVar[int] = 9
    BY: ClassVar[str] = "server"

    server: str
    through: int
    before: str
