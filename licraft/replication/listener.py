"""Accepts connections from other servers, and bounds how many TLS handshakes are open.

Anyone who reaches the port can open a connection and then say nothing. Each unfinished handshake
holds some 100 KB and a descriptor. If there are too many, the oldest one is closed: a server of
the pool is done within milliseconds, so the oldest is a stranger's.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable

from licraft.machine.listening import listen

log = logging.getLogger(__name__)

MAX_HANDSHAKES = 64
BACKLOG = 512
PAUSE_S = 0.1
GOODBYE_S = 1.0
"""How long a closed connection waits for the other side to close its half of TLS."""


class PeerListener:
    """The listening sockets of one server, and the handshakes that are under way."""

    def __init__(
        self,
        make: Callable[[], asyncio.Protocol],
        handshake_s: float,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Have `make` make the protocol of each connection; a handshake may take `handshake_s`.

        `tls` may be changed, and counts for the connections after that.
        """
        self._make = make
        self.tls = tls
        self._handshake_s = handshake_s
        self._listening: list[socket.socket] = []
        # In the order in which they came.
        self._handshakes: dict[asyncio.Task[None], None] = {}
        self._warned = False
        self._last_refusal = ""

    async def open(self, host: str, port: int) -> None:
        """Listen on every address that `host` has; raises SettingsError."""
        self._listening = await listen("peer_listen", host, port, BACKLOG)
        loop = asyncio.get_running_loop()
        for listening in self._listening:
            loop.add_reader(listening, self._accept, listening)

    def close(self) -> None:
        """Stop listening, and cancel the handshakes that are under way."""
        for listening in self._listening:
            asyncio.get_running_loop().remove_reader(listening)
            listening.close()
        self._listening.clear()
        for task in self._handshakes:
            task.cancel()

    def _accept(self, listening: socket.socket) -> None:
        """Accept one connection at a time, so that a crowd does not delay the peers."""
        try:
            sock, address = listening.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError as fault:
            self._pause(listening, fault)
            return
        self._warned = False
        sock.setblocking(False)
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
        task = asyncio.get_running_loop().create_task(self._shake_hands(sock, address[0]))
        self._handshakes[task] = None
        task.add_done_callback(lambda ended: self._handshakes.pop(ended, None))

    async def _shake_hands(self, sock: socket.socket, caller: object) -> None:
        """Do the TLS handshake of a connection; one that fails is closed without an answer."""
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                self._make,
                sock,
                ssl=self.tls,
                ssl_handshake_timeout=self._handshake_s if self.tls else None,
                ssl_shutdown_timeout=GOODBYE_S if self.tls else None,
            )
        except ssl.SSLCertVerificationError as fault:
            refusal = f"refused the certificate of {caller}: {fault.verify_message}"
            # A refused server dials again every second.
            log.log(logging.DEBUG if refusal == self._last_refusal else logging.WARNING, refusal)
            self._last_refusal = refusal
        except (OSError, TimeoutError):
            pass

    def _pause(self, listening: socket.socket, fault: OSError) -> None:
        """Stop accepting for a while, and go on then (L5): mostly there are no descriptors left."""
        if not self._warned:
            log.warning("cannot accept connections of other servers: %s", fault)
            self._warned = True
        loop = asyncio.get_running_loop()
        loop.remove_reader(listening)
        loop.call_later(PAUSE_S, self._resume, listening)

    def _resume(self, listening: socket.socket) -> None:
        """Accept again, unless the listener was closed meanwhile."""
        if listening in self._listening:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)
