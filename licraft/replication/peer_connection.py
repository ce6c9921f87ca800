"""One connection between two servers: framing, the hello handshake and peer RPCs.

A frame consists of its length (4 bytes, big-endian, counting all that follows), its kind (1 byte)
and its body. Each side first sends a hello frame (`peer_messages.PeerHello`). Until then, frames
are limited to 1 KiB.
"""

import asyncio
import logging
import ssl
from collections.abc import Callable
from functools import cached_property
from typing import Any, Protocol, cast

import msgspec

from licraft.errors import PeerUnreachable
from licraft.replication.engine import MAX_RPC_BYTES, RpcHandler
from licraft.replication.member_id import MemberId, server_name_of
from licraft.replication.peer_messages import (
    ANSWER,
    ANSWER_ERROR,
    ASK,
    DISMISSED,
    HELLO,
    MAX_FRAME_BYTES,
    MEMBERS,
    PING,
    RAFT,
    REFUSED,
    Message,
    MessageError,
    PeerHello,
    decode_message,
)
from licraft.system.certificate_names import CertificateNames, read_certificate_names
from licraft.system.certificates import parse_certificate_chain

log = logging.getLogger(__name__)

OLDEST_PROTOCOL, NEWEST_PROTOCOL = 1, 1
"""The supported protocol versions. Rolling upgrades need the previous release's version too."""
MAX_HELLO_BYTES = 1024
FIRST_HELLO_FIELDS = 8
"""The number of hello fields in licraft 0.1.0. Later trailing fields are omitted when None."""
MAX_UNSENT_BYTES = 64 * 1024 * 1024
MAX_PENDING_RPCS = 256
MAX_FRAMES_PER_ITERATION = 256
MAX_BYTES_PER_ITERATION = 1024 * 1024
MAX_REASON_BYTES = 500
WARNING_PERIOD_S = 10.0

_PREFIX_BYTES = 4
_RPC_ID_BYTES = 8

_hello_decoder = msgspec.msgpack.Decoder(PeerHello)
_members_decoder = msgspec.msgpack.Decoder(tuple[int, list[tuple[str, str]]])


class ConnectionOwner(Protocol):
    """The interface that a `PeerConnection` needs from its server's transport.

    `peer_transport.PeerTransport` implements it and documents each member.
    """

    pool: str
    server: str
    member_id: str
    address: str
    clock: Callable[[], float]
    on_rpc: RpcHandler
    on_activity: Callable[[], None]
    leading_term: Callable[[], int | None]
    pool_key: Callable[[], str | None]
    exclusion_reason: Callable[[str, str | None], str]
    state_version: int | None
    explain_old_release: Callable[[str, int], str]

    @property
    def uses_tls(self) -> bool: ...

    @property
    def initial_members_digest(self) -> str: ...

    def is_known_peer(self, server: str) -> bool: ...

    def peer_hosts(self, server: str) -> set[str]: ...

    def should_accept_from(self, server: str, *, check: bool) -> bool: ...

    def find_generation_mismatch(self, member_id: str) -> str: ...

    def receive_member_list(
        self, server: str, index: int, entries: list[tuple[str, str]]
    ) -> None: ...

    def receive_advertised_address(self, server: str, address: str) -> None: ...

    def connection_opened(self, connection: PeerConnection) -> None: ...

    def connection_ready(self, connection: PeerConnection, server: str) -> None: ...

    def connection_closed(self, connection: PeerConnection, reason: str | None) -> None: ...

    def record_rejection(self, server: str, reason: str, *, is_permanent: bool = False) -> None: ...

    def deliver_raft_message(self, server: str, message: Message) -> None: ...


