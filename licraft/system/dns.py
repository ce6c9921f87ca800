"""A DNS cache that refreshes its entries in the background.

When a machine's first name server is down, every lookup takes five seconds or more. Lookups
therefore have their own timeout, and cached addresses are used immediately while they are
refreshed. Lookups run in daemon threads, so they do not delay the exit of the process.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import threading

LOOKUP_TIMEOUT_S = 11.0
"""The timeout of a DNS lookup, long enough for two five-second name server timeouts."""
REFRESH_AFTER_S = 60.0
"""The age at which cached addresses are looked up again."""


class DnsCache:
    """A cache of the IP addresses of host names."""

    def __init__(self) -> None:
        self._cached: dict[str, list[str]] = {}
        self._fresh_until_s: dict[str, float] = {}
        self._pending_lookups: dict[str, asyncio.Future[str]] = {}

    async def resolve(self, host: str) -> str:
        """Make sure that the addresses of `host` are cached. Return an error message, or ""."""
        if _is_ip_address(host):
            return ""
        now = asyncio.get_running_loop().time()
        looking = self._pending_lookups.get(host)
        if looking is None and now >= self._fresh_until_s.get(host, 0.0):
            looking = self._start_lookup(host)
        if host in self._cached or looking is None:
            return ""
        done, _ = await asyncio.wait([looking], timeout=LOOKUP_TIMEOUT_S)
        reason = (
            looking.result() if done else f"no name server answered within {LOOKUP_TIMEOUT_S:g} s"
        )
        return f"the name {host} cannot be looked up: {reason}" if reason else ""

    def addresses(self, host: str) -> list[str]:
        """Return the cached addresses of `host`, or `host` itself if there are none."""
        return self._cached.get(host, [host])

    def mark_stale(self, host: str) -> None:
        """Force a new lookup of a host after all its addresses failed, since it may have moved."""
        self._fresh_until_s.pop(host, None)

    def _start_lookup(self, host: str) -> asyncio.Future[str]:
        loop = asyncio.get_running_loop()
        looking = self._pending_lookups[host] = loop.create_future()

        def finish_lookup(addresses: list[str], reason: str) -> None:
            del self._pending_lookups[host]
            if addresses:
                self._cached[host] = addresses
            if host in self._cached:
                self._fresh_until_s[host] = loop.time() + REFRESH_AFTER_S
            looking.set_result(reason)

        def run_lookup() -> None:
            addresses = []
            reason = ""
            try:
                infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
                addresses = list(dict.fromkeys(str(info[4][0]) for info in infos))
            except (OSError, UnicodeError) as error:
                reason = getattr(error, "strerror", None) or str(error)
            try:
                loop.call_soon_threadsafe(finish_lookup, addresses, reason)
            except RuntimeError:
                pass  # The event loop has been closed.

        try:
            threading.Thread(target=run_lookup, name="licraft-look-up", daemon=True).start()
        except RuntimeError as error:  # The interpreter is shutting down.
            finish_lookup([], str(error))
        return looking


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
