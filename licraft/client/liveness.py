"""Find out whether a server's machine still runs, by its TCP acknowledgments.

Neither a server that hangs nor a machine that is gone answers a request. But the kernel of a
machine that runs acknowledges the bytes that it receives. Linux tells whether it did (tcp(7),
TCP_INFO); on other systems every machine counts as running.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from typing import Protocol

_INFO_BYTES = 28
_RETRANSMITS_AT, _UNACKED_AT = 2, 24  # struct tcp_info of linux/tcp.h


class Wire(Protocol):
    """A connected socket, or an event loop's wrapper of it."""

    def fileno(self) -> int:
        """The socket's descriptor, or -1 when it is closed."""


class Wires:
    """The open connections to each server."""

    def __init__(self) -> None:
        self._open: dict[str, list[Wire]] = {}

    def add(self, url: str, wire: Wire | None) -> None:
        """Add a new connection, and forget the closed ones."""
        self._open = {known: found for known in self._open if (found := self._alive(known))}
        if wire is not None:
            self._open.setdefault(url, []).append(wire)

    def unheard(self, url: str) -> bool:
        """Whether `url` has not acknowledged something that was sent to it more than once."""
        return any(map(_unacknowledged, self._alive(url)))

    def _alive(self, url: str) -> list[Wire]:
        return [wire for wire in self._open.get(url, ()) if wire.fileno() >= 0]


def _unacknowledged(wire: Wire) -> bool:
    if sys.platform != "linux":
        return False
    try:
        with socket.socket(fileno=os.dup(wire.fileno())) as own:
            info = own.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO_BYTES)
    except OSError:
        return False  # the socket was closed meanwhile, or no descriptor is free
    (unacked,) = struct.unpack_from("=I", info, _UNACKED_AT)
    return info[_RETRANSMITS_AT] > 0 and unacked > 0
