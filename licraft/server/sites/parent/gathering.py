"""Moving seats to a site.

Seats reach a site as they reach a booking: an ordinary checkout gathers them, subject to the usual
admission and queue, and a command then moves them from this server to the pool.
"""

import asyncio
import itertools
from contextlib import suppress
from dataclasses import dataclass

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect
from licraft.core.counting.lease_admission import LeaseRoom
from licraft.core.log.commands import AddSiteSeats
from licraft.core.product_version import covers_version, version_coverage_sort_key
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.site_records.sites import SITE_ID_PREFIX, SeatClass, site_lease_id
from licraft.errors import ProposalError
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.model.acquire_request import (
    AcquireRequest,
    Granted,
)
from licraft.server.checkout.model.grant_plan import AdmissionOptions
from licraft.server.checkout.model.seat_request import request_own_seats
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import ANY_TERMS, CodeFilter
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.transfer import transfer_checkouts
from licraft.server.sites.messages import QueuedRequest, Wish
from licraft.server.sites.parent.catalog import OfferedClass, list_sold_seats
from licraft.server.sites.parent.offers import OfferedClasses, count_excess
from licraft.server.sites.parent.reservations import ReservationGuard

_WAIT_S = 86_400.0
_MOVE_S = 0.5


@dataclass(frozen=True, slots=True)
class _Move:
    """Seats that are on their way to a site."""

    site: str
    parts: dict[SeatClass, int]
    ended: asyncio.Event


