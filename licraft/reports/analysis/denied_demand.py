"""Estimation of the demand for seats that denied requests represent.

A request that was denied for lack of seats counts as demand, as if it had been granted. The demand
lasts for the median checkout duration, or until the same requester is granted seats. Further
denials of that requester within this time are retries, and add nothing.

A *streak* is the consecutive denials of one requester (a user on a host), up to their next grant.
Each product of a counted feature has its own streaks and its own median.
"""

from collections import defaultdict
from itertools import count
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from licraft.reports.analysis.usage_tables import Denials, UsageTables
from licraft.reports.log.columns import Integers
from licraft.reports.log.summarizer import Requester
from licraft.util.user_host_matching import user_host_key

_UNKNOWN = -1
"""The number of a requester without any name or pseudonym."""
_ROW_BITS = 32


class DeniedDemand(NamedTuple):
    """The intervals during which denied requests wanted seats, as parallel arrays."""

    start: Integers
    end: Integers
    seats: Integers
    client: Integers


class DeniedDemandEstimator:
    """Converts denials into demand. Create it when `tables` is complete."""

    def __init__(self, usage_tables: UsageTables) -> None:
        self._usage_tables = usage_tables
        numbers = defaultdict[tuple[str, ...], int](count().__next__)
        keys = map(_requester_key, usage_tables.list_requesters())
        self._requesters = np.fromiter((numbers[k] if k else _UNKNOWN for k in keys), np.int64)
        """For each client, a number that is the same however its user and host are spelled."""

    def estimate(self, feature: str, denials: Denials, usual_ms: Integers) -> DeniedDemand:
        """Return the demand of a feature's denials, of which at least one is for lack of seats.

        `usual_ms` has the median checkout duration for each denial.
        """
        rows = np.flatnonzero(denials.reason == self._usage_tables.reasons["no_seats"])
        streak, until = self._find_streaks(feature, Denials(*(column[rows] for column in denials)))
        order = np.lexsort((denials.asked[rows], streak))
        streak = streak[order]
        until = until[order]
        rows = rows[order]
        is_first = np.concatenate(([True], streak[1:] != streak[:-1]))
        maximum = np.maximum.reduceat(denials.seats[rows], np.flatnonzero(is_first))
        seats = maximum[np.cumsum(is_first) - 1]
        asked = denials.asked[rows]
        usual_ms = usual_ms[rows]
        end = np.maximum(asked + 1, np.minimum(asked + usual_ms, until))
        counted = _exclude_retries(asked, is_first, usual_ms)
        return DeniedDemand(
            asked[counted], end[counted], seats[counted], denials.client[rows[counted]]
        )

    def _find_streaks(self, feature: str, denials: Denials) -> tuple[Integers, Integers]:
        """Return a number for the streak of each denial, and the time at which the streak ends."""
        clients = denials.client
        next_grants = denials.next_grant
        requesters = self._requesters[clients]
        until = np.full(len(clients), self._usage_tables.length_ms, np.int64)
        granted, times = self._usage_tables.read_grants(feature)
        if denials.is_late.any():
            by_time = np.searchsorted(np.maximum.accumulate(times), denials.asked, "right")
            next_grants = np.where(denials.is_late, np.minimum(next_grants, by_time), next_grants)
        # In this order, a denial is followed by the next grant to its requester, if there is one.
        grants = self._requesters[granted] << _ROW_BITS | np.arange(len(granted))
        grants = np.append(grants, np.iinfo(np.int64).max)
        grants.sort()
        following = grants[np.searchsorted(grants, requesters << _ROW_BITS | next_grants)]
        is_ended = (following >> _ROW_BITS == requesters) & (requesters != _UNKNOWN)
        ended_at = times[following[is_ended] & (1 << _ROW_BITS) - 1]
        until[is_ended] = np.minimum(until[is_ended], ended_at)
        streak = np.where(is_ended, following, (requesters + 1 << _ROW_BITS) - 1)
        return np.where(requesters == _UNKNOWN, -1 - np.arange(len(clients)), streak), until


def _exclude_retries(
    request_times: Integers, is_first: NDArray[np.bool_], usual_ms: Integers
) -> Integers:
    """Return the rows of the denials that come `usual_ms` or more after the last counted denial.

    The rows are sorted by streak and time, and `is_first` marks the first row of each streak.
    """
    is_counted = is_first | (np.diff(request_times, prepend=0) >= usual_ms)
    # The other rows are in bursts of retries. Only a burst that lasts long enough needs a loop.
    burst_rows = np.flatnonzero(is_counted)[np.cumsum(is_counted) - 1]
    rows = np.flatnonzero(request_times - request_times[burst_rows] >= usual_ms)
    current = -1
    free = 0
    columns = rows, burst_rows[rows], request_times[rows], usual_ms[rows]
    for row, burst, time, usual in zip(*(column.tolist() for column in columns), strict=True):
        if burst != current or time >= free:
            is_counted[row] = True
            current = burst
            free = time + usual
    return np.flatnonzero(is_counted)


def _requester_key(requester: Requester) -> tuple[str, ...] | None:
    if requester.asker:
        return "", requester.asker, requester.product, requester.site
    if not (requester.user or requester.host):
        return None
    return *user_host_key(requester.user, requester.host), requester.product, requester.site
