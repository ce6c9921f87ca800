"""Renewal of all servers' leases.

The leader collects a renewal from each peer, and renews all leases with a single log entry. A
server that is not contacted in time proposes its own renewal. A lease is measured from when its
server created the renewal, so a slow commit cannot extend it.
"""

import asyncio
from collections.abc import Callable

import msgspec

from licraft.core.log.commands import RenewLease
from licraft.replication.engine import EngineStatus
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext

RENEWAL_RPC: Rpc[None, RenewLease | None] = Rpc(
    b"renewal?",
    EMPTY,
    msgpack_codec(RenewLease, lambda renewal: msgspec.msgpack.encode(renewal) if renewal else b""),
)
"""The leader requests a server's `RenewLease`; the response is that command, or empty."""

_RETRY_S = 0.2
# As fractions of a lease: the remaining time at which the leader renews all leases, the remaining
# time at which a follower renews its own, and how long the leader waits for its peers' responses.
_LEADER_LEFT = 2 / 3
_OWN_LEFT = 1 / 2
_ANSWER = 1 / 12
# A renewal may start this much early, to avoid needing a tick of its own.
_EARLY = 1 / 60


class LeaseRenewer:
    """Renews this server's lease and, while this server is the leader, the leases of its peers."""

    def __init__(
        self, context: ServerContext, lease: ServerLease, build_renewal: Callable[[], RenewLease]
    ) -> None:
        self._context = context
        self._lease = lease
        self._build_renewal = build_renewal
        self._leads = False
        context.peers.register(RENEWAL_RPC, lambda *_: self.handle_renewal_request())

    def tick(self, status: EngineStatus) -> None:
        """Start a lease renewal if one is due or almost due."""
        self._leads = status.leads
        is_due = self.seconds_until_due() <= _EARLY * self._lease.state.lease_s
        if is_due and not self._context.tasks.is_running("renew") and self._lease.should_renew():
            self._context.tasks.start(self._renew_leases(status), "renew")

    def seconds_until_due(self) -> float:
        """Return the seconds until a renewal is due.

        This is zero or negative while one is in progress.
        """
        left = _LEADER_LEFT if self._leads else _OWN_LEFT
        return self._lease.lease_remaining_s() - left * self._lease.state.lease_s

    def handle_renewal_request(self) -> RenewLease | None:
        """Respond to the leader's RPC with this server's lease renewal.

        If this server responds without a renewal, the leader does not renew its lease.
        """
        return self._build_renewal() if self._lease.should_renew() else None

    async def _renew_leases(self, status: EngineStatus) -> None:
        third_s = self._lease.state.lease_s / 3
        until_s = self._lease.lease_until_s
        others = await self._collect_peer_renewals(status) if status.leads else ()
        await self._context.proposer.try_commit_once(
            self._build_renewal(), *others, timeout_s=third_s
        )
        if self._lease.lease_until_s == until_s:
            await asyncio.sleep(_RETRY_S)

    async def _collect_peer_renewals(self, status: EngineStatus) -> tuple[RenewLease, ...]:
        """Request a renewal from each peer, leaving out the peers that do not respond."""
        servers = self._lease.state.servers.values()
        names = [s.name for s in servers if s.is_active and s.name in status.connected]
        answers = await asyncio.gather(*map(self._request_renewal, names))
        return tuple(renewal for renewal in answers if renewal is not None)

    async def _request_renewal(self, server: str) -> RenewLease | None:
        wait_s = _ANSWER * self._lease.state.lease_s
        renewal = await self._context.peers.try_call(server, RENEWAL_RPC, None, wait_s)
        return renewal if renewal is not None and renewal.server == server else None
