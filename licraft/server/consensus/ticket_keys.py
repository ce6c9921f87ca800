"""The key for TLS session tickets, which lets any server resume a session of another server.

Whoever has this key can impersonate a server to a client that resumes a session. The key therefore
cannot come from the pool's secret alone, which never changes and which removed servers still know.
It also depends on a random salt, which exists only in memory. Followers copy the leader's salt, and
a new leader keeps the one that it has, so that tickets survive the failure of any server.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Annotated

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Meta, Struct

from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.system.openssl_ticket_keys import KEY_BYTES

ROTATION_S = 86_400.0
POLL_S = 10.0
_RETRY_S = 1.0
_TIMEOUT_S = 2.0
_INFO = b"licraft tls ticket key"


class _SharedSalt(Struct, frozen=True):
    """A salt, its age, and the log index of the last membership change before its creation."""

    salt: bytes
    age_s: Annotated[float, Meta(ge=0)]
    members_index: int


TICKET_SALT_RPC: Rpc[None, _SharedSalt | None] = Rpc(
    b"ticket-salt?", EMPTY, msgpack_codec(_SharedSalt | None), since=4
)
"""Returns the server's current salt, or None if the sender is not a member of the pool."""


class TicketKeySource:
    """Provides the pool's ticket key, and rotates it daily and after each membership change.

    A server that cannot get the leader's salt rotates its own on the same schedule.
    """

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._salt = b""
        self._created_s = 0.0
        self._members_index = -1
        context.peers.register(TICKET_SALT_RPC, self._share_salt)

    def subscribe(self, use_key: Callable[[bytes], Awaitable[None]]) -> None:
        """Pass the key to `use_key`, now and after each change, until the server stops."""
        self._context.tasks.start(self._publish_keys(use_key))

    async def _publish_keys(self, use_key: Callable[[bytes], Awaitable[None]]) -> None:
        published = b""
        while True:
            is_shared = await self._copy_leader_salt()
            self._rotate_if_due()
            derivation = HKDF(SHA256(), length=KEY_BYTES, salt=self._salt, info=_INFO)
            key = derivation.derive(self._context.state.secret.encode())
            if key != published:
                await use_key(published := key)
            await asyncio.sleep(POLL_S if is_shared else _RETRY_S)  # the polling interval

    async def _copy_leader_salt(self) -> bool:
        """Ask the leader for its salt, and return whether this server now has the same one."""
        context, peers = self._context, self._context.peers
        leader = context.raft_status().leader
        if leader == context.name:
            return context.state.is_formed
        if leader is None or not peers.supports(leader, TICKET_SALT_RPC):
            return False
        shared = await peers.try_call(leader, TICKET_SALT_RPC, None, _TIMEOUT_S)
        # A removed server may know a salt from before its removal, or may still be the leader.
        if (
            shared is None
            or shared.members_index != context.state.members_index
            or leader not in context.state.servers
        ):
            return False
        if shared.salt != self._salt:
            self._salt, self._created_s = shared.salt, context.now() - shared.age_s
            self._members_index = shared.members_index
        return True

    def _share_salt(self, sender: str, _request: None) -> _SharedSalt | None:
        if sender not in self._context.state.servers:
            return None
        self._rotate_if_due()
        return _SharedSalt(self._salt, self._context.now() - self._created_s, self._members_index)

    def _rotate_if_due(self) -> None:
        now_s, members_index = self._context.now(), self._context.state.members_index
        if members_index != self._members_index or now_s >= self._created_s + ROTATION_S:
            self._salt, self._created_s, self._members_index = os.urandom(32), now_s, members_index
