"""The usage of a counted feature by product, which says what its units are needed for."""

from collections.abc import Sequence

import numpy as np

from licraft.reports.analysis.feature_timeline import (
    HOUR_MS,
    FeatureTimeline,
    max_by_index,
    sum_by_index,
)
from licraft.reports.analysis.group_usage import find_group_peaks
from licraft.reports.analysis.instant_checkouts import GroupHolds, cancel_false_overlaps
from licraft.reports.analysis.usage_tables import UsageTables
from licraft.reports.log.columns import Integers
from licraft.reports.log.log_events import CAP_REACHED
from licraft.reports.model.recommendations import format_cap_advice
from licraft.schema.usage_report import ProductUsage


def summarize_products(
    usage_tables: UsageTables, feature: str, timeline: FeatureTimeline, busiest: range
) -> list[ProductUsage]:
    """Return a row for each product that was requested in the period, the heaviest usage first.

    Direct checkouts get a row too, so that the rows add up to the feature's figures. If there are
    no others, the result is empty. `busiest` is the time on which the recommendation is based.
    """
    names, of_client = usage_tables.product_index
    size = len(names)
    denials = usage_tables.read_denials(feature)
    loops = usage_tables.read_loops(feature)
    denied = sum_by_index(of_client[denials.client], denials.times, size)
    at_cap = denials.times * (denials.reason == usage_tables.reasons.get(CAP_REACHED, -1))
    capped = sum_by_index(of_client[denials.client], at_cap, size)
    requests = sum_by_index(of_client[loops.client], loops.times, size)
    unit_ms = sum_by_index(of_client[loops.client], loops.seats * loops.held, size)
    waited, unmet = np.zeros((2, size), np.int64)
    holds = []
    for checkouts in usage_tables.read_checkouts(feature):
        product = of_client[checkouts.client]
        holds.append(checkouts.to_holds(product))
        np.add.at(unit_ms, product, checkouts.seats * (checkouts.end - checkouts.start))
        np.add.at(requests, product[checkouts.is_request], 1)
        for_units = (checkouts.asked < checkouts.start) & checkouts.is_request
        for_cap = usage_tables.find_capped(checkouts)
        np.add.at(waited, product[for_units | usage_tables.find_blocked(checkouts)], 1)
        np.add.at(capped, product[for_cap], 1)
        for_units &= (checkouts.asked >= busiest.start) & (checkouts.asked < busiest.stop)
        np.add.at(unmet, product[for_units], checkouts.seats[for_units])
    if (demand := timeline.denied_demand) is not None:
        rows = (demand.start >= busiest.start) & (demand.start < busiest.stop)
        np.add.at(unmet, of_client[demand.client[rows]], demand.seats[rows])
    peaks = np.maximum(
        find_group_peaks(holds, size, usage_tables.length_ms),
        max_by_index(of_client[loops.client], loops.seats, size),
    )
    at_peak = _sum_units_at_peak(holds, timeline, size)
    found = [
        ProductUsage(
            names[number],
            peak=int(peaks[number]),
            at_peak=int(at_peak[number]),
            unit_hours=round(int(unit_ms[number]) / HOUR_MS, 2),
            requests=int(requests[number]),
            waited=int(waited[number]),
            denied=int(denied[number]),
            capped=int(capped[number]),
            unmet=int(unmet[number]),
            advice=format_cap_advice(int(capped[number])),
        )
        for number in np.flatnonzero(requests | denied | unit_ms).tolist()
    ]
    found.sort(key=lambda row: (-row.unit_hours, -row.requests, row.product))
    return found if any(row.product for row in found) else []


def _sum_units_at_peak(
    holds: Sequence[GroupHolds], timeline: FeatureTimeline, size: int
) -> Integers:
    """Return the units that each product held when the feature first reached its peak."""
    if not timeline.peak:
        return np.zeros(size, np.int64)
    begin = timeline.peak_hour * HOUR_MS
    in_hour = [
        np.stack([column[(some.start < begin + HOUR_MS) & (some.end > begin)] for column in some])
        for some in (*holds, cancel_false_overlaps(holds))
    ]
    product, start, end, units, _ = np.concatenate(in_hour, axis=1)
    times, which = np.unique(np.concatenate((start.clip(begin), end)), return_inverse=True)
    levels = np.cumsum(sum_by_index(which, np.concatenate((units, -units)), len(times)))
    at = times[levels.argmax()]
    return sum_by_index(product, units * ((start <= at) & (at < end)), size)
