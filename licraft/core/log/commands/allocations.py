"""Commands that move unused seats between the servers and the free pool.

`BY` is the field that names the only server that may propose a command. `core.apply` enforces it,
and ignores such a command if that server has gone down or restarted since. `STORED_AS` is a renamed
command's name in the log, and `SINCE` is the first state version that has the command.
"""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands.base import Command
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class Borrow(Command):
    """Request more seats for a server, from the free pool or from peers.

    `need` is the number of seats that waiting clients need. `want` is the total requested, and at
    least `need`. It allows for recent growth, and for headroom under the borrowing threshold.

    `since` is the first waiting client's place in the pool-wide waiting order, where lower values
    are served first, or 0 if no client is waiting. If `hold` is true, the request stays open for
    the waiting clients even when no server has more to lend.
    """

    BY: ClassVar[str] = "server"

    id: str
    feature: str
    server: str
    want: int
    need: int
    reason: BorrowReason
    since: int
    hold: bool
    ignores_limits: bool = field(default=False, metadata=added_in_version(6))
    """Whether the seats are for former holders after an outage, wherever they had them."""


@dataclass(frozen=True, slots=True)
class Release(Command):
    """Transfer unused seats from `server` to a borrowing server or to the free pool.

    `server` has already stopped granting these `count` seats. For a loan, `to` is the borrowing
    server and `borrow` is the ID of its request. Both are empty if the seats go to the free pool. A
    count of 0 declines a request to lend (`RequestLoan`). `leader` is true for the leader's own
    reply in its search for lenders.

    `level` is the round of that search to which this replies: first `SPARE` seats, then all
    `UNUSED` ones. `OFFERED` ranks below both, and means that nobody asked for the seats.

    `due` is true if the seats are released because `server` or the pool has too many. Another
    server may have released seats first, so only the excess that remains when the command is
    applied is released. `idle` is true if `server` has more than half of the unused seats.

    Clients may be waiting at `server` too. `need` is the number of seats that they still need, and
    `since` is the first one's place in the pool-wide waiting order.
    """

    BY: ClassVar[str] = "server"

    feature: str
    server: str
    count: int
    to: str
    borrow: str
    level: LendLevel
    leader: bool
    due: bool = False
    need: int = 0
    since: int = 0
    idle: bool = field(default=False, metadata=added_in_version(7))


@dataclass(frozen=True, slots=True)
class RequestLoan(Command):
    """The leader's request that the server `giver` lend seats to a peer that needs them."""

    STORED_AS: ClassVar[str] = "Solicit"

    feature: str
    borrower: str
    borrow: str
    giver: str
    level: LendLevel


@dataclass(frozen=True, slots=True)
class EndBorrow(Command):
    """End a server's request to borrow seats before it has been completely filled.

    Either the leader found no more seats (`exhausted`), or the borrowing server canceled the
    request. Both propose this command, so it has no `BY`. That is safe because it moves no seats.
    """

    feature: str
    server: str
    borrow: str
    exhausted: bool


@dataclass(frozen=True, slots=True)
class SetBorrowing(Command):
    """Change a feature's borrowing limits at `server`, or pool-wide if `server` is empty.

    Fields of `limits` that are not None are set, and fields named in `defaults` are cleared.
    """

    feature: str
    server: str
    limits: BorrowingLimits
    defaults: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SetDistribution(Command):
    """Set the target number of seats for each server. An empty `target` leaves seats in place."""

    feature: str
    target: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class Redistribute(Command):
    """Move seats between servers so that each gets its target again.

    This is proposed after a stopped or drained server resumes granting seats.
    """

    SINCE: ClassVar[int] = 3


@dataclass(frozen=True, slots=True)
class AddAllocations(Command):
    """Return retired seats to service or, if `count` is negative, retire seats.

    `to` is the server that gains or loses the seats. If it is empty, returned seats go to the free
    pool, and retired seats may come from any server.
    """

    feature: str
    count: int
    to: str
