"""Remote releases of checkouts whose applications have not been notified yet.

A user can release their own checkout from another machine. Its seats stay in use until the
application that holds them confirms the loss, or until the checkout's TTL expires. The old holder
and the next one therefore never use a seat at the same time. Releases are broadcast to all servers,
because the next heartbeat may arrive at any of them.
"""

import asyncio

import msgspec

from licraft.core.seats.ledger import LedgerCheckout
from licraft.errors import PeerUnreachable
from licraft.schema.events import LINGERING, EventKind, PoolEvent
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.consensus.rpc import EMPTY, TEXT, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.revocations import Revoker

_RPC_TIMEOUT_S = 1.0
_PENDING_TTLS = 3
"""How many TTLs a release stays pending. A restart gives a silent checkout a fresh TTL."""


class _ReleasedCheckout(msgspec.Struct, array_like=True):
    """The identity of a released checkout.

    A later checkout may reuse the id, but not the grant time.
    """

    id: str
    granted_at_s: float


class _ConditionalRelease(msgspec.Struct, array_like=True):
    checkout: _ReleasedCheckout
    digest: str


RELEASE_RPC = Rpc(b"release:", msgpack_codec(_ReleasedCheckout), EMPTY)
"""Notifies a peer of a release that this server has accepted."""
CONDITIONAL_RELEASE_RPC = Rpc(
    b"release if:", msgpack_codec(_ConditionalRelease), msgpack_codec(bool), since=9
)
"""Releases a peer's own checkout. The response is False if that is no longer as previewed."""
SEVERAL_USERS_RPC = Rpc(b"several users:", TEXT, msgpack_codec(bool))
"""Asks a peer whether it has a checkout with this ID that different users share."""


class PendingReleases:
    """This server's list of released checkouts whose holders have not been notified yet.

    A user can release a checkout from another machine. The list covers the whole pool.
    """

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        sharing: SharedSeatManager,
        revoker: Revoker,
        events: EventStream,
    ) -> None:
        self._context = context
        self._grants = grants
        self._sharing = sharing
        self._revoker = revoker
        self.pending: dict[str, float] = {}
        """The time until which each release stays pending, by checkout id."""
        self._new_grants: dict[str, PoolEvent] = {}
        """The latest grant that has reused the ID of a pending release."""
        context.peers.register(RELEASE_RPC, lambda _, release: self._record_release(release))
        context.peers.register(CONDITIONAL_RELEASE_RPC, lambda _, each: self._release_own(each))
        context.peers.register(SEVERAL_USERS_RPC, lambda _, id: sharing.has_several_users(id))
        events.listeners.append(self._on_event)
        sharing.is_released = self._is_checkout_released

    @property
    def retention_s(self) -> float:
        """How long this server remembers that a user has released a checkout, in seconds."""
        return _PENDING_TTLS * self._context.state.longest_ttl_s

    def is_released(self, id: str, granted_at_s: float) -> bool:
        """Return whether the checkout's user has released it from another machine.

        The answer is stored on disk and survives a restart.
        """
        return self._grants.tombstones.is_permanently_ended(_tombstone_key(id, granted_at_s))

    async def has_several_users(self, id: str) -> bool:
        """Return whether different users share a checkout, as an earlier license may allow."""
        peers = self._context.peers
        own_name = self._context.name
        calls = [
            peers.try_call(name, SEVERAL_USERS_RPC, id, _RPC_TIMEOUT_S)
            for name, server in self._context.state.servers.items()
            if name != own_name and server.is_active
        ]
        return any(await asyncio.gather(*calls)) or self._sharing.has_several_users(id)

    async def release(self, id: str, granted_at_s: float, digest: str = "") -> bool:
        """Record that a user has released a checkout from another machine, and tell all peers.

        Peers that do not respond are retried in the background. Return False, and release nothing,
        if the checkout's server says that it no longer has the `digest` of its preview.
        """
        release = _ReleasedCheckout(id, granted_at_s)
        others = [name for name in self._context.state.servers if name != self._context.name]
        if digest:
            peers = self._context.peers
            request = _ConditionalRelease(release, digest)
            rpc = CONDITIONAL_RELEASE_RPC
            able = (name for name in others if peers.supports(name, rpc))
            calls = (peers.try_call(name, rpc, request, _RPC_TIMEOUT_S) for name in able)
            if False in await asyncio.gather(*calls) or not self._release_own(request):
                return False
        self._record_release(release)
        tasks = [
            self._context.tasks.start(self._send_until_acknowledged(name, release))
            for name in others
        ]
        if tasks:
            await asyncio.wait(tasks, timeout=_RPC_TIMEOUT_S)
        return True

    def _release_own(self, request: _ConditionalRelease) -> bool:
        if self._revoker.has_changed(request.checkout.id, request.digest):
            return False
        if self._grants.ledger.get(request.checkout.id):
            self._record_release(request.checkout)  # At once, so that nobody joins it now.
        return True

    def tick(self) -> None:
        """Block reuse of the seats that users have released remotely, and drop old entries.

        Such seats must not be shared with new clients or kept for their last user.
        """
        for id, until_s in list(self.pending.items()):
            self._prevent_seat_reuse(id)
            if self._context.now() >= until_s:
                del self.pending[id]
                self._new_grants.pop(id, None)

    async def _send_until_acknowledged(self, server: str, release: _ReleasedCheckout) -> None:
        while release.id in self.pending and server in self._context.state.servers:
            try:
                await self._context.peers.call(server, RELEASE_RPC, release, _RPC_TIMEOUT_S)
                return
            except PeerUnreachable:
                # The RPC fails immediately if the peer is disconnected.
                await asyncio.sleep(_RPC_TIMEOUT_S)

    def _record_release(self, release: _ReleasedCheckout) -> None:
        tombstones = self._grants.tombstones
        self.pending[release.id] = self._context.now() + self.retention_s
        tombstones.mark_permanently_ended(_tombstone_key(release.id, release.granted_at_s))
        tombstones.mark_permanently_ended(release.id)  # Prevent adoption if its server is down.
        self._prevent_seat_reuse(release.id)
        tombstones.flush()

    def _prevent_seat_reuse(self, id: str) -> None:
        """Stop new clients from sharing a checkout that its user has released remotely.

        If the checkout is only lingering (kept for its user after checkin), it is revoked instead,
        because it has no holder to notify.
        """
        ledger = self._grants.ledger
        if (
            lingering := ledger.get(id if id.startswith(LINGERING) else LINGERING + id)
        ) is not None:
            self._grants.revoke(lingering.id)
        elif (checkout := ledger.get(id)) is not None and id in self._sharing.sharers:
            self._sharing.review(checkout)

    def _is_checkout_released(self, checkout: LedgerCheckout) -> bool:
        return self.is_released(checkout.id, checkout.granted_at_s)

    def _on_event(self, stored_event: StoredEvent) -> None:
        """When a checkout that its user released remotely expires, mark it as ended for good.

        Without this mark, the application that held the checkout could present its old token and
        get new seats, as it may after a server failure. If it has since used the ID at another
        server, the mark would keep that new checkout from failing over.
        """
        event = stored_event.event
        if event.checkout not in self.pending:
            return
        if event.kind is EventKind.GRANTED:
            self._new_grants[event.checkout] = event
        elif event.kind is EventKind.EXPIRED:
            new = self._new_grants.get(event.checkout)
            if new is None or new.server == event.server or new.client != event.client:
                self._grants.tombstones.mark_permanently_ended(event.checkout)


def _tombstone_key(id: str, granted_at_s: float) -> str:
    return f"released {id} {granted_at_s!r}"
