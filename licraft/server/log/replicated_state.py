"""The replicated state of this server: applies each committed entry to it.

It stops the process, by InvariantBroken, on an entry that it cannot read and on a state that
contradicts itself. Going on would make this server differ from the others, or issue a seat twice.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from licraft.core.apply import apply, voters_after
from licraft.core.codec import CodecError, TooNew, decode_entry, decode_state, encode_state
from licraft.core.commands import Command, Entry, MembershipCommand, asked_for
from licraft.core.copying import copy_of
from licraft.core.events import AllocationsChanged, Applied, Event
from licraft.core.invariants import check
from licraft.core.state import PoolState
from licraft.errors import InvariantBroken, NotExecuted
from licraft.replication.engine import MemberList
from licraft.server.log.pool_key import mark

log = logging.getLogger(__name__)

_NOTHING = Entry("", 0, 0, ())


class ReplicatedState:
    """Holds the `PoolState`, which only `apply` and `restore` change, for the engine to replicate.

    After each entry the functions in `on_applied` are called in their order, and after each
    snapshot those in `on_restored`.
    """

    def __init__(self) -> None:
        self.state = PoolState()
        self.on_applied: list[Callable[[Applied], None]] = []
        self.on_restored: list[Callable[[], None]] = []
        self.seen_index = 0
        """The log index up to which entries were applied before the last snapshot."""

    def apply(self, index: int, command: bytes) -> Applied:
        """Apply the committed entry at a log index; returns the outcomes and the events."""
        try:
            entry = decode_entry(command)
        except TooNew as fault:
            raise InvariantBroken(
                f"log index {index}: {fault}; a newer licraft wrote it: upgrade this server"
            ) from fault
        except CodecError as fault:
            # licraft writes no such entry. It is in the log of every server, so it has no effect on
            # any: stopping would stop the whole pool, and again at every start.
            log.error("log index %d has no effect: %s", index, fault)
            entry = _NOTHING
        applied = apply(self.state, index, entry)
        for event in applied.events:
            if isinstance(event, AllocationsChanged):
                seats = self.state.table.features.get(event.feature)
                broken = seats.fault() if seats else None
                if broken:
                    raise InvariantBroken(f"log index {index}: {broken}")
        for follow in self.on_applied:
            follow(applied)
        return applied

    async def try_out(self, command: Command) -> None:
        """Apply a command to a copy of the state; raises if that fails.

        A committed command that fails would end every server. So try out a command that changes all
        features at once, such as a license file, before it is proposed.
        """
        await asyncio.to_thread(_try_out, copy_of(self.state), command)

    @property
    def members_index(self) -> int:
        """The log index of the last change of members."""
        return self.state.members_index

    def members(self) -> MemberList | None:
        """The servers of the pool; None before it is formed."""
        state = self.state
        if not state.formed:
            return None
        servers = state.servers.values()
        return MemberList(
            state.members_index,
            {server.name: server.peer for server in servers if server.votes},
            {server.name: server.peer for server in servers if not server.votes},
        )

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        """The voters if `command` were applied now; None unless it is one change of members."""
        try:
            entry = decode_entry(command)
        except CodecError:
            return None
        change = asked_for(entry.commands[0]) if len(entry.commands) == 1 else None
        return voters_after(self.state, change) if isinstance(change, MembershipCommand) else None

    @property
    def pool_key(self) -> str:
        """The mark of this pool, which no other pool has; empty before it is formed."""
        return mark(self.state.secret, self.state.pool_key)

    def dismissal(self, server: str, pool_key: str | None) -> str:
        """Why a server may never take part with the data that it has; empty if it may.

        `pool_key` is that of its data: empty if it has none, None if it does not say.
        """
        state = self.state
        if pool_key and self.pool_key and pool_key != self.pool_key:
            return (
                f"the data_dir of {server!r} belongs to another pool named {state.pool!r}, with the"
                f" key {pool_key[:8]}... and not {self.pool_key[:8]}...: stop the servers whose"
                " data is out of date, move their data_dir away, and start them again"
            )
        if server in state.past_names:
            return (
                f"{server!r} was removed from the pool, and a name is used once: stop it, or add it"
                " under another name, with an empty data_dir (`licraft server add`)"
            )
        known = state.servers.get(server)
        if pool_key == "" and known is not None and known.incarnation:
            return (
                f"{server!r} ran in this pool before, and its data_dir is empty: give it its old"
                " data_dir, or replace it by a server of another name (`licraft server remove`,"
                " `licraft server add`). If most servers lost their data, recover from this"
                " surviving one (`join: true`). To restore a backup instead, first stop every"
                " surviving server and empty its data_dir"
            )
        return ""

    def snapshot(self) -> bytes:
        """The state as bytes, equal on every server at the same log index.

        All servers take their snapshots at about the same entry, and stall meanwhile. With the
        standard library's encoder, a large state could cost them their leases.
        """
        return encode_state(self.state, msgspec.json.encode)

    def restore(self, index: int, snapshot: bytes) -> None:
        """Replace the state by a snapshot that was taken after log index `index`."""
        try:
            state = decode_state(snapshot)
        except CodecError as fault:
            raise InvariantBroken(f"snapshot of log index {index}: {fault}") from fault
        faults = check(state)
        if faults:
            raise InvariantBroken(f"snapshot of log index {index}: {'; '.join(faults)}")
        self.seen_index, self.state = self.state.index, state
        self.follow_snapshot()

    def follow_snapshot(self) -> None:
        """Have the parts of the server follow a state that no events have told them."""
        for follow in self.on_restored:
            follow()


def by_kind(
    reactions: Mapping[type[Event], Callable[[Any], None]],
) -> Callable[[Applied], None]:
    """Return a function that has each event of an entry followed by the reaction to its kind."""

    def follow(applied: Applied) -> None:
        for event in applied.events:
            react = reactions.get(type(event))
            if react is not None:
                react(event)

    return follow


def _try_out(state: PoolState, command: Command) -> None:
    apply(state, state.index + 1, Entry("", 0, 0, (command,)))
    faults = check(state)
    if faults:
        raise NotExecuted(f"the pool would contradict itself: {faults[0]}")
