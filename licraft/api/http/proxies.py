"""Determines the address of a client behind reverse proxies, for the audit log.

Each proxy appends the address of its own caller to the `X-Forwarded-For` header. Only the addresses
appended by trusted proxies are reliable, because the client can forge everything to the left of
them.
"""

import ipaddress
import re
from collections.abc import Iterable, Mapping, Sequence

type Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

HEADER = b"x-forwarded-for"
_MAX_BYTES = 4096
_WITH_PORT = re.compile(r"\[(.*)\](?::\d+)?|([^:]*):\d+")


def client_address(
    peer: str, headers: Iterable[tuple[bytes, bytes]], trusted: Sequence[Network]
) -> str:
    """Return the client's address. `peer` is the remote address of the TCP connection."""
    ipv4 = peer.removeprefix("::ffff:")
    if not trusted and "." in ipv4 and ":" not in ipv4:
        return ipv4  # Parsing it would be a noticeable part of a new connection's cost.
    address = _parse_address(peer)
    if address is None:
        return peer
    if not trusted:
        return str(address)
    forwarded_for = b",".join(value for name, value in headers if name == HEADER)[-_MAX_BYTES:]
    for entry in reversed(forwarded_for.decode("latin-1").split(",")):
        before = _parse_address(entry.strip())
        if before is None or not any(address in network for network in trusted):
            break
        address = before
    return str(address)


def is_forwarded(peer: str, headers: Mapping[bytes, bytes], trusted: Sequence[Network]) -> bool:
    """Return whether the request was forwarded by a trusted proxy."""
    address = _parse_address(peer) if trusted and HEADER in headers else None
    return address is not None and any(address in network for network in trusted)


def _parse_address(text: str) -> Address | None:
    """Parse an IP address with an optional port. An IPv4-mapped address is returned as IPv4."""
    match = _WITH_PORT.fullmatch(text)
    try:
        address = ipaddress.ip_address((match[1] or match[2]) if match else text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
