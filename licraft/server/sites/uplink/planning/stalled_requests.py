"""Keeps a site's requests for sold-out seats from holding up those for other classes.

Normally only a site's first request waits in the parent's queue, and the site asks for no more
seats than its cap allows. If the parent does not serve one kind of request, the kinds therefore
take turns (see `turns`), and the stalled kind leaves room under the cap for the others.
"""

from collections.abc import Mapping
from dataclasses import replace

from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import SeatDemand
from licraft.server.sites.uplink.planning.model import DemandByServer, FeaturePlan

type RowsByKind = dict[tuple[str, ...], SeatDemand]
"""The row with the first request of each kind, by the classes that the kind accepts."""


def update_asked_times(demand: DemandByServer, plan: FeaturePlan, now: float) -> dict[str, float]:
    """Return the next `Trend.asked_s`, with the kinds for which a plan asks for seats."""
    wishes = [{*each.classes} for each in plan.more] + [{*each.classes} for each in plan.queue]
    before = plan.trend.asked_s
    asked_s = {}
    for kind, row in _find_first_rows(demand).items():
        ticket = row.requests[0].ticket
        if ticket in before or any(classes.issuperset(kind) for classes in wishes):
            asked_s[ticket] = before.get(ticket, now)
    return asked_s


def find_stalled(demand: DemandByServer, asked_s: Mapping[str, float], now: float) -> RowsByKind:
    """Return the kinds that the parent is not serving, if several kinds are waiting."""
    rows = _find_first_rows(demand)
    if len(rows) < 2:
        return {}
    return {
        kind: row
        for kind, row in rows.items()
        if now >= asked_s.get(row.requests[0].ticket, now) + timeouts.STALLED_AFTER_S
    }


def trim_stalled(demand: DemandByServer, stalled: RowsByKind, headroom: int) -> DemandByServer:
    """Keep only the first request of each stalled kind, unless all fit into the `headroom`."""
    if sum(row.seats for rows in demand.values() for row in rows) <= headroom:
        return demand

    def trim(row: SeatDemand) -> SeatDemand:
        if row is stalled.get(row.classes):
            return replace(row, seats=row.first, requests=row.requests[:1])
        return replace(row, seats=0, requests=()) if row.classes in stalled else row

    return {server: [trim(row) for row in rows] for server, rows in demand.items()}


def _find_first_rows(demand: DemandByServer) -> RowsByKind:
    waiting = [row for rows in demand.values() for row in rows if row.requests]
    waiting.sort(key=lambda row: (row.requests[0].priority, row.since_s), reverse=True)
    return {row.classes: row for row in waiting}
