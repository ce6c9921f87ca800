"""The HTTP proxy through which a client reaches its servers, if LICRAFT_PROXY names one.

Requests for `http://` URLs are sent to the proxy in absolute form (RFC 9112, section 3.2.2). For
`https://` URLs, the proxy opens a tunnel (`CONNECT`), and TLS runs between client and server.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from base64 import b64encode
from urllib.parse import unquote_to_bytes

from licraft.errors import InvalidRequest
from licraft.util.conventions import DEFAULT_PROXY_PORT
from licraft.util.value_parsing import ServerUrl, parse_server_url

_MAX_HEADER_BYTES = 64 * 1024
_END_OF_HEADERS = re.compile(rb"\n\r?\n")
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})\b")
_PROXY_URL = re.compile(r"(?i:http)://(?:([^/?#\s]*)@)?([^@]*)")


class HttpProxy:
    """The address of an HTTP proxy, and the credentials for it. `str` omits the credentials."""

    def __init__(self, host: str, port: int, credentials: bytes | None = None) -> None:
        self.host = host
        self.port = port
        self.headers: dict[str, str] = {}
        if credentials is not None:
            self.headers["proxy-authorization"] = f"Basic {b64encode(credentials).decode()}"

    def __str__(self) -> str:
        return str(ServerUrl("http", self.host, self.port))

    async def open_tunnel(self, sock: socket.socket, host: str, port: int) -> None:
        """Have the proxy connect the socket `sock` to a server. Raises OSError on failure."""
        loop = asyncio.get_running_loop()
        target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        fields = (f"{name}: {value}" for name, value in {"host": target, **self.headers}.items())
        lines = [f"CONNECT {target} HTTP/1.1", *fields, "", ""]
        await loop.sock_sendall(sock, "\r\n".join(lines).encode())
        # The client speaks first in TLS, so nothing follows the headers of a successful response.
        received = b""
        while not _END_OF_HEADERS.search(received) and len(received) < _MAX_HEADER_BYTES:
            if not (data := await loop.sock_recv(sock, _MAX_HEADER_BYTES)):
                break
            received += data
        status_line = _STATUS_LINE.match(received)
        if status_line is None:
            raise OSError("it did not respond like an HTTP proxy")
        if not 200 <= (status := int(status_line[1])) < 300:
            raise OSError(self.describe_status(status))

    def describe_status(self, status: int) -> str:
        """Explain an error response that came from the proxy instead of a license server."""
        if status not in (401, 407):  # Some versions of tinyproxy send 401 for a wrong password.
            reason = "the server is not reachable from there" if status >= 500 else "access denied"
        elif self.headers:
            reason = "the proxy rejected the user name or password"
        else:
            reason = "the proxy requires a password: use http://user:password@host:port"
        return f"{reason} (status {status})"


def resolve_proxy(proxy: str | None) -> HttpProxy | None:
    """Parse `proxy`, or LICRAFT_PROXY if it is None. An empty value means no proxy.

    Raises InvalidRequest. The message never repeats the value, which may contain a password.
    """
    name = "proxy"
    if proxy is None:
        name = "LICRAFT_PROXY"
        proxy = os.environ.get("LICRAFT_PROXY", "")
    if not isinstance(proxy, str):
        raise InvalidRequest(f"{name}: expected text, found {type(proxy).__name__}")
    if not proxy.strip():
        return None
    found = _PROXY_URL.fullmatch(proxy.strip())
    try:
        address = parse_server_url(f"http://{found[2]}") if found else None
    except ValueError:
        address = None
    if found is None or address is None:
        raise InvalidRequest(
            f"{name}: expected http://host:port or http://user:password@host:port, with special "
            "characters in the user name and password percent-encoded"
        )
    port = address.port or DEFAULT_PROXY_PORT
    if found[1] is None:
        return HttpProxy(address.host, port)
    user, _, password = os.fsencode(found[1]).partition(b":")
    return HttpProxy(address.host, port, unquote_to_bytes(user + b":" + password))
