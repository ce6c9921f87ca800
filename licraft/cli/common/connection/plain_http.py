"""Blocking HTTP requests to one URL, for commands that stream a response or must not fail over."""

import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from urllib.parse import urlsplit

from licraft.client.network.proxy import resolve_proxy

_ATTEMPTS = 4
_GATEWAY_ERRORS = (502, 503, 504)


@dataclass(frozen=True, slots=True)
class PlainHttp:
    """An HTTP client that supports URLs with a path, and LICRAFT_PROXY.

    `tls_context` is called only for HTTPS, because loading the system's CAs is slow.
    """

    tls_context: Callable[[], ssl.SSLContext]
    connect_timeout_s: float
    read_timeout_s: float

    @contextmanager
    def open(self, method: str, url: str, path: str, token: str | None) -> Iterator[HTTPResponse]:
        """Send a request without a body, and yield the response. Raises OSError or HTTPException.

        Behind a load balancer, another attempt may reach a working server. A GET is therefore
        repeated after a gateway error or a broken connection. It is repeated after a timeout only
        if `url` has a path, which a server's own URL never has.
        """
        for attempts_left in reversed(range(_ATTEMPTS if method == "GET" else 1)):
            with ExitStack() as stack:
                http = stack.enter_context(closing(self._create_connection(url)))
                http.connect()
                http.sock.settimeout(self.read_timeout_s)
                try:
                    response = stack.enter_context(_send(http, method, url, path, token))
                except (ConnectionError, TimeoutError) as error:
                    is_direct = isinstance(error, TimeoutError) and not urlsplit(url).path
                    if is_direct or not attempts_left:
                        raise
                    continue
                if response.status not in _GATEWAY_ERRORS or not attempts_left:
                    yield response
                    return

    def _create_connection(self, url: str) -> HTTPConnection:
        parts = urlsplit(url)
        proxy = resolve_proxy(None)
        host, port = (proxy.host, proxy.port) if proxy else (parts.netloc, None)
        if parts.scheme == "http":
            return HTTPConnection(host, port, timeout=self.connect_timeout_s)
        http = HTTPSConnection(
            host, port, timeout=self.connect_timeout_s, context=self.tls_context()
        )
        if proxy:
            http.set_tunnel(parts.netloc, headers=proxy.headers)
        return http


def _send(
    http: HTTPConnection, method: str, url: str, path: str, token: str | None
) -> HTTPResponse:
    parts = urlsplit(url)
    proxy = resolve_proxy(None)
    target = parts.path + path
    headers = {"authorization": f"Bearer {token}"} if token else {}
    if proxy and parts.scheme == "http":
        target = url + path
        headers = headers | proxy.headers
    http.request(method, target, headers=headers)
    return http.getresponse()
