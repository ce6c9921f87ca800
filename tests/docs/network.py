"""Where the servers of a page are: on loopback, if possible in a network of the page's own.

There (Linux and root) a page has every port for itself, whatever runs beside it. Elsewhere pages
that need the ports of a demo wait for each other, and are skipped while somebody else has them.
"""

import contextlib
import fcntl
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.network.loopback import is_free

_HOST = re.compile(r"\b10\.0\.0\.1([1-9])\b")
_ADDRESS = re.compile(r"\b\d{1,3}(?:\.\d{1,3}){3}\b")
_INDEX = re.compile(r"\bmake demo\b")
"""What installs licraft, and so needs the network of this machine."""
_DEMO = re.compile(
    r"(?:licraft|make) demo\b|licraft init (?![^$]*--server[ =])|127\.0\.0\.1|localhost"
)
"""What speaks of the ports that a demo and a pool on one machine have unless told otherwise."""
_DEMO_PORTS = (7700, 7701, 7702, 7800, 7801, 7802)
_WAIT_S = 0.5

# Begins loopback, and keeps the network until the test that started it ends.
_KEEP = """
import fcntl, socket, struct, sys
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
with socket.socket() as any_socket:
    fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sh22x", b"lo", IFF_UP))
print("up", flush=True)
sys.stdin.read()
"""


@dataclass(frozen=True, slots=True)
class Network:
    """Addresses of loopback that one page has for itself, and the command that leads there."""

    begin: str
    enter: tuple[str, ...] = ()

    def here(self, text: str) -> str:
        """What a page says, with addresses of this machine; ValueError if it names another one."""
        if _HOST.search(text) and "--http" not in text:  # On loopback, this is not the default.
            text = text.replace("licraft init ", "licraft init --https ")
        text = _HOST.sub(lambda host: self.begin + host[1], text)
        for address in _ADDRESS.findall(text):
            if not address.startswith(("127.", "0.0.0.0")):
                raise ValueError(f"{address}: hosts are 10.0.0.11 to 10.0.0.19")
        return text

    def there(self, text: str) -> str:
        """What was printed, with the addresses of the page."""
        return text.replace(self.begin, "10.0.0.1")


@contextlib.contextmanager
def network(texts: Sequence[str]) -> Iterator[Network]:
    """A network for a page with these commands, files and programs."""
    keeper = None if any(map(_INDEX.search, texts)) else _own_network()
    if keeper is not None:
        with keeper:
            yield Network("127.1.0.", ("nsenter", f"--net=/proc/{keeper.pid}/ns/net", "--"))
        return
    with contextlib.ExitStack() as locks:
        free = (n for n in range(10, 100) if locks.enter_context(locked(str(n))))
        number = next(free)
        if any(map(_DEMO.search, texts)):
            while not locks.enter_context(locked("demo")):
                time.sleep(_WAIT_S)
            if taken := [port for port in _DEMO_PORTS if not is_free(port)]:
                pytest.skip(f"port {taken[0]} is in use: end your own demo, and run this again")
        yield Network(f"127.{number // 10}.{number % 10}.")


def _own_network() -> subprocess.Popen[bytes] | None:
    """A process in a network of its own, until its input ends; None if this machine forbids it."""
    keep = ["unshare", "--net", sys.executable, "-c", _KEEP]
    try:
        keeper = subprocess.Popen(
            keep, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
    except FileNotFoundError:
        return None
    assert keeper.stdout is not None
    if keeper.stdout.readline():
        return keeper
    keeper.communicate()
    return None


@contextlib.contextmanager
def locked(name: str) -> Iterator[bool]:
    """Hold the lock of this name on this machine; false if another process has it."""
    path = Path(tempfile.gettempdir()) / f"licraft-docs-{os.getuid()}-{name}.lock"
    with path.open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield False
        else:
            yield True
