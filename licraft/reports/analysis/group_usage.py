"""The usage of each feature by user, host, group, project, version or site."""

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import repeat

import numpy as np
from msgspec import UNSET

from licraft.reports.analysis.feature_timeline import HOUR_MS, sum_by_index
from licraft.reports.analysis.instant_checkouts import GroupHolds, cancel_false_overlaps
from licraft.reports.analysis.usage_tables import Checkouts, UsageTables
from licraft.reports.log.columns import Integers
from licraft.reports.log.summarizer import Requester
from licraft.reports.model.usage_model import UsageRow
from licraft.util.user_host_matching import (
    canonical_host_names,
    canonical_spellings,
    canonical_user_names,
)

type GroupingKey = Callable[[Requester], str]
type NameUnifier = Callable[[Collection[str]], Mapping[str, str]]

NAME_UNIFIERS: dict[str, NameUnifier | None] = {
    "user": canonical_user_names,
    "host": canonical_host_names,
    "group": None,
    "project": canonical_spellings,
    "version": None,
    "site": None,
}
"""The fields of `Requester` by which a report can total, and how their spellings are merged."""
_WITHOUT_NAMES = "clients sent no names, or the servers have `usage_names: false`"
_WHY_NO_BREAKDOWN = {
    "user": _WITHOUT_NAMES,
    "host": _WITHOUT_NAMES,
    "group": "the log has nobody in one of the policy's `groups`",
    "project": "the log has no projects, which clients take from LICRAFT_PROJECT",
    "version": "the log has no requests with a version",
}


def explain_missing_breakdown(by: str, rows: Collection[UsageRow]) -> list[str]:
    """Return a note if none of the rows of a breakdown has a name."""
    is_missing = by in _WHY_NO_BREAKDOWN and rows and not any(row.name for row in rows)
    return [f"no breakdown by {by}: {_WHY_NO_BREAKDOWN[by]}"] if is_missing else []


class GroupAggregator:
    """An aggregator of usage by product and by the name that `group_by` gives each client."""

    def __init__(
        self,
        usage_tables: UsageTables,
        features: Iterable[str],
        group_by: GroupingKey,
        unify_names: NameUnifier | None,
    ) -> None:
        """Assign the clients of `features` to their groups. `usage_tables` must be complete."""
        self._usage_tables = usage_tables
        self._clients = {feature: usage_tables.list_clients(feature) for feature in features}
        requesters = usage_tables.list_requesters()
        is_used = np.zeros(len(requesters), np.bool_)
        for some in self._clients.values():
            is_used[some] = True
        used = (requesters[client] for client in np.flatnonzero(is_used).tolist())
        spellings = list(map(group_by, used))
        if unify_names is not None:
            spellings = list(map(unify_names(set(spellings)).__getitem__, spellings))
        names = sorted(set(spellings))
        numbers = {name: number for number, name in enumerate(names)}
        products, of_client = usage_tables.product_index
        keys = np.fromiter(map(numbers.__getitem__, spellings), np.int64) * len(products)
        self._groups = np.zeros(len(requesters), np.int64)
        """The index of `_names` and `_products` for each client."""
        keys, self._groups[is_used] = np.unique(keys + of_client[is_used], return_inverse=True)
        self._names = [names[number] for number in (keys // len(products)).tolist()]
        self._products = [products[number] or UNSET for number in (keys % len(products)).tolist()]

    def summarize_feature(self, feature: str, checkouts: Iterable[Checkouts]) -> Iterable[UsageRow]:
        """Return a row for each group and product with events of a feature, the heaviest first."""
        tables = self._usage_tables
        groups = self._groups
        names = self._names
        denials = tables.read_denials(feature)
        loops = tables.read_loops(feature)
        denied = sum_by_index(groups[denials.client], denials.times, len(names))
        requests = sum_by_index(groups[loops.client], loops.times, len(names))
        seat_ms = sum_by_index(groups[loops.client], loops.seats * loops.held, len(names))
        batches = []
        for batch in checkouts:
            group = groups[batch.client]
            np.add.at(requests, group, batch.is_request.astype(np.int64))
            np.add.at(seat_ms, group, batch.seats * (batch.end - batch.start))
            batches.append(batch.to_holds(group))
        peaks = find_group_peaks(batches, len(names), tables.length_ms)
        listed = np.unique(groups[self._clients[feature]])
        hours = np.array([round(ms / HOUR_MS, 2) for ms in seat_ms[listed].tolist()])
        order = np.lexsort((-denied[listed], -requests[listed], -hours))  # Ties stay in name order.
        listed = listed[order]
        return map(
            UsageRow,
            repeat(feature),
            map(names.__getitem__, listed.tolist()),
            peaks[listed].tolist(),
            hours[order].tolist(),
            requests[listed].tolist(),
            denied[listed].tolist(),
            map(self._products.__getitem__, listed.tolist()),
        )


def find_group_peaks(batches: list[GroupHolds], group_count: int, length_ms: int) -> Integers:
    """Return the most seats that each group had in use at once.

    Each delta is packed into one integer as group, time and change, and one running sum covers all
    groups, because the deltas of a group sum to zero. If the numbers of all groups do not fit into
    the remaining bits, this takes several passes.
    """
    batches = [*batches, cancel_false_overlaps(batches, by_group=True)]
    peaks = np.zeros(group_count, np.int64)
    zero = max((int(some.seats.max(initial=0)) for some in batches), default=0)
    time_shift = (2 * zero).bit_length()
    group_shift = time_shift + length_ms.bit_length()
    per_pass = 1 << 63 - group_shift
    for first in range(0, group_count if zero else 0, per_pass):
        packed = []
        for some in batches:
            group = some.group - first
            rows = (group >= 0) & (group < per_pass) if group_count > per_pass else slice(None)
            group = group[rows] << group_shift
            seats = some.seats[rows]
            packed.append(group | some.start[rows] << time_shift | zero + seats)
            packed.append(group | some.end[rows] << time_shift | zero - seats)
        deltas = np.concatenate(packed)
        del packed
        deltas.sort()
        starts = np.searchsorted(
            deltas, np.arange(min(per_pass, group_count - first)) << group_shift
        )
        used = np.flatnonzero(np.diff(starts, append=len(deltas)))
        deltas &= (1 << time_shift) - 1
        deltas -= zero
        peaks[first + used] = np.maximum.reduceat(np.cumsum(deltas, out=deltas), starts[used])
    return peaks
