"""Decides whether the quotas of a request have room for it, after the requests ahead of it.

A limit, a version or a booking holds up only the requests that it concerns, and a request that does
not fit holds up nobody. The seats outside reservations are like the seats of the license: a request
for many is not overtaken by later ones for few.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator
from dataclasses import dataclass

from msgspec import structs

from licraft.core.kept import booked_id
from licraft.core.rights import Rights
from licraft.monitoring.queue import WaitReason
from licraft.policies.policy import Demand
from licraft.server.clients.steps import Steps
from licraft.server.clients.ways import Does, Way
from licraft.server.log.replicated_state import ReplicatedState
from licraft.server.seats.quota_claims import LIMIT, QuotaClaims
from licraft.server.seats.waiters import Order
from licraft.wire import CheckoutRequest

_Fits = Callable[[int], bool]
"""Whether a quota has room for so many more seats."""


@dataclass(frozen=True, slots=True)
class Room:
    """The quotas that a request claims, and what blocks it; the fields are those of `Standing`."""

    quotas: tuple[str, ...] = ()
    blocker: Hashable | None = None
    reason: WaitReason = WaitReason.SEATS


_UNLIMITED = Room()


class Quotas:
    """The quotas of the pool, as one server knows them."""

    def __init__(self, replicated: ReplicatedState, claims: QuotaClaims, steps: Steps) -> None:
        self._replicated = replicated
        self._claims = claims
        self._steps = steps

    def room(
        self,
        request: CheckoutRequest,
        way: Way,
        order: Order,
        claimed: Collection[str],
        *,
        overtakes: bool,
    ) -> Room:
        """Check the quotas of a request at a position in the queue, which has `claimed` some.

        A request that `overtakes` leaves room only for earlier ones that fit now.
        """
        is_gone = request.feature not in self._replicated.state.table.features
        if is_gone or (way.demand is None and way.does is not Does.BOOKED):
            return _UNLIMITED
        count = max(0, request.count - way.freed)
        limits = list(self._limits(request, way))
        names = tuple(name for name, _, _ in limits)
        for name, reason, fits in limits:
            if not fits(count):
                return Room((name,), (name, count), reason)
        for name, _, fits in limits:
            if count and not fits(count + self._claims.ahead(name, order, fits)):
                # The earlier request may turn out to be blocked, so this one keeps its claims.
                kept = [each for each in names if each != name and each in claimed]
                return Room((name, *kept), (name, count, *kept))
        if way.demand is None or not way.demand.reserved or not count:
            return Room(names)
        room = self._unreserved(request.feature, count, way.demand, order, overtakes=overtakes)
        return room if room.blocker else Room((*names, *room.quotas))

    def is_contested(self, room: Room, order: Order) -> bool:
        """Whether an earlier request waits for one of these quotas."""
        return any(self._claims.ahead(quota, order) for quota in room.quotas)

    def _limits(
        self, request: CheckoutRequest, way: Way
    ) -> Iterator[tuple[str, WaitReason, _Fits]]:
        """The quotas of a request other than reservations."""
        state, feature, demand = self._replicated.state, request.feature, way.demand
        rights, versions = state.rights, state.table.features[feature].versions
        if demand is None:
            job = request.booking or ""

            def is_booked(count: int) -> bool:
                return self._steps.lack(structs.replace(request, count=count), job) is None

            yield booked_id(job, feature), WaitReason.BOOKING, is_booked
            return
        for key, most in demand.limits:
            yield f"{key}{LIMIT}{most}", WaitReason.LIMIT, _up_to(most - rights.counts.get(key, 0))
        if (version := demand.version) is not None:
            newer, keys = demand.newer, demand.keys

            def is_licensed(count: int) -> bool:
                asked = feature, versions, version, count
                return not (rights.full(*asked) or rights.kept(*asked, newer, keys, state.version))

            own = "".join(f" {key}" for key, _ in newer if key in keys)
            yield f"{feature}/version {version}{own}", WaitReason.VERSION, is_licensed
        if demand.proofs is not None:
            left = demand.proofs - rights.proofs.get(feature, 0)
            yield f"{feature}/proved {demand.proofs}", WaitReason.SEATS, _up_to(left)

    def _unreserved(
        self, feature: str, count: int, demand: Demand, order: Order, *, overtakes: bool
    ) -> Room:
        """Check the seats that are reserved for a request's group, and the unreserved ones."""
        state, reserved = self._replicated.state, demand.reserved
        rights, in_service = state.rights, state.table.features[feature].deployed
        own, common = next(key for key, _ in reserved if key in demand.keys), reserved[-1][0]
        if Rights().lacks(count, in_service, demand.keys, (), reserved):
            return Room((), (own, count), WaitReason.RESERVATION)  # It never fits.

        def fits(seats: int) -> bool:
            return not rights.lacks(seats, in_service, demand.keys, (), reserved, state.version)

        counted = fits if overtakes else None
        names, ahead = [own], self._claims.ahead(own, order, counted)
        if own != common and count + ahead > rights.idle(in_service, in_service, reserved)[own]:
            names.append(common)
            ahead += self._claims.ahead(common, order, counted)
        if fits(count + ahead):
            return Room(tuple(names))
        unused = in_service - sum(rights.counts.get(key, 0) for key, _ in reserved)
        reason = WaitReason.RESERVATION if count <= unused and not fits(count) else WaitReason.SEATS
        return Room(tuple(names), (own, count, overtakes), reason)


def _up_to(most: int) -> _Fits:
    return lambda count: count <= most
