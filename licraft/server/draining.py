"""Draining: moving a server's work elsewhere, on request or before the server stops.

The server returns its unused seats to the free pool, redirects its clients to other servers, which
take over their checkouts, and transfers leadership to a server that stays in service. Meanwhile it
continues to renew checkouts, so no client loses a seat. When the server resumes granting, seats are
redistributed. A witness is drained permanently.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from licraft.core.command_outcomes import DenialCode
from licraft.core.log.commands import Redistribute
from licraft.errors import NotExecuted
from licraft.schema.problems import Problem
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.leader import LeaderDuties
from licraft.server.seats.checkout_ownership import locate_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.lender import Lender

log = logging.getLogger(__name__)

_TRANSFER_EACH_S = 1.0
_FEATURES_AT_ONCE = 500
"""The number of features whose unused seats are returned per tick, so that requests are not
delayed.
"""
# How long a shutdown waits for unused seats to be returned, and for clients to move.
_RETURN_S = 1.0
_MOVE_S = 2.0


@dataclass(eq=False, repr=False)
class ServerDrainer:
    """Moves seats, clients and leadership off this server during a drain or a shutdown."""

    _context: ServerContext
    _lease: ServerLease
    _grants: GrantManager
    _lender: Lender
    _responses: ResponseBuilder
    _leader: LeaderDuties

    def __post_init__(self) -> None:
        self._transfer_timer = IntervalTimer(_TRANSFER_EACH_S)
        self._needs_redistribution = True

    def tick(self) -> None:
        """While this server is being drained, return its unused seats and transfer leadership."""
        if self._needs_redistribution and self._lease.may_grant():
            self._redistribute_seats()
        if self._lease.stopping or not self._lease.draining:
            return
        self._needs_redistribution = True
        self._grants.wait_queue.deny_all(DenialCode.DRAINING)
        self._return_unused_seats()
        if self._transfer_timer.start_if_due(self._context.now()):
            successor = next(self._leadership_candidates(), None)
            if successor is not None and self._grants.state.servers[successor].may_grant:
                self._leader.transfer_leadership(successor)

    def redirect_heartbeat(self, tokens: Sequence[str]) -> Problem | None:
        """Return an error that sends a client's heartbeat away from this draining server.

        The client may already have tried the other servers without success. Return None, so that
        this server renews the checkouts itself, if there is any of these signs of that:

        * Half of a checkout's time to live has passed since its last heartbeat.

        * This server has had no heartbeat for the checkout since it came up.

        * Another server granted the checkout.

        A witness never takes a checkout over. It renews only those from before it became one.
        """
        lease = self._lease
        if lease.is_witness and not any(map(self._may_have_checkout, tokens)):
            return self._responses.draining_error()
        if lease.stopping or not lease.is_valid() or not lease.can_any_peer_grant():
            return None
        oldest_s = max(self._context.now() - self._grants.state.ttl_s / 2, lease.valid_since_s)
        for token in tokens:
            checkout = self._grants.ledger.find_by_token(token)
            if checkout is None or checkout.heard_s < oldest_s:
                return None
        return self._responses.draining_error()

    def _may_have_checkout(self, token: str) -> bool:
        """Return whether a checkout's seats may still be in this server's allocation."""
        fields = self._grants.token_issuer.verify(token)
        state = self._grants.state
        if fields is None or locate_checkout(state, fields) != self._context.name:
            return False
        seats = state.table.features.get(fields.feature)
        return seats is not None and seats.allocations.get(self._context.name, 0) > 0

    async def drain_before_stop(self, tick: Callable[[], None], tick_s: float) -> None:
        """Transfer leadership, return unused seats, and give clients time to move away.

        Call this before a shutdown. Any remaining checkouts stay in the ledger. This server resumes
        them when it restarts, or other servers adopt them.
        """
        self._grants.wait_queue.deny_all(DenialCode.DRAINING)
        await self._transfer_leadership()
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while self._lease.can_any_peer_grant() and self._lease.may_return_seats():
            self._return_unused_seats()
            tick()
            waited_s = loop.time() - began_s
            set_aside = any(queue.set_aside for queue in self._grants.queues.values())
            returning = waited_s < _RETURN_S and set_aside
            moving = waited_s < _MOVE_S and len(self._grants.ledger) > 0
            if not returning and not moving:
                return
            await asyncio.sleep(tick_s)

    def _redistribute_seats(self) -> None:
        """Propose moving seats so that each server has its target number again."""
        state = self._grants.state
        self._needs_redistribution = False
        features = state.table.features.values()
        if len(state.voters) > 1 and any(seats.has_server_below_target for seats in features):
            self._context.proposer.try_commit_once(Redistribute())

    async def _transfer_leadership(self) -> None:
        for name in self._leadership_candidates():
            try:
                await self._context.engine.transfer(name)
            except NotExecuted as error:
                log.info("could not transfer leadership to %s: %s", name, error)
                continue
            return

    def _leadership_candidates(self) -> Iterator[str]:
        """If this server is the leader, yield the servers that could take over from it.

        Servers that can grant seats come first.
        """
        state = self._grants.state
        status = self._context.raft_status()
        if status.leads:
            names = [
                n
                for n in state.leader_priority
                if n in status.connected and state.servers[n].is_voter
            ]
            servers = state.servers
            yield from sorted(
                names, key=lambda n: (not servers[n].may_grant, not servers[n].is_healthy)
            )

    def _return_unused_seats(self) -> None:
        if self._lease.may_return_seats():
            self._lender.return_unused_seats(_FEATURES_AT_ONCE)
