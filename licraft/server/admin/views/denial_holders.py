"""Finds the holders whom a denial names.

That reveals nothing new: whoever may check out seats may also list their holders. Guests, who may
not see names, get neither these denials nor their texts in events.
"""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from math import ceil, inf

from msgspec.structs import replace

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.competition import Competition
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.seats.pool_held_seats import HoldPurpose, PoolHeldSeats
from licraft.offline.checkout_records import LONG_TTL_S
from licraft.schema.problems import PRODUCT_CAP, Problem
from licraft.server.admin.views.holder_terms import select_checkouts
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import filter_for_request
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.seats.ledger_messages import (
    CheckoutQuery,
    CheckoutQueryResult,
    LargestCheckoutQuery,
    ReportedCheckout,
)
from licraft.server.seats.ledger_sync import LedgerSync, rank_by_size
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.text_input import to_safe_line
from licraft.util.value_parsing import format_duration

_TIMEOUT_S = 0.25
_MIN_FRESH_S = 1.0
_FRESH_PER_SEARCH_S = 20
"""A result is reused for this many times as long as the search took, so that a slow peer or a
large ledger delays few denials.
"""
_MAX_SEARCHES = 10_000
_MAX_LISTED = 50
_MAX_NAMED = 5
_MAX_NAMES_CHARS = 150
"""The C client shows 499 bytes of a message."""
SILENT_PART_OF_TTL = 0.5
"""A running application sends a heartbeat after a third."""
_LEASED = " on lease"
_HOW_HELD = {
    HoldPurpose.OFFLINE: " offline",
    HoldPurpose.BOOKING: " in a booking",
    HoldPurpose.SITE: _LEASED,
}


@dataclass(slots=True)
class _Search:
    result: asyncio.Task[list[CheckoutQueryResult]]
    stale_s: float = inf


class DenialHolders:
    """Describes the holders of a feature on all servers, from cached queries."""

    def __init__(
        self,
        context: ServerContext,
        ledger_sync: LedgerSync,
        quota_claimer: QuotaClaimer,
        leased_seats: LeasedSeats,
    ) -> None:
        self._leased_seats = leased_seats
        self._context = context
        self._quota_claimer = quota_claimer
        self._ledger_sync = ledger_sync
        self._searches: dict[tuple[object, str], _Search] = {}

    async def name_users(self, request: SeatRequest, denial: Problem) -> str:
        """Return a text such as `in use by ann@ws1, bob@ws2` for an application's user, or ""."""
        is_full = denial.code in (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)
        # licraft's own clients send a process ID. Other programs can list the holders themselves.
        if not (is_full and denial.in_use != 0 and request.client and request.client.pid):
            return ""
        if not self._context.state.clients_see_names:
            return ""
        feature = request.client_request.feature
        query = CheckoutQuery("", feature, limit=_MAX_LISTED)
        listings = await self._search(("all", feature), partial(self._query_servers, query))
        texts = [self._describe_silent_seat(listings, request.client.user)]
        if denial.code == DenialCode.NO_SEATS and denial.cause == (request.product and PRODUCT_CAP):
            if not denial.cause and (competition := self.find_competition(request)):
                search = partial(select_checkouts, self._query_servers, query, competition)
                listings = await self._search((filter_for_request(request), feature), search)
            texts.insert(0, _format_users(listings))
        return "; ".join(filter(None, texts))

    def find_competition(self, request: SeatRequest) -> Competition | None:
        """Return what a request competes for, unless any holder's seat would help it."""
        state = self._context.state
        demand = self._quota_claimer.required_claim(request, filter_for_request(request))
        if demand is None or request.feature not in state.table.features:
            return None
        claim = ProposedClaim(
            request.feature, request.count, version=demand.version, proofs=demand.proofs
        )
        competition = Competition(state, claim, demand.terms)
        leased = state.table.features[request.feature].entitled
        is_at_cap = state.uplink and leased >= self._leased_seats.max_leasable_seats(
            request.feature
        )
        if is_at_cap and competition.has_no_seats():
            return None  # The site can exchange any seat that is checked in.
        return competition if competition.is_narrow() else None

    def _describe_silent_seat(self, listings: list[CheckoutQueryResult], user: str) -> str:
        ttl_s = self._context.state.ttl_s
        for listing in listings if user and ttl_s > LONG_TTL_S else ():
            for each in listing.checkouts:
                silent_s = (listing.as_of_s or 0) - each.heard_at_s
                if each.client.user == user and SILENT_PART_OF_TTL * ttl_s < silent_s < ttl_s:
                    left = format_duration(60 * ceil((ttl_s - silent_s) / 60))
                    where = each.client.host and f" on {to_safe_line(each.client.host)}"
                    return f"if your application{where} has crashed, its seat is free within {left}"
        return ""

    async def _search(
        self,
        key: tuple[object, str],
        run: Callable[[], Coroutine[None, None, list[CheckoutQueryResult]]],
    ) -> list[CheckoutQueryResult]:
        began_s = self._context.now()
        search = self._searches.get(key)
        if search is None or began_s >= search.stale_s:
            if len(self._searches) > _MAX_SEARCHES:
                self._searches.clear()
            new = _Search(asyncio.create_task(run()))
            search = self._searches[key] = new

            def start_aging(_: object) -> None:
                now_s = self._context.now()
                new.stale_s = now_s + max(_MIN_FRESH_S, _FRESH_PER_SEARCH_S * (now_s - began_s))

            new.result.add_done_callback(start_aging)
        return await asyncio.shield(search.result)

    async def _query_servers(self, query: CheckoutQuery) -> list[CheckoutQueryResult]:
        queries = (replace(query, server=name) for name in self._context.state.servers)
        tasks = [asyncio.create_task(self._ledger_sync.query_checkouts(each)) for each in queries]
        try:
            await asyncio.wait(tasks, timeout=_TIMEOUT_S)
            return [task.result() for task in tasks if task.done() and not task.exception()]
        finally:
            for task in tasks:
                task.cancel()

    async def describe_largest(self, request: SeatRequest) -> str:
        """Return a text such as `ann has held 25 for mesh since 09:10 UTC`, or "" for nobody.

        Offline checkouts, bookings and leases count too.
        """
        if not self._context.state.clients_see_names:
            return ""
        feature = request.feature
        query = LargestCheckoutQuery("", feature)
        answers = await self._search(("largest", feature), partial(self._query_servers, query))
        state = self._context.state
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


def _format_users(listings: list[CheckoutQueryResult]) -> str:
    clients = (each.client for listing in listings for each in listing.checkouts)
    names = sorted({"@".join(filter(None, (each.user, each.host))) for each in clients} - {""})
    shown = [to_safe_line(name) for name in names[:_MAX_NAMED]]
    while len(", ".join(shown)) > _MAX_NAMES_CHARS:
        shown.pop()
    has_more = len(shown) < len(names) or any(listing.truncated for listing in listings)
    return f"in use by {', '.join(shown)}{' and others' if has_more else ''}" if shown else ""


def _to_checkout(holding: PoolHeldSeats) -> ReportedCheckout:
    return ReportedCheckout(
        "", holding.feature, holding.count, holding.client, holding.since_s, 0, holding.product
    )
