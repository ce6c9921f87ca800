"""Forwarding of heartbeats to the server that has the checkout.

Behind a load balancer, most heartbeats arrive at another server. Moving the checkout there would
cost Raft log entries each time, so the receiving server only relays the heartbeat. The owner alone
renews the checkout, under its own lease, exactly as if the client had reached it.
"""

from collections.abc import Awaitable, Callable

import msgspec

from licraft.schema.checkouts import HeartbeatAnswer, HeartbeatRequest, HeartbeatResult
from licraft.schema.problems import Problem
from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.consensus.rpc_batcher import RpcBatcher
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_ownership import find_client_checkout, locate_checkout
from licraft.server.seats.grants import GrantManager

type _Response = tuple[int, HeartbeatAnswer | Problem]
type HeartbeatFunction = Callable[[HeartbeatRequest], _Response | Awaitable[_Response]]


class CheckoutHeartbeat(msgspec.Struct, array_like=True, frozen=True):
    """The part of a client's heartbeat that concerns one checkout."""

    token: str
    idle_s: float = 0.0
    nonce: str = ""
    """Set if the client needs license proofs, for which the owner may need a quota claim."""
    confirm: dict[str, int] = {}
    """The client's confirmation, which an owner that has lost its ledger asks for."""


FORWARD_RPC: Rpc[list[CheckoutHeartbeat], list[HeartbeatResult | None]] = Rpc(
    b"heartbeats:",
    msgpack_codec(list[CheckoutHeartbeat]),
    msgpack_codec(list[HeartbeatResult | None]),
    flushes_ledger=True,
)
"""Renews checkouts at their server. A result is None if that server cannot renew the checkout."""


class HeartbeatForwarder:
    """Both ends of the RPC that forwards heartbeats."""

    def __init__(self, context: ServerContext, lease: ServerLease, grants: GrantManager) -> None:
        self._context = context
        self._lease = lease
        self._grants = grants
        self._batcher = RpcBatcher(context, FORWARD_RPC)

    def should_forward_to(self, server: str) -> bool:
        """Return whether `server` is in service and accepts forwarded heartbeats."""
        return self._context.state.servers[server].is_active and self._batcher.can_reach(server)

    async def forward(self, server: str, heartbeat: CheckoutHeartbeat) -> HeartbeatResult | None:
        """Have `server` renew a checkout. Return None if it does not, or is silent."""
        result = await self._batcher.submit(server, heartbeat)
        if result is not None and result.ttl is not None:
            result.server = result.server or server
        return result

    async def handle_forwarded(
        self, heartbeats: list[CheckoutHeartbeat], renew: HeartbeatFunction
    ) -> list[HeartbeatResult | None]:
        """Renew the checkouts of this server with `renew`, its normal heartbeat handler."""
        by_nonce: dict[str, list[int]] = {}
        for index, heartbeat in enumerate(heartbeats):
            if self._should_renew(heartbeat.token):
                by_nonce.setdefault(heartbeat.nonce, []).append(index)
        results: list[HeartbeatResult | None] = [None] * len(heartbeats)

        async def renew_together(nonce: str, indexes: list[int]) -> None:
            tokens = [heartbeats[index].token for index in indexes]
            idle = [heartbeats[index].idle_s for index in indexes]
            confirm = dict(pair for index in indexes for pair in heartbeats[index].confirm.items())
            request = HeartbeatRequest(tokens, confirm=confirm, nonce=nonce)
            request.idle = idle if any(idle) else []
            renewal = renew(request)
            _, response = renewal if isinstance(renewal, tuple) else await renewal
            if not isinstance(response, Problem):
                for index, result in zip(indexes, response.results, strict=True):
                    results[index] = result

        await self._batcher.run_in_time(renew_together(*each) for each in by_nonce.items())
        return results

    def _should_renew(self, token: str) -> bool:
        """Return whether the checkout is here and should stay. It is never forwarded twice."""
        ledger = self._grants.ledger
        stays = self._lease.is_valid() and self._lease.is_in_service()
        if ledger.find_by_token(token) is not None:
            return stays
        fields = self._grants.token_issuer.verify(token)
        if fields is None or locate_checkout(self._context.state, fields) != self._context.name:
            return False
        if find_client_checkout(ledger, fields.id, fields.client) is not None:
            return stays
        # A checkout from a lost ledger must be confirmed here before it can move, even in a drain.
        return bool(self._lease.recovery_remaining_s())
