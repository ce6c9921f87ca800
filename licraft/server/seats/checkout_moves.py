"""Moving checkouts between servers, together with their seats, when clients fail over.

The client's new server requests a *handover* with a `RequestHandover` command, and the old server
responds by committing `HandOver`. If the old server is down, the new server *adopts* the checkout
instead. The old server keeps the checkout in its ledger until the move is committed, and the new
server adds it to its ledger before it can grant the seats to anyone else. The seats therefore count
as in use throughout.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import Adopt, HandOver, RequestHandover
from licraft.core.log.events import CheckoutMoved
from licraft.core.pool.state import PoolState
from licraft.errors import NotExecuted
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.proposer import Proposer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.seats.checkout_ownership import find_client_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.peer_checkouts import PeerCheckouts
from licraft.server.seats.saved_ledger import SavedLedger
from licraft.server.seats.sharer_rosters import SharerRosters
from licraft.server.seats.token_fields import NOBODY, TokenDetails, TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.server.seats.tombstones import EndState
from licraft.server.seats.transfer import transfer_checkouts
from licraft.util.clock import Clock
from licraft.util.hooks import unset_hook

MAX_PENDING_HANDOVERS = 10_000
_RESEND_INTERVAL_S = 1.0
_MAX_UNBATCHED_PER_S = 40
"""How many moves per second are proposed without delay. Beyond that, they share log entries."""


@dataclass(slots=True)
class _PendingHandover:
    """A pending request that another server hand over a checkout to this one.

    `requested_s` is when a client's heartbeat last caused the request to be sent.
    """

    command: RequestHandover
    details: TokenDetails | None
    result: asyncio.Future[CheckoutMoved]
    requested_s: float


class CheckoutMover:
    """Moves checkouts between this server and its peers when clients fail over.

    A running server hands its checkout over; a checkout of a server that is down is adopted.
    """

    def __init__(
        self,
        server: str,
        grants: GrantManager,
        lease: ServerLease,
        proposer: Proposer,
        clock: Clock,
        peer_checkouts: PeerCheckouts,
        rosters: SharerRosters,
    ) -> None:
        self._rosters = rosters
        self._server = server
        self._now = clock.now
        self._grants = grants
        self._lease = lease
        self._proposer = proposer
        self._peer_checkouts = peer_checkouts
        self._pending_handovers: dict[str, _PendingHandover] = {}
        self._postponed_requests: dict[str, RequestHandover] = {}
        self._adoptions: dict[str, tuple[asyncio.Future[CommandOutcome], TokenDetails | None]] = {}
        self._burst_window = IntervalTimer(1.0)
        self._moves_in_window = 0
        # Moves applied from the log before this process is up and has a ledger; the log index up to
        # which they are complete; and whether a snapshot skipped over any.
        self._buffered_moves: list[CheckoutMoved] = []
        self._buffered_index = 0
        self._has_missed_moves = False
        # Adoptions of checkouts that this server no longer had, and the function that undoes them
        # when this server is up again (see `AdoptionReverser`).
        self._adopted_after_end: list[CheckoutMoved] = []
        self.undo_adoptions: Callable[[list[CheckoutMoved]], None] = unset_hook
        # Returns whether a checkout could be given a quota claim now (see `QuotaClaimer`).
        self.may_move: Callable[[], bool] = unset_hook
        # Called before an adoption is proposed. It may return a function to call after the outcome
        # (see `QuotaClaimer`).
        self.before_adoption: Callable[[TokenFields], Callable[[], None] | None] = unset_hook

    @property
    def state(self) -> PoolState:
        """This server's copy of the pool's replicated state (read-only)."""
        return self._grants.state

    # -- taking over a checkout ---------------------------------------------------------------

    def request_handover(
        self, fields: TokenFields, issuer: str
    ) -> asyncio.Future[CheckoutMoved] | None:
        """Ask `issuer` to hand over a checkout, and return a future for the result.

        Return None if too many handovers are pending. The future is canceled if the issuer goes
        down or restarts before responding, if the checkout moves to a third server, or if the
        client stops retrying.
        """
        now = self._now()
        claim = self._pending_handovers.get(fields.id)
        if claim is not None and claim.command.issuer != issuer:
            self._pending_handovers.pop(fields.id).result.cancel()
            claim = None
        if claim is not None and now - claim.requested_s < _RESEND_INTERVAL_S:
            return claim.result
        if claim is None:
            if len(self._pending_handovers) >= MAX_PENDING_HANDOVERS:
                return None
            command = RequestHandover(
                fields.id,
                fields.feature,
                fields.count,
                issuer,
                self._server,
                self._grants.incarnation,
            )
            response = asyncio.get_running_loop().create_future()
            claim = _PendingHandover(command, fields.details, response, now)
            self._pending_handovers[fields.id] = claim
        claim.requested_s = now
        if self._count_toward_burst():
            self._proposer.try_commit_batched(claim.command)
        else:
            self._proposer.try_commit_once(claim.command)
        return claim.result

    def _count_toward_burst(self) -> bool:
        """Count a proposed move, and return whether this second has had many already."""
        if self._burst_window.start_if_due(self._now()):
            self._moves_in_window = 0
        self._moves_in_window += 1
        return self._moves_in_window > _MAX_UNBATCHED_PER_S

    def tick(self) -> None:
        """Cancel the handover requests whose clients have stopped retrying."""
        if self._pending_handovers:
            old_s = self._now() - 2 * self.state.lease_s
            self._cancel_handovers(lambda claim: claim.requested_s < old_s)

    def cancel_handovers_from(self, issuer: str) -> None:
        """Cancel handover requests to a server that went down or restarted and cannot respond."""
        self._cancel_handovers(lambda claim: claim.command.issuer == issuer)

    def _cancel_handovers(self, should_cancel: Callable[[_PendingHandover], bool]) -> None:
        for id in [id for id, claim in self._pending_handovers.items() if should_cancel(claim)]:
            self._pending_handovers.pop(id).result.cancel()

    def adopt(
        self, fields: TokenFields, issuer: str, down_index: int
    ) -> asyncio.Future[CommandOutcome]:
        """Propose adopting a checkout from a server marked down at log index `down_index`.

        Raise `NotExecuted` if the client should try again.
        """
        if not self.may_move():
            raise NotExecuted("the policy is still being loaded")
        known = self._adoptions.get(fields.id)
        if known is not None:
            return known[0]
        command = Adopt(
            fields.id,
            fields.feature,
            fields.count,
            fields.client,
            issuer,
            down_index,
            self._server,
            fields.product,
            fields.origin,
        )
        afterward = self.before_adoption(fields)
        if self._count_toward_burst():
            future = self._proposer.submit_batched(command)
        else:
            future = self._proposer.submit(command)
        if afterward is not None:
            future.add_done_callback(lambda _: afterward())
        self._adoptions[fields.id] = future, fields.details
        future.add_done_callback(lambda _: self._adoptions.pop(fields.id, None))
        return future

    # -- handing a checkout over ----------------------------------------------------------

    def on_handover_requested(self, event: RequestHandover) -> None:
        """Hand over the checkout that a peer requests, or report that it is not on this server."""
        if event.issuer != self._server or not self._lease.is_up:
            return
        if not self._lease.is_valid():
            self._postponed_requests[event.id] = event
            return
        ledger = self._grants.ledger
        if ledger.is_being_handed_over(event.id) or not self.may_move():
            return
        if (locks := self._grants.takeover_locks).is_locked(event.id):
            locks.call_when_unlocked(event.id, lambda: self.on_handover_requested(event))
            return
        known = ledger.get(event.id)
        fits = known is not None and (known.feature, known.count) == (event.feature, event.count)
        given = known if fits else None
        if given is None and self._lease.recovery_remaining_s():
            return  # It may have been in the lost ledger.
        over = (
            given is None
            and self._grants.tombstones.end_state(event.id, self._server) is EndState.FINAL
        )
        command = HandOver(
            event.id,
            event.feature,
            given.count if given else 0,
            given.client if given else NOBODY,
            self._server,
            event.server,
            event.server_incarnation,
            revoked=over and not self._grants.has_moved_away(event.id),
            since_s=given.granted_at_s if given else 0.0,
            product=given.product if given else None,
            sharers=self._rosters.list_for_handover(given.id) if given else (),
            origin=decode_trusted_token(given.token).origin if given else None,
        )
        ids = [given.id] if given else []
        transfer_checkouts(self._grants, self._proposer, ids, command, ends_checkouts=False)

    def on_lease_renewed(self) -> None:
        """Respond to the handover requests that arrived while this server's lease had lapsed.

        If its links flap, each request may arrive just before a renewal that was delayed with it.
        """
        requests, self._postponed_requests = self._postponed_requests, {}
        for request in requests.values():
            self.on_handover_requested(request)

    # -- applying committed moves -------------------------------------------------------------

    def on_checkout_moved(self, event: CheckoutMoved, index: int) -> None:
        """Update the ledger for a checkout move that was committed at log index `index`."""
        if event.has_moved:
            event = replace(event, since_s=self._peer_checkouts.record_move(event))
        if not self._lease.incarnation:
            self._buffer_checkout_move(event, index)
            return
        grants = self._grants
        if event.server == self._server:
            claim = self._pending_handovers.get(event.id)
            if not event.has_moved and claim is not None and claim.command.issuer != event.issuer:
                return  # This responds to an earlier request, made to a different server.
            self._pending_handovers.pop(event.id, None)
            if event.has_moved:
                adopted = self._adoptions.get(event.id)
                details = claim.details if claim else adopted[1] if adopted else None
                self._receive_checkout(event, details)
                grants.advance_checkout_move_index(index)
            if claim is not None and not claim.result.done():
                claim.result.set_result(event)
        elif event.issuer == self._server and event.has_moved:
            self._give_up_checkout(event)
            if not event.adopted:
                grants.advance_checkout_move_index(index)

    def _give_up_checkout(self, event: CheckoutMoved) -> None:
        ledger = self._grants.ledger
        if event.adopted and ledger.get(event.id) is None and event.id not in ledger.departing:
            self._adopted_after_end.append(event)
        self._grants.complete_handover(event.id)

    def _receive_checkout(self, event: CheckoutMoved, details: TokenDetails | None) -> None:
        self._grants.receive_checkout(
            event.feature,
            event.id,
            event.count,
            event.client,
            details,
            event.since_s,
            event.product,
            event.origin,
        )
        if event.sharers and (
            seat := find_client_checkout(self._grants.ledger, event.id, event.client)
        ):
            self._rosters.receive(seat, event.sharers)

    def reconcile_with_snapshot(self, seen_index: int) -> bool:
        """Drop the local checkouts that a Raft snapshot shows to have moved to other servers.

        Only moves after `seen_index`, the last log index that this server had applied, are
        considered. Earlier moves were already handled, and their checkout ids may have been reused
        since.

        Return whether the ledger now reflects all checkout moves.
        """
        me = self.state.servers.get(self._server)
        if me is None:
            return True
        if not self._lease.incarnation:
            known_index = max(self._grants.saved_checkout_move_index, self._buffered_index)
            # A later move has a higher index, but does not make up for the missed one.
            self._has_missed_moves = self._has_missed_moves or me.moved_index > known_index
            return not self._has_missed_moves
        for id, (_, index) in me.moved_checkouts.items():
            if index > seen_index:
                self._grants.complete_handover(id)
        return me.moved_index <= self._grants.moved_index

    def restore_job_steps(self) -> None:
        """Add to the ledger any job steps that the replicated state places on this server."""
        ledger = self._grants.ledger
        for holding in self.state.pool_held.values():
            for id, lent in holding.lent.items():
                here = lent.server == self._server
                if here and ledger.get(id) is None and not ledger.is_being_handed_over(id):
                    self._grants.receive_checkout(
                        holding.feature,
                        id,
                        lent.count,
                        lent.client,
                        product=lent.product,
                        origin=lent.origin,
                    )

    # -- startup ------------------------------------------------------------------------------

    def buffer_early_moves(self, replicated: ReplicatedState) -> None:
        """Remember the moves that the engine has replayed from disk before this server started.

        Even an orderly stop can leave one committed but not applied, and so not in the ledger file.
        """
        moves, replicated.early_moves = replicated.early_moves, []
        hidden_index = replicated.snapshot_move_indexes.get(self._server, 0)
        for event, index in moves if hidden_index <= self._grants.saved_checkout_move_index else ():
            # `ServerCameUp` lists the latest adoptions. An older one's ID may be in use again.
            if not (event.adopted and event.issuer == self._server):
                self._buffer_checkout_move(event, index)

    def _buffer_checkout_move(self, event: CheckoutMoved, index: int) -> None:
        """Remember a checkout's move between servers until this server reenters service.

        `start_incarnation` then applies it. Moves that the ledger on disk already reflects are
        skipped.
        """
        concerned = event.has_moved and self._server in (event.server, event.issuer)
        if concerned and index > self._grants.saved_checkout_move_index:
            self._buffered_moves.append(event)
            if not event.adopted or event.server == self._server:
                self._buffered_index = index

    def is_ledger_complete(self, saved_ledger: SavedLedger) -> bool:
        """Return whether this server knows of every checkout that has moved to or from it.

        Each move must be either in the ledger saved on disk or buffered in memory.
        """
        me = self.state.servers[self._server]
        known_index = max(saved_ledger.moved_index, self._buffered_index)
        return not self._has_missed_moves and me.moved_index <= known_index

    def start_incarnation(self, adopted: tuple[str, ...], *, recalled: bool) -> None:
        """Update the ledger with the checkouts that moved while this server was out of service.

        `adopted` lists the checkouts that other servers took over while this server was down.
        `recalled` means that the ledger was loaded from disk, in which case all moves since it was
        written are replayed.
        """
        self._rosters.restore_saved()
        for event in self._buffered_moves if recalled else ():
            if event.server == self._server:
                self._receive_checkout(event, None)
            else:
                self._give_up_checkout(event)
        for id in adopted:
            self._grants.complete_handover(id)
        self.restore_job_steps()
        # The log may also have replayed earlier outages.
        self.undo_adoptions([each for each in self._adopted_after_end if each.id in adopted])
        self._adopted_after_end.clear()
        self._buffered_moves.clear()
        self._postponed_requests.clear()
        self._has_missed_moves = False
        self._cancel_handovers(lambda claim: True)
