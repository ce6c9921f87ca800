"""Threads that flood a test server with connections, and measurement of its resource usage.

Linux only, because the measurements read /proc.
"""

import contextlib
import resource
import selectors
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from support.real.processes import ServerPool

RECONNECT_DELAY_S = 0.05
"""How long a rejected connection waits before it reconnects."""


@dataclass(frozen=True, slots=True)
class ResourceUsage:
    """The memory and file descriptors that a process uses."""

    memory_mb: float
    descriptors: int


def read_resource_usage(pool: ServerPool, name: str) -> ResourceUsage:
    """Return a server's current resource usage."""
    process = Path("/proc") / str(pool.processes[name].process.pid)
    pages = int((process / "statm").read_text(encoding="ascii").split()[1])
    memory_mb = pages * resource.getpagesize() / 2**20
    return ResourceUsage(memory_mb, len(list((process / "fd").iterdir())))


@dataclass(slots=True)
class PeakUsage:
    """A server's peak resource usage during a measurement."""

    before: ResourceUsage
    memory_mb: float = 0.0
    descriptors: int = 0

    @property
    def grown_mb(self) -> float:
        """The growth in memory during the measurement."""
        return self.memory_mb - self.before.memory_mb

    @property
    def grown_descriptors(self) -> int:
        """The growth in open file descriptors during the measurement."""
        return self.descriptors - self.before.descriptors


@contextmanager
def measured(pool: ServerPool, name: str) -> Iterator[PeakUsage]:
    """Sample a server's resource usage for the duration of the block."""
    over = threading.Event()
    costs = PeakUsage(read_resource_usage(pool, name))

    def look():
        now = read_resource_usage(pool, name)
        costs.memory_mb = max(costs.memory_mb, now.memory_mb)
        costs.descriptors = max(costs.descriptors, now.descriptors)

    def keep_looking():
        while not over.wait(0.02):
            look()

    thread = threading.Thread(target=keep_looking)
    thread.start()
    try:
        yield costs
    finally:
        over.set()
        thread.join()
        look()


@dataclass(slots=True)
class ConnectionFlood:
    """Many concurrent connections that all send the same bytes, with counts of the connections
    made.
    """

    port: int
    size: int
    greeting: bytes  # sent on connecting
    murmur: bytes = b""  # sent periodically, to imitate a slow client
    came: int = 0
    at_once: int = 0
    open: dict[socket.socket, float] = field(default_factory=dict)

    def gather(self, over: threading.Event):
        """Keep `size` connections open until `over` is set, reconnecting whenever one is closed."""
        with selectors.DefaultSelector() as selector:
            absent_until = [0.0] * self.size
            try:
                while not over.is_set():
                    now = time.monotonic()
                    due = [at for at in absent_until if at <= now]
                    absent_until = [at for at in absent_until if at > now]
                    for _ in due:
                        self._come(selector, now)
                    self.at_once = max(self.at_once, len(self.open))
                    for key, _ in selector.select(RECONNECT_DELAY_S):
                        sock = key.fileobj
                        assert isinstance(sock, socket.socket)
                        if self._is_shut_out(sock):
                            selector.unregister(sock)
                            del self.open[sock]
                            sock.close()
                            absent_until.append(now + RECONNECT_DELAY_S)
                    self._murmur(now)
            finally:
                for sock in self.open:
                    sock.close()

    def _come(self, selector: selectors.BaseSelector, now: float):
        sock = socket.socket()
        sock.setblocking(False)
        sock.connect_ex(("127.0.0.1", self.port))
        selector.register(sock, selectors.EVENT_READ)
        self.open[sock] = now
        self.came += 1
        with contextlib.suppress(OSError):
            sock.send(self.greeting)

    def _is_shut_out(self, sock: socket.socket) -> bool:
        try:
            return sock.recv(65536) == b""
        except BlockingIOError:
            return False
        except OSError:
            return True

    def _murmur(self, now: float):
        if self.murmur:
            for sock, at in self.open.items():
                if now - at > 0.2:
                    self.open[sock] = now
                    with contextlib.suppress(OSError):
                        sock.send(self.murmur)


@contextmanager
def flooding(*crowds: ConnectionFlood) -> Iterator[None]:
    """Run the connection floods for the duration of the block."""
    over = threading.Event()
    threads = [threading.Thread(target=crowd.gather, args=(over,)) for crowd in crowds]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()


def repeat_handshakes(port: int, tls: ssl.SSLContext, over: threading.Event) -> int:
    """Repeat full TLS handshakes until `over` is set, and return the number of attempts."""
    times = 0
    while not over.is_set():
        times += 1
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", port), timeout=20.0) as sock,
            tls.wrap_socket(sock) as secured,
        ):
            secured.recv(1)
    return times


@dataclass(slots=True)
class DataFlood:
    """A flood of data over authenticated connections, with a count of the bytes sent."""

    port: int
    tls: ssl.SSLContext
    hello: bytes
    flood: bytes
    most: int = 2**40  # stop sending after this many bytes
    admitted: int = 0
    poured: int = 0

    def go_on(self, over: threading.Event):
        """Send `hello`, then send `flood` repeatedly without reading, until `over` is set.

        Reconnect whenever the server closes the connection.
        """
        while not over.is_set():
            with (
                contextlib.suppress(OSError),
                socket.create_connection(("127.0.0.1", self.port), timeout=20.0) as sock,
                self.tls.wrap_socket(sock) as secured,
            ):
                secured.sendall(self.hello)
                self.admitted += bool(secured.recv(65536))
                # Sending times out once the server stops reading.
                secured.settimeout(0.5)
                self._send(secured, over)
            over.wait(RECONNECT_DELAY_S)

    def _send(self, secured: ssl.SSLSocket, over: threading.Event):
        piece = 16 * 1024
        while not over.is_set():
            if self.poured >= self.most:
                over.wait()
                return
            for at in range(0, len(self.flood), piece):
                secured.sendall(self.flood[at : at + piece])
                self.poured += piece
                if over.is_set():
                    return
