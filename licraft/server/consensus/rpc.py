"""Typed RPCs between the servers of a pool, outside the Raft log.

An `Rpc` declares one kind of request: its prefix on the wire, its codecs, and the state version
from which servers support it. The component that owns an RPC declares it as a module constant and
registers a handler with `PeerRpc`. Prefixes and encodings are a released format, because servers of
different releases run side by side during an upgrade.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from inspect import isawaitable
from types import UnionType
from typing import Any

import msgspec

from licraft.errors import PeerUnreachable
from licraft.replication.engine import Engine
from licraft.server.consensus.replicated_state import ReplicatedState


@dataclass(frozen=True, slots=True)
class Codec[T]:
    """Converts a request or a response to bytes and back."""

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


def msgpack_codec[T](
    kind: type[T] | UnionType, encode: Callable[[T], bytes] = msgspec.msgpack.encode
) -> Codec[T]:
    """Return the MessagePack codec for a type, optionally with a custom encoder."""
    return Codec(encode, msgspec.msgpack.Decoder(kind).decode)


EMPTY: Codec[None] = Codec(lambda _: b"", lambda _: None)
RAW: Codec[bytes] = Codec(bytes, bytes)
TEXT: Codec[str] = Codec(str.encode, lambda data: data.decode(errors="replace"))


@dataclass(frozen=True, slots=True, eq=False)
class Rpc[RequestT, ResponseT]:
    """One kind of request between servers, and the type of its response."""

    prefix: bytes
    request: Codec[RequestT]
    response: Codec[ResponseT]
    since: int = 0
    """The state version of the first release that handles this RPC, if 1.2 does not."""
    flushes_ledger: bool = False
    """Whether to flush the ledger before responding, so that a restart cannot undo the request."""
    tag: str = ""
    """Identifies an RPC without a prefix: its request is an array that starts with this tag."""

    def encode(self, request: RequestT) -> bytes:
        """Return a request as it is sent over the wire."""
        return self.prefix + self.request.encode(request)


class _RequestTypeTag(msgspec.Struct, array_like=True):
    """The type tag at the start of an RPC request that has no prefix."""

    tag: str


_decode_tag = msgspec.msgpack.Decoder(_RequestTypeTag).decode


class PeerRpc:
    """Sends RPCs to other servers, and dispatches incoming RPCs to their handlers."""

    def __init__(self, engine: Engine, replicated: ReplicatedState) -> None:
        self._engine = engine
        self._replicated = replicated
        self._handlers: dict[Rpc[Any, Any], Callable[[str, Any], Any]] = {}

    def supports(self, server: str, rpc: Rpc[Any, Any]) -> bool:
        """Return whether a server is a pool member whose release handles an RPC."""
        member = self._replicated.state.servers.get(server)
        return member is not None and member.max_state_version >= rpc.since

    async def call[RequestT, ResponseT](
        self, server: str, rpc: Rpc[RequestT, ResponseT], request: RequestT, timeout_s: float
    ) -> ResponseT:
        """Send a request and return the response; raises PeerUnreachable or MsgspecError."""
        return rpc.response.decode(await self._engine.ask(server, rpc.encode(request), timeout_s))

    async def try_call[RequestT, ResponseT](
        self, server: str, rpc: Rpc[RequestT, ResponseT], request: RequestT, timeout_s: float
    ) -> ResponseT | None:
        """Like `call`, but return None if the server is unreachable or its response is invalid."""
        try:
            return await self.call(server, rpc, request, timeout_s)
        except PeerUnreachable, msgspec.MsgspecError:
            return None

    def register[RequestT, ResponseT](
        self,
        rpc: Rpc[RequestT, ResponseT],
        handler: Callable[[str, RequestT], ResponseT | Awaitable[ResponseT]],
    ) -> None:
        """Set the handler of an RPC. The handler receives the sender's name and the request."""
        self._handlers[rpc] = handler

    def identify_rpc(self, body: bytes) -> Rpc[Any, Any]:
        """Return the kind of RPC that an encoded request is; raise MsgspecError if unknown."""
        matches = [rpc for rpc in self._handlers if rpc.prefix and body.startswith(rpc.prefix)]
        if matches:
            return max(matches, key=lambda rpc: len(rpc.prefix))
        tag = _decode_tag(body).tag
        for rpc in self._handlers:
            if not rpc.prefix and rpc.tag == tag:
                return rpc
        raise msgspec.ValidationError(f"unknown RPC {tag!r}")

    async def handle(self, sender: str, rpc: Rpc[Any, Any], body: bytes) -> bytes:
        """Decode a request, run its handler, and return the encoded response."""
        response = self._handlers[rpc](sender, rpc.request.decode(body.removeprefix(rpc.prefix)))
        return rpc.response.encode(await response if isawaitable(response) else response)