class SeatGatherer:
    """Checks out seats on behalf of sites."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        acquirer: SeatAcquirer,
        reservations: ReservationGuard,
    ) -> None:
        self._context = context
        self._grants = grants
        self._acquirer = acquirer
        self._numbers = itertools.count(1)
        self._reservations = reservations
        self._moves: dict[str, _Move] = {}

    async def take_free_seats(
        self,
        name: str,
        instance: str,
        classes: OfferedClasses,
        wishes: list[Wish],
        first: Wish | None,
    ) -> None:
        """Take as many of the wished seats as are free now.

        The `first` request gets seats of one class if possible, because a proof may need that.
        """

        def count_room(offered_class: OfferedClass) -> int:
            headroom = -count_excess(self._context.state, offered_class, classes)
            return min(headroom, self._count_unleased(name, instance, offered_class))

        for wish in wishes:
            left = wish.count
            fitting = [classes[id] for id in wish.classes]
            if first is not None and first.count > 1 and wish is wishes[0]:
                fitting.sort(key=lambda offered_class: count_room(offered_class) < first.count)
            for offered_class in fitting:
                unused = self.estimate_unused_seats(offered_class.seat_class.feature)
                count = min(left, count_room(offered_class), unused)
                while count > 0 and not await self.add_seats(
                    name,
                    instance,
                    classes,
                    QueuedRequest("", (offered_class.seat_class.id,), count),
                ):
                    count //= 2  # The servers' reports of their use were out of date.
                left -= max(0, count)

    def _count_unleased(self, name: str, instance: str, offered_class: OfferedClass) -> int:
        """Return the seats of a class that a site does not have yet.

        No quota tells, if the class has no proofs and shares its terms with one that has.
        """
        holding = self._context.state.pool_held.get(
            site_lease_id(name, instance, offered_class.seat_class.id)
        )
        return offered_class.seats - (holding.count if holding else 0)

    def count_unreserved_versions(
        self, feature: str, classes: OfferedClasses
    ) -> dict[frozenset[str], int]:
        """Return the room that reservations leave in each version, by the IDs of its classes."""
        versions = self._reservations.iter_versions(self._context.state.quotas, feature, classes)
        return {each.classes: each.headroom for each in versions}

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
        classes: OfferedClasses,
        request: QueuedRequest,
        since: int = 0,
    ) -> dict[str, int]:
        """Check out seats and move them to a site. Return those that were moved, by class ID.

        With `since`, the checkout waits in the queue as if it had come at that log index.
        """
        fitting = [classes[id] for id in dict.fromkeys(request.classes) if id in classes]
        if not fitting or not request.count:
            return {}
        acquiring = self._build_request(name, fitting, classes, request, since)
        acquired = await self._acquirer.acquire_all(acquiring)
        if not isinstance(acquired, Granted):
            return {}
        checkout = acquired.checkouts[0].checkout
        if parts := self._choose_classes(name, instance, checkout, fitting, classes):
            return await self._move_seats(name, instance, checkout, parts)
        # The free seats are of other classes, so wait for one class under all its quotas.
        self._grants.checkin(checkout.id)
        best = min(fitting, key=lambda each: count_excess(self._context.state, each, classes))
        request = structs.replace(request, classes=(best.seat_class.id,))
        return await self.add_seats(name, instance, classes, request, since)

    async def finish_moves(self, name: str) -> None:
        """Wait for seats that are on their way to a site, because a renewal would free them."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_MOVE_S):
                while move := next((m for m in self._moves.values() if m.site == name), None):
                    await move.ended.wait()

    def _make_id(self) -> str:
        server = self._context.name
        incarnation = self._grants.incarnation
        return f"{SITE_ID_PREFIX}{server}.{incarnation}.{next(self._numbers)}"

    def _build_request(
        self,
        name: str,
        fitting: list[OfferedClass],
        classes: OfferedClasses,
        request: QueuedRequest,
        since: int,
    ) -> AcquireRequest:
        """Build a checkout that waits for the same quotas as the site's request would here."""
        id = self._make_id()
        feature = fitting[0].seat_class.feature
        client = ClientIdentity(id, f"site {name}", "", 0, "")
        seats = self._context.state.table.features.get(feature)
        oldest = min((each.code.version or "" for each in fitting), key=version_coverage_sort_key)
        version = oldest if seats and len(seats.versions) > 1 else None
        part = request_own_seats(
            CheckoutRequest(
                feature, request.count, version=version, id=id, client=ClientInfo(*client)
            )
        )
        part.priority = request.priority
        part.overtakes = request.overtakes
        signers = tuple(dict.fromkeys(each.signer for each in fitting))
        terms = "\n".join(each.seat_class.terms for each in fitting)
        is_proved = all(signers) and (request.needs_proof or len(fitting) == 1)
        covering = sum(
            1 for each in classes.values() if covers_version(each.code.version, oldest or None)
        )
        if 1 < len(fitting) == covering and not is_proved:
            terms = ANY_TERMS
        code_filter = CodeFilter(vendors=signers if is_proved else None, terms=terms)
        # The policy's access rules are for people, and the site applies them itself.
        options = AdmissionOptions(may_share=False, is_reacquiring=True, code_filter=code_filter)
        wait_s = _WAIT_S if since else 0.0
        return AcquireRequest(
            [part], client, wait_s, since=since, options=options, is_counted=False
        )

    def _choose_classes(
        self,
        name: str,
        instance: str,
        checkout: LedgerCheckout,
        fitting: list[OfferedClass],
        classes: OfferedClasses,
    ) -> dict[SeatClass, int]:
        """Divide a checkout's seats among the classes with room. Return {} if they do not fit."""
        if len(fitting) == 1:
            return {fitting[0].seat_class: checkout.count}
        feature = checkout.feature
        left = checkout.count
        parts = {}
        quotas = self._context.state.quotas.copy_counters(feature, (), "")
        lease_room = LeaseRoom(self._context.state, list_sold_seats(classes), quotas)
        if checkout.id in quotas.claims:
            quotas.adjust_counters(quotas.claims[checkout.id], -1)
        for id, move in self._moves.items():
            is_counted = id in quotas.claims and quotas.claims[id].terms
            if self._grants.ledger.is_being_handed_over(id) and not is_counted:
                for seat_class, count in move.parts.items():
                    lease_room.add(seat_class, count)

        def count_room(offered_class: OfferedClass) -> int:
            unreserved = self._reservations.iter_versions(quotas, feature, classes)
            rooms = (
                each.headroom for each in unreserved if offered_class.seat_class.id in each.classes
            )
            return min(
                [
                    lease_room.count(offered_class.seat_class),
                    self._count_unleased(name, instance, offered_class),
                    *rooms,
                ]
            )

        # A license proof may not be able to combine classes, so one with enough seats is best.
        for offered_class in sorted(fitting, key=lambda each: count_room(each) < checkout.count):
            if (count := min(left, count_room(offered_class))) > 0:
                parts[offered_class.seat_class] = count
                left = left - count
                lease_room.add(offered_class.seat_class, count)
        return {} if left else parts

    async def _move_seats(
        self, name: str, instance: str, checkout: LedgerCheckout, parts: dict[SeatClass, int]
    ) -> dict[str, int]:
        context = self._context
        grants = self._grants
        moves = []
        if len(parts) > 1:
            grants.end_for_successor(checkout)
        for place, (seat_class, count) in enumerate(parts.items()):
            id = self._make_id() if place else checkout.id  # The first move ends the quota claim.
            if len(parts) > 1:
                grants.grant(checkout.feature, id, count, checkout.client)
            command = AddSiteSeats(context.name, name, instance, id, seat_class, count)
            moves.append(
                transfer_checkouts(grants, context.proposer, [id], command, ends_checkouts=True)
            )
        self._moves[checkout.id] = _Move(name, parts, asyncio.Event())
        try:
            for move in moves:
                if move is None or (await asyncio.shield(move)).effect is not CommandEffect.DONE:
                    return {}
        except ProposalError:
            return {}
        finally:
            self._moves.pop(checkout.id).ended.set()
        return {seat_class.id: count for seat_class, count in parts.items()}
