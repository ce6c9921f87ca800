"""Downloads a vendor's license update from a web server that cannot be trusted to behave."""

import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead
from io import BufferedReader
from ipaddress import ip_address
from pathlib import Path
from typing import Any, cast
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import HTTPHandler, HTTPRedirectHandler, HTTPSHandler, Request, build_opener

from licraft.errors import LicenseError
from licraft.system.notifications.messages import DeliveryError, describe_error
from licraft.system.notifications.network_helpers import USER_AGENT, tls_context
from licraft.system.outbound import PROXY_SETTING, Route, RouteHandler, get_route, read_at_most

DEADLINE_S = 60.0
_SILENCE_S = 15.0
_MAX_HEADER_BYTES = 64 * 1024
_STATUS_HINTS = {
    401: "the web server wants a login, but license updates must be public files",
    403: "access is forbidden; some object stores also report this for a missing file",
    407: f"the proxy wants a login: put it into {PROXY_SETTING}",
}


def download_update(
    url: str,
    max_bytes: int,
    ca_file: Path | None = None,
    deadline_s: float = DEADLINE_S,
    route: Route | None = None,
) -> str | None:
    """Return the text at `url`, or None if there is no such file. This call blocks.

    It takes `route` or else that of the process, and trusts `ca_file` besides the system's CAs.
    Raises LicenseError, whose text never quotes the response.
    """
    check_update_url(url)
    request = Request(url, headers={"User-Agent": USER_AGENT, "Cache-Control": "no-cache"})
    route = route or get_route()
    router = RouteHandler(route, url)
    with closing(_Deadline(deadline_s)) as deadline:
        try:
            handler = _ConnectionHandler(deadline, tls_context(ca_file))
            opener = build_opener(handler, router, _RedirectHandler())
            with opener.open(request, timeout=min(_SILENCE_S, deadline_s)) as response:
                data = read_at_most(response, max_bytes + 1)
        except HTTPError as error:
            error.close()
            if error.code in (404, 410):
                return None
            hint = _STATUS_HINTS.get(error.code, "try again later, or tell the vendor")
            hint += route.name_proxy(router.url)
            raise LicenseError(f"HTTP status {error.code}: {hint}") from None
        except (OSError, HTTPException, ValueError, DeliveryError) as error:
            if not deadline.has_passed:
                raise LicenseError(_describe_failure(route, router.url, error)) from None
        if deadline.has_passed:
            raise LicenseError(f"the download took more than {deadline_s:g} s")
    if len(data) > max_bytes:
        raise LicenseError(f"the response has more than {max_bytes} bytes, too many for an update")
    return data.decode("utf-8", "replace")


def check_update_url(url: str) -> None:
    """Raise LicenseError unless `url` is an HTTPS address, or a plain one on this machine."""
    with suppress(ValueError):
        parts = urlsplit(url)
        is_plain = url.isascii() and url.isprintable() and " " not in url and parts.port != 0
        is_secure = parts.scheme == "https" or (parts.scheme == "http" and _is_loopback(url))
        if is_plain and is_secure and parts.hostname and "@" not in parts.netloc:
            return
    raise LicenseError("the address must be an https:// URL without a user name")


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def _describe_failure(route: Route, url: str, error: Exception) -> str:
    cause = getattr(error, "reason", None)
    if isinstance(cause, ssl.SSLCertVerificationError):
        reason = f"the web server's certificate is not trusted ({cause.verify_message})"
    elif isinstance(error, IncompleteRead):
        return "the download was cut off"
    elif isinstance(error, HTTPException) and not isinstance(error, OSError):
        return "the response is not valid HTTP"
    elif isinstance(error, TimeoutError) or isinstance(cause, TimeoutError):
        reason = "the web server does not respond"
    else:
        reason = f"the download failed: {route.hide_password(describe_error(error))[:150]}"
    return reason + route.advise_on_failure(url, reason)


class _HeaderLimit:
    """Reads the lines of a response's headers up to a total size. http.client allows 6 MB."""

    def __init__(self, file: BufferedReader) -> None:
        self._file = file
        self._left = _MAX_HEADER_BYTES
        self.close = file.close

    def readline(self, limit: int) -> bytes:
        """Return the next line, or raise HTTPException."""
        line = self._file.readline(limit)
        self._left -= len(line)
        if self._left < 0:
            raise HTTPException("the headers are too long")
        return line


class _BoundedResponse(HTTPResponse):
    """A response whose headers cannot fill the memory, even in a chain of redirects."""

    def begin(self) -> None:
        """Read the status line and the headers."""
        file = self.fp
        self.fp = cast("BufferedReader", _HeaderLimit(file))
        try:
            super().begin()
        finally:
            self.fp = self.fp and file  # It is None if the response has been closed.


class _Deadline:
    """Shuts down a download's connections when its time is up. A timeout only limits each read."""

    def __init__(self, seconds: float) -> None:
        self.has_passed = False
        self._sockets: list[socket.socket] = []
        self._timer = threading.Timer(seconds, self._shut_down)
        self._timer.daemon = True
        self._timer.start()

    def connect(self, *args: Any) -> socket.socket:
        """Open a connection, like `socket.create_connection`."""
        connection = socket.create_connection(*args)
        self._sockets.append(connection.dup())  # TLS detaches the original.
        if self.has_passed:
            self._shut_down()
        return connection

    def close(self) -> None:
        """Stop the timer, and release the connections."""
        self._timer.cancel()
        self._timer.join()
        for each in self._sockets:
            each.close()

    def _shut_down(self) -> None:
        self.has_passed = True
        for each in list(self._sockets):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)


class _ConnectionHandler(HTTPHandler, HTTPSHandler):
    """Opens HTTP and HTTPS connections that end at a deadline."""

    def __init__(self, deadline: _Deadline, context: ssl.SSLContext) -> None:
        HTTPSHandler.__init__(self, context=context)
        self._deadline = deadline
        self._tls = context

    def http_open(self, req: Request) -> Any:
        """Send a request without TLS."""
        return self.do_open(self._with_deadline(HTTPConnection), req)

    def https_open(self, req: Request) -> Any:
        """Send a request with TLS."""
        return self.do_open(self._with_deadline(HTTPSConnection), req, context=self._tls)

    def _with_deadline(self, kind: type[HTTPConnection]) -> Callable[..., HTTPConnection]:
        def create(*args: Any, **options: Any) -> HTTPConnection:
            connection = kind(*args, **options)
            vars(connection)["_create_connection"] = self._deadline.connect
            connection.response_class = _BoundedResponse
            return connection

        return create


class _RedirectHandler(HTTPRedirectHandler):
    """Follows redirects, but neither to plain HTTP nor from the network to this machine."""

    def redirect_request(self, req: Request, fp: Any, *rest: Any) -> Request | None:
        """Return the next request, or raise LicenseError."""
        fp.close()  # urllib would read the whole body, which has no limit.
        target = rest[-1]
        try:
            check_update_url(target)
        except LicenseError:
            raise LicenseError("the web server redirects to an address without HTTPS") from None
        if _is_loopback(target) and not _is_loopback(req.full_url):
            raise LicenseError("the web server redirects to this machine")
        return super().redirect_request(req, fp, *rest)
