"""Open connections to servers, also to a server that is given by its host name."""

from __future__ import annotations

import asyncio
import socket
import ssl
from urllib.parse import urlsplit

from licraft.client.connection import Connection
from licraft.client.tasks import any_within, end, first_of
from licraft.machine.look_ups import Names

NEXT_ADDRESS_S = 0.25
"""How long one address may take to connect before the next one is tried beside it (RFC 8305)."""
PROBES = {"TCP_KEEPIDLE": 20, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""Seconds of silence before the system probes a connection, and between probes; how many.

Firewalls forget connections that are silent for minutes, and a lost one is noticed.
"""
TLS_TIMES = 3.0
"""How much longer than to connect it may take to encrypt.

That needs two round trips where connecting needs one, and some devices near the client accept
connections for a server that is far away.
"""
_PORTS = {"http": 80, "https": 443}


async def connect(
    names: Names, url: str, context: ssl.SSLContext | None, within_s: float
) -> Connection:
    """Connect to the first address of a server that accepts; the next is tried soon beside it.

    The host must have been found by `names`. A `context` has the connection encrypted, which may
    take `TLS_TIMES` as long as `within_s`. Raises OSError.
    """
    parts = urlsplit(url)
    host, port = parts.hostname or "", parts.port or _PORTS[parts.scheme]
    errors: list[OSError] = []
    accepted: list[socket.socket] = []
    opened: list[Connection] = []

    async def to(address: str) -> Connection | None:
        try:
            wire = await _open(address, port)
            accepted.append(wire)
            connection = await _connection(wire, context, host)
        except OSError as error:
            errors.append(error)
            return None
        opened.append(connection)
        return connection

    first = None
    tries = (to(address) for address in names.addresses(host))
    connecting = asyncio.create_task(first_of(tries, NEXT_ADDRESS_S))
    try:
        in_time = await any_within([connecting], within_s)
        if not in_time and accepted:
            within_s *= TLS_TIMES
            in_time = await any_within([connecting], within_s)
        if in_time:
            first = connecting.result()
    finally:
        await end([connecting])
        for connection in opened:
            if connection is not first:
                connection.close()
    if first is None:
        names.failed(host)
        what = "encrypted connection" if accepted else "connection"
        late = TimeoutError(f"no {what} within {within_s:g} s; connect_timeout_s can allow more")
        raise errors[0] if errors else late
    return first


async def _open(address: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    wire = socket.socket(family, socket.SOCK_STREAM)
    try:
        wire.setblocking(False)
        wire.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in PROBES.items():
            if (option := getattr(socket, name, None)) is not None:  # as far as the system has it
                wire.setsockopt(socket.IPPROTO_TCP, option, value)
        await asyncio.get_running_loop().sock_connect(wire, (address, port))
    except BaseException:
        wire.close()
        raise
    return wire


async def _connection(wire: socket.socket, context: ssl.SSLContext | None, host: str) -> Connection:
    """Encrypt with a `context`. The socket is the event loop's, which closes it after an error."""
    reader, writer = await asyncio.open_connection(
        sock=wire, ssl=context, server_hostname=host if context else None
    )
    return Connection(wire, reader, writer)
