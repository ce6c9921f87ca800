"""The server side of TLS, as a layer between a TCP transport and an HTTP connection.

The event loop's own TLS transport gives each connection a large read buffer, timers and many helper
objects, hides a connection until its handshake is complete, and runs any number of handshakes in
one iteration. This one holds nothing but OpenSSL's state. It passes each byte on as soon as it is
encrypted or decrypted, so buffering and flow control remain with the TCP transport.
"""

import asyncio
import logging
import re
import ssl
from collections import deque
from contextlib import suppress
from typing import Any, Final, cast

import msgspec

from licraft.schema.problems import PROBLEM_TYPE, Problem

log = logging.getLogger(__name__)

_RECORD_BYTES: Final = 16 * 1024
"""The most plaintext in one TLS record (RFC 8446, section 5.1).

A `MemoryBIO` never shrinks, so larger messages pass through it in pieces of this size.
"""
_MAX_HANDSHAKE_BYTES: Final = 16 * 1024
"""The most that a client may send in its handshake. With post-quantum keys, it needs about 4 KB."""
_MAX_STEPS_PER_ITERATION: Final = 16
_REQUEST_LINE = re.compile(rb"([A-Z]+) (/[!-~]*)?")
_HOST = re.compile(rb"(?im)^host:[ \t]*([\w.-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?[ \t]*\r?$")
_ACCEPTS_HTML = re.compile(rb"(?im)^accept:.*text/html")
_MISDIRECTED = 421
"""Clients of all releases try their next server after this status."""


class Handshakes:
    """The unfinished TLS handshakes of one server, with their timeout and their share of the CPU.

    Each event-loop iteration runs a limited number of handshake steps. This lets the server renew
    its lease and send Raft heartbeats even while thousands of clients connect at once.

    A step also waits until the loop has polled its connection once more. A client that has given up
    on a busy server is then noticed before the key exchange is computed for it.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._deadlines: dict[TlsTransport, float] = {}
        self._queue: deque[TlsTransport] = deque()
        self._polled = 0  # How many of the queued connections the loop has polled since.

    def add(self, transport: TlsTransport) -> None:
        """Start the timeout of a new connection's handshake."""
        self._deadlines[transport] = asyncio.get_running_loop().time() + self._timeout_s

    def discard(self, transport: TlsTransport) -> None:
        """Stop the timeout of a handshake that has succeeded or failed."""
        self._deadlines.pop(transport, None)

    def is_unfinished(self, transport: TlsTransport) -> bool:
        """Return whether a connection's handshake is still in progress."""
        return transport in self._deadlines

    def abort_overdue(self, now: float) -> None:
        """Close the connections whose handshake has timed out."""
        for transport in [t for t, deadline in self._deadlines.items() if deadline < now]:
            transport.abort()

    def schedule_step(self, transport: TlsTransport) -> None:
        """Call the transport's `continue_handshake` in a later iteration."""
        if not self._queue:
            asyncio.get_running_loop().call_soon(self._run_steps)
        self._queue.append(transport)

    def _run_steps(self) -> None:
        try:
            for _ in range(min(self._polled, _MAX_STEPS_PER_ITERATION)):
                self._queue.popleft().continue_handshake()
        finally:
            self._polled = len(self._queue)
            if self._queue:
                asyncio.get_running_loop().call_soon(self._run_steps)


