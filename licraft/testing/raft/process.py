"""The engine of one simulated server: one process, driven in virtual time.

It takes the same turns as `PySyncObjEngine`, without asyncio, threads and sockets.
The checker sees all that a turn has changed before any message of that turn leaves.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any

from licraft.errors import DataError
from licraft.replication.address_book import AddressBook
from licraft.replication.engine import MemberList, MembershipState
from licraft.replication.guards import GuardedSyncObj
from licraft.replication.library import ReplicatedMachine, configuration
from licraft.replication.messages import Message, decode, encode
from licraft.replication.peer_connection import MAX_UNSENT_BYTES
from licraft.replication.peer_transport import PING_S, SILENCE_S
from licraft.replication.pysyncobj_engine import CHECK_S, TICK_S, EngineConfig
from licraft.replication.snapshot import SnapshotStore, reconcile
from licraft.replication.sync_times import SyncTimes
from licraft.replication.turns import Turns
from licraft.testing.disk import DiskFault, PowerCut
from licraft.testing.raft.checker import Leadership, SafetyBroken
from licraft.testing.raft.network import PING, Frame, Link
from licraft.testing.raft.stand_ins import (
    DIRECTORY,
    POOL,
    SimulatedTransport,
    WatchedJournal,
    WatchedMachine,
    Writing,
)
from licraft.testing.raft.world import Host, World

LEAST_S = 1e-6
REST_S = 0.2
"""The time between two checks for due work; a real server computes that time."""
DEFAULTS = EngineConfig(POOL, "", {}, DIRECTORY)
WORK_STEPS = 8
"""About how many steps of the disk a sync or a snapshot takes."""


def addresses(names: Iterable[str]) -> dict[str, str]:
    """Return peer addresses that differ; nothing listens there."""
    return {name: f"{name}:1" for name in names}


class EngineProcess:
    """One process of a server: can be paused, continued, and ended at any moment."""

    def __init__(
        self,
        world: World,
        host: Host,
        machine: Callable[[Callable[[int], None]], WatchedMachine],
        on_turn: Callable[[], None],
    ) -> None:
        """Prepare a process on `host`; `start` reads the disk.

        `machine` makes the state machine, which calls its argument with each index that it
        applies. `on_turn` is called after each turn.
        """
        self.world = world
        self.host = host
        self.name = host.name
        self.alive = True
        self.paused = False
        self.links: dict[str, Link] = {}
        self.machine = machine(self._applied)
        self._on_turn = on_turn
        self._backlog: list[Callable[[], None]] = []
        self._scheduled = False
        self._sync: Callable[[], None] | None = None
        self.syncs = SyncTimes(lambda: world.schedule.now)
        self._writing: Writing | None = None
        self._applied_index = 0
        self._term = self._led = 0
        self._watched_at = 0.0
        self._transport = SimulatedTransport(self._send)
        self._joins, self._file = host.joins, host.file
        self._addresses = AddressBook(host.name, addresses(host.file))
        self._nodes: dict[str, Any] = {}
        self._listens = False
        self._leader: object = None
        self._in_turn = self._resuming = False

    def start(self) -> None:
        """Restore the state, listen, dial, and begin to take turns."""
        self._restore()
        self.machine.on_restored = partial(self.world.tally.update, ["snapshots installed"])
        self.world.network.processes[self.name] = self
        self._listens = True
        self._follow_addresses()
        self._watched_at = self.clock()
        self.host.process = self
        self._watch()
        self._beat()

    def _restore(self) -> None:
        """Build the engine from its files, and restore the state."""
        world, conditions = self.world, self.world.conditions
        self.journal = WatchedJournal(self.name, world.checker, self.host.disk)
        world.checker.started(
            self.name, self.journal.getCurrentTerm(), self.journal.getVotedForNodeId()
        )
        self.store = self._open_snapshots()
        reconcile(self.journal, self.store.current)
        self.store.background = self._write_in_background
        self.node = self._build()
        self._turns = Turns(
            self.node,
            self.journal,
            self.store,
            conditions.compaction_bytes,
            tick=self._tick,
            start_sync=self._start_sync,
            seal=self._seal,
            release=self._release,
            wake=self.wake,
        )
        self._term = self.node.raftCurrentTerm
        # A server that counts alone stands as soon as any time has passed since it was built.
        world.clock.passed_s = LEAST_S - self.host.slept_s
        self._tick()
        self.journal.sync()

    def _open_snapshots(self) -> SnapshotStore:
        """Return the snapshots on the disk."""
        return SnapshotStore(DIRECTORY, POOL, self._file, self.host.disk)

    def _membership(self) -> MembershipState | None:
        """Return the part of the state that has the members; None to count by the file."""
        return self.machine

    def _build(self) -> GuardedSyncObj:
        """Return the guarded SyncObj, built as `PySyncObjEngine` does."""
        world, conditions = self.world, self.world.conditions
        conf = configuration(
            # PySyncObj looks whether this file exists; the store has the snapshot.
            Path(__file__ if self.store.current is not None else os.devnull),
            append_entries_period_s=DEFAULTS.append_entries_period_s,
            election_timeout_s=DEFAULTS.election_timeout_s,
            leader_fallback_s=DEFAULTS.leader_fallback_s,
            queue_size=2 * DEFAULTS.max_proposals,
            batch_bytes=conditions.batch_bytes,
            compaction_entries=conditions.compaction_entries,
            compaction_period_s=DEFAULTS.compaction_period_s,
        )
        return GuardedSyncObj(
            self.name,
            addresses(n for n in self._file if n != self.name or not self._joins),
            conf,
            ReplicatedMachine(self.machine),
            self._transport,
            self.journal,
            self.store,
            clock=world.clock,
            rng=random.Random(world.rng.getrandbits(64)),
            pending_bytes=self._pending_bytes,
            check_leader=self._check_leader,
            guards=conditions.guards,
            membership=self._membership(),
            on_members=self._follow_members,
            apply_s=conditions.apply_s,
        )

    # The process.

    def clock(self) -> float:
        """Return the seconds on its own clock; only while it is at work."""
        return self.world.clock()

    def at_work(self, action: Callable[[], None]) -> None:
        """Do `action` as this process, when it is not paused, unless it has ended.

        A cut of the power, and an error of a disk that may fail, end the process. Any other
        exception ends the simulation.
        """
        if not self.alive:
            return
        if self.paused:
            self._backlog.append(action)
            return
        clock, host = self.world.clock, self.host
        clock.rate, clock.passed_s = host.clock_rate, -host.slept_s
        try:
            action()
        except PowerCut as cut:
            self.world.ended(self, str(cut))
        except DataError as fault:
            if not self.host.fails:
                raise SafetyBroken(f"{self.name} stopped: {fault!r}") from fault
            self.world.ended(self, str(fault))
        except Exception as fault:  # Any kind would have stopped a real server.
            raise self.world.checker.fault or SafetyBroken(
                f"{self.name} stopped: {fault!r}"
            ) from fault

    def after(self, delay_s: float, action: Callable[[], None]) -> None:
        """Do `action` in `delay_s` seconds of its own clock."""
        self.world.schedule.after(delay_s / self.host.clock_rate, self.at_work, action)

    def resume(self) -> None:
        """Go on after a pause (SIGCONT), with all that has come meanwhile."""
        self.paused = False
        backlog, self._backlog = self._backlog, []
        self._resuming = True
        for action in backlog:
            self.at_work(action)
        self._resuming = False

    def end(self, *, power: bool) -> None:
        """End the process; if the machine lost its `power`, the peers are not told."""
        self.alive = False
        self.world.network.vanish(self, list(self.links.values()), silently=power)

    def finish(self) -> None:
        """Finish the work of the disk's threads, as a process that stops in an orderly way."""
        if self._sync is not None:
            work, self._sync = self._sync, None
            work()
        if self._writing is not None:
            self._writing.finish()

    def leave_undone(self) -> None:
        """Do a part of the work of the disk's threads, as a process that is killed."""
        rng, disk = self.world.rng, self.host.disk
        works: list[Callable[[], object]] = []
        if self._sync is not None:
            works.append(self._sync)
        if self._writing is not None and not self._writing.done():
            works.append(self._writing.work)
        rng.shuffle(works)
        last = disk.steps + rng.randrange(2 * WORK_STEPS)
        disk.on_step = lambda step: DiskFault.CUT if step.number > last else None
        try:
            for work in works:
                work()
        except (PowerCut, OSError, DataError):
            pass  # The cut that was planned, or a fault of the disk before it.

    # Orders.

    def transfer(self, server: str) -> None:
        """Hand leadership to a voter that has the whole log; do nothing if that cannot be."""
        node = self.node
        if (
            node._isLeader()
            and server in node.voters
            and server in self.links
            and node.caught_up(server)
        ):
            self.node.hand_over(server)
            self.wake()

    def compact(self) -> None:
        """Take a snapshot in the next turn."""
        self.node.forceLogCompaction()

    @property
    def leadership(self) -> Leadership | None:
        """The term that it leads, as far as it knows, and the voters by which it counts."""
        term = self.node.leading_term()
        return None if term is None else Leadership(self.name, term, self.node.voters)

    # Turns.

    def wake(self) -> None:
        """Take a turn soon; while the disk is at work the next turn comes after that."""
        if not self._scheduled and self._sync is None:
            self._scheduled = True
            self.world.schedule.after(0.0, self.at_work, self._turn)

    def _beat(self) -> None:
        """Take a turn by the clock, and then schedule the next."""
        self._turn()
        rest_s = self.node.rest_s + LEAST_S  # PySyncObj finds nothing due at the moment itself.
        self.after(min(max(TICK_S, rest_s), REST_S), self._beat)

    def _turn(self) -> None:
        """Take a turn, and report it unless nothing was due."""
        self._scheduled = False
        self._in_turn = True
        did = self._turns.take()
        self._in_turn = False
        leader = self.node._getLeader()
        if did or leader is not self._leader:
            self._leader = leader
            self._on_turn()

    def _tick(self) -> None:
        """Tick; a server that is elected by that was counted by the voters from before."""
        node, voters = self.node, self.node.voters
        node.doTick(0.0)
        term = node.raftCurrentTerm
        if self._led != term and node._isLeader():
            self.world.checker.counts(self.name, term, voters)

    def _start_sync(self, work: Callable[[], None]) -> None:
        """Have the disk do a sync, at the end of the time that it takes."""
        self._sync = work
        self.syncs.begin()
        self.after(self._disk_time_s(), self._synced)

    def _synced(self) -> None:
        """Do the sync, let the messages leave that waited for it, and take the next turn."""
        if self.host.hangs:
            self.after(REST_S, self._synced)
            return
        work = self._sync
        assert work is not None
        fault: OSError | None = None
        try:
            work()
        except OSError as error:
            fault = error
        self._sync = None
        self.syncs.end()
        self._turns.end_sync(fault)
        self._turn()

    def _seal(self) -> None:
        """Show the checker this turn, and mark its messages for the next release."""
        self._observe()
        for link in self.links.values():
            if link.kept:
                link.sealed += link.kept
                link.kept.clear()

    def _release(self) -> None:
        """Let the marked messages leave, and show them to the checker."""
        world = self.world
        for peer, link in self.links.items():
            if link.sealed:
                frames, link.sealed = link.sealed, []
                for _, message in frames:
                    world.checker.said(self.name, peer, message)
                link.sent_at = world.clock()
                world.network.carry(link, frames)

    def _disk_time_s(self) -> float:
        """Return how long the disk takes this time."""
        return self.host.disk_s * (0.2 + 2.0 * self.world.rng.random())

    def _write_in_background(self, work: Callable[[], bytes]) -> Future[bytes]:
        """Write a snapshot while the engine goes on."""
        self.world.tally["snapshots taken"] += 1
        writing = self._writing = Writing(work)
        self.after(10 * self._disk_time_s(), writing.finish)
        return writing

    def _applied(self, index: int) -> None:
        """Show the checker the entry at an index that is applied now."""
        entry = self.journal[index - self.journal[0][1]]
        self.world.checker.applied(self.name, entry, self.node.raftCurrentTerm)

    def _observe(self) -> None:
        """Show the checker this turn's changes."""
        node = self.node
        self.machine.catch_up(node.raftLastApplied)
        if self.journal.truncated:
            self.world.checker.truncated(self.name, self.journal.truncated, self.journal[:])
            self.journal.truncated.clear()
        term = node.raftCurrentTerm
        if term < self._term or node.raftLastApplied < self._applied_index:
            raise self.world.checker.broken(
                f"{self.name} goes back from term {self._term}, index {self._applied_index}"
            )
        self._term, self._applied_index = term, node.raftLastApplied
        if self._led != term and node._isLeader():
            self._led = term
            self.world.checker.leads(self.name, term, self.journal[:])
            self._elected()

    def _elected(self) -> None:
        """Note that this server leads a new term."""

    # Admission of peers, as in `PeerTransport`.

    @property
    def founders(self) -> tuple[str, ...]:
        """The servers of which it would form a pool; none if there is one."""
        return () if self._joins or self._addresses.index else tuple(sorted(self._file))

    def admits(self, other: EngineProcess) -> bool:
        """Return whether another process is of this pool, by the newest list of members."""
        strange = self.founders and other.founders and self.founders != other.founders
        return not strange and other.name in self._nodes

    def _follow_members(self, members: MemberList) -> None:
        """Connect to the members that the log names now."""
        self.store.members = tuple(members.addresses)
        if self._addresses.apply(members):
            self._follow_addresses()

    def _follow_addresses(self) -> None:
        """Dial the servers that are new in the list, and disconnect removed ones."""
        if not self._listens:
            return
        others, node_of = self._addresses.others, type(self.node.selfNode)
        for name in sorted(self._nodes.keys() - others):
            link = self.links.get(name)
            if link is not None:
                self.link_closed(link)
            del self._nodes[name]
        for name in sorted(others - self._nodes.keys()):
            node = self._nodes[name] = node_of(name)
            if name < self.name:
                self.world.network.dial(self, name, partial(self._knows, node))
        for link in list(self.links.values()):
            self._tell(link)

    def _knows(self, node: Any) -> bool:
        """Return whether a server has been a member since `node` was made for it."""
        return self._nodes.get(node.id) is node

    def _tell(self, link: Link) -> None:
        """Send a peer the list of members, once the pool has been formed."""
        if self._addresses.index:
            told = partial(self._send_members, link)
            self.world.schedule.after(0.0, self.at_work, told)

    def _send_members(self, link: Link) -> None:
        """Send the list at once: nothing in it has to be durable first."""
        if not link.closed:
            book = self._addresses
            news = {"type": "members", "index": book.index, "entries": book.entries}
            self.world.network.carry(link, [(b"", news)])

    # Connections.

    def link_ready(self, link: Link) -> None:
        """Put a connection in the place of the one before, which is closed first (S7)."""
        before = self.links.pop(link.peer, None)
        if before is not None:
            self._lose(before)
        self.links[link.peer] = link
        self._tell(link)
        self._transport._onNodeConnected(self._nodes[link.peer])
        self.wake()

    def link_closed(self, link: Link) -> None:
        """Close this end too, and dial again if that is for this server to do."""
        if link.closed:
            return
        if self.links.get(link.peer) is link:
            del self.links[link.peer]
            self._lose(link)
        if link.wanted is not None:
            self.world.network.dial_later(self, link.peer, link.wanted)

    def _lose(self, link: Link) -> None:
        """Close this end, and tell PySyncObj."""
        self.world.network.hang_up(link)
        self._transport._onNodeDisconnected(self._nodes[link.peer])
        self.wake()

    def receive(self, link: Link, frames: list[Frame]) -> None:
        """Act on messages that have arrived, and take a turn."""
        on_message, stale = self._transport._onMessageReceived, link.closed
        self._in_turn = True
        for body, message in frames:
            node = self._nodes.get(link.peer)
            if node is None or (link.closed and not stale):
                break
            if body:
                on_message(node, decode(body))
            elif message["type"] == "members" and self._addresses.hear(
                message["index"], message["entries"]
            ):
                self._follow_addresses()
        self._in_turn = False
        if self._scheduled or self._resuming:
            self.wake()
        else:
            self._turn()

    def _send(self, peer: str, message: Message) -> bool:
        """Keep a message until its turn is durable; returns whether the peer is connected."""
        link = self.links.get(peer)
        if link is None:
            return False
        body = encode(message)
        link.kept.append((body, message))
        link.unread_bytes += len(body)
        if self._pending_bytes(peer) > MAX_UNSENT_BYTES:
            self.link_closed(link)
            return False
        if not self._in_turn:
            self.wake()
        return True

    def _pending_bytes(self, peer: str) -> int:
        """Return how many bytes a peer has not taken yet, at the scale of real ones."""
        link = self.links.get(peer)
        return link.unread_bytes * self.world.conditions.scale if link is not None else 0

    def _watch(self) -> None:
        """Ping quiet peers, and close silent connections, as `PeerTransport` does."""
        now = self.clock()
        held_up_s = max(0.0, now - self._watched_at - 2 * PING_S)
        self._watched_at = now
        for link in list(self.links.values()):
            link.received_at += held_up_s
            if now - link.received_at > SILENCE_S:
                self.link_closed(link)
            elif now - link.sent_at > PING_S:
                link.sent_at = now
                self.world.network.carry(link, [PING])
        self.after(PING_S, self._watch)

    def _check_leader(self, server: str, done: Callable[[int | None], None]) -> None:
        """Ask a server which term it leads, and call `done` with that, or with None in the end."""
        answers: list[int | None] = []

        def answered(term: int | None) -> None:
            if not answers:
                answers.append(term)
                done(term)
                self.wake()

        self.world.network.check(self, server, answered)
        self.after(CHECK_S, partial(answered, None))
