"""Network namespaces that are joined by a wide-area network with a delay. Needs root and iproute2.

Each namespace is an office. Packets between offices leave through a TUN device, and a thread
delivers them late, or drops them while a link is cut. Unlike netem, this needs no kernel module,
and TCP still sees the real delay and the real loss.

The calling thread moves to a private namespace, which has an undelayed LAN to every office. No
namespace has a route to the machine's own network, and all disappear when the `Wan` is closed.
"""

import ctypes
import fcntl
import heapq
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Self

ROUND_TRIP_S = 0.150
_PREFIX = "10.79"
_CLONE_NEWNET = 0x40000000
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
_MAX_PACKET_BYTES = 65_536
_IDLE_S = 0.1
_LIBC = ctypes.CDLL(None, use_errno=True)


class Wan(ExitStack):
    """A context manager with one namespace for each of `offices`."""

    def __init__(self, offices: Sequence[str]) -> None:
        super().__init__()
        self._numbers = {name: number for number, name in enumerate(offices, 1)}
        self._namespaces: dict[str, int] = {}
        self._devices: dict[int, int] = {}
        self._cut: set[int] = set()
        self.extra_delay_s: dict[int, float] = {}
        """An additional delay, each way, for the packets from or to a TCP port."""

    def __enter__(self) -> Self:
        """Create the network. Raise OSError if this process may not."""
        try:
            home = self._open_namespace()
            _switch_to(home)  # Without root, this fails before anything has changed.
            self.callback(_switch_to, home)
            for name in self._numbers:
                self._namespaces[name] = self._create_namespace()
            self._create_namespace()
            for name, number in self._numbers.items():
                self._connect_office(name, number)
        except BaseException:  # Whatever went wrong, the thread must return to its own namespace.
            self.close()
            raise
        stop = threading.Event()
        relay = threading.Thread(target=self._relay_packets, args=(stop,), name="wan", daemon=True)
        relay.start()
        self.callback(relay.join)
        self.callback(stop.set)
        return self

    def address(self, office: str) -> str:
        """Return the IP address of an office's servers."""
        return f"{_PREFIX}.{self._numbers[office]}.1"

    @contextmanager
    def inside(self, office: str) -> Iterator[None]:
        """Put the processes and sockets that this thread creates meanwhile into an office."""
        before = self._open_namespace()
        _switch_to(self._namespaces[office])
        try:
            yield
        finally:
            _switch_to(before)

    def cut(self, office: str) -> None:
        """Silently drop all packets between an office and the others."""
        self._cut.add(self._numbers[office])

    def restore(self, office: str) -> None:
        """End a `cut`."""
        self._cut.remove(self._numbers[office])

    def _open_file(self, path: str, flags: int) -> int:
        descriptor = os.open(path, flags)
        self.callback(os.close, descriptor)
        return descriptor

    def _open_namespace(self) -> int:
        return self._open_file("/proc/thread-self/ns/net", os.O_RDONLY)

    def _create_namespace(self) -> int:
        _check(_LIBC.unshare(_CLONE_NEWNET))
        _run_ip("link set lo up")
        return self._open_namespace()

    def _connect_office(self, name: str, number: int) -> None:
        namespace, address = f"/proc/{os.getpid()}/fd/{self._namespaces[name]}", self.address(name)
        _run_ip(
            f"link add lan{number} type veth peer name lan netns {namespace}",
            f"address add {_PREFIX}.{number}.254/24 dev lan{number}",
            f"link set lan{number} up",
        )
        with self.inside(name):
            device = self._devices[number] = self._open_file("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"wan", _IFF_TUN | _IFF_NO_PI))
            _run_ip(
                f"address add {address}/24 dev lan",
                "link set lan up",
                "link set wan up",
                f"route add {_PREFIX}.0.0/16 dev wan src {address}",
            )

    def _relay_packets(self, stop: threading.Event) -> None:
        in_flight: list[tuple[float, int, bytes]] = []
        order = count()
        while not stop.is_set():
            wait_s = in_flight[0][0] - time.monotonic() if in_flight else _IDLE_S
            devices = list(self._devices.values())
            for device in select.select(devices, [], [], min(max(0.0, wait_s), _IDLE_S))[0]:
                packet = os.read(device, _MAX_PACKET_BYTES)
                if packet[0] == 0x45:  # IPv4 without options, so the offsets below are fixed.
                    ports = struct.unpack_from("!HH", packet, 20)
                    delay_s = ROUND_TRIP_S / 2 + sum(self.extra_delay_s.get(p, 0.0) for p in ports)
                    heapq.heappush(in_flight, (time.monotonic() + delay_s, next(order), packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                packet = heapq.heappop(in_flight)[2]
                source, target = packet[14], packet[18]  # The third byte of each address.
                if target in self._devices and not self._cut & {source, target}:
                    os.write(self._devices[target], packet)


def _switch_to(namespace: int) -> None:
    _check(_LIBC.setns(namespace, _CLONE_NEWNET))


def _check(result: int) -> None:
    if result:
        number = ctypes.get_errno()
        raise OSError(number, f"network namespaces need root: {os.strerror(number)}")


def _run_ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)
