"""Protects a pool without access tokens against requests from websites.

Such a pool listens only on loopback, but any website can reach it through a browser on the same
machine. These headers reveal such a request:

* `Host`: in a DNS rebinding attack, a website resolves its own name to 127.0.0.1, and the
  browser then treats the pool as part of that site.
* `Sec-Fetch-Site`, or `Origin` in older browsers: a web page cannot set these headers (W3C,
  Fetch Metadata).
"""

import ipaddress
import re
import socket
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from licraft.api.http.proxies import Network, is_forwarded
from licraft.core.command_outcomes import DenialCode
from licraft.schema.problems import Problem
from licraft.util.value_parsing import parse_pool_url, parse_server_url

_READ_METHODS = ("GET", "HEAD")
_SAME_SITE = (b"same-origin", b"none")
_HOST = re.compile(r"(?:\[(.*)\]|([^:]*))(?::\d*)?")
_LEGACY_IPV4 = re.compile(r"[0-9a-fx]+(\.[0-9a-fx]+){0,3}")
_LOOPBACK_FIRST_OCTET = 127
_TOKENS_HINT = "or give the pool access tokens (`tokens` in its configuration)"


class LoopbackGuard:
    """Rejects DNS rebinding and cross-site requests to a pool without access tokens."""

    def __init__(self, urls: Iterable[str] = (), proxies: Sequence[Network] = ()) -> None:
        """Set up the host names that a request's `Host` header may contain.

        Loopback names are allowed, as are the hosts in `urls`, the servers' advertised addresses.
        Requests forwarded by one of the trusted `proxies` are exempt, because the proxy has already
        checked the header.
        """
        self._names = {_normalize_host(parse_server_url(text).host) for text in urls}
        self._proxies = proxies
        self._public_host = ""

    def set_public_url(self, url: str) -> None:
        """Also allow the host of the pool's public URL, instead of the previous one."""
        self._public_host = parse_pool_url(url).host.lower().removesuffix(".") if url else ""

    def _is_allowed_host(self, host: bytes) -> bool:
        """Return whether a `Host` header is a loopback name or an advertised server address."""
        name = _normalize_host(host.decode("latin-1"))
        return name in self._names or name == self._public_host != "" or _is_loopback(name)

    def check_request(
        self, method: str, headers: Mapping[bytes, bytes], peer: str
    ) -> Problem | None:
        """Return a 403 error if the request may come from another website, otherwise None."""
        forwarded = is_forwarded(peer, headers, self._proxies)
        host = headers.get(b"host", b"")
        if host and not forwarded and not self._is_allowed_host(host):
            name = host[:100].decode("latin-1")
            detail = (
                f"a pool without access tokens serves only local clients, and {name!r} may be the "
                f"name of a website: use http://localhost or http://127.0.0.1, {_TOKENS_HINT}"
            )
            return Problem(403, DenialCode.NOT_AUTHORIZED, detail)
        if method in _READ_METHODS:
            return None
        site = headers.get(b"sec-fetch-site")
        origin = headers.get(b"origin")
        own = (
            site in _SAME_SITE
            if site is not None
            else origin is None or forwarded or origin.partition(b"://")[2] == host
        )
        if own:
            return None
        detail = (
            "cross-site request refused: another website tried to change the pool through this "
            f"browser; use the pool's own web UI or a client on this machine, {_TOKENS_HINT}"
        )
        return Problem(403, DenialCode.NOT_AUTHORIZED, detail)


def _normalize_host(host: str) -> str:
    """Return the lowercase host part of `HOST`, `HOST:PORT` or `[HOST]:PORT`."""
    match = _HOST.fullmatch(host.strip())
    name = (match[1] or match[2] or "") if match else host.strip()
    return name.lower().removesuffix(".")


def _is_loopback(name: str) -> bool:
    """Return whether a name always means the local machine, so that no website can own it."""
    if name == "localhost" or name.endswith(".localhost"):  # RFC 6761, section 6.3
        return True
    try:
        address = ipaddress.ip_address(name)
    except ValueError:
        # inet_aton(3) accepts forms like 127.1 and 2130706433, but also strings that the pattern
        # rules out.
        with suppress(OSError):
            return (
                bool(_LEGACY_IPV4.fullmatch(name))
                and socket.inet_aton(name)[0] == _LOOPBACK_FIRST_OCTET
            )
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