class TlsTransport:
    """One TLS connection: the protocol of a TCP transport, and the transport of `protocol`.

    `protocol` is connected before the handshake, so that the server's connection limit and shutdown
    cover unfinished handshakes too. It must not write before it has received data.
    """

    __slots__ = (
        "_handshake_bytes",
        "_handshakes",
        "_has_started",
        "_incoming",
        "_is_open",
        "_is_scheduled",
        "_outgoing",
        "_plain_head",
        "_protocol",
        "_tcp",
        "_tls",
    )

    _tcp: asyncio.Transport

    def __init__(
        self, protocol: asyncio.Protocol, context: ssl.SSLContext, handshakes: Handshakes
    ) -> None:
        self._protocol = protocol
        self._handshakes = handshakes
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._handshake_bytes = 0
        self._plain_head: bytes | None = None  # What a client has sent that does not use TLS.
        self._is_scheduled = False  # Whether a handshake step is queued.
        self._has_started = False  # Whether a handshake step has run.
        self._is_open = False  # True from the end of the handshake until the connection closes.

    # Callbacks of the TCP transport

    def connection_made(self, transport: asyncio.Transport) -> None:
        """Wait for the client's handshake."""
        self._tcp = transport
        self._handshakes.add(self)
        self._protocol.connection_made(cast("asyncio.Transport", self))

    def connection_lost(self, exc: Exception | None) -> None:
        """Inform the protocol, and break the reference cycle with it to free the memory now."""
        self._is_open = False
        self._handshakes.discard(self)
        protocol = self._protocol
        del self._protocol
        protocol.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or pass the decrypted data to the protocol."""
        if self._is_open:
            self._decrypt(data)
            return
        if self._plain_head is not None or (not self._handshake_bytes and _is_plain_request(data)):
            self._reject_plain_request(data)
            return
        room = max(0, _MAX_HANDSHAKE_BYTES - self._handshake_bytes)
        self._handshake_bytes += len(data)
        self._incoming.write(data[:room])
        if not self._is_scheduled:
            self._is_scheduled = True
            self._handshakes.schedule_step(self)
        if len(data) > room:
            self._finish_handshake_now(data[room:])

    def eof_received(self) -> bool:
        """Close the connection, because it cannot stay half open."""
        if self._has_started:
            self.continue_handshake()  # A request, such as a checkin, may follow the last step.
        self._protocol.eof_received()
        self.close()
        return False

    def pause_writing(self) -> None:
        """Notify the protocol that the client is not reading."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Notify the protocol that the client is reading again."""
        self._protocol.resume_writing()

    # Receiving

    def continue_handshake(self) -> None:
        """Run the handshake step that is scheduled, if there still is one."""
        if not self._is_scheduled or self._tcp.is_closing():
            return
        self._is_scheduled = False
        self._has_started = True
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._send_records()
            return
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._is_open = True
        self._handshakes.discard(self)
        self._send_records()
        self._decrypt(b"")

    def _reject_plain_request(self, data: bytes) -> None:
        """Respond after the headers, and discard the rest until the handshake's timeout.

        Closing with unread data would reset the connection, and the client could miss the response.
        """
        if self._handshake_bytes:
            return
        self._plain_head = head = ((self._plain_head or b"") + data)[:_MAX_HANDSHAKE_BYTES]
        if b"\r\n\r\n" in head or len(head) == _MAX_HANDSHAKE_BYTES:
            self._handshake_bytes = len(head)
            self._tcp.write(_build_plain_response(head.partition(b"\r\n\r\n")[0]))
            self._tcp.write_eof()

    def _finish_handshake_now(self, rest: bytes) -> None:
        """Handle more data than a handshake has: a large request may follow its last step."""
        if self._has_started:
            self.continue_handshake()
        if self._is_open:
            self._decrypt(rest)
        elif self._handshakes.is_unfinished(self):
            self.abort()

    def _decrypt(self, data: bytes) -> None:
        """Pass all complete records to the protocol. OpenSSL keeps an incomplete one."""
        incoming = self._incoming
        plaintext = b""
        has_ended = False
        try:
            while not has_ended and (data or incoming.pending):
                if not incoming.pending:
                    incoming.write(data[:_RECORD_BYTES])
                    data = data[_RECORD_BYTES:]
                try:
                    record = self._tls.read(_RECORD_BYTES)
                except ssl.SSLWantReadError:
                    self._send_records()  # OpenSSL may have answered a message of its own.
                else:
                    plaintext += record
                    has_ended = not record  # The client has sent close_notify.
        except ssl.SSLError as error:
            self._fail(error)
            return
        if plaintext:
            self._protocol.data_received(plaintext)
        if has_ended:
            self.eof_received()

    def _fail(self, error: ssl.SSLError) -> None:
        """Send OpenSSL's alert, which tells the client what went wrong, and close."""
        log.debug("TLS error from %s: %s", self._tcp.get_extra_info("peername"), error)
        self._is_open = False
        self._send_records()
        self._tcp.close()

    def _send_records(self) -> None:
        if self._outgoing.pending and not self._tcp.is_closing():
            self._tcp.write(self._outgoing.read())

    # The transport of the protocol

    def write(self, data: bytes) -> None:
        """Encrypt and send `data`, or discard it if the connection is closing."""
        sent = 0
        while self._is_open and sent < len(data):
            try:
                # OpenSSL takes less than it is given if the client has asked for small records.
                sent += self._tls.write(data[sent : sent + _RECORD_BYTES])
            except ssl.SSLError as error:
                self._fail(error)
            else:
                self._tcp.write(self._outgoing.read())

    def close(self) -> None:
        """Send close_notify after the buffered data, and close.

        There is no need to wait for the client's close_notify (RFC 8446, section 6.1).
        """
        if self._is_open:
            self._is_open = False
            with suppress(ssl.SSLError):  # `unwrap` wants to read the client's close_notify.
                self._tls.unwrap()
            self._send_records()
        self._tcp.close()

    def abort(self) -> None:
        """Close at once and without close_notify, so that the client sees the truncation."""
        self._is_open = False
        self._tcp.abort()

    def is_closing(self) -> bool:
        """Return whether the connection is closing or closed."""
        return self._tcp.is_closing()

    def can_write_eof(self) -> bool:
        """Return False: TLS 1.2 has no half-closed connections."""
        return False

    def pause_reading(self) -> None:
        """Stop receiving data."""
        self._tcp.pause_reading()

    def resume_reading(self) -> None:
        """Receive data again."""
        self._tcp.resume_reading()

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that the kernel has not accepted yet."""
        return self._tcp.get_write_buffer_size()

    def get_extra_info(self, name: str) -> Any:
        """Return the TCP transport's `socket`, `sockname` or `peername`."""
        return self._tcp.get_extra_info(name)


def _is_plain_request(start: bytes) -> bool:
    """Return whether a connection's first bytes are an HTTP method instead of a TLS record."""
    return start[:1].isupper()


def _build_plain_response(head: bytes) -> bytes:
    """Redirect a browser, and explain the mistake to any other caller.

    Programs are not redirected, because they would keep sending their token unencrypted first.
    """
    request = _REQUEST_LINE.match(head)
    host = _HOST.search(head)
    # Without a port in the header, the request went to port 80.
    origin = f"https://{(host[1] + (host[2] or b':80')).decode()}" if host else "https://"
    detail = f"this server expects HTTPS: use {origin}, or your administrator's connection file"
    code = "invalid_request"
    body = msgspec.json.encode(Problem(_MISDIRECTED, code, detail, type=PROBLEM_TYPE + code))
    lines = [f"HTTP/1.1 {_MISDIRECTED} Misdirected Request"]
    if request and request[1] == b"GET" and host and _ACCEPTS_HTML.search(head):
        target = (request[2] or b"/").decode()
        lines = ["HTTP/1.1 307 Temporary Redirect", f"location: {origin}{target}"]
    lines += ["content-type: application/problem+json", f"content-length: {len(body)}"]
    has_body = not (request and request[1] == b"HEAD")
    return "\r\n".join([*lines, "connection: close", "", ""]).encode() + (body if has_body else b"")
