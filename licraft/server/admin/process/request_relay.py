"""Relays HTTP requests to another server of the pool, over the peer connection.

Behind a load balancer, a caller cannot choose the server that receives a request. Relaying lets it
reach a particular one anyway. The target authorizes the request itself, with the original access
token and address.

A large or streamed response is fetched one chunk at a time, as fast as the caller reads it, so that
it neither fills memory nor delays the Raft messages on the same connection.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.errors import PeerUnreachable
from licraft.schema.problems import RELAY_FAILED, Problem
from licraft.server.consensus.rpc import RAW, Rpc, msgpack_codec
from licraft.server.context import ServerContext

MAX_RELAYS = 64
"""The limit on concurrent requests, and on open responses. Checkouts need peer RPCs too."""
MAX_OPEN_BYTES = 16 * 1024 * 1024
"""No further response is opened while the open ones have more than this together."""
CHUNK_BYTES = 256 * 1024
ABANDONED_AFTER_S = 70.0
"""How long an unread response is kept. This is longer than an HTTP client may stall."""
_TIMEOUT_S = 120.0
"""Some requests are slow. A silent server is detected sooner, when its connection is closed."""


class RelayedRequest(msgspec.Struct, array_like=True):
    """An HTTP request for another server. `user` is the `Licraft-User` header."""

    method: str
    path: str
    query: bytes
    authorization: bytes | None
    user: bytes
    address: str
    body: bytes
    if_match: str | None = None


class RelayedResponse(msgspec.Struct, array_like=True):
    """The response to a relayed request. If `stream` is set, the body is read under that ID."""

    status: int
    media: bytes
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes
    stream: bytes = b""


Chunks = AsyncIterator[bytes]
type RelayHandler = Callable[[RelayedRequest], Awaitable[tuple[RelayedResponse, Chunks | None]]]
"""Handles a request from a peer. It returns the response, and the body if that is streamed."""
type ErrorEncoder = Callable[[Problem], RelayedResponse]

RELAY_RPC = Rpc(b"relay:", msgpack_codec(RelayedRequest), msgpack_codec(RelayedResponse))
READ_RPC = Rpc(b"relay-read:", RAW, RAW)
"""Returns the next chunk of a response. An empty chunk is the end."""
CLOSE_RPC = Rpc(b"relay-close:", RAW, RAW)


@dataclass(slots=True)
class _OpenResponse:
    """A response body that a peer is reading. `pending` is the current read, or the timeout."""

    chunks: Chunks
    body_bytes: int
    pending: asyncio.Future[bytes] | asyncio.TimerHandle


class RequestRelay:
    """Sends HTTP requests to other servers, and responds to theirs."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.server = context.name
        self._in_flight = 0
        self._open: dict[bytes, _OpenResponse] = {}

    def serve(self, handler: RelayHandler, encode_error: ErrorEncoder) -> None:
        """Start responding to relayed requests."""
        peers = self._context.peers
        peers.register(RELAY_RPC, lambda _, request: self._respond(handler, encode_error, request))
        peers.register(READ_RPC, lambda _, stream: self._read_chunk(stream))
        peers.register(CLOSE_RPC, lambda _, stream: self._close(stream))

    async def send(
        self, server: str, request: RelayedRequest
    ) -> tuple[RelayedResponse, Chunks | None] | Problem:
        """Send a request to `server`. Return its response, and the body if that is streamed.

        An unreachable target gives a 409, because a load balancer would blame this server for a
        503. Reading the body raises PeerUnreachable if the target fails later.
        """
        context = self._context
        if server not in context.state.servers:
            # The caller may have no token, so the other names are not disclosed.
            return _relay_error(f"no server {server[:64]} in this pool: see `licraft status`")
        if server not in context.raft_status().connected:
            return _relay_error(f"{context.name} has no connection to {server}")
        if self._in_flight >= MAX_RELAYS:
            return _relay_error(f"{context.name} is relaying too many requests")
        self._in_flight += 1
        try:
            response = await context.peers.try_call(server, RELAY_RPC, request, _TIMEOUT_S)
        finally:
            self._in_flight -= 1
        if response is not None:
            return response, self._fetch(server, response.stream) if response.stream else None
        if request.method in ("GET", "HEAD"):
            return _relay_error(f"{server} did not respond to {context.name}")
        detail = (
            f"{server} did not respond to {context.name}, so the request may or may not have been "
            "executed: check before you retry"
        )
        return Problem(503, DenialCode.OUTCOME_UNKNOWN, detail)

    async def _fetch(self, server: str, stream: bytes) -> Chunks:
        peers = self._context.peers

        async def close() -> None:
            await peers.try_call(server, CLOSE_RPC, stream, _TIMEOUT_S)

        try:
            while chunk := await peers.call(server, READ_RPC, stream, _TIMEOUT_S):
                yield chunk
        finally:
            self._context.tasks.start(close())

    async def _respond(
        self, handler: RelayHandler, encode_error: ErrorEncoder, request: RelayedRequest
    ) -> RelayedResponse:
        response, parts = await handler(request)
        if parts is None and len(response.body) <= CHUNK_BYTES:
            return response
        open_bytes = sum(opened.body_bytes for opened in self._open.values())
        if len(self._open) >= MAX_RELAYS or open_bytes > MAX_OPEN_BYTES:
            return encode_error(_relay_error(f"{self.server} is relaying too many responses"))
        stream = os.urandom(16)
        chunks = _split_into_chunks(response.body, parts)
        self._open[stream] = _OpenResponse(chunks, len(response.body), self._close_later(stream))
        return msgspec.structs.replace(response, body=b"", stream=stream)

    async def _read_chunk(self, stream: bytes) -> bytes:
        opened = self._open.get(stream)
        if opened is None:
            raise PeerUnreachable("the relayed response has timed out")
        opened.pending.cancel()
        opened.pending = reading = asyncio.ensure_future(anext(opened.chunks, b""))
        try:
            await asyncio.wait([reading])
        finally:
            reading.cancel()
            if stream in self._open:
                opened.pending = self._close_later(stream)
        # A read is canceled only after the peer has closed the response, and ignores the result.
        return b"" if reading.cancelled() else reading.result()

    def _close_later(self, stream: bytes) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(ABANDONED_AFTER_S, self._close, stream)

    def _close(self, stream: bytes) -> bytes:
        """Discard a response. asyncio finalizes its generator, which releases what that holds."""
        if (opened := self._open.pop(stream, None)) is not None:
            opened.pending.cancel()
        return b""


async def _split_into_chunks(body: bytes, parts: Chunks | None) -> Chunks:
    for start in range(0, len(body), CHUNK_BYTES):
        yield body[start : start + CHUNK_BYTES]
    if parts is not None:
        async for part in parts:
            for start in range(0, len(part), CHUNK_BYTES):
                yield part[start : start + CHUNK_BYTES]


def _relay_error(detail: str) -> Problem:
    return Problem(409, DenialCode.INVALID_REQUEST, detail, cause=RELAY_FAILED)
