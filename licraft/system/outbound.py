"""The proxy for a server's requests to the internet, and the advice when they fail."""

from __future__ import annotations

import os
from http.client import HTTPResponse
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

_LOOPBACK = "localhost,127.0.0.1,::1"
_PROXY_VARIABLES = ("https_proxy", "http_proxy")
PROXY_SETTING = "`outbound.proxy` (`licraft setup --proxy URL`)"


def use_proxy(proxy: str | None, no_proxy: str) -> None:
    """Configure this process and its children, unless `proxy` is None. "" means no proxy.

    urllib, Apprise and most notification commands read these variables.
    """
    if proxy is None:
        return
    values = {**dict.fromkeys(_PROXY_VARIABLES, proxy), "no_proxy": f"{_LOOPBACK},{no_proxy}"}
    for name, value in values.items():
        os.environ[name] = os.environ[name.upper()] = value.rstrip(",")


def advise_on_failure(url: str, reason: str) -> str:
    """Return the setting to change after a request has got no response, as the end of a message."""
    parts = urlsplit(url)
    if "certificate" in reason.lower():
        return (
            "; if your company's CA has signed it, set `outbound.ca_file` "
            "(`licraft setup --ca-file FILE`)"
        )
    proxy = getproxies().get(parts.scheme)
    if proxy and not proxy_bypass(parts.netloc):
        address = proxy.rpartition("@")[2].rpartition("://")[2].rstrip("/")
        return f"; it went through the proxy {address}: check {PROXY_SETTING}"
    if parts.hostname in _LOOPBACK.split(","):
        return ""
    return f"; if this network needs a proxy, set {PROXY_SETTING}"


def read_at_most(response: HTTPResponse, max_bytes: int) -> bytes:
    """Return the start of a response's body.

    `read(max_bytes)` would keep everything after a negative chunk size (CPython issue 150751), and
    makes an object of every chunk.
    """
    buffer = memoryview(bytearray(max_bytes))
    size = 0
    while size < max_bytes and (count := response.readinto(buffer[size:])):
        size += count
    return bytes(buffer[:size])
