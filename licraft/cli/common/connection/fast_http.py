"""A minimal, fast-loading HTTP client for a pool's first server.

The full client in `licraft.client` fails over between servers and can hold seats for days, but
importing it takes longer than everything else that a short `licraft exec` does (see
`benchmarks/exec_time.py`). Short commands therefore query the first server over a bare socket, and
fall back to the full client unless they promptly get a normal response.
"""

import json
import os
import re
import selectors
import socket
import threading
import time
from contextlib import suppress
from functools import cached_property

from licraft import __version__
from licraft.util.conventions import CA_WARNING_S
from licraft.util.portable.uptime import boottime
from licraft.util.process_identity import detect_identity

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable
    from typing import Any, Self

    from licraft.cli.common.connection.connection_settings import PoolOptions
    from licraft.client import AsyncClient, Client


CONNECT_TIMEOUT_S = 0.3
RESPONSE_TIMEOUT_S = 0.7
"""The response timeout. The full client tries another server after about the same time."""
MAX_IDLE_S = 1.0
"""A connection that has been idle for longer is not reused, since a NAT may have dropped it."""
RESEND_AFTER_S = 0.1
"""How long, beyond a round trip, a checkin waits for a response on a reused connection."""
_MAX_DOWNLOAD_S = 10.0
_MAX_BYTES = 16 * 1024 * 1024
_MAX_HEADER_BYTES = 64 * 1024
_END_OF_HEADERS = re.compile(rb"\n\r?\n")
_CONNECTION_CLOSE = re.compile(rb"\nconnection:.*close")
_EXPIRY_YEAR = re.compile(rb"\x17\r\d{12}Z\x17\r([0-4]\d)\d{10}Z")
"""The validity of a DER certificate that expires before 2050 (RFC 5280, 4.1.2.5)."""
_SIMPLE_HEADERS = re.compile(rb"http/1\.1 ([2-5]\d\d) .*\ncontent-length: (\d+)\r\n", re.DOTALL)


class FastResponse:
    """An HTTP response from the first server in the client's list of license servers.

    `sent_at` is the time when the request was sent. `status` is 0 if no response arrived; the
    server may still have executed the request.
    """

    def __init__(self, url: str, sent_at: float, status: int = 0, body: bytes = b"") -> None:
        self.url = url
        self.sent_at = sent_at
        self.status = status
        self.body = body

    @property
    def json_body(self) -> dict[str, Any]:
        """The JSON object in a successful response; empty for an error response or any other
        body.
        """
        try:
            fields = json.loads(self.body) if self.status in (200, 201) else None
        except ValueError, RecursionError:
            fields = None
        return fields if isinstance(fields, dict) else {}


