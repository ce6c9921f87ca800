"""The interfaces between the pool's state machine and the engine that replicates it.

The rest of licraft depends only on `Engine`, so another implementation can replace PySyncObj, as
`licraft.testing.ScriptedEngine` does in tests.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from licraft.replication.fsync_latency import FsyncLatencyTracker
from licraft.replication.member_id import server_name_of

MAX_COMMAND_BYTES = 4 * 1024 * 1024
MAX_PROPOSALS = 4096
MAX_PROPOSED_BYTES = 32 * 1024 * 1024
"""Limits on a server's own uncommitted proposals, by count and by size."""
MAX_RPC_BYTES = 8 * 1024 * 1024
"""The maximum size of a peer RPC request or response."""

RpcHandler = Callable[[str, bytes], Awaitable[bytes]]
"""Handles an RPC from a peer: (peer name, request body) -> response body."""


class StateMachine(Protocol):
    """The interface of the replicated state machine.

    Its state must be a deterministic function of the log, and it must accept any bytes as a
    command.
    """

    def apply(self, index: int, command: bytes) -> object:
        """Apply the committed command at log index `index`, and return its result.

        The result is passed to the command's proposer. This is called once for each index, in
        order, on every server. It must not read a clock, a file or a random source, and may raise
        only if the process must stop.
        """
        ...

    def snapshot(self) -> bytes:
        """Return the whole state as of the last applied index, in a canonical encoding."""
        ...

    def restore(self, index: int, snapshot: bytes) -> None:
        """Replace the state with a snapshot taken at log index `index`."""
        ...


@dataclass(frozen=True, slots=True)
class MemberList:
    """The pool's members as of log index `index`, with their `host:port` peer addresses.

    The keys are member IDs (see `member_id`). `voters` count toward the quorum, and are ordered by
    leader priority. `learners` are joining or leaving: they receive the log but do not vote.
    """

    index: int
    voters: Mapping[str, str]
    learners: Mapping[str, str]

    @property
    def addresses(self) -> dict[str, str]:
        """Every server's peer address, by server name."""
        members = {**self.voters, **self.learners}
        return {server_name_of(member): address for member, address in members.items()}


class MembershipState(Protocol):
    """The part of the replicated state that lists the members."""

    @property
    def members_index(self) -> int:
        """The log index of the last membership change, or 0 before the first."""
        ...

    def members(self) -> MemberList | None:
        """Return the members, or None before the pool is formed, when the configuration applies."""
        ...

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        """Return the voters after `command`, or None if it is not a membership change."""
        ...


class PoolIdentityState(MembershipState, Protocol):
    """The replicated state that decides whether a peer's data belongs to this pool."""

    @property
    def pool_key(self) -> str:
        """The key that distinguishes this pool from others with the same name; "" until formed."""
        ...

    def exclusion_reason(self, member_id: str, pool_key: str | None) -> str:
        """Return why a server's stored data bars it from this pool, or "" if it does not.

        `pool_key` identifies the pool that the server's data belongs to. It is "" if the data
        has no pool key, and None if the server did not report one.
        """
        ...

    def explain_old_release(self, server: str, knows: int) -> str:
        """Return why a server that reads up to version `knows` must not join, or "" if it may."""
        ...


@dataclass(frozen=True, slots=True)
class EngineStatus:
    """This server's view of the Raft cluster.

    It may be out of date, so a server relies on its lease, not on this status, to grant seats.
    """

    server: str
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    leads: bool  # this server is the leader and has applied an entry of its own term
    connected: frozenset[str]  # the peers with a live connection
    caught_up: frozenset[str] = frozenset()  # on the leader: learners that have caught up
    # The expiration time of each known peer certificate, by server, in seconds since 1970.
    certificate_ends_s: Mapping[str, float] = field(default_factory=dict)
    turned_away: str = ""  # why a peer rejects this server, if no peer is connected
    dismissed: str = ""  # why this server is permanently excluded with its current data
    silent: Mapping[str, str] = field(default_factory=dict)  # why each peer is disconnected
    syncs: FsyncLatencyTracker | None = field(default=None, compare=False)  # None without a disk
    member_ids: Mapping[str, str] = field(default_factory=dict)  # of the connected peers, by name
    # The newest state version that each connected peer reads, or 1 if it does not report that.
    state_versions: Mapping[str, int] = field(default_factory=dict)


class Engine(Protocol):
    """A consensus engine that commits commands in the same order on every server."""

    async def propose(self, command: bytes, timeout_s: float) -> object:
        """Commit a command, and return the result of applying it on this server.

        The command may have at most MAX_COMMAND_BYTES. Raise NotExecuted if the command will
        certainly never be applied, or Overloaded if the reason is too many pending proposals. Raise
        OutcomeUnknown if the outcome is not known within `timeout_s`.
        """
        ...

    async def change_members(self, command: bytes, timeout_s: float) -> object:
        """Commit a membership change, with the same result and errors as `propose`.

        NotExecuted is also raised in these cases, and the caller should retry:

        * Another membership change is in progress; only one is allowed at a time.
        * Fewer than a majority of the new set of voters are connected.
        * The change removes the leader, which must transfer leadership first.
        """
        return await self.propose(command, timeout_s)

    async def ask(self, server: str, body: bytes, timeout_s: float) -> bytes:
        """Send an RPC to a peer's `RpcHandler`, bypassing the Raft log.

        The request may have at most MAX_RPC_BYTES. Raise PeerUnreachable on failure.
        """
        ...

    def status(self) -> EngineStatus:
        """Return the engine's current status."""
        ...

    async def transfer(self, server: str) -> None:
        """Transfer leadership to `server`.

        Raise NotExecuted if the transfer cannot be attempted.
        """
        ...

    def step_down(self, for_s: float) -> None:
        """Give up leadership now, and let the peers run for election first for `for_s` seconds."""
        ...

    async def close(self) -> None:
        """Stop participating in the pool, and close the files cleanly."""
        ...
