"""HTTP transport: sends one request to one server, and returns network failures as values.

The result is a `ReceivedResponse` or a `NoResponse`. Cookies, redirects, `https_proxy` and .netrc
are deliberately unsupported, because they do not belong between an application and its license
servers. A proxy is used only if LICRAFT_PROXY names one.
"""

from __future__ import annotations

import asyncio
import math
import os
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import quote, urlsplit

import h11
from msgspec import Struct
from msgspec.structs import replace

from licraft import __version__
from licraft.client.clock import Clock
from licraft.client.network.ca_expiry import CaExpiryMonitor
from licraft.client.network.connecting import SessionOffer, connect
from licraft.client.network.connection import (
    BrokenConnectionError,
    Connection,
    ResponseTimeoutError,
    Take,
    UnusableResponseError,
)
from licraft.client.network.faults import describe_connection_error, is_unknown_ca
from licraft.client.network.liveness import SocketRegistry
from licraft.client.network.proxy import resolve_proxy
from licraft.client.network.tls_sessions import SavedSession, SessionCache
from licraft.client.network.token_fingerprint import format_fingerprint, is_token_expected
from licraft.errors import InvalidRequest, TextError
from licraft.offline.connection_file import LoadedConnection
from licraft.system.dns import DnsCache
from licraft.util.outgoing_tls import StandardContext, create_outgoing_context

KEEPALIVE_CONNECTIONS = 32
KEEPALIVE_S = 90.0
_MAX_CA_BYTES = 16 * 1024 * 1024
_PROXY_DENIALS = (401, 403, 407)

Verify = ssl.SSLContext | str | Path | None
"""The CA certificates for verifying servers: an `ssl.SSLContext` or the path of a PEM file.

None selects the system trust store.
"""


class ReceivedResponse(Struct, frozen=True):
    """An HTTP response from a license server, with the time at which the request was sent.

    A seat's validity is counted from `sent_at`. To avoid overestimating that validity, `sent_at`
    may be earlier than the actual send time, but never later.
    """

    url: str
    sent_at: float
    status: int
    body: bytes
    token_source: str = ""
    """For status 401, the connection file that has the rejected token."""
    etag: str = ""


class NoResponse(Struct, frozen=True):
    """A request that failed without a usable HTTP response.

    `may_have_arrived` is False if the server cannot have received the request. `broken` means that
    the connection was closed, as happens when a keep-alive connection times out. `late` means that
    the connection was established but the response timed out.
    """

    url: str
    sent_at: float
    detail: str
    may_have_arrived: bool
    broken: bool = False
    late: bool = False


