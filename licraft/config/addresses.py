"""Parsing and classification of `host:port` network addresses."""

import ipaddress
import re
from typing import NamedTuple


class HostPort(NamedTuple):
    """A network address, formatted as `host:port`, or as `[host]:port` for IPv6."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str) -> HostPort:
    """Parse `host:port` or `[host]:port`. Raise ValueError with the expected format if invalid."""
    host, _, port = text.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if bracketed else host
    if (
        not (port.isascii() and port.isdigit() and len(port) <= 5 and 1 <= int(port) <= 65535)
        or bracketed != (":" in host)
        or not re.fullmatch(r"[A-Za-z0-9._:%-]{1,253}", host)
    ):
        raise ValueError("host:port, such as 127.0.0.1:7700")
    return HostPort(host, int(port))


def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address or `localhost`."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_secure_url(url: str, *, allow_loopback: bool = True) -> bool:
    """Return whether a URL has no login, and uses HTTPS or stays on this machine."""
    match = re.fullmatch(r"http(s?)://([\w.-]+|\[[\da-f:]+\])(:\d+)?(/[!-~]*)?", url, re.ASCII)
    return bool(match and (match[1] or (allow_loopback and is_loopback(match[2].strip("[]")))))


def is_wildcard(host: str) -> bool:
    """Return whether `host` is a wildcard address such as 0.0.0.0, which binds all interfaces."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False
