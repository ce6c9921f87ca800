"""Undoing the adoption of a checkout that this server had ended just before it failed.

A checkin is not in the Raft log, so a peer adopts the checkout if its token is still in use. The
seats move to the peer, although this server may have granted them again. When it comes back up, its
ledger then has more seats than it is allocated: the feature is *overdrawn*.

The server renews no more seats than it is allocated. Only when more are asked for does it end a
checkout, because the surplus may be a replacement that the adopted client never received.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from operator import attrgetter

from licraft.core.log.commands import RequestHandover
from licraft.core.log.events import CheckoutMoved
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.events import EventKind
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.revocations import Revoker

_RETRY_S = 0.25


@dataclass(slots=True)
class _OverdrawnFeature:
    since_s: float
    adoptions: list[CheckoutMoved] = field(default_factory=list)
    """The adoptions that caused it. They are unknown after a second crash."""
    renewed_ids: set[str] = field(default_factory=set)
    renewed_seats: int = 0


class AdoptionReverser:
    """Brings the seats in use back within this server's allocation, after it has come back up."""

    def __init__(self, context: ServerContext, grants: GrantManager, revoker: Revoker) -> None:
        self._context = context
        self._grants = grants
        self._revoker = revoker
        self.overdrawn: dict[str, _OverdrawnFeature] = {}

    def start(self, adoptions: Sequence[CheckoutMoved]) -> None:
        """Repair every overdrawn feature. `adoptions` are those of checkouts that had ended."""
        for feature in filter(self._is_overdrawn, self._grants.state.table.features):
            if feature not in self.overdrawn:
                self.overdrawn[feature] = _OverdrawnFeature(self._context.now())
                self._context.tasks.start(self._repair(feature))
            entry = self.overdrawn[feature]
            entry.adoptions += (each for each in adoptions if each.feature == feature)
            entry.renewed_ids.clear()  # The allocation may have shrunk again.
            entry.renewed_seats = 0

    def admit_renewal(self, checkout: LedgerCheckout) -> bool:
        """Return whether the allocation covers a checkout, beside those renewed before it."""
        entry = self.overdrawn.get(checkout.feature)
        if entry is None or checkout.id in entry.renewed_ids or not checkout.count:
            return True
        if entry.renewed_seats + checkout.count > self._grants.allocation(checkout.feature):
            renewed = filter(None, map(self._grants.ledger.get, entry.renewed_ids))
            entry.renewed_seats = sum(each.count for each in renewed)  # Some may have ended.
        if entry.renewed_seats + checkout.count > self._grants.allocation(checkout.feature):
            return False
        entry.renewed_ids.add(checkout.id)
        entry.renewed_seats += checkout.count
        return True

    def _is_overdrawn(self, feature: str) -> bool:
        grants = self._grants
        is_licensed = feature in grants.state.table.features
        return is_licensed and grants.ledger.in_use.get(feature, 0) > grants.allocation(feature)

    async def _repair(self, feature: str) -> None:
        """Take the seats back once heartbeats show that other clients use them."""
        entry = self.overdrawn[feature]
        try:
            while self._is_overdrawn(feature):
                holders = self._list_holders(feature)
                wanted = sum(each.count for each in holders if each.heard_s > entry.since_s)
                if wanted > self._grants.allocation(feature):
                    await self._revoke_adopted(feature, entry.adoptions)
                    self._expire_surplus(feature)
                await asyncio.sleep(_RETRY_S)
        finally:
            del self.overdrawn[feature]

    def _list_holders(self, feature: str) -> list[LedgerCheckout]:
        return [each for each in self._grants.ledger if each.feature == feature and each.count]

    async def _revoke_adopted(self, feature: str, adoptions: Sequence[CheckoutMoved]) -> None:
        """Have the checkouts handed back and revoke them, so that no request gets their seats."""
        context = self._context
        grants = self._grants
        deadline_s = context.now() + context.state.lease_s
        while adoptions and self._is_overdrawn(feature) and context.now() < deadline_s:
            for move in adoptions:
                returned = grants.ledger.get(move.id)
                if returned is not None and returned.client.id == move.client.id:
                    self._revoker.revoke(move.id)
                elif move.id not in self._revoker.pending:
                    request = RequestHandover(
                        move.id, feature, move.count, move.server, context.name, grants.incarnation
                    )
                    context.proposer.try_commit_once(request)
            await asyncio.sleep(_RETRY_S)

    def _expire_surplus(self, feature: str) -> None:
        """End the newest checkouts, which got the seats again. Their clients ask for others."""
        grants = self._grants
        holders = sorted(self._list_holders(feature), key=attrgetter("granted_at_s"))
        while holders and self._is_overdrawn(feature):
            id = holders.pop().id
            grants.tombstones.mark_lost(id)
            grants.tombstones.flush()  # It must be written before the ledger drops the checkout.
            grants.checkin(id, EventKind.EXPIRED)
