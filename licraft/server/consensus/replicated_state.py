"""This server's copy of the replicated state machine, to which each committed log entry is applied.

It raises InvariantBroken, which stops the process, on an entry from a newer release and on an
inconsistent state. Continuing would make this server diverge from its peers or grant a seat twice.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from licraft.core import state_version
from licraft.core.apply import apply, voters_after
from licraft.core.codec import CodecError, VersionTooNew, decode_entry, decode_state, encode_state
from licraft.core.log.commands import Command, LogEntry, MembershipCommand, unwrap_audited
from licraft.core.log.events import AllocationsChanged, AppliedEntry, CheckoutMoved, Event
from licraft.core.pool.invariants import check_invariants
from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.pool.state_copy import copy_state
from licraft.errors import InvariantBroken, NotExecuted
from licraft.replication.engine import MemberList
from licraft.replication.member_id import MemberId
from licraft.server.consensus.pool_key import pool_fingerprint

log = logging.getLogger(__name__)

_NOTHING = LogEntry("", 0, 0, ())


class ReplicatedState:
    """The state machine that the Raft engine replicates.

    Only `apply` and `restore` change its `PoolState`.

    The callbacks in `on_applied` run in order after each log entry, and those in `on_restored`
    after each snapshot.
    """

    def __init__(self) -> None:
        self.state = PoolState()
        self.on_applied: list[Callable[[AppliedEntry], None]] = []
        self.on_restored: list[Callable[[], None]] = []
        self.index_before_snapshot = 0
        """The last log index that had been applied before the most recent snapshot was restored."""
        self.snapshot_move_indexes: dict[str, int] = {}
        """Each server's `moved_index` in that snapshot."""
        self.early_moves: list[tuple[CheckoutMoved, int]] = []
        """The moves that were applied before anyone had subscribed, each with its log index."""

    def apply(self, index: int, command: bytes) -> AppliedEntry:
        """Apply the committed entry at a log index, and return its outcomes and events."""
        try:
            entry = decode_entry(command)
        except VersionTooNew as error:
            raise InvariantBroken(
                f"log index {index}: {error}; a newer licraft wrote it: upgrade this server"
            ) from error
        except CodecError as error:
            # licraft never writes such an entry. It is in every server's log, so every server skips
            # it. Stopping instead would stop the whole pool, and again on every restart.
            log.error("log index %d has no effect: %s", index, error)
            entry = _NOTHING
        applied = apply(self.state, index, entry)
        for event in applied.events:
            if isinstance(event, AllocationsChanged):
                seats = self.state.table.features.get(event.feature)
                broken = seats.find_inconsistency() if seats else None
                if broken:
                    raise InvariantBroken(f"log index {index}: {broken}")
            elif isinstance(event, CheckoutMoved) and not self.on_applied:
                self.early_moves.append((event, index))
        for follow in self.on_applied:
            follow(applied)
        return applied

    async def dry_run(self, command: Command) -> None:
        """Apply a command to a copy of the state, and raise an exception if that fails.

        A committed command that fails would crash every server. Commands that change all features
        at once, such as installing a license file, are therefore tested before they are proposed.
        """
        await asyncio.to_thread(_apply_and_check_invariants, copy_state(self.state), command)

    @property
    def members_index(self) -> int:
        """The log index of the last membership change."""
        return self.state.members_index

    def members(self) -> MemberList | None:
        """Return the pool's voting and non-voting servers, or None before the pool is formed."""
        state = self.state
        if not state.is_formed:
            return None
        # Witnesses come last, so that they run for election only if no other server wins.
        servers = sorted(state.servers_by_priority, key=lambda server: server.witness)
        return MemberList(
            state.members_index,
            {_member_id(server): server.peer for server in servers if server.is_voter},
            {_member_id(server): server.peer for server in servers if not server.is_voter},
        )

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        """Return the member IDs of the voters that would remain after applying `command`.

        Return None unless the command is a single membership change.
        """
        try:
            entry = decode_entry(command)
        except CodecError:
            return None
        change = unwrap_audited(entry.commands[0]) if len(entry.commands) == 1 else None
        if not isinstance(change, MembershipCommand):
            return None
        return frozenset(map(_member_id, voters_after(self.state, change)))

    @property
    def pool_key(self) -> str:
        """The fingerprint that uniquely identifies this pool, or "" before the pool is formed."""
        return pool_fingerprint(self.state.secret, self.state.pool_key)

    def exclusion_reason(self, member_id: str, pool_key: str | None) -> str:
        """Return why a server can never join the pool with its current data, or "" if it can.

        `pool_key` is the pool fingerprint in that server's data. It is "" if the server has no
        data, and None if the server did not report it.
        """
        state = self.state
        member = MemberId.parse(member_id)
        server = member.name
        if pool_key and self.pool_key and pool_key != self.pool_key:
            return (
                f"the data_dir of {server!r} belongs to another pool named {state.pool!r}, with the"
                f" key {pool_key[:8]}... and not {self.pool_key[:8]}...: stop the servers whose"
                " data is out of date, move their data_dir away, and start them again"
            )
        known = state.servers.get(server)
        if member.generation <= state.last_removed_generation(server):
            if known is None:
                return (
                    f"{server!r} was removed from the pool: stop it, or add it again with an empty"
                    " data_dir (`licraft server add`)"
                )
            return (
                f"{server!r} was removed from the pool and added again as generation"
                f" {known.generation}, but this is generation {member.generation}: stop it. If"
                " it is meant to be the new server, empty its data_dir and set"
                f" `generation: {known.generation}`"
            )
        if known is None or known.generation != member.generation:
            return ""  # This server may not have applied the peer's addition yet.
        if known.status is not ServerStatus.JOINING and known.directory_id != member.directory_id:
            return (
                f"generation {known.generation} of {server!r} ran in this pool before, with another"
                " data_dir: give it its old data_dir. If that is lost, remove the server and add it"
                " again with an empty data_dir (`licraft server remove`, `licraft server add`)"
            )
        if pool_key == "" and known.incarnation:
            return (
                f"{server!r} ran in this pool before, and its data_dir is empty: give it its old"
                " data_dir, or remove it and add it again (`licraft server remove`,"
                " `licraft server add`). If most servers lost their data, recover from this"
                " surviving one (`join: true`). To restore a backup instead, first stop every"
                " surviving server and empty its data_dir"
            )
        return ""

    def explain_old_release(self, server: str, knows: int) -> str:
        """Return why a server that reads up to version `knows` must not join, or "" if it may.

        One that cannot read the pool's version would exit on the first entry that it receives. If
        it has run in the pool, it has such entries on its disk, and reports that itself.
        """
        if knows < state_version.OLDEST_SERVED_VERSION:
            return (
                f"{server!r} runs a release of licraft before 1.2, which cannot share a pool with"
                " 2.0 or later: install the new release on all servers, and restart them"
            )
        known = self.state.servers.get(server)
        if knows >= self.state.version or (known is not None and known.starts):
            return ""
        return (
            f"{server!r} runs an older release of licraft, which cannot read this pool's data:"
            " install the release that the other servers run, and restart it"
        )

    def snapshot(self) -> bytes:
        """Serialize the state. The bytes are identical on every server at the same log index.

        This must be fast, so it uses msgspec rather than the standard `json` module. It blocks all
        servers at about the same time, and a long pause could make them lose their leases.
        """
        return encode_state(self.state, msgspec.json.encode)

    def restore(self, index: int, snapshot: bytes) -> None:
        """Replace the state with a snapshot that was taken at log index `index`."""
        try:
            state = decode_state(snapshot)
        except CodecError as error:
            raise InvariantBroken(f"snapshot of log index {index}: {error}") from error
        faults = check_invariants(state)
        if faults:
            raise InvariantBroken(f"snapshot of log index {index}: {'; '.join(faults)}")
        self.index_before_snapshot = self.state.index
        self.snapshot_move_indexes = {name: s.moved_index for name, s in state.servers.items()}
        self.state = state
        self.notify_restored()

    def notify_restored(self) -> None:
        """Run the `on_restored` callbacks after a snapshot has been loaded.

        Components use them to catch up, because a snapshot produces no events.
        """
        for follow in self.on_restored:
            follow()


def _member_id(server: ServerState) -> str:
    return str(MemberId(server.name, server.generation, server.directory_id))


def dispatch_by_event_type(
    reactions: Mapping[type[Event], Callable[[Any], None]],
) -> Callable[[AppliedEntry], None]:
    """Return an `on_applied` callback that passes each event to the handler for its type."""

    def follow(applied: AppliedEntry) -> None:
        for event in applied.events:
            react = reactions.get(type(event))
            if react is not None:
                react(event)

    return follow


def _apply_and_check_invariants(state: PoolState, command: Command) -> None:
    apply(state, state.index + 1, LogEntry("", 0, 0, (command,)))
    faults = check_invariants(state)
    if faults:
        raise NotExecuted(f"the change would make the pool's state inconsistent: {faults[0]}")
