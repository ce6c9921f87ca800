"""The correction of peaks for *instant* checkouts, which begin and end in the same millisecond.

Reports count such a checkout for the whole millisecond, in which its seats may have gone on to
other checkouts. Only the checkouts that began earlier and ended later are known to overlap with it.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from licraft.reports.log.columns import Integers


class GroupHolds(NamedTuple):
    """The seats that groups held from `start` to `end`, as parallel arrays."""

    group: Integers
    start: Integers
    end: Integers
    seats: Integers
    is_instant: NDArray[np.bool_]


_NO_HOLDS = GroupHolds._make((*np.empty((4, 0), np.int64), np.empty(0, np.bool_)))


def join_holds(batches: Iterable[GroupHolds]) -> GroupHolds:
    """Concatenate one or more batches."""
    return GroupHolds._make(map(np.concatenate, zip(*batches, strict=True)))


def cancel_false_overlaps(batches: Sequence[GroupHolds], *, by_group: bool = False) -> GroupHolds:
    """Return the holds of negative seats that correct the peak of all groups, or of each one.

    What begins in one millisecond then counts as the largest instant checkout, or as the sum of the
    other checkouts if that is more.
    """
    if not any(some.is_instant.any() for some in batches):
        return _NO_HOLDS
    times = np.unique(np.concatenate([some.start[some.is_instant] for some in batches]))
    holds = join_holds(
        _select(some, times.take(np.searchsorted(times, some.start), mode="clip") == some.start)
        for some in batches
    )
    keys = np.searchsorted(times, holds.start) + holds.group * len(times) * by_group
    order = np.lexsort((-holds.seats * holds.is_instant, keys))
    holds = _select(holds, order)
    largest = np.flatnonzero(np.diff(keys[order], prepend=-1))
    lasting = np.add.reduceat(holds.seats * ~holds.is_instant, largest)
    holds.seats[largest] = np.minimum(holds.seats[largest], lasting)
    return _select(holds._replace(seats=-holds.seats), holds.is_instant)


def _select(holds: GroupHolds, rows: NDArray[np.bool_] | NDArray[np.intp]) -> GroupHolds:
    return GroupHolds._make(column[rows] for column in holds)
