"""Revoking checkouts whose clients may still have a valid token.

If this server fails, such a client confirms its checkout in good faith, and a peer would adopt it
with seats that are in use again. A revocation therefore has two steps, like a handover. The
checkout is first *fenced* in the Raft log, and keeps its seats and quota claim until then.

The holder's own checkin is not fenced, because that would slow it down, and the holder never
confirms. A checkin by another process is. If an unfenced token is used, see `adoption_reversal`.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from licraft.core.command_outcomes import CommandEffect
from licraft.core.log.commands import FenceCheckout
from licraft.core.rules.checkout_moves import is_fenced
from licraft.core.rules.preconditions import digest_facts
from licraft.core.seats.ledger import LedgerCheckout
from licraft.errors import ProposalError
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import LINGERING
from licraft.schema.public_client_ids import public_client_id, public_client_info
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.ledger_messages import (
    TOMBSTONES_RPC,
    EndedCheckoutsReport,
    ReportedCheckout,
)
from licraft.server.seats.sharer_rosters import SharerRosters, sharer_key
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tombstones import EndState, client_tombstone_key
from licraft.util.clock import format_timestamp

_RPC_TIMEOUT_S = 0.25
_RETRY_S = 0.25
CHECKOUT_CHANGED = "the users of this checkout have changed"


def digest_checkout(feature: str, granted_at: str, clients: Iterable[ClientInfo]) -> str:
    """Return a digest of what a preview says about a checkout: which one it is, and who uses it."""
    return digest_facts((feature, granted_at, sorted({(each.user, each.host) for each in clients})))


def digest_reported(checkout: ReportedCheckout) -> str:
    """Return the `digest_checkout` of a checkout that a server has reported."""
    clients = map(public_client_info, (checkout.client, *checkout.sharers))
    return digest_checkout(checkout.feature, format_timestamp(checkout.granted_at_s), clients)


class Revoker:
    """Ends this server's checkouts so that no failure of this server can bring them back."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        rosters: SharerRosters,
        ledger_file: LedgerFile,
        events: EventStream,
    ) -> None:
        self._context = context
        self._grants = grants
        self._rosters = rosters
        self._ledger_file = ledger_file
        self.pending: dict[str, asyncio.Task[bool]] = {}
        """The revocations that have not freed their seats yet, by checkout ID."""
        events.listeners.append(self._lift_fence_of_reused_id)

    def has_changed(self, id: str, digest: str) -> bool:
        """Return whether this server has a checkout, but not as a preview's `digest` says."""
        if not digest or (checkout := self._grants.ledger.get(id)) is None:
            return False
        clients = map(public_client_info, self._rosters.list_clients(checkout))
        granted_at = format_timestamp(checkout.granted_at_s)
        return digest_checkout(checkout.feature, granted_at, clients) != digest

    def revoke(self, id: str) -> bool:
        """Stop renewing a checkout, and start to end it. Return False if it is unknown."""
        if id in self.pending:
            return True
        grants = self._grants
        # A lingering seat has no client, and a job step returns its seats through the log anyway.
        needs_fence = not (id.startswith(LINGERING) or grants.state.find_lending_entry(id))
        end = partial(grants.revoke, id)
        return (needs_fence and self.end_after_fence(id, end)) or end()

    def end_after_fence(self, id: str, end: Callable[[], object]) -> bool:
        """Stop renewing a checkout, and call `end` once it is fenced. Return False if unknown."""
        if (checkout := self._grants.ledger.begin_handover(id)) is not None:
            self.pending[id] = self._context.tasks.start(self._fence_and_end(checkout, end))
        return checkout is not None

    async def fence_sharer(self, fields: TokenFields) -> bool:
        """Fence one client of a shared seat. Return False if this must be tried again."""
        command = FenceCheckout(sharer_key(fields), self._context.name, "")
        return await self._commit_fence(command) is not False

    async def wait(self, ids: Iterable[str], within_s: float) -> bool:
        """Wait until the revocations of these checkouts have finished.

        Return False on timeout, or if a checkout lives on: it was adopted, or this server stops.
        """
        tasks = [self.pending[id] for id in ids if id in self.pending]
        if tasks:
            await asyncio.wait(tasks, timeout=within_s)
        return all(task.done() and not task.cancelled() and task.result() for task in tasks)

    async def _fence_and_end(self, checkout: LedgerCheckout, end: Callable[[], object]) -> bool:
        id = checkout.id
        ledger = self._grants.ledger
        try:
            while ledger.departing.get(id) is checkout:
                if await self._fence(checkout):
                    break
                await asyncio.sleep(_RETRY_S)
        finally:
            del self.pending[id]
        if ledger.departing.get(id) is not checkout:
            return False  # It was adopted or reclaimed.
        self._grants.abort_handover(id)
        if ledger.get(id) is checkout:
            end()
            self._ledger_file.flush()  # The seats may be about to move to a peer.
        return True

    async def _commit_fence(self, command: FenceCheckout) -> bool | None:
        """Return whether a fence was committed, or None if the log cannot record it."""
        try:
            effect = (await self._context.proposer.submit(command)).effect
        except ProposalError:
            return False
        return None if effect is CommandEffect.REFUSED else effect is CommandEffect.DONE

    async def _fence(self, checkout: LedgerCheckout) -> bool:
        """Keep the pool from restoring a checkout. Return False if this must be tried again."""
        context = self._context
        roster = self._rosters.by_id.get(checkout.id)
        # A reuse of the ID lifts the checkout's fence for all but its first client.
        sharers = [s.fields for s in roster.sharers.values() if s.fields.sharer] if roster else []
        unfenced = (s for s in sharers if self._rosters.end_state(s) is not EndState.FINAL)
        is_committed, *others = await asyncio.gather(
            self._commit_fence(self._make_fence(checkout)), *map(self.fence_sharer, unfenced)
        )
        if is_committed is not None:
            return is_committed and all(others)
        # The log cannot record it, so the peers that respond get a tombstone instead.
        client = None if roster and roster.sharers else checkout.client
        report = EndedCheckoutsReport([client_tombstone_key(checkout.id, client)])
        calls = [
            context.peers.try_call(name, TOMBSTONES_RPC, report, _RPC_TIMEOUT_S)
            for name in context.list_started_peers()
        ]
        await asyncio.gather(*calls)
        return True

    def _lift_fence_of_reused_id(self, stored_event: StoredEvent) -> None:
        """Let a new checkout fail over although it has the ID of a revoked one."""
        context = self._context
        event = stored_event.event
        client = event.client.id if event.client else ""
        if is_fenced(context.state, event.checkout, context.name, client) and (
            checkout := self._grants.ledger.get(event.checkout)
        ):
            context.proposer.submit(self._make_fence(checkout, lifts=True))

    def _make_fence(self, checkout: LedgerCheckout, *, lifts: bool = False) -> FenceCheckout:
        client = public_client_id(checkout.client.id)
        return FenceCheckout(checkout.id, self._context.name, client, lifts)