class FastSession:
    """The requests of one command to the pool's first server, on one connection if possible.

    A request returns None only if it was certainly not delivered. HTTPS needs the CA of a
    connection file.
    """

    def __init__(self, pool_options: PoolOptions) -> None:
        self._pool_options = pool_options
        self._tls_session: ssl.SSLSession | None = None
        self._connection: socket.socket | None = None
        self._idle_since = 0.0
        self._round_trip_s = 0.0
        self._is_unreachable = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. A later request opens another."""
        connection, self._connection = self._connection, None
        if connection:
            connection.close()

    def get(self, path: str, timeout_s: float = RESPONSE_TIMEOUT_S) -> FastResponse | None:
        """Send a GET request. `timeout_s` limits silence, so a large response may take longer."""
        if self._is_unreachable or not (request := self._encode_request("GET", path, None)):
            return None
        total_s = max(timeout_s, _MAX_DOWNLOAD_S)
        reply = None
        if idle := self._take_idle_connection():
            reply = self._receive(idle, self._send(idle, request), timeout_s, total_s)
            if reply.status or boottime() - reply.sent_at >= timeout_s:
                return reply
        return self._send_on_new_connection(request, timeout_s, total_s) or reply

    def post(self, path: str, content: object, timeout_s: float) -> FastResponse | None:
        """Send `content` as JSON, exactly once.

        It uses a new connection, because an idle one may have been closed or dropped unnoticed.
        """
        request = self._encode_request("POST", path, content)
        return self._send_on_new_connection(request, timeout_s, timeout_s) if request else None

    def check_in(self, token: str, timeout_s: float) -> FastResponse | None:
        """Send a checkin, and repeat it on a new connection if the idle one seems to be dead."""
        if not (request := self._encode_request("POST", "/v1/checkins", {"tokens": [token]})):
            return None
        if not (idle := self._take_idle_connection()):
            return self._send_on_new_connection(request, timeout_s, timeout_s)
        first = self._send(idle, request)
        if _wait_until_readable(idle, RESEND_AFTER_S + self._round_trip_s):
            if self._receive(idle, first, timeout_s, timeout_s).status:
                return first
            return self._send_on_new_connection(request, timeout_s, timeout_s) or first
        with idle:
            second = self._send_on_new_connection(request, timeout_s, timeout_s)
            if second and second.json_body.get("unknown"):
                # The first request has arrived. Its response may be waiting for a commit, without
                # which the next job would not get these seats.
                left_s = max(0.0, first.sent_at + timeout_s - boottime())
                self._receive(idle, first, left_s, timeout_s)
                self.close()
        return first if first.json_body else second or first

    def create_client(self) -> Client:
        """Create the full client. It tries the first server last if connecting has timed out."""

        async def record_failure(client: AsyncClient) -> None:
            client._server_selector.record_failure(self._pool_options.urls[0], client._clock())

        client = self._pool_options.create_client()
        if self._is_unreachable:
            client._run_blocking(record_failure)
        return client

    @cached_property
    def _tls_context(self) -> ssl.SSLContext | None:
        """None if the full client is needed: for other CAs, or to warn that this one expires."""
        known = self._pool_options.known
        if self._pool_options.ca or not (known and known.connection.ca):
            return None
        import ssl

        from licraft.util.outgoing_tls import create_outgoing_context

        with suppress(ValueError, TypeError, ssl.SSLError):
            context = create_outgoing_context(known.connection.ca, system_cas=False)
            return context if _cas_outlast(context, time.time() + CA_WARNING_S) else None
        return None

    def _encode_request(self, method: str, path: str, content: object) -> bytes | None:
        """Return the bytes of a request, or None if only the full client can send it."""
        scheme, _, rest = self._pool_options.urls[0].partition("://")
        if os.environ.get("LICRAFT_PROXY") or self._pool_options.is_token_unverified:
            return None
        if scheme != "http" and not self._tls_context:
            return None
        netloc, slash, prefix = rest.partition("/")
        body = b"" if content is None else json.dumps(content).encode()
        lines = [
            f"{method} {slash}{prefix}{path} HTTP/1.1",
            f"host: {netloc}",
            f"user-agent: licraft-client/{__version__}",
            "accept: application/json",
            "accept-encoding: identity",
            f"content-length: {len(body)}",
        ]
        if content is not None:
            lines.append("content-type: application/json")
        if token := self._pool_options.token:
            lines.append(f"authorization: Bearer {token}")
        if not all(line.isascii() and line.isprintable() for line in lines):
            return None
        return "\r\n".join([*lines, "", ""]).encode("ascii") + body

    def _take_idle_connection(self) -> socket.socket | None:
        if boottime() - self._idle_since > MAX_IDLE_S:
            self.close()
        connection, self._connection = self._connection, None
        return connection

    def _send_on_new_connection(
        self, request: bytes, silence_s: float, total_s: float
    ) -> FastResponse | None:
        self.close()
        try:
            connection = self._connect()
        except (OSError, ValueError) as error:
            self._is_unreachable = isinstance(error, TimeoutError)
            return None
        return self._receive(connection, self._send(connection, request), silence_s, total_s)

    def _connect(self) -> socket.socket:
        """Connect to the server's first address. Raises OSError or ValueError."""
        scheme, _, rest = self._pool_options.urls[0].partition("://")
        netloc = rest.partition("/")[0]
        host, _, port = netloc.rpartition(":")
        if not host or not port.isdecimal():
            host, port = netloc, "80" if scheme == "http" else "443"
        name = host.strip("[]").encode()  # For a `str`, Python would load the IDNA codec.
        family, kind, protocol, _, address = _resolve_first_address(name, port)
        with socket.socket(family, kind, protocol) as plain:
            plain.settimeout(CONNECT_TIMEOUT_S)
            began = boottime()
            plain.connect(address)
            self._round_trip_s = boottime() - began
            # Otherwise, a request would wait for the acknowledgment of the TLS handshake's end.
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if scheme == "http":
                return plain.dup()
            assert self._tls_context is not None
            return self._tls_context.wrap_socket(
                plain, server_hostname=name, session=self._tls_session
            )

    def _send(self, connection: socket.socket, request: bytes) -> FastResponse:
        """Send a request, and return its response without a status. `_receive` completes it."""
        reply = FastResponse(self._pool_options.urls[0], boottime())
        with suppress(OSError):
            connection.sendall(request)
        return reply

    def _receive(
        self, connection: socket.socket, reply: FastResponse, silence_s: float, total_s: float
    ) -> FastResponse:
        """Complete `reply`. Keep the connection if it is ready for another request, or close it."""
        is_reusable = False
        with suppress(OSError, ValueError):
            connection.settimeout(silence_s)
            until = reply.sent_at + total_s
            reply.status, reply.body, is_reusable = _read_response(connection, until)
            self._tls_session = getattr(connection, "session", None)
        if is_reusable:
            self.close()
            self._connection, self._idle_since = connection, boottime()
        else:
            connection.close()
        return reply


