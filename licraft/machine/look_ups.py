"""Keep the addresses of hosts that are given by name.

When the first name server of a machine is down, each look-up takes five seconds or more. So
look-ups have a time of their own, and addresses are kept: known addresses are used at once,
while they are looked up again in the background. Look-ups run in daemon threads, for which a
program's end does not wait.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import threading

LOOK_UP_S = 11.0
"""How long a look-up may take: two name servers may be down, or one for two names."""
FRESH_S = 60.0
"""How old addresses are when they are looked up again."""


class Names:
    """The addresses of hosts."""

    def __init__(self) -> None:
        self._known: dict[str, list[str]] = {}
        self._fresh_until_s: dict[str, float] = {}
        self._looking: dict[str, asyncio.Future[str]] = {}

    async def find(self, host: str) -> str:
        """Have the addresses of a host looked up; return why that failed, or an empty text."""
        if _is_address(host):
            return ""
        now = asyncio.get_running_loop().time()
        looking = self._looking.get(host)
        if looking is None and now >= self._fresh_until_s.get(host, 0.0):
            looking = self._look_up(host)
        if host in self._known or looking is None:
            return ""
        done, _ = await asyncio.wait([looking], timeout=LOOK_UP_S)
        why = looking.result() if done else f"no name server answered within {LOOK_UP_S:g} s"
        return f"the name {host} cannot be looked up: {why}" if why else ""

    def addresses(self, host: str) -> list[str]:
        """The known addresses of a host that was found."""
        return self._known.get(host, [host])

    def failed(self, host: str) -> None:
        """Take note that no address of a host could be connected to: it may have moved."""
        self._fresh_until_s.pop(host, None)

    def _look_up(self, host: str) -> asyncio.Future[str]:
        loop = asyncio.get_running_loop()
        looking = self._looking[host] = loop.create_future()

        def found(addresses: list[str], why: str) -> None:
            del self._looking[host]
            if addresses:
                self._known[host] = addresses
            if host in self._known:
                self._fresh_until_s[host] = loop.time() + FRESH_S
            looking.set_result(why)

        def look() -> None:
            addresses, why = [], ""
            try:
                infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
                addresses = list(dict.fromkeys(str(info[4][0]) for info in infos))
            except (OSError, UnicodeError) as error:
                why = getattr(error, "strerror", None) or str(error)
            try:
                loop.call_soon_threadsafe(found, addresses, why)
            except RuntimeError:
                pass  # the loop was closed meanwhile

        try:
            threading.Thread(target=look, name="licraft-look-up", daemon=True).start()
        except RuntimeError as error:  # the interpreter ends
            found([], str(error))
        return looking


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
