"""When a server borrows, how many seats it wants, and which server the leader asks next.

Servers decide by this which commands they propose. The rules in `rules/borrows.py` apply that.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping

from licraft.core.commands import Level, Reason
from licraft.core.table import FeatureSeats, PendingBorrow


def insufficient(in_use: int, allocation: int, threshold: float) -> bool:
    """Whether a server has to borrow: more than `threshold` of its allocation is in use."""
    if allocation == 0:
        return in_use > 0
    return in_use / allocation > threshold


def sufficient_allocation(in_use: int, threshold: float) -> int:
    """The smallest allocation of which `in_use` seats are no more than `threshold`."""
    size = max(in_use, math.floor(in_use / threshold) - 1)
    while insufficient(in_use, size, threshold):
        size += 1
    return size


def most_in_use(allocation: int, threshold: float) -> int:
    """The most seats in use for which an allocation is sufficient."""
    most = min(allocation, math.ceil(allocation * threshold) + 1)
    while insufficient(most, allocation, threshold):
        most -= 1
    return most


def shortage(in_use: int, allocation: int, threshold: float) -> int:
    """The seats that an allocation lacks to be sufficient; 0 if it is."""
    return max(0, sufficient_allocation(in_use, threshold) - allocation)


def spare_seats(in_use: int, allocation: int, threshold: float) -> int:
    """The seats that a server can give away without becoming insufficient."""
    return max(0, allocation - sufficient_allocation(in_use, threshold))


_RANK = {Level.OFFERED: 0, Level.SPARE: 1, Level.UNUSED: 2}


def next_giver(
    seats: FeatureSeats,
    borrow: PendingBorrow,
    leader: str,
    spare: Mapping[str, int],
    passed: Collection[tuple[str, Level]] = (),
) -> tuple[str, Level] | None:
    """The server that gives next to a borrow that still lacks seats, and at which level.

    First all servers give the seats that they can spare: the leader, then the others, in the order
    of their reported `spare` seats, the most first. Then, only for requests that wait, they give
    all that is unused. None says that no server has more to give. `passed` has the servers and
    levels that the leader does not wait for any longer.
    """
    if borrow.server == leader and borrow.reason is Reason.FAILOVER and not borrow.leader_gave:
        # It gives itself nothing. That opens the free pool and the servers that are down to it.
        return leader, Level.SPARE
    givers = sorted(
        (name for name in spare if name not in (leader, borrow.server)),
        key=lambda name: -spare[name],
    )
    if borrow.server != leader:
        givers.insert(0, leader)
    for level in (Level.SPARE, Level.UNUSED) if borrow.need else (Level.SPARE,):
        for giver in givers:
            answered = borrow.answered.get(giver, Level.OFFERED)
            if _RANK[answered] >= _RANK[level] or (giver, level) in passed:
                continue
            # The leader answers once even without seats: only then a fail-over gets free ones.
            if seats.lendable(giver) or (giver == leader and not borrow.leader_gave):
                return giver, level
    return None
