"""The demand that policy limits rule out, however many seats there are.

While the pool is full, a user's requests may all wait or be denied for lack of seats, although more
seats would have served only as many as the user's limit allows.
"""

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from licraft.reports.analysis.denied_demand import DeniedDemand
from licraft.reports.analysis.usage_tables import Checkouts, LimitIndex
from licraft.reports.log.columns import Integers


class DemandChanges(NamedTuple):
    """Changes of the seats in demand, as parallel arrays."""

    time: Integers
    seats: Integers


def cut_demand_to_limits(
    limits: LimitIndex, checkouts: Iterable[Checkouts], denied: DeniedDemand | None
) -> DemandChanges:
    """Return the changes that remove the waiting and denied demand above each limit.

    Seats in use always remain demand, even above a limit that has been lowered since their grant.
    """
    steps = [np.empty((4, 0), np.int64)]  # The limit, the time, and the held and wanted seats.

    def add(clients: Integers, start: Integers, end: Integers, seats: Integers, held: int) -> None:
        limit = limits.of_client[clients]
        rows = np.flatnonzero((limit > 0) & (start < end))
        for times, change in (start[rows], seats[rows]), (end[rows], -seats[rows]):
            steps.append(np.stack((limit[rows], times, change * held, change * (1 - held))))

    for batch in checkouts:
        add(batch.client, batch.start, batch.end, batch.seats, held=1)
        add(batch.client, batch.asked, batch.start, batch.seats * batch.is_request, held=0)
    if denied is not None:
        add(denied.client, denied.start, denied.end, denied.seats, held=0)
    table = np.concatenate(steps, axis=1)
    steps.clear()
    table = table[:, np.isin(table[0], table[0, table[3] > 0])]
    limit, time, held, wanted = table[:, np.lexsort((table[1], table[0]))]
    # Each limit's changes add up to 0, so one running sum serves all limits.
    room = np.maximum(0, limits.seats[limit] - np.cumsum(held))
    excess = np.maximum(0, np.cumsum(wanted) - room)
    is_last = (np.diff(time, append=-1) != 0) | (np.diff(limit, append=-1) != 0)
    changes = -np.diff(excess[is_last], prepend=0)
    return DemandChanges(time[is_last][changes != 0], changes[changes != 0])