class PeerConnection(asyncio.Protocol):
    """One connection to a peer. Once closed, it delivers no further messages.

    For background, see PySyncObj defect S7 in `docs/internals/engine.rst`.
    """

    def __init__(self, owner: ConnectionOwner, dialed: str | None, *, check: bool = False) -> None:
        """Prepare an outgoing connection to the server `dialed`, or an incoming one if it is None.

        If `check` is true, the connection is only a probe, and closes as soon as the peer has
        reported whether it is the leader.
        """
        self._owner = owner
        self._dialed = dialed
        self._check = check
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        self._reading_paused = False
        self._bytes_since_pause = 0
        self._next_warning_at = 0.0
        # A Raft frame passes through all three lists, and is sent only after the journal sync.
        self._unsealed: list[bytes] = []
        self._sealed: list[bytes] = []
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._transport: asyncio.Transport | None = None
        self._rpc_serial = 0
        self._pending_rpcs: dict[int, asyncio.Future[bytes]] = {}
        self._handler_tasks: set[asyncio.Task[None]] = set()
        self.server: str | None = None
        self.member_id = ""
        self.pool_key: str | None = None
        self.state_version = 1
        self.leading_term: int | None = None
        self.closed = False
        self.lost = self._loop.create_future()
        self.received_at = self.sent_at = self.made_at = owner.clock()

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the new connection with the peer transport, and start the handshake.

        The side that opened the connection sends its hello frame first.
        """
        # uvloop's transports are not subclasses of asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)
        self._owner.connection_opened(self)
        if self._dialed is not None and not self.closed:
            self._send_hello(self._dialed)

    def data_received(self, data: bytes) -> None:
        """Buffer the bytes, and process complete frames now or in the next event-loop iteration."""
        if self.closed:
            return
        self.received_at = self._owner.clock()
        self._buffer += data
        self._bytes_since_pause += len(data)
        if not self._reading_paused:
            self._process_frames()

    def _process_frames(self) -> None:
        """Process the complete frames in the buffer, up to a limit per event-loop iteration.

        The loop serves all peers and clients, so one busy peer must not monopolize it.
        """
        if self.closed:
            return
        buffer = self._buffer
        position = taken = 0
        while taken < MAX_FRAMES_PER_ITERATION and len(buffer) - position > _PREFIX_BYTES:
            start = position + _PREFIX_BYTES
            length = int.from_bytes(buffer[position:start], "big")
            if not 1 <= length <= (MAX_FRAME_BYTES if self.server else MAX_HELLO_BYTES):
                self.close(f"it sent a frame of {length} bytes")
                return
            end = start + length
            if end > len(buffer):
                break
            position = end
            taken += 1
            self._handle_frame(buffer[start], bytes(memoryview(buffer)[start + 1 : end]))
            if self._is_closed():
                return
        del buffer[:position]
        self._throttle_reading(
            taken == MAX_FRAMES_PER_ITERATION or self._bytes_since_pause > MAX_BYTES_PER_ITERATION
        )
        self._owner.on_activity()

    def _throttle_reading(self, more: bool) -> None:
        """Pause reading from the socket while `more` frames are buffered, or else resume it.

        The buffered frames are processed in the next event-loop iteration.
        """
        if more:
            self._bytes_since_pause = 0
        transport = self._transport
        if transport is not None and more != self._reading_paused and not transport.is_closing():
            (transport.pause_reading if more else transport.resume_reading)()
        self._reading_paused = more
        if more:
            self._loop.call_soon(self._process_frames)

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up after the socket has closed, and complete the future `lost`."""
        self.close(str(exc) if exc else "it closed the connection")
        if not self.lost.done():
            self.lost.set_result(None)

    def _is_closed(self) -> bool:
        """Return `closed`, bypassing the type checker's assumption that a call cannot change it."""
        return self.closed

    # Sending.

    def send(self, kind: int, body: bytes) -> bool:
        """Queue a frame for the next `flush`. Raft messages first wait for a journal sync.

        Return whether the connection is still open. It is closed if too much data is unsent.
        """
        if self.closed:
            return False
        length = len(body) + 1
        frames = self._unsealed if kind == RAFT else self._unsent
        frames.append(length.to_bytes(_PREFIX_BYTES, "big") + bytes((kind,)))
        frames.append(body)
        self._unsent_bytes += length + _PREFIX_BYTES
        if self.unsent_bytes > MAX_UNSENT_BYTES:
            self.close(f"it left {self.unsent_bytes} bytes unread")
            return False
        return True

    def hold_messages_until_fsync(self) -> None:
        """Hold the queued Raft messages until the journal fsync that starts now has finished."""
        self._sealed += self._unsealed
        self._unsealed.clear()

    def release_synced_messages(self) -> None:
        """Allow the next `flush` to send the Raft messages whose journal sync has finished."""
        self._unsent += self._sealed
        self._sealed.clear()

    def flush(self) -> None:
        """Write the frames that are ready to send to the socket."""
        if self._unsent and not self.closed and self._transport is not None:
            data = b"".join(self._unsent)
            self._transport.write(data)
            self._unsent.clear()
            self._unsent_bytes -= len(data)
            self.sent_at = self._owner.clock()

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes that are queued or buffered for the peer."""
        buffered = self._transport.get_write_buffer_size() if self._transport is not None else 0
        return buffered + self._unsent_bytes

    def reject_permanently(self, reason: str) -> None:
        """Tell the peer why its stored data bars it from this pool, and close the connection."""
        # licraft 0.1.0, whose hello has no `pool_key`, does not know DISMISSED.
        may_be_old = self.pool_key is None and MemberId.parse(self.member_id).generation == 1
        self.reject_peer(reason, REFUSED if may_be_old else DISMISSED)

    def reject_peer(self, reason: str, kind: int = REFUSED) -> None:
        """Tell the peer why it is rejected, and close the connection."""
        self.send(kind, reason.encode()[:MAX_REASON_BYTES])
        self.flush()
        self.close(reason, graceful=True)

    def close(self, reason: str, *, graceful: bool = False) -> None:
        """Close the connection, report `reason` to the owner, and fail all pending RPCs.

        No further messages are delivered. If `graceful` is true, data that was already flushed is
        still sent.
        """
        if self.closed:
            return
        self.closed = True
        if self._transport is not None and graceful:
            self._transport.close()
        elif self._transport is not None:
            self._transport.abort()
        self._buffer.clear()
        for frames in (self._unsealed, self._sealed, self._unsent):
            frames.clear()
        for task in self._handler_tasks:
            task.cancel()
        for waiting in self._pending_rpcs.values():
            if not waiting.done():
                waiting.set_exception(PeerUnreachable(f"{self.server}: {reason}"))
        self._pending_rpcs.clear()
        self._owner.connection_closed(self, reason)

    # Frames.

    def _handle_frame(self, kind: int, body: bytes) -> None:
        """Dispatch one received frame according to its kind."""
        if self.server is None:
            if kind == HELLO:
                self._handle_hello(body)
            elif (
                kind in (REFUSED, DISMISSED)
                and self._dialed is not None
                and self._is_authenticated_as(self._dialed)
            ):
                self._handle_rejection(self._dialed, kind, body)
            else:
                self.close("it did not say hello")
        elif kind == RAFT:
            try:
                message = decode_message(body)
            except MessageError as error:
                self.close(f"it sent a {error}")
                return
            self._owner.deliver_raft_message(self.server, message)
        elif kind == ASK:
            self._handle_rpc_request(body)
        elif kind in (ANSWER, ANSWER_ERROR):
            self._handle_rpc_response(kind, body)
        elif kind == MEMBERS:
            self._handle_member_list(self.server, body)
        elif kind in (REFUSED, DISMISSED):
            self._handle_rejection(self.server, kind, body)
        elif kind != PING:
            self.close(f"it sent a frame of unknown kind {kind}")

    def _send_hello(self, to: str) -> None:
        """Send the handshake (hello) frame without waiting for a journal fsync."""
        owner = self._owner
        hello = PeerHello(
            NEWEST_PROTOCOL,
            OLDEST_PROTOCOL,
            owner.pool,
            owner.member_id,
            owner.initial_members_digest,
            to,
            self._check,
            owner.leading_term(),
            owner.pool_key(),
            owner.address if self._check and self._dialed is not None else None,
            owner.state_version,
        )
        fields = list(msgspec.structs.astuple(hello))
        while fields[-1] is None and len(fields) > FIRST_HELLO_FIELDS:
            fields.pop()
        self.send(HELLO, msgspec.msgpack.encode(fields))
        self.flush()

    def _handle_hello(self, body: bytes) -> None:
        """Validate the peer's hello, and either accept the peer or close the connection."""
        try:
            hello = _hello_decoder.decode(body)
        except msgspec.MsgspecError, UnicodeDecodeError:
            self.close("its hello is malformed")
            return
        # Certificates and addresses belong to the server name, whatever its generation.
        self.member_id = hello.server
        hello = msgspec.structs.replace(hello, server=server_name_of(hello.server))
        fault = self._validate_peer_identity(hello)
        if fault is not None:
            self.close(fault)
            return
        self.pool_key = hello.pool_key
        if isinstance(hello.state_version, int):
            self.state_version = max(1, hello.state_version)
        if dismissal := self._owner.exclusion_reason(self.member_id, hello.pool_key):
            self.reject_permanently(dismissal)
            return
        refusal = self._rejection_reason(hello)
        if refusal is not None:
            self.reject_peer(refusal)
            return
        self._check = hello.check
        if self._dialed is None:
            self._send_hello(hello.server)
        if hello.check:
            self.leading_term = hello.leading
            if isinstance(hello.address, str):
                self._owner.receive_advertised_address(hello.server, hello.address)
            self._finish_probe()
        else:
            self.server = hello.server
            self._owner.connection_ready(self, hello.server)

    def _finish_probe(self) -> None:
        """Close a connection that was opened only to query the peer, after the handshake.

        The close is graceful, so that this side's hello frame still reaches the peer.
        """
        self.closed = True
        self._owner.connection_closed(self, None)
        if self._transport is not None:
            self._transport.close()

    def _validate_peer_identity(self, hello: PeerHello) -> str | None:
        """Return why the hello fails the protocol, identity or certificate checks, or None.

        The reason is not sent to the peer, which is unauthenticated at this point.
        """
        owner = self._owner
        if not max(hello.oldest, OLDEST_PROTOCOL) <= min(hello.newest, NEWEST_PROTOCOL):
            theirs = (hello.oldest, hello.newest)
            ours = (OLDEST_PROTOCOL, NEWEST_PROTOCOL)
            return (
                f"it supports protocol versions {theirs[0]} to {theirs[1]}, not {ours[0]} to "
                f"{ours[1]}"
            )
        if hello.pool != owner.pool or hello.to != owner.server:
            return f"it is trying to reach {hello.to!r} of pool {hello.pool!r}"
        if self._dialed is not None and hello.server != self._dialed:
            return f"it is {hello.server!r}, not {self._dialed!r}"
        if self._dialed is not None and hello.check != self._check:
            return "its hello is for another kind of connection"
        # The host of a non-member is unknown. It is rejected next, with the reason.
        is_member = owner.is_known_peer(hello.server)
        if not self._is_authenticated_as(hello.server) and (is_member or self._names.from_pool_ca):
            return f"its certificate is not for {hello.server!r}"
        return None

    def _rejection_reason(self, hello: PeerHello) -> str | None:
        """Return why the authenticated peer may not connect, or None if it may.

        The reason is sent to the peer.
        """
        owner = self._owner
        if (
            hello.founders
            and owner.initial_members_digest
            and hello.founders != owner.initial_members_digest
        ):
            return f"{hello.server!r} and {owner.server!r} have different lists of servers"
        if not owner.is_known_peer(hello.server):
            return f"{hello.server!r} is not a member of the pool, according to {owner.server!r}"
        if self._dialed is None and not owner.should_accept_from(hello.server, check=hello.check):
            return (
                f"{hello.server!r} must not dial {owner.server!r}: the server whose name "
                "sorts later dials"
            )
        return (
            owner.find_generation_mismatch(self.member_id)
            or owner.explain_old_release(hello.server, self.state_version)
            or None
        )

    def send_member_list(self, index: int, entries: list[tuple[str, str]]) -> None:
        """Send this server's member list to the peer."""
        self.send(MEMBERS, msgspec.msgpack.encode((index, entries)))

    def _handle_member_list(self, server: str, body: bytes) -> None:
        """Decode the peer's member list, and pass it to the owner."""
        try:
            index, entries = _members_decoder.decode(body)
            self._owner.receive_member_list(server, index, entries)
        except (ValueError, UnicodeDecodeError) as error:
            self.close(f"its list of servers is malformed: {error}")

    def _handle_rejection(self, server: str, kind: int, body: bytes) -> None:
        """Record that the peer has rejected this server, and close the connection."""
        reason = body[:MAX_REASON_BYTES].decode("utf-8", "replace")
        self._owner.record_rejection(server, reason, is_permanent=kind == DISMISSED)
        self.close(f"{server} refuses this server: {reason}")

    # Certificates.

    @cached_property
    def certificate_expires_s(self) -> float | None:
        """When the peer's certificate expires, in seconds since 1970, or None without TLS."""
        ends = self._peer_certificate().get("notAfter")
        return ssl.cert_time_to_seconds(ends) if ends else None

    def _is_authenticated_as(self, server: str) -> bool:
        """Return whether the peer's certificate names `server` or its host. True without TLS."""
        owner = self._owner
        return not owner.uses_tls or self._names.identifies_server(server, owner.peer_hosts(server))

    @cached_property
    def _names(self) -> CertificateNames:
        """The names in the peer's certificate."""
        session = self._transport and self._transport.get_extra_info("ssl_object")
        encoded = session.getpeercert(True) if session else None
        found = parse_certificate_chain(ssl.DER_cert_to_PEM_cert(encoded)) if encoded else []
        return read_certificate_names(found[0]) if found else CertificateNames()

    def _peer_certificate(self) -> dict[str, Any]:
        """Return the peer's certificate, verified in the TLS handshake; empty without TLS."""
        session = self._transport and self._transport.get_extra_info("ssl_object")
        return (session.getpeercert() or {}) if session else {}

    # Peer RPCs.

    async def call_peer(self, body: bytes, timeout_s: float) -> bytes:
        """Send an RPC request and return the peer's response. Raise PeerUnreachable on failure."""
        if len(self._pending_rpcs) >= MAX_PENDING_RPCS:
            raise PeerUnreachable(f"{self.server}: {MAX_PENDING_RPCS} requests are already pending")
        self._rpc_serial += 1
        serial = self._rpc_serial
        waiting: asyncio.Future[bytes] = self._loop.create_future()
        self._pending_rpcs[serial] = waiting
        self.send(ASK, serial.to_bytes(_RPC_ID_BYTES, "big") + body)
        self._owner.on_activity()
        try:
            async with asyncio.timeout(timeout_s):
                return await waiting
        except TimeoutError:
            raise PeerUnreachable(f"{self.server}: no answer within {timeout_s:g} s") from None
        finally:
            self._pending_rpcs.pop(serial, None)

    def _handle_rpc_request(self, frame: bytes) -> None:
        """Start a task that responds to an RPC request."""
        serial = frame[:_RPC_ID_BYTES]
        body = frame[_RPC_ID_BYTES:]
        if len(serial) < _RPC_ID_BYTES:
            self.close("its request has no ID")
        elif len(self._handler_tasks) >= MAX_PENDING_RPCS:
            self.send(ANSWER_ERROR, serial + b"too many questions")
        else:
            task = self._loop.create_task(self._respond_to_rpc(serial, body))
            self._handler_tasks.add(task)
            task.add_done_callback(self._handler_tasks.discard)

    async def _respond_to_rpc(self, serial: bytes, body: bytes) -> None:
        """Run the RPC handler and send its response. If it raises, send only the exception type."""
        assert self.server is not None
        kind = ANSWER
        answer = b""
        try:
            answer = await self._owner.on_rpc(self.server, body)
            if len(answer) > MAX_RPC_BYTES:
                raise ValueError(f"the answer has {len(answer)} bytes")
        except Exception as error:  # noqa: BLE001  # The caller gets PeerUnreachable.
            self._log_handler_error()
            kind = ANSWER_ERROR
            answer = type(error).__name__.encode()
        self.send(kind, serial + answer)
        self._owner.on_activity()

    def _log_handler_error(self) -> None:
        """Log the current exception, with rate limiting because a peer can trigger many."""
        now = self._owner.clock()
        if now >= self._next_warning_at:
            self._next_warning_at = now + WARNING_PERIOD_S
            log.warning("could not handle a request from %s", self.server, exc_info=True)

    def _handle_rpc_response(self, kind: int, frame: bytes) -> None:
        """Resolve the pending RPC that a response belongs to, unless it has timed out."""
        serial = int.from_bytes(frame[:_RPC_ID_BYTES], "big")
        waiting = self._pending_rpcs.pop(serial, None)
        if waiting is None or waiting.done():
            return
        if kind == ANSWER:
            waiting.set_result(frame[_RPC_ID_BYTES:])
        else:
            reason = frame[_RPC_ID_BYTES : _RPC_ID_BYTES + 200].decode("utf-8", "replace")
            waiting.set_exception(PeerUnreachable(f"{self.server} could not answer: {reason}"))
