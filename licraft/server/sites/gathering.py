"""Moving seats to a site.

Seats reach a site as they reach a booking: an ordinary checkout gathers them, subject to the usual
admission and queue, and a command then moves them from this server to the pool.
"""

from __future__ import annotations

import asyncio
import itertools

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect
from licraft.core.site_commands import AddSiteSeats
from licraft.core.sites import SITE_ID_PREFIX
from licraft.errors import ProposalError
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.server.checkout.acquire import SeatAcquirer
from licraft.server.checkout.acquire_request import (
    AcquireRequest,
    Granted,
)
from licraft.server.checkout.grant_plan import AdmissionOptions
from licraft.server.checkout.seat_request import request_own_seats
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeFilter
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.transfer import transfer_checkouts
from licraft.server.sites.catalog import OfferedClass
from licraft.server.sites.messages import Wish
from licraft.server.sites.offers import count_excess


class SeatGatherer:
    """Checks out seats on behalf of sites."""

    def __init__(
        self, context: ServerContext, grants: GrantManager, acquirer: SeatAcquirer
    ) -> None:
        self._context = context
        self._grants = grants
        self._acquirer = acquirer
        self._numbers = itertools.count(1)

    async def take_free_seats(
        self, name: str, instance: str, classes: dict[str, OfferedClass], wishes: list[Wish]
    ) -> None:
        """Take as many of the wished seats as are free now."""
        for wish in wishes:
            left = wish.count
            for own in (classes[id] for id in wish.classes):
                room = -count_excess(self._context.state, own, classes)
                count = min(left, room, self.estimate_unused_seats(own.seat_class.feature))
                while count > 0 and not await self.add_seats(name, instance, own, count):
                    count //= 2  # The servers' reports of their use were out of date.
                left -= max(0, count)

    def estimate_unused_seats(self, feature: str) -> int:
        """Return how many seats are unused here, as far as the servers have reported."""
        state = self._context.state
        seats = state.table.features.get(feature)
        if seats is None or seats.excess_seats:
            return 0
        unused = seats.free
        for name, allocated in seats.allocations.items():
            server = state.servers[name]
            if server.has_reclaimable_seats:
                unused += allocated
            elif server.is_active:
                in_use = self._grants.ledger.in_use if name == self._context.name else server.in_use
                unused += max(0, allocated - in_use.get(feature, 0))
        return unused

    async def add_seats(
        self,
        name: str,
        instance: str,
        offered: OfferedClass,
        count: int,
        wait_s: float = 0.0,
        since: int = 0,
    ) -> bool:
        """Check out seats and move them to a site. Return whether that worked.

        The checkout waits in the queue for up to `wait_s`, as if it had come at log index `since`.
        """
        context, seat_class = self._context, offered.seat_class
        id = f"{SITE_ID_PREFIX}{context.name}.{self._grants.incarnation}.{next(self._numbers)}"
        client = ClientIdentity(id, f"site {name}", "", 0, "")
        seats = context.state.table.features.get(seat_class.feature)
        version = (offered.code.version or "") if seats and len(seats.versions) > 1 else None
        request = CheckoutRequest(
            seat_class.feature, count, version=version, id=id, client=ClientInfo(*client)
        )
        vendors = (offered.signer,) if offered.signer else None
        wanted = CodeFilter(vendors=vendors, terms=seat_class.terms)
        # The policy's access rules are for people, and the site applies them itself.
        options = AdmissionOptions(may_share=False, is_reacquiring=True, code_filter=wanted)
        acquired = await self._acquirer.acquire_all(
            AcquireRequest(
                [request_own_seats(request)],
                client,
                wait_s,
                since=since,
                options=options,
                is_counted=False,
            )
        )
        if not isinstance(acquired, Granted):
            return False
        command = AddSiteSeats(context.name, name, instance, id, seat_class, count)
        moving = transfer_checkouts(self._grants, context.proposer, [id], command, ends=True)
        try:
            return (
                moving is not None and (await asyncio.shield(moving)).effect is CommandEffect.DONE
            )
        except ProposalError:
            return False
