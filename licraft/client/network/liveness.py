"""Detection of dead hosts from TCP acknowledgments.

Neither a hung server nor a dead host responds to a request, but the kernel of a live host still
acknowledges the bytes that it receives. Linux exposes this through TCP_INFO (see tcp(7)). On other
systems, every host is assumed to be alive.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from typing import Protocol

_INFO_BYTES = 28
_RETRANSMITS_AT, _UNACKED_AT = 2, 24  # struct tcp_info of linux/tcp.h


class SocketLike(Protocol):
    """A connected socket, or an event loop's wrapper around one."""

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 if the socket is closed."""


class SocketRegistry:
    """Registry of the open sockets to each server, used to detect dead hosts."""

    def __init__(self) -> None:
        self._open: dict[str, list[SocketLike]] = {}

    def add(self, url: str, sock: SocketLike | None) -> None:
        """Register a new socket, and forget the sockets that have been closed."""
        self._open = {known: found for known in self._open if (found := self._open_sockets(known))}
        if sock is not None:
            self._open.setdefault(url, []).append(sock)

    def is_host_unresponsive(self, url: str) -> bool:
        """Return whether the host of `url` has stopped acknowledging retransmitted TCP data."""
        return any(map(_has_unacked_retransmission, self._open_sockets(url)))

    def _open_sockets(self, url: str) -> list[SocketLike]:
        return [sock for sock in self._open.get(url, ()) if sock.fileno() >= 0]


def _has_unacked_retransmission(sock: SocketLike) -> bool:
    if sys.platform != "linux":
        return False
    try:
        with socket.socket(fileno=os.dup(sock.fileno())) as own:
            info = own.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO_BYTES)
    except OSError:
        return False  # the socket was just closed, or no file descriptor is available
    (unacked,) = struct.unpack_from("=I", info, _UNACKED_AT)
    return info[_RETRANSMITS_AT] > 0 and unacked > 0
