"""A reference model of the checkouts of one feature, by server and token, in plain dicts.

`apply` never sees these ledgers. It is checked against them, and must not take a seat from any
holder in them.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field


@dataclass
class Holders:
    """The servers' ledgers, and what their clients know.

    `home` is the current server of each checkout. `old` has the tokens from before a move that a
    client may still hold: it maps (id, server) to the log index at which the checkout left that
    server.
    """

    records: dict[str, dict[str, int]]
    home: dict[str, str] = field(default_factory=dict)
    old: dict[tuple[str, str], int] = field(default_factory=dict)

    def in_use(self, server: str) -> int:
        """The seats of a server on which somebody relies."""
        return sum(self.records[server].values())

    def at(self, servers: Iterable[str]) -> list[str]:
        """Return the checkouts at these servers."""
        return sorted(id for server in servers for id in self.records[server])

    def grant(self, id: str, server: str, count: int):
        """Record a new checkout."""
        assert id not in self.home
        self.home[id] = server
        self.records[server][id] = count

    def end(self, id: str):
        """End a checkout, under all of its tokens."""
        del self.records[self.home.pop(id)][id]
        self.old = {key: index for key, index in self.old.items() if key[0] != id}

    def move(self, id: str, to: str, index: int):
        """Move a checkout to another server at a log index. Its client still has the old token."""
        home = self.home[id]
        self.records[to][id] = self.records[home].pop(id)
        self.old[id, home] = index
        self.old.pop((id, to), None)
        self.home[id] = to

    def reclaim(self, server: str, down_index: int):
        """Drop everything granted by a server that has been down since that log index.

        Earlier moves are at least as old, so no client still holds a token from before them.
        """
        for id in list(self.records[server]):
            self.end(id)
        self.old = {
            key: left for key, left in self.old.items() if left > down_index and key[1] != server
        }

    def forget(self, index: int):
        """No client holds a token from before a log index."""
        self.old = {key: left for key, left in self.old.items() if left > index}


@dataclass(frozen=True)
class Numbers:
    """A feature's seat counts before a command, for comparison with the counts after it."""

    entitled: int
    goal: int
    deployed: int
    retiring: int
    parts: dict[str, int]