class SingleServerLatch:
    """A latch that lets a request go to only one server: the first to accept a connection.

    It is needed when the client connects to several servers in parallel (see `hedging`).
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.owner: str | None = None
        self.entered: asyncio.Future[None] = self._loop.create_future()
        self._entered_s = 0.0

    def try_claim(self, url: str) -> bool:
        """Try to make `url` the only server that is sent the request.

        Return False if another server connected first and has already been chosen.
        """
        if self.owner is None:
            self.owner = url
            self._entered_s = self._loop.time()
            self.entered.set_result(None)
        return self.owner == url

    def seconds_since_sent(self) -> float:
        """Return the seconds since the request was sent, or 0 if it has not been sent."""
        return self._loop.time() - self._entered_s if self.owner else 0.0


class Transport:
    """An HTTP client with a pool of keep-alive connections to the license servers.

    The number of connections is unlimited. Each checkout that waits for seats occupies a
    connection, so with a limit, waiting checkouts could delay a heartbeat. The client limits the
    number of waiting checkouts instead.
    """

    def __init__(
        self,
        token: str | None,
        verify: Verify,
        connect_timeout_s: float | None,
        clock: Clock,
        proxy: str | None = None,
        file: LoadedConnection | None = None,
        is_token_unverified: bool = False,
    ) -> None:
        """Create a transport. `file` provides the token and the CA, unless they are given.

        An unverified token is withheld from each server until it has recognized the fingerprint.
        """
        self._proxy = resolve_proxy(proxy)
        self.has_proxy = self._proxy is not None
        self._headers = {
            "accept": "application/json",
            "accept-encoding": "identity",
            "user-agent": f"licraft-client/{__version__}",
        }
        if not isinstance(token, (str, type(None))):
            raise InvalidRequest(f"token: expected text, found {type(token).__name__}")
        # During a rotation, a token file has two lines, and the newer token comes first.
        token = (token or "").strip().partition("\n")[0].rstrip()
        self._token_source = None if token else file
        self._withheld_token = ""
        self._recognizing_urls: set[str] = set()
        self._ca_source = file if verify is None else None
        self._trusts_system_cas = not (self._ca_source and self._ca_source.content.ca)
        if token := token or (file.content.token if file else ""):
            if not (token.isascii() and token.isprintable()) or " " in token:
                raise InvalidRequest("token: only visible ASCII characters are allowed")
            if is_token_unverified and not (file and token == file.content.token):
                self._withheld_token, token = token, format_fingerprint(token)
            self._headers["authorization"] = f"Bearer {token}"
        self.connect_timeout_s = math.inf if connect_timeout_s is None else connect_timeout_s
        self._clock = clock
        self.reset_connections()
        # Loading the system trust store is slow, so defer it until the first HTTPS request.
        self._context = None if verify is None else tls_context(verify)
        self._has_custom_ca = verify is not None
        self._ca_file = os.path.abspath(verify) if isinstance(verify, (str, os.PathLike)) else ""
        self._ca_file_ctime_s = _file_ctime_s(self._ca_file)
        self._ca_expiry = CaExpiryMonitor(self._ca_file)
        if file and not self._trusts_system_cas:
            self._ca_expiry = CaExpiryMonitor(file.path or str(file), "connection file")

    def reset_connections(self) -> None:
        """Discard all connections, because they belong to an event loop that is no longer used."""
        self._sockets = SocketRegistry()
        self._resolver = DnsCache()
        self._idle = _IdleConnections()
        self._sessions = SessionCache(self._clock)

    async def request(
        self,
        method: str,
        url: str,
        path: str,
        content: bytes | None = None,
        *,
        read_timeout_s: float,
        connect_timeout_s: float | None = None,
        repeat: bool = False,
        content_type: str = "application/json",
        user: str = "",
        gate: SingleServerLatch | None = None,
        prefer: str = "",
        if_match: str = "",
    ) -> ReceivedResponse | NoResponse:
        """Send one request and read the whole response, within the connect and read timeouts.

        With `repeat`, the request is retried once if a reused keep-alive connection breaks, which
        usually means that the server was closing it. `sent_at` remains the time of the first
        attempt, so that a seat's validity is never overestimated.

        If the client is connecting to several servers at once, the latch `gate` ensures that only
        one of them is sent the request.
        """
        headers = {"content-type": content_type} if content is not None else {}
        if prefer:
            headers["prefer"] = prefer
        if if_match:
            headers["if-match"] = if_match
        if user:  # recorded in the audit log
            headers["licraft-user"] = quote(user, safe="@ ")
        request = self._build_request(method, url, path, headers, content)
        sent_token = self._get_headers(url).get("authorization")
        connect_s = connect_timeout_s or self.connect_timeout_s
        send = partial(
            self._send_on_connection, url, request, content or b"", connect_s, read_timeout_s, gate
        )
        if unknown := await self._resolve_next_hop(url):
            return NoResponse(url, self._clock(), unknown, may_have_arrived=False)
        # Some proxies close the connection after each response, without announcing it.
        is_forwarded = self._proxy is not None and url.startswith("http:")
        kept_alive = None if is_forwarded and not repeat else self._idle.acquire(url)
        outcome = await send(kept_alive)
        if self._has_new_token(outcome, sent_token):
            request = self._build_request(method, url, path, headers, content)
            return await self._send_on_connection(
                url, request, content or b"", connect_s, read_timeout_s, gate, None
            )
        if repeat and kept_alive and isinstance(outcome, NoResponse) and outcome.broken:
            again = await send(None)
            if isinstance(again, NoResponse):
                again = replace(again, may_have_arrived=True, broken=False)
            return replace(again, sent_at=outcome.sent_at)
        return outcome

    def _has_new_token(self, outcome: ReceivedResponse | NoResponse, sent: str | None) -> bool:
        """Return whether a request that was rejected may succeed with another token."""
        if not isinstance(outcome, ReceivedResponse) or outcome.status != 401:
            return False
        if self._withheld_token and is_token_expected(outcome.body):
            self._recognizing_urls.add(outcome.url)
        if self._token_source:  # An application may outlive the token of its connection file.
            self._token_source = self._token_source.reload()
            if token := self._token_source.content.token:
                self._headers["authorization"] = f"Bearer {token}"
        return self._get_headers(outcome.url).get("authorization") != sent

    def _get_headers(self, url: str) -> dict[str, str]:
        if url in self._recognizing_urls:
            return self._headers | {"authorization": f"Bearer {self._withheld_token}"}
        return self._headers

    async def stream(
        self, url: str, path: str, headers: Mapping[str, str], on_chunk: Take, quiet_s: float
    ) -> ReceivedResponse | NoResponse:
        """Send a `GET` request, and pass each chunk of the response body to `on_chunk`.

        Return when the response ends or no data has arrived for `quiet_s`. The result has a body
        only for an error response.
        """
        request = self._build_request("GET", url, path, headers, None)
        sent_token = self._get_headers(url).get("authorization")
        if unknown := await self._resolve_next_hop(url):
            return NoResponse(url, self._clock(), unknown, may_have_arrived=False)
        outcome = await self._send_on_connection(
            url,
            request,
            b"",
            self.connect_timeout_s,
            quiet_s,
            None,
            self._idle.acquire(url),
            on_chunk,
        )
        if self._has_new_token(outcome, sent_token):
            return await self.stream(url, path, headers, on_chunk, quiet_s)
        return outcome

    def is_host_unresponsive(self, url: str) -> bool:
        """Return whether the host of `url` has stopped acknowledging TCP data."""
        return self._sockets.is_host_unresponsive(url)

    def drop_idle_connections(self, url: str) -> None:
        """Make the next request to `url` use a new connection.

        A TCP load balancer sends all requests on one connection to the same server.
        """
        self._idle.close(url)

    async def _resolve_next_hop(self, url: str) -> str:
        """Look up the proxy, or else the host of `url`. Return an error message, or ""."""
        host = self._proxy.host if self._proxy else urlsplit(url).hostname or ""
        return await self._resolver.resolve(host)

    def _build_request(
        self, method: str, url: str, path: str, headers: Mapping[str, str], content: bytes | None
    ) -> h11.Request:
        parts = urlsplit(url)
        fields = {"host": parts.netloc, **self._get_headers(url), **headers}
        target = parts.path + path
        if self._proxy and parts.scheme == "http":
            target = url + path
            fields.update(self._proxy.headers)
        if content is not None or method != "GET":
            fields["content-length"] = str(len(content or b""))
        try:
            return h11.Request(method=method, target=target, headers=list(fields.items()))
        except (h11.LocalProtocolError, ValueError) as error:
            raise InvalidRequest(f"{url}{path}: {error}") from error

    async def _send_on_connection(
        self,
        url: str,
        request: h11.Request,
        content: bytes,
        connect_s: float,
        answer_s: float,
        gate: SingleServerLatch | None,
        connection: Connection | None,
        on_chunk: Take | None = None,
    ) -> ReceivedResponse | NoResponse:
        """Send a request on `connection`, or on a new connection if that is None."""
        sent_at = self._clock()
        session = None
        if connection is None:
            try:
                connection, session = await self._connect(url, connect_s)
            # RuntimeError: DNS lookup threads cannot start during interpreter shutdown.
            except (OSError, RuntimeError, ValueError) as error:
                detail = self._describe_connect_failure(url, error)
                return NoResponse(url, sent_at, detail, may_have_arrived=False)
            self._sockets.add(url, connection.sock)
        if issuer := connection.certificate_issuer:
            self._ca_expiry.warn_if_expiring(self._get_tls_context, issuer)
        if gate is not None and not gate.try_claim(url):
            connection.close()
            detail = "another server was ready sooner"
            return NoResponse(url, sent_at, detail, may_have_arrived=False)
        try:
            status, body = await connection.send_request(request, content, answer_s, on_chunk)
        except ResponseTimeoutError:
            return NoResponse(url, sent_at, "no answer in time", may_have_arrived=True, late=True)
        except BrokenConnectionError as error:
            detail = _describe_failure(error, "connection broken")
            return NoResponse(url, sent_at, detail, may_have_arrived=True, broken=True)
        except UnusableResponseError as error:
            return NoResponse(url, sent_at, str(error), may_have_arrived=True)
        is_denied = status in _PROXY_DENIALS
        # A license server's errors are JSON.
        is_foreign_error = (is_denied or status >= 500) and not body.startswith(b"{")
        if is_foreign_error and self._proxy and url.startswith("http:"):
            connection.close()
            detail = f"through the proxy {self._proxy}: {self._proxy.describe_status(status)}"
            return NoResponse(url, sent_at, detail, may_have_arrived=not is_denied)
        self._idle.release(url, connection)
        if session is not None:
            self._sessions.save(url, session)
        if status == 401 and self._token_source:
            return ReceivedResponse(url, sent_at, status, body, str(self._token_source))
        return ReceivedResponse(url, sent_at, status, body, etag=connection.etag)

    def _describe_connect_failure(self, url: str, error: Exception) -> str:
        step = (
            f"cannot connect through the proxy {self._proxy}" if self._proxy else "cannot connect"
        )
        trusted = self._context if self._has_custom_ca or not self._trusts_system_cas else None
        name = str(self._ca_source or self._ca_file)
        detail = _describe_failure(error, step, trusted, name, bool(self._ca_source))
        if urlsplit(url).port is None and not (self._proxy or isinstance(error, ssl.SSLError)):
            detail += " (the URL has no port; license servers usually use 7700)"
        return detail

    async def _connect(self, url: str, within_s: float) -> tuple[Connection, SavedSession | None]:
        """Open a connection, and retry if a connection file has more CAs to offer.

        The file may have been replaced. The system's CAs are valid too, but slow to load.
        """
        used = self._ca_source, self._trusts_system_cas
        try:
            return await self._open(url, within_s)
        except ssl.SSLCertVerificationError as error:
            if self._ca_source is None:
                raise
            self._ca_source = self._ca_source.reload()
            self._trusts_system_cas |= is_unknown_ca(error)
            if used == (self._ca_source, self._trusts_system_cas):
                raise
        self._context = None
        return await self._open(url, within_s)

    async def _open(self, url: str, within_s: float) -> tuple[Connection, SavedSession | None]:
        """Open a connection, resuming a TLS session if possible. Also return its own session."""
        context = self._get_tls_context() if url.startswith("https:") else None
        open_ = partial(connect, self._resolver, url, within_s=within_s, proxy=self._proxy)
        if context is None or (offered := self._sessions.select(url, context)) is None:
            connection = await open_(context)
            offered = None
        else:
            offer = SessionOffer(context, offered.tls.session)
            try:
                connection = await open_(offer)
            except ssl.SSLCertVerificationError:
                raise  # The server ignored the session, so a retry would fail too.
            except ssl.SSLError:
                # A server should ignore a session that it cannot use, but some send an alert.
                self._sessions.discard(offered)
                connection = await open_(context)
                offered = None
            except ConnectionError:
                if offer.was_sent:
                    self._sessions.record_failure(offered)
                raise
        tls = connection.tls
        return connection, None if tls is None else self._sessions.describe(tls, offered)

    def _get_tls_context(self) -> ssl.SSLContext:
        if self._context is None and self._ca_source and (ca := self._ca_source.content.ca):
            # The ssl module rejects other characters, even in a comment.
            ca = ca.encode("ascii", "ignore").decode()
            self._context = create_outgoing_context(ca, system_cas=self._trusts_system_cas)
        elif self._context is None:
            self._context = tls_context(None)
        elif (changed_s := _file_ctime_s(self._ca_file)) not in (0.0, self._ca_file_ctime_s):
            # An application may outlive its CA certificate, so reload the file when it changes.
            with suppress(InvalidRequest):
                self._ca_file_ctime_s, self._context = changed_s, tls_context(self._ca_file)
        return self._context

    async def close(self) -> None:
        """Close every connection."""
        self._idle.close()


class _IdleConnections:
    """The pool of idle keep-alive connections, ordered from least to most recently used."""

    def __init__(self) -> None:
        self._entries: list[tuple[str, float, Connection]] = []

    def acquire(self, url: str) -> Connection | None:
        """Take the most recently used open connection to `url`, or return None if there is none."""
        self._evict_stale()
        for place in reversed(range(len(self._entries))):
            if self._entries[place][0] == url:
                connection = self._entries.pop(place)[2]
                if connection.is_reusable:
                    return connection
                connection.close()
        return None

    def release(self, url: str, connection: Connection) -> None:
        """Return a connection to the pool, or close it if it cannot be reused."""
        if connection.is_reusable:
            self._entries.append((url, asyncio.get_running_loop().time(), connection))
            self._evict_stale()
        else:
            connection.close()

    def close(self, url: str | None = None) -> None:
        """Close the idle connections to `url`, or all idle connections."""
        for place in reversed(range(len(self._entries))):
            if url in (None, self._entries[place][0]):
                self._entries.pop(place)[2].close()

    def _evict_stale(self) -> None:
        oldest_s = asyncio.get_running_loop().time() - KEEPALIVE_S
        while len(self._entries) > KEEPALIVE_CONNECTIONS or (
            self._entries and self._entries[0][1] < oldest_s
        ):
            self._entries.pop(0)[2].close()


def tls_context(verify: Verify) -> ssl.SSLContext:
    """Build the TLS context for verifying servers.

    Raises InvalidRequest if the CA file is unusable.
    """
    if isinstance(verify, (ssl.SSLContext, StandardContext)):
        return verify
    if verify is None:
        return create_outgoing_context(system_cas=True)
    from licraft.util.text_input import read_pem

    try:
        return create_outgoing_context(read_pem(Path(verify), _MAX_CA_BYTES), system_cas=False)
    except TextError as error:
        raise InvalidRequest(f"certificate authorities {error}") from error
    except (ValueError, ssl.SSLError) as error:
        raise InvalidRequest(
            f"certificate authorities {verify}: found no certificate; expected PEM text, with a"
            " line `-----BEGIN CERTIFICATE-----`"
        ) from error


def _file_ctime_s(path: str) -> float:
    """Return the ctime of a regular file, or 0 if there is no such file."""
    with suppress(OSError):
        if os.path.isfile(path):
            return os.stat(path).st_ctime
    return 0.0


def _describe_failure(
    error: Exception,
    step: str,
    trusted: ssl.SSLContext | None = None,
    name: str = "",
    is_connection_file: bool = False,
) -> str:
    """Describe a connection error, prefixed with the name of the step that failed."""
    text = describe_connection_error(error, trusted, name, is_connection_file)
    return f"{step}: {text}" if text else step
