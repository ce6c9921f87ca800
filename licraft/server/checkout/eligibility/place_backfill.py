"""After an upgrade to state version 5, named users get the class of place that they are using.

Older lists do not record it, so the next user to ask could otherwise take that place.
"""

import asyncio
from collections.abc import Iterator

from licraft.core.licenses.named_users import PlaceRequest, user_key
from licraft.core.log.commands import TakePlaces
from licraft.core.seats.ledger import CheckoutLedger
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.server.checkout.eligibility.named_users import find_place
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeFilter, CodeSelector


class PlaceBackfill:
    """Records the places of this server's holders and of offline users, once in a server's life."""

    def __init__(
        self, context: ServerContext, ledger: CheckoutLedger, code_selector: CodeSelector
    ) -> None:
        self._context = context
        self._ledger = ledger
        self._code_selector = code_selector
        self._has_started = False

    def tick(self) -> None:
        """Start once. The ledger must be complete."""
        if not self._has_started:
            self._has_started = True
            if self._context.state.named_users:
                self._context.tasks.start(self._record_places())

    async def _record_places(self) -> None:
        for batch in self._iter_batches():
            commands = (TakePlaces((each,)) for each in dict.fromkeys(batch) if each is not None)
            for submitted in list(map(self._context.proposer.submit, commands)):
                await wait_for_outcome(submitted)
            await asyncio.sleep(0)

    def _iter_batches(self) -> Iterator[list[PlaceRequest | None]]:
        for id, holding in list(self._context.state.pool_held.items()):
            if holding.purpose is HoldPurpose.OFFLINE and not holding.written_off:
                yield [self._find_missing_place(id, holding.feature, holding.client.user)]
        for part in self._ledger.iter_batches():
            yield [self._find_missing_place(c.id, c.feature, c.client.user) for c in part]

    def _find_missing_place(self, id: str, feature: str, user: str) -> PlaceRequest | None:
        state = self._context.state
        names = state.named_users.get(feature)
        claim = state.quotas.claims.get(id)
        listed = names.users.get(user_key(user)) if names else None
        if listed is None or listed.used or not listed.first_used_s:
            return None
        code_filter = CodeFilter()
        if claim is not None:
            code_filter = CodeFilter(claim.version or None, vendors=() if claim.proved else None)
        place = find_place(
            state, feature, user, self._code_selector.select(feature, code_filter), id
        )
        return place if isinstance(place, PlaceRequest) else None
