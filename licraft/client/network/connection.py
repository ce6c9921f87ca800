"""An HTTP/1.1 connection to a server, based on h11. It carries one request at a time."""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Sequence

import h11

MAX_ANSWER_BYTES = 16 * 1024 * 1024
_MAX_LIST_BYTES = 1024 * 1024 * 1024
_LARGE_LIST_PATHS = (b"/v1/saved", b"/v1/offline", b"/v1/bookings")
"""Endpoints whose responses may list up to 100,000 offline checkouts or bookings."""
_READ_BYTES = 64 * 1024

Take = Callable[[bytes], Awaitable[None]]
"""A callback that receives each chunk of a streamed response body."""


class BrokenConnectionError(Exception):
    """The connection was closed, or the server's response is not valid HTTP."""


class ResponseTimeoutError(Exception):
    """The response did not arrive before the timeout."""


class UnusableResponseError(Exception):
    """The response is too large or has an unsupported content encoding."""


class Connection:
    """An open HTTP connection. It closes itself after a failed request."""

    def __init__(
        self, sock: socket.socket, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.sock = sock
        self.tls: ssl.SSLObject | None = writer.get_extra_info("ssl_object")
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.CLIENT)
        self._timed_out = False
        self.etag = ""
        """The `ETag` header of the latest response."""

    async def send_request(
        self, request: h11.Request, content: bytes, timeout_s: float, on_chunk: Take | None = None
    ) -> tuple[int, bytes]:
        """Send a request, and return the status code and body of the response.

        If `on_chunk` is given, a successful response is streamed to it, and `timeout_s` applies to
        each chunk instead of the whole response. Raises BrokenConnectionError, ResponseTimeoutError
        or UnusableResponseError.
        """
        loop = asyncio.get_running_loop()
        path = request.target.partition(b"?")[0]  # may start with a prefix or a whole URL
        is_list = request.method == b"GET" and path.endswith(_LARGE_LIST_PATHS)
        max_bytes = _MAX_LIST_BYTES if is_list else MAX_ANSWER_BYTES
        timer = loop.call_later(timeout_s, self._abort_on_timeout)
        try:
            self._write_request(request, content)
            await self._writer.drain()
            status = 0
            body = bytearray()
            while True:
                event = self._http.next_event()
                if event is h11.NEED_DATA:
                    data = await self._reader.read(_READ_BYTES)
                    if not data and not status:
                        raise BrokenConnectionError
                    self._http.receive_data(data)
                    if on_chunk is not None:
                        timer.cancel()
                        timer = loop.call_later(timeout_s, self._abort_on_timeout)
                elif isinstance(event, h11.Response):
                    status = event.status_code
                    _check_content_encoding(event.headers)
                    self.etag = _find_etag(event.headers)
                elif isinstance(event, h11.Data):
                    if on_chunk is not None and status == 200:
                        await on_chunk(bytes(event.data))
                        continue
                    body += event.data
                    if len(body) > max_bytes:
                        raise UnusableResponseError(f"answered with more than {max_bytes} bytes")
                elif isinstance(event, h11.EndOfMessage):
                    self._prepare_for_next_request()
                    return status, bytes(body)
        except (OSError, h11.RemoteProtocolError, BrokenConnectionError) as error:
            if self._timed_out:
                raise ResponseTimeoutError from error
            said = str(error) if isinstance(error, h11.RemoteProtocolError) else ""
            raise BrokenConnectionError(said) from error
        finally:
            timer.cancel()
            if self._http.our_state is not h11.IDLE:
                self.close()

    @property
    def certificate_issuer(self) -> object:
        """The name of the CA that signed the server's certificate; None without verified TLS."""
        return (self._writer.get_extra_info("peercert") or {}).get("issuer")

    @property
    def is_reusable(self) -> bool:
        """Whether the connection can carry another request."""
        return self._http.our_state is h11.IDLE and not self._is_closed_by_server()

    def close(self) -> None:
        """Close the connection, without waiting for the server."""
        if not self._writer.is_closing():  # Python 3.11.2 cannot abort TLS that was closed twice.
            self._writer.close()
        # With TLS, `close` alone waits for the server's close_notify.
        self._writer.transport.abort()

    def _write_request(self, request: h11.Request, content: bytes) -> None:
        parts = (request, h11.Data(data=content), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(part) or b"" for part in parts))

    def _prepare_for_next_request(self) -> None:
        """Reset the HTTP state for the next request, if the server keeps the connection alive."""
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
            self._http.start_next_cycle()

    def _abort_on_timeout(self) -> None:
        """Abort a request that timed out. Bytes that have already arrived are still read."""
        self._timed_out = True
        self._writer.transport.abort()

    def _is_closed_by_server(self) -> bool:
        """Return whether the server closed the connection, even if asyncio has not noticed.

        A server sends no data between requests. If an idle socket is readable, the server must
        therefore have closed it.
        """
        return self._reader.at_eof() or self.sock.fileno() < 0 or _is_readable(self.sock)


def _check_content_encoding(headers: Sequence[tuple[bytes, bytes]]) -> None:
    if any(name == b"content-encoding" and value != b"identity" for name, value in headers):
        raise UnusableResponseError("responded with a content encoding that was not requested")


def _find_etag(headers: Sequence[tuple[bytes, bytes]]) -> str:
    return next((value.decode("ascii", "ignore") for name, value in headers if name == b"etag"), "")


def _is_readable(sock: socket.socket) -> bool:
    if sys.platform == "win32" or not hasattr(
        select, "poll"
    ):  # Windows, where `select` accepts any descriptor
        return bool(select.select([sock], [], [], 0)[0])
    looking = select.poll()
    looking.register(sock, select.POLLIN)
    return bool(looking.poll(0))
