"""Commands that coordinate the wait queues of the servers."""

from dataclasses import dataclass
from typing import ClassVar

from licraft.core.log.commands.base import Command
from licraft.core.seats.wait_queue import QuotaWaiters


@dataclass(frozen=True, slots=True)
class ServeFirst(Command):
    """Move a waiting client to the front of the queue for seats.

    `who` describes the client in the audit log.
    """

    SINCE: ClassVar[int] = 2

    id: str
    who: str


@dataclass(frozen=True, slots=True)
class PublishWaiters(Command):
    """Record which requests are waiting at a server because a quota is exhausted.

    A quota is a pool-wide seat limit or reservation. The requests are listed per quota, and an
    empty value means that no request is waiting for that quota.
    """

    STORED_AS: ClassVar[str] = "NoteWaiters"
    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    quotas: tuple[tuple[str, QuotaWaiters], ...]


@dataclass(frozen=True, slots=True)
class OfferSeats(Command):
    """Advertise or withdraw seats at a server that other checkouts can reuse.

    A seat is reusable if several checkouts may share it, or if it is reserved for its last holder
    after a checkin (lingering). Each advertisement names a *group*: the clients that may reuse the
    seat.

    Two servers must not both grant a group's first seat. If `seen` is set, the command is therefore
    refused when another server has advertised one of its groups after log index `seen`.
    """

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    offered: tuple[str, ...]
    withdrawn: tuple[str, ...] = ()
    seen: int | None = None