def fetch_json[T](session: FastSession, path: str, kind: type[T]) -> T | None:
    """GET `path` from the pool's first server, and decode the body as `kind`.

    Return None on any failure.
    """
    import msgspec

    reply = session.get(path)
    with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return msgspec.json.decode(reply.body, type=kind) if reply and reply.status == 200 else None
    return None


def new_client_identity() -> dict[str, Any]:
    """Return a new client identity for this process, with the fields of `ClientInfo`."""
    return {"id": os.urandom(16).hex(), **detect_identity()}


def _cas_outlast(context: ssl.SSLContext, until_s: float) -> bool:
    """Return whether all of a context's CAs are valid until then. Raises ValueError without any."""
    from licraft.util.outgoing_tls import list_ca_certs, list_ca_expiries_s

    # The year usually decides, and parsing a whole date loads three more modules.
    found = map(_EXPIRY_YEAR.search, list_ca_certs(context))
    year = min(2000 + int(match[1]) if match else 0 for match in found)
    return year > time.gmtime(until_s).tm_year or min(list_ca_expiries_s(context)) > until_s


def _wait_until_readable(connection: socket.socket, timeout_s: float) -> bool:
    with selectors.DefaultSelector() as selector:
        selector.register(connection, selectors.EVENT_READ)
        return bool(selector.select(timeout_s))


def _resolve_first_address(host: bytes, port: str) -> Any:
    """Return the first result of `getaddrinfo`. Raises OSError on failure or timeout."""
    found: list[Any] = []

    def look_up() -> None:
        with suppress(OSError, UnicodeError):
            found.extend(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[:1])

    # Use a daemon thread, because a slow DNS lookup cannot be interrupted.
    looking = threading.Thread(target=look_up, daemon=True)
    looking.start()
    looking.join(CONNECT_TIMEOUT_S)
    if not found:
        raise OSError("the host name was not resolved")
    return found[0]


def _read_response(connection: socket.socket, until: float) -> tuple[int, bytes, bool]:
    """Return a response's status and body, and whether the connection can be reused.

    Raises OSError or ValueError.

    A response that comes directly from a license server has one `Content-Length` header and is
    parsed here. A proxy may use other framing, such as chunked encoding. Only then is the h11
    parser loaded, because importing it is slow.
    """
    received = bytearray()

    def receive() -> bytes:
        part = connection.recv(65536)
        received.extend(part)
        if len(received) > _MAX_BYTES or boottime() > until:
            raise ValueError("the response is too long or too slow")
        return part

    while (head := _END_OF_HEADERS.search(received)) is None:
        if len(received) > _MAX_HEADER_BYTES or not receive():
            raise ValueError("this is not an HTTP response")
    start = head.end()
    fields = bytes(received[:start]).lower()
    plain = _SIMPLE_HEADERS.match(fields)
    if plain is None or fields.count(b"content-length") > 1 or b"transfer-encoding" in fields:
        return *_read_response_with_h11(bytes(received), receive), False
    end = start + int(plain[2])
    while len(received) < end:
        if not receive():
            raise ValueError("the response is incomplete")
    is_reusable = len(received) == end and not _CONNECTION_CLOSE.search(fields)
    return int(plain[1]), bytes(received[start:end]), is_reusable


def _read_response_with_h11(received: bytes, receive: Callable[[], bytes]) -> tuple[int, bytes]:
    """Finish reading a response with the h11 HTTP parser.

    This handles chunked responses, responses that end when the connection closes, and responses
    that follow a 1xx status.
    """
    import h11

    parser = h11.Connection(h11.CLIENT)
    parser.send(h11.Request(method="GET", target="/", headers=[("host", "")]))
    parser.receive_data(received)
    status = 0
    body = bytearray()
    try:
        while not isinstance(event := parser.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                parser.receive_data(receive())
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += event.data
    except h11.RemoteProtocolError as error:
        raise ValueError(str(error)) from error
    return status, bytes(body)
