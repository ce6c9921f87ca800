"""The names and peer addresses of the pool's servers, to admit them and to dial them.

At first they are those of the configuration, then those of the log. A server that was away may
lack that part of the log, perhaps because only a server that it does not know could send it. So
servers tell each other their lists, and the newest one counts here. It decides about connections
only: majorities are counted by the members that a server has applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from licraft.errors import SettingsError
from licraft.replication.engine import MemberList

MAX_NAMES = 16


class AddressBook:
    """The newest list of servers that this one knows."""

    def __init__(self, server: str, configured: Mapping[str, str]) -> None:
        """Begin with names and peer addresses; raises SettingsError for a malformed address."""
        for address in configured.values():
            split_address(address)
        self._server = server
        self._configured = dict(configured)
        self._known = dict(configured)
        self._told: dict[str, str] = {}
        self._failures: dict[str, int] = {}
        self.index = 0

    @property
    def others(self) -> frozenset[str]:
        """All servers but this one."""
        return frozenset(self._known) - {self._server}

    @property
    def entries(self) -> list[tuple[str, str]]:
        """Names and addresses, to be sent to other servers."""
        return list(self._known.items())

    def apply(self, members: MemberList) -> bool:
        """Take over the members of the log; returns whether the book had an older list."""
        return self._take(members.index, members.addresses)

    def hear(self, index: int, entries: Iterable[tuple[str, str]]) -> bool:
        """Take over another server's list if it is newer; returns whether it was.

        Raises ValueError if it is malformed. A list without this server is not taken over: the
        log may have it back already, in a part that the other server lacks.
        """
        addresses = dict(entries)
        if len(addresses) > MAX_NAMES:
            raise ValueError(f"a list of {len(addresses)} servers")
        try:
            for address in addresses.values():
                split_address(address)
        except SettingsError as fault:
            raise ValueError(str(fault)) from None
        return self._server in addresses and self._take(index, addresses)

    def told(self, server: str, address: str) -> bool:
        """Note the address that a server tells of itself; returns whether it is new."""
        try:
            split_address(address)
        except SettingsError:
            return False
        is_news = address not in (self._known.get(server), self._told.get(server))
        self._told[server] = address
        return is_news

    def address(self, server: str) -> str | None:
        """Return where to dial a server next.

        That is its newest address, or in turn the configured one and the one that it told.
        """
        places = self._places(server)
        return places[self._failures.get(server, 0) % len(places)] if places else None

    def rounds(self, server: str) -> int:
        """Return how often a server could be reached at none of its addresses."""
        return self._failures.get(server, 0) // max(1, len(self._places(server)))

    def _places(self, server: str) -> list[str]:
        known = self._known.get(server)
        if known is None:
            return []
        others = (self._configured.get(server, known), self._told.get(server, known))
        return list(dict.fromkeys([known, *others]))

    def failed(self, server: str) -> None:
        """Note that a server could not be reached at its address."""
        self._failures[server] = self._failures.get(server, 0) + 1

    def _take(self, index: int, addresses: Mapping[str, str]) -> bool:
        if index <= self.index:
            return False
        self.index = index
        self._known = dict(addresses)
        self._failures.clear()
        return True


def split_address(address: str) -> tuple[str, int]:
    """Return host and port of `host:port` or `[v6]:port`; raises SettingsError."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdigit() or int(port) > 65535:
        raise SettingsError("servers", [f"peer: {address!r} is not host:port"])
    return host.removeprefix("[").removesuffix("]"), int(port)
