"""Finds the address of a client behind proxies, for the audit.

A proxy appends the address that it was called from to the header `X-Forwarded-For`. Only the
addresses that trusted proxies have appended are proof: all to the left of them may be the client's
invention.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping, Sequence

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

HEADER = b"x-forwarded-for"
_MAX_BYTES = 4096
_WITH_PORT = re.compile(r"\[(.*)\](?::\d+)?|([^:]*):\d+")


def client_address(
    peer: str, headers: Iterable[tuple[bytes, bytes]], trusted: Sequence[Network]
) -> str:
    """The address of the client, where `peer` is the address of the connection's other end."""
    address = _read(peer)
    if address is None:
        return peer
    if not trusted:
        return str(address)
    told = b",".join(value for name, value in headers if name == HEADER)[-_MAX_BYTES:]
    for entry in reversed(told.decode("latin-1").split(",")):
        before = _read(entry.strip())
        if before is None or not any(address in network for network in trusted):
            break
        address = before
    return str(address)


def is_forwarded(peer: str, headers: Mapping[bytes, bytes], trusted: Sequence[Network]) -> bool:
    """Whether a trusted proxy passes a request on."""
    address = _read(peer) if trusted and HEADER in headers else None
    return address is not None and any(address in network for network in trusted)


def _read(text: str) -> Address | None:
    """An address, perhaps with a port; one of IPv4 that came by an IPv6 socket is as usual."""
    match = _WITH_PORT.fullmatch(text)
    try:
        address = ipaddress.ip_address((match[1] or match[2]) if match else text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
