"""The contract between the pool's state and the engine that replicates it.

The rest of licraft knows an `Engine` and no more, so that another one can take PySyncObj's place,
as `licraft.testing.ScriptedEngine` does in tests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from licraft.replication.sync_times import SyncTimes

MAX_COMMAND_BYTES = 4 * 1024 * 1024
MAX_PROPOSALS = 4096
MAX_PROPOSED_BYTES = 32 * 1024 * 1024
"""A server proposes no more while so many commands, or bytes, of its own wait to be committed."""
MAX_QUESTION_BYTES = 8 * 1024 * 1024
"""A question to another server, or its answer."""

AskHandler = Callable[[str, bytes], Awaitable[bytes]]
"""Answers another server's question: (name of that server, body) -> body."""


class StateMachine(Protocol):
    """The replicated state: a deterministic function of the log, total on any bytes."""

    def apply(self, index: int, command: bytes) -> object:
        """Apply the committed command at log index `index`; the result goes to its proposer.

        Called once for each index, in order, on every server. It reads no clock,
        file or random source, and raises only when the process must stop.
        """
        ...

    def snapshot(self) -> bytes:
        """Return the whole state after the last applied index, in canonical bytes."""
        ...

    def restore(self, index: int, snapshot: bytes) -> None:
        """Replace the state by a snapshot taken after log index `index`."""
        ...


@dataclass(frozen=True, slots=True)
class MemberList:
    """The members of the pool since log index `index`: names -> peer addresses, `host:port`.

    `voters` count in majorities, and are in order of leader priority. `learners` join or leave:
    they get the log and do not count.
    """

    index: int
    voters: Mapping[str, str]
    learners: Mapping[str, str]

    @property
    def addresses(self) -> dict[str, str]:
        """Every server's peer address."""
        return {**self.voters, **self.learners}


class MembershipState(Protocol):
    """The part of the replicated state that lists the members."""

    @property
    def members_index(self) -> int:
        """Log index of the last change of members; 0 before the first."""
        ...

    def members(self) -> MemberList | None:
        """Return the members, or None before the pool is formed: then the configuration counts."""
        ...

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        """Return the voters if `command` were applied now; None if it changes no members."""
        ...


class PoolData(MembershipState, Protocol):
    """The part of the replicated state that says which data may take part in the pool."""

    @property
    def pool_key(self) -> str:
        """The key that tells this pool from others of its name; empty before it is formed."""
        ...

    def dismissal(self, server: str, pool_key: str | None) -> str:
        """Return why a server may never take part with the data that it has; empty if it may.

        `pool_key` is that of its data: empty if it has none, None if it does not say.
        """
        ...


@dataclass(frozen=True, slots=True)
class EngineStatus:
    """The engine as this server sees it: hints, no proofs. Only a lease permits anything."""

    server: str
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    leads: bool  # this server is the leader and has applied an entry of its own term
    connected: frozenset[str]  # the other servers with a live peer connection
    caught_up: frozenset[str] = frozenset()  # learners with nearly the whole log, at the leader
    # When the certificates expire that are known here, by server, in seconds since 1970.
    certificate_ends_s: Mapping[str, float] = field(default_factory=dict)
    turned_away: str = ""  # why another server refuses this one, while none is connected
    dismissed: str = ""  # why it can never take part with its data
    silent: Mapping[str, str] = field(default_factory=dict)  # why servers are not connected
    syncs: SyncTimes | None = field(default=None, compare=False)  # None without a disk


class Engine(Protocol):
    """Commits commands in one order on every server."""

    async def propose(self, command: bytes, timeout_s: float) -> object:
        """Commit a command of at most MAX_COMMAND_BYTES; returns the result of applying it here.

        Raises NotExecuted if it will certainly never be applied, or Overloaded if that is because
        too much waits already; OutcomeUnknown if it cannot be known within `timeout_s`.
        """
        ...

    async def change_members(self, command: bytes, timeout_s: float) -> object:
        """Commit a command that changes the members, as `propose` does; one at a time.

        Raises NotExecuted also while another change is under way, when no majority of the
        servers that would remain is connected, and when the leader itself is to be removed and
        first hands over: try again.
        """
        return await self.propose(command, timeout_s)

    async def ask(self, server: str, body: bytes, timeout_s: float) -> bytes:
        """Ask one other server's `AskHandler`, outside the log; raises PeerUnreachable.

        A question has at most MAX_QUESTION_BYTES.
        """
        ...

    def status(self) -> EngineStatus:
        """Return the engine's present status."""
        ...

    async def transfer(self, server: str) -> None:
        """Hand leadership to another server; raises NotExecuted if this cannot be tried."""
        ...

    def step_down(self, for_s: float) -> None:
        """Stop leading at once, and for so long let the other servers stand for election first."""
        ...

    async def close(self) -> None:
        """Stop taking part, and close the files in an orderly way."""
        ...
