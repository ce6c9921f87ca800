"""Value types that the borrowing commands and the allocation table both use."""

from dataclasses import dataclass
from enum import StrEnum


class BorrowReason(StrEnum):
    """Why a server borrows seats: for an ordinary checkout, or after a client's failover.

    The reason determines the order in which the free pool and the other servers are asked for
    seats.
    """

    REQUEST = "request"
    """A checkout needs more seats than the server has, or pushed it over its threshold."""
    FAILOVER = "failover"
    """A client lost its seats when its server failed, and requests new ones from this server."""


class BorrowSource(StrEnum):
    """Where the seats come from that a server borrows.

    The members are listed in the order in which they are tried after a failover.
    """

    LEADER = "leader"
    FREE = "free"
    DOWN = "down"
    OTHERS = "others"


class LendLevel(StrEnum):
    """How many of its seats a server lends to a peer that needs more."""

    OFFERED = "offered"
    """As many as the server chooses: it offers them without being asked."""
    SPARE = "spare"
    """As many as it can lend without exceeding its own borrowing threshold."""
    UNUSED = "unused"
    """All of its unused seats."""


@dataclass(frozen=True, slots=True)
class BorrowingLimits:
    """Borrowing limits for a feature, pool-wide or at one server. None means no limit.

    Borrowing never lowers an allocation below `floor` or raises it above `cap`. If `enabled` is
    false, the server neither borrows nor lends.
    """

    enabled: bool | None = None
    threshold: float | None = None
    floor: int | None = None
    cap: int | None = None
