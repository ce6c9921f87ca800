"""Finds the largest holder of a counted feature, whom the denial of a product names.

That reveals nothing new: whoever may check out seats may also list their holders. Guests, who may
not see names, get neither these denials nor their texts in events.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from math import inf

from licraft.core.seats.pool_held_seats import HoldPurpose, PoolHeldSeats
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.context import ServerContext
from licraft.server.seats.ledger_messages import LargestCheckoutQuery, ReportedCheckout
from licraft.server.seats.ledger_sync import LedgerSync, rank_by_size
from licraft.util.clock import format_known_time, format_timestamp

_TIMEOUT_S = 0.25
_MIN_FRESH_S = 1.0
_FRESH_PER_SEARCH_S = 20
"""A result is reused for this many times as long as the search took, so that a slow peer or a
large ledger delays few denials.
"""
_LEASED = " on lease"
_HOW_HELD = {
    HoldPurpose.OFFLINE: " offline",
    HoldPurpose.BOOKING: " in a booking",
    HoldPurpose.SITE: _LEASED,
}


@dataclass(slots=True)
class _Search:
    result: asyncio.Task[str]
    stale_s: float = inf


class LargestHolders:
    """A cache of the largest checkout, offline checkout, booking or lease of each feature."""

    def __init__(self, context: ServerContext, ledger_sync: LedgerSync) -> None:
        self._context = context
        self._ledger_sync = ledger_sync
        self._searches: dict[str, _Search] = {}

    async def describe(self, request: SeatRequest) -> str:
        """Return a text such as `ann has held 25 for mesh since 09:10 UTC`, or "" for nobody."""
        feature = request.feature
        began_s = self._context.now()
        search = self._searches.get(feature)
        if search is None or began_s >= search.stale_s:
            new = _Search(asyncio.create_task(self._find_largest(feature)))
            search = self._searches[feature] = new

            def start_aging(_: object) -> None:
                now_s = self._context.now()
                new.stale_s = now_s + max(_MIN_FRESH_S, _FRESH_PER_SEARCH_S * (now_s - began_s))

            new.result.add_done_callback(start_aging)
        return await asyncio.shield(search.result)

    async def _find_largest(self, feature: str) -> str:
        state = self._context.state
        queries = [LargestCheckoutQuery(name, feature) for name in state.servers]
        tasks = [asyncio.create_task(self._ledger_sync.query_checkouts(each)) for each in queries]
        try:
            await asyncio.wait(tasks, timeout=_TIMEOUT_S)
            answers = [task.result() for task in tasks if task.done() and not task.exception()]
        finally:
            for task in tasks:
                task.cancel()
        found = [(each, "") for response in answers for each in response.checkouts]
        held = (each for each in state.pool_held.values() if each.feature == feature)
        if (retained := max(held, key=lambda each: each.count, default=None)) is not None:
            found.append((_to_checkout(retained), _HOW_HELD[retained.purpose]))
        if not any(each.count for each, _ in found):
            return ""
        return self._describe_holder(*max(found, key=lambda each: rank_by_size(each[0])))

    def _describe_holder(self, checkout: ReportedCheckout, how: str) -> str:
        who = checkout.client.user or checkout.client.host or "somebody"
        if how == _LEASED:
            return f"{who} has {checkout.count}{how}"
        product = f" for {checkout.product.feature}" if checkout.product else ""
        since = format_known_time(checkout.granted_at_s)
        if since is None:
            return f"{who} has {checkout.count}{how}{product}"
        now = format_timestamp(self._context.clock.wall())
        day = "" if since[:10] == now[:10] else f"{since[:10]} "
        return f"{who} has held {checkout.count}{how}{product} since {day}{since[11:16]} UTC"


def _to_checkout(holding: PoolHeldSeats) -> ReportedCheckout:
    return ReportedCheckout(
        "", holding.feature, holding.count, holding.client, holding.since_s, 0, holding.product
    )
