"""The names and peer addresses of the pool's servers, used to accept and dial connections.

The list comes from the configuration at first, and from the Raft log once the pool is formed. The
log alone is not enough: a server that was down may have missed the addition of a new member, and
that member may be the only one that can send it the missing entries. Servers therefore also
exchange their lists directly, and the newest list wins.

This list is used only for connections. Quorums are based on the membership changes that a server
has applied from the log.
"""

import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from licraft.errors import SettingsError
from licraft.replication.engine import MemberList
from licraft.util.atomic_files import write_atomically

log = logging.getLogger(__name__)

CONFIRMED_HOSTS_NAME = "confirmed-hosts"
MAX_NAMES = 16


class AddressBook:
    """The newest list of pool members and peer addresses that this server knows."""

    def __init__(
        self, server: str, configured: Mapping[str, str], confirmed_file: Path | None = None
    ) -> None:
        """Start with the configured addresses. Raise SettingsError if one is malformed.

        `confirmed_file` keeps the effect of `retire_confirmed_hosts` across restarts.
        """
        for address in configured.values():
            split_address(address)
        self._server = server
        self._configured = dict(configured)
        self._confirmed_file = confirmed_file
        self._saved = _read_confirmed_hosts(confirmed_file)
        self._unconfirmed = {
            name: address
            for name, address in configured.items()
            if self._saved.get(name) != split_address(address)[0]
        }
        self._known = dict(configured)
        self._advertised: dict[str, str] = {}
        self._failures: dict[str, int] = {}
        self.index = 0

    @property
    def peer_names(self) -> frozenset[str]:
        """The names of all servers except this one."""
        return frozenset(self._known) - {self._server}

    @property
    def entries(self) -> list[tuple[str, str]]:
        """The (name, address) pairs, for sending to peers."""
        return list(self._known.items())

    def update_from_log(self, members: MemberList) -> bool:
        """Use the member list from the log if it is newer. Return whether it was."""
        return self._replace_if_newer(members.index, members.addresses)

    def update_from_peer(self, index: int, entries: Iterable[tuple[str, str]]) -> bool:
        """Adopt a peer's member list if it is newer, and return whether it was adopted.

        A list that omits this server is ignored: the peer may not have received the log entry that
        adds this server yet. Raise ValueError if the list is malformed.
        """
        addresses = dict(entries)
        if len(addresses) > MAX_NAMES:
            raise ValueError(f"a list of {len(addresses)} servers")
        try:
            for address in addresses.values():
                split_address(address)
        except SettingsError as error:
            raise ValueError(str(error)) from None
        return self._server in addresses and self._replace_if_newer(index, addresses)

    def record_advertised_address(self, server: str, address: str) -> bool:
        """Record the address that a server advertises for itself. Return whether it is new."""
        try:
            split_address(address)
        except SettingsError:
            return False
        is_news = address not in (self._known.get(server), self._advertised.get(server))
        self._advertised[server] = address
        return is_news

    def trusted_hosts(self, server: str) -> set[str]:
        """Return the hosts of a server's address in the member list and in the configuration.

        The configured host is trusted so that the server can move there, and only until
        `retire_confirmed_hosts`. An address that a server advertises for itself is no evidence of
        its identity.
        """
        addresses = self._known.get(server), self._unconfirmed.get(server)
        return {split_address(address)[0] for address in addresses if address}

    def retire_confirmed_hosts(self) -> None:
        """From now on, trust only the member list for the configured hosts that it agrees with.

        If such a server later moves or is replaced, its old host is no longer trusted, even after
        a restart with the same configuration.
        """
        for server, address in self._known.items() if self.index else ():
            configured = self._unconfirmed.get(server)
            if configured and split_address(configured)[0] == split_address(address)[0]:
                del self._unconfirmed[server]
        confirmed = {
            name: split_address(address)[0]
            for name, address in self._configured.items()
            if name not in self._unconfirmed
        }
        if self._confirmed_file is not None and confirmed != self._saved:
            self._saved = confirmed
            try:
                write_atomically(self._confirmed_file, msgspec.json.encode(confirmed))
            except OSError as error:
                log.warning("cannot write %s: %s", self._confirmed_file, error)

    def next_address(self, server: str) -> str | None:
        """Return the address at which to dial `server` next.

        A server can have up to three known addresses: from the newest member list, from the
        configuration, and the one that it advertised itself. Each failed attempt moves on to the
        next.
        """
        places = self._candidate_addresses(server)
        return places[self._failures.get(server, 0) % len(places)] if places else None

    def count_failed_dial_rounds(self, server: str) -> int:
        """Return how many times all of a server's addresses have been tried without success."""
        return self._failures.get(server, 0) // max(1, len(self._candidate_addresses(server)))

    def _candidate_addresses(self, server: str) -> list[str]:
        known = self._known.get(server)
        if known is None:
            return []
        others = (self._configured.get(server, known), self._advertised.get(server, known))
        return list(dict.fromkeys([known, *others]))

    def record_dial_failure(self, server: str) -> None:
        """Record that `server` could not be reached at its current address."""
        self._failures[server] = self._failures.get(server, 0) + 1

    def _replace_if_newer(self, index: int, addresses: Mapping[str, str]) -> bool:
        if index <= self.index:
            return False
        self.index = index
        self._known = dict(addresses)
        self._failures.clear()
        return True


def _read_confirmed_hosts(path: Path | None) -> dict[str, str]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, str]) if path else {}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, msgspec.DecodeError) as error:
        log.warning("cannot read %s, so all hosts in `servers` are trusted: %s", path, error)
        return {}


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port` or `[v6]:port` into host and port. Raise SettingsError if malformed."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdigit() or int(port) > 65535:
        raise SettingsError("servers", [f"peer: {address!r} is not host:port"])
    return host.removeprefix("[").removesuffix("]"), int(port)
