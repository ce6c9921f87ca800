"""Calculations that decide when a server borrows seats, how many, and from which peer.

Servers use these functions to decide which commands to propose. The rules in
`core.rules.seat_borrowing` apply those commands.
"""

import math
from collections.abc import Collection, Mapping

from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowReason, LendLevel


def exceeds_threshold(in_use: int, allocation: int, threshold: float) -> bool:
    """Return whether a server must borrow: more than `threshold` of its allocation is in use."""
    if allocation == 0:
        return in_use > 0
    return in_use / allocation > threshold


def min_allocation_within_threshold(in_use: int, threshold: float) -> int:
    """Return the fewest seats a server needs so that `in_use` does not trigger borrowing.

    A server borrows when more than the fraction `threshold` of its allocation is in use.
    """
    size = max(in_use, math.floor(in_use / threshold) - 1)
    while exceeds_threshold(in_use, size, threshold):
        size += 1
    return size


def max_in_use_within_threshold(allocation: int, threshold: float) -> int:
    """Return how many of a server's seats can be in use before it must borrow more.

    A server borrows when more than the fraction `threshold` of its allocation is in use.
    """
    maximum = min(allocation, math.ceil(allocation * threshold) + 1)
    while exceeds_threshold(maximum, allocation, threshold):
        maximum -= 1
    return maximum


def allocation_shortfall(in_use: int, allocation: int, threshold: float) -> int:
    """Return how many seats a server must borrow to get its utilization down to `threshold`."""
    return max(0, min_allocation_within_threshold(in_use, threshold) - allocation)


def spare_seats(in_use: int, allocation: int, threshold: float) -> int:
    """Return how many seats a server can lend without then having to borrow seats itself."""
    return max(0, allocation - min_allocation_within_threshold(in_use, threshold))


_RANK = {LendLevel.OFFERED: 0, LendLevel.SPARE: 1, LendLevel.UNUSED: 2}


def next_lender(
    seats: FeatureSeats,
    borrow: PendingBorrow,
    leader: str,
    spare: Mapping[str, int],
    passed: Collection[tuple[str, LendLevel]] = (),
) -> tuple[str, LendLevel] | None:
    """Choose the next server to ask for seats, and return it with how much it should lend.

    Servers are asked in up to two rounds. The first round asks only for seats that a server can
    spare. If clients are waiting, a second round asks for all unused seats. In each round the
    leader is asked first, then the other servers, starting with the one that has the most `spare`
    seats.

    `passed` lists earlier requests, as (server, `LendLevel`), that the leader has given up on; they
    are not repeated. Return None if no server has more to lend.
    """
    if (
        borrow.server == leader
        and borrow.reason is BorrowReason.FAILOVER
        and not borrow.leader_gave
    ):
        # The leader lends nothing to itself, but its reply lets the borrow draw on the free pool
        # and on servers that are down.
        return leader, LendLevel.SPARE
    givers = sorted(
        (name for name in spare if name not in (leader, borrow.server)),
        key=lambda name: -spare[name],
    )
    if borrow.server != leader:
        givers.insert(0, leader)
    for level in (LendLevel.SPARE, LendLevel.UNUSED) if borrow.need else (LendLevel.SPARE,):
        for lender in givers:
            answered = borrow.answered.get(lender, LendLevel.OFFERED)
            if _RANK[answered] >= _RANK[level] or (lender, level) in passed:
                continue
            # The leader replies once even if it has no seats, because a failover borrow draws on
            # the free pool only after that reply.
            if seats.count_lendable_to(borrow, lender) or (
                lender == leader and not borrow.leader_gave
            ):
                return lender, level
    return None
