"""One simulated server's Raft engine, as a process that runs in virtual time.

It runs the same loop iterations as `PySyncObjEngine`, but without asyncio, threads or sockets. The
safety checker sees all changes from an iteration before any message from that iteration is sent.
"""

import os
import random
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any

from licraft.errors import DataError
from licraft.replication.address_book import AddressBook
from licraft.replication.driver import RaftDriver
from licraft.replication.engine import MemberList, MembershipState
from licraft.replication.fsync_latency import FsyncLatencyTracker
from licraft.replication.member_id import server_name_of
from licraft.replication.peer_connection import MAX_UNSENT_BYTES
from licraft.replication.peer_messages import Message, decode_message, encode_message
from licraft.replication.peer_transport import IDLE_TIMEOUT_S, PING_S
from licraft.replication.pysyncobj_adapter import RaftNode, build_syncobj_conf
from licraft.replication.pysyncobj_engine import LEADER_PROBE_TIMEOUT_S, TICK_S, EngineConfig
from licraft.replication.pysyncobj_guards import GuardedSyncObj
from licraft.replication.replicated_objects import ReplicatedStateMachine
from licraft.replication.snapshot import SnapshotStore, align_journal_with_snapshot
from licraft.testing.memory_disk import DiskFault, PowerCut
from licraft.testing.raft.engine_doubles import (
    DIRECTORY,
    POOL,
    ObservedJournal,
    ObservedStateMachine,
    PendingSnapshotWrite,
    SimulatedTransport,
)
from licraft.testing.raft.environment import SimulatedHost, SimulationContext
from licraft.testing.raft.network import PING, Frame, SimulatedLink, SimulatedProcess
from licraft.testing.raft.safety_checker import LeadershipClaim, SafetyViolation

EPSILON_S = 1e-6
MAX_IDLE_S = 0.2
"""The longest interval between checks for due work. A real server computes this interval."""
DEFAULTS = EngineConfig(POOL, "", {}, DIRECTORY)
DISK_STEPS_PER_JOB = 8
"""The approximate number of disk operations in a sync or a snapshot."""


def fake_peer_addresses(names: Iterable[str]) -> dict[str, str]:
    """Return a distinct dummy peer address for each server name."""
    return {name: f"{name}:1" for name in names}


class EngineProcess(SimulatedProcess):
    """A simulated server process that can be paused, resumed or killed at any time."""

    def __init__(
        self,
        world: SimulationContext,
        host: SimulatedHost,
        machine: Callable[[Callable[[int], None]], ObservedStateMachine],
        on_turn: Callable[[], None],
    ) -> None:
        """Prepare a process on `host`. The disk is not read until `start`.

        `machine` is a factory for the state machine. It takes a callback, which the state machine
        calls with each applied index. `on_turn` is called after each loop iteration.
        """
        self.world = world
        self.host = host
        self.name = host.name
        self.member_id = host.member_id
        self.alive = True
        self.paused = False
        self.links: dict[str, SimulatedLink] = {}
        self.machine = machine(self._report_applied_entry)
        self._on_turn = on_turn
        self._backlog: list[Callable[[], None]] = []
        self._scheduled = False
        self._sync: Callable[[], None] | None = None
        self.fsync_latency = FsyncLatencyTracker(lambda: world.schedule.now)
        self._writing: PendingSnapshotWrite | None = None
        self._applied_index = 0
        self._term = self._led = 0
        self._watched_at = 0.0
        self._transport = SimulatedTransport(self._queue_message)
        self._joins = host.joins
        self._file = host.file
        self._address_book = AddressBook(host.name, fake_peer_addresses(host.file))
        self._nodes: dict[str, Any] = {}
        self._listens = False
        self._leader: object = None
        self._in_turn = self._resuming = False

    def start(self) -> None:
        """Restore the state from disk, connect to the peers, and start the engine loop."""
        self._restore_from_disk()
        self.machine.on_restored = partial(self.world.tally.update, ["snapshots installed"])
        self.world.network.processes[self.name] = self
        self._listens = True
        self._update_peer_connections()
        self._watched_at = self.clock()
        self.host.process = self
        self._check_connections()
        self._on_timer()

    def _restore_from_disk(self) -> None:
        """Build the engine from its journal and snapshot, and restore its state."""
        world = self.world
        conditions = self.world.conditions
        self.journal = ObservedJournal(self.member_id, world.checker, self.host.disk)
        world.checker.check_restart(
            self.member_id, self.journal.getCurrentTerm(), self.journal.getVotedForNodeId()
        )
        self.store = self._open_snapshots()
        align_journal_with_snapshot(self.journal, self.store.current)
        self.store.background = self._write_snapshot_in_background
        self.node = self._build_sync_obj()
        self._turns = RaftDriver(
            self.node,
            self.journal,
            self.store,
            conditions.compaction_bytes,
            tick=self._tick_raft,
            start_sync=self._start_disk_sync,
            seal=self._mark_messages_ready,
            release=self._send_ready_messages,
            wake=self.wake,
        )
        self._term = self.node.raftCurrentTerm
        # A sole voter starts an election as soon as any time has passed since its creation.
        world.clock.passed_s = EPSILON_S - self.host.slept_s
        self._tick_raft()
        self.journal.sync()

    def _open_snapshots(self) -> SnapshotStore:
        """Open the snapshot store on the host's disk."""
        return SnapshotStore(DIRECTORY, POOL, self._file, self.host.disk)

    def _get_membership_state(self) -> MembershipState | None:
        """Return the state that tracks membership, or None to use the configured server list."""
        return self.machine

    def _build_sync_obj(self) -> GuardedSyncObj:
        """Build the guarded SyncObj in the same way as `PySyncObjEngine` does."""
        world = self.world
        conditions = self.world.conditions
        conf = build_syncobj_conf(
            # PySyncObj only checks that this file exists; the snapshot is in the store.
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
            self.member_id,
            fake_peer_addresses(n for n in self._file if n != self.name or not self._joins),
            conf,
            ReplicatedStateMachine(self.machine),
            self._transport,
            self.journal,
            self.store,
            clock=world.clock,
            rng=random.Random(world.rng.getrandbits(64)),
            pending_bytes=self._count_bytes_unread_by_peer,
            check_leader=self._query_leader_term,
            guards=conditions.guards,
            membership=self._get_membership_state(),
            on_members=self._on_members_changed,
            apply_s=conditions.apply_s,
        )

    # The process.

    def clock(self) -> float:
        """Return the time on this simulated process's own clock.

        The value is valid only while the simulation is running code in this process.
        """
        return self.world.clock()

    def run_action(self, action: Callable[[], None]) -> None:
        """Run `action` in this process. Defer it while paused, and drop it if the process has
        ended.

        A power cut, or an error from a disk that is allowed to fail, ends the process. Any other
        exception ends the simulation.
        """
        if not self.alive:
            return
        if self.paused:
            self._backlog.append(action)
            return
        clock = self.world.clock
        host = self.host
        clock.rate = host.clock_rate
        clock.passed_s = -host.slept_s
        try:
            action()
        except PowerCut as cut:
            self.world.ended(self, str(cut))
        except DataError as error:
            if not self.host.fails:
                raise SafetyViolation(f"{self.name} stopped: {error!r}") from error
            self.world.ended(self, str(error))
        except Exception as error:  # Any exception would have stopped a real server.
            raise self.world.checker.fault or SafetyViolation(
                f"{self.name} stopped: {error!r}"
            ) from error

    def call_later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Schedule `action` after `delay_s` seconds on this process's clock."""
        self.world.schedule.after(delay_s / self.host.clock_rate, self.run_action, action)

    def resume(self) -> None:
        """Resume after a pause, as SIGCONT does, and run the actions deferred in the meantime."""
        self.paused = False
        backlog = self._backlog
        self._backlog = []
        self._resuming = True
        for action in backlog:
            self.run_action(action)
        self._resuming = False

    def end(self, *, power: bool) -> None:
        """Terminate the simulated process.

        `power` means that its host lost power, so its peers do not see their connections close.
        """
        self.alive = False
        self.world.network.remove_process(self, list(self.links.values()), silently=power)

    def finish_disk_work(self) -> None:
        """Complete pending background disk writes, as in a graceful shutdown."""
        if self._sync is not None:
            work = self._sync
            self._sync = None
            work()
        if self._writing is not None:
            self._writing.finish()

    def interrupt_disk_work(self) -> None:
        """Perform a random part of the pending disk writes, as if the process were killed."""
        rng = self.world.rng
        disk = self.host.disk
        works: list[Callable[[], object]] = []
        if self._sync is not None:
            works.append(self._sync)
        if self._writing is not None and not self._writing.done():
            works.append(self._writing.work)
        rng.shuffle(works)
        last = disk.steps + rng.randrange(2 * DISK_STEPS_PER_JOB)
        disk.on_step = lambda step: DiskFault.CUT if step.number > last else None
        try:
            for work in works:
                work()
        except PowerCut, OSError, DataError:
            pass  # The injected power cut, or an earlier disk fault.

    # Administrative commands.

    def transfer(self, server: str) -> None:
        """Transfer leadership to `server` if it is a connected, up-to-date voter."""
        node = self.node
        member = node.find_voter(server)
        if node._isLeader() and member and server in self.links and node.is_caught_up(member):
            self.node.send_timeout_now(member)
            self.wake()

    def compact(self) -> None:
        """Take a snapshot in the next loop iteration."""
        self.node.forceLogCompaction()

    @property
    def leadership(self) -> LeadershipClaim | None:
        """This process's term and voters if it believes it is the leader, otherwise None."""
        term = self.node.leading_term()
        return None if term is None else LeadershipClaim(self.member_id, term, self.node.voters)

    # The engine loop.

    def wake(self) -> None:
        """Schedule an iteration of the Raft engine's loop.

        This is unnecessary during a disk sync, because an iteration follows every sync.
        """
        if not self._scheduled and self._sync is None:
            self._scheduled = True
            self.world.schedule.after(0.0, self.run_action, self._run_iteration)

    def _on_timer(self) -> None:
        """Run a timer-driven loop iteration and schedule the next one."""
        self._run_iteration()
        rest_s = (
            self.node.time_to_next_deadline_s + EPSILON_S
        )  # PySyncObj acts only strictly after a deadline.
        self.call_later(min(max(TICK_S, rest_s), MAX_IDLE_S), self._on_timer)

    def _run_iteration(self) -> None:
        """Run one loop iteration, and call `on_turn` if it did any work or the leader changed."""
        self._scheduled = False
        self._in_turn = True
        did = self._turns.run_iteration()
        self._in_turn = False
        leader = self.node._getLeader()
        if did or leader is not self._leader:
            self._leader = leader
            self._on_turn()

    def _tick_raft(self) -> None:
        """Run one step of PySyncObj, and have the safety checker verify any election it wins.

        The checker gets the voter list from before the step, which is the one that elected this
        server.
        """
        node = self.node
        voters = self.node.voters
        node.doTick(0.0)
        term = node.raftCurrentTerm
        if self._led != term and node._isLeader():
            self.world.checker.check_election_voters(self.member_id, term, voters)

    def _start_disk_sync(self, work: Callable[[], None]) -> None:
        """Start a simulated disk sync, which takes effect after the disk's latency."""
        self._sync = work
        self.fsync_latency.begin()
        self.call_later(self._sample_disk_latency_s(), self._complete_disk_sync)

    def _complete_disk_sync(self) -> None:
        """Perform the pending sync, send the messages that waited for it, and run an iteration."""
        if self.host.hangs:
            self.call_later(MAX_IDLE_S, self._complete_disk_sync)
            return
        work = self._sync
        assert work is not None
        failure: OSError | None = None
        try:
            work()
        except OSError as error:
            failure = error
        self._sync = None
        self.fsync_latency.end()
        self._turns.end_sync(failure)
        self._run_iteration()

    def _mark_messages_ready(self) -> None:
        """Mark the Raft messages that this loop iteration produced as ready to send.

        The iteration's state changes are reported to the safety checker first, so that it sees them
        before any peer does.
        """
        self._report_changes()
        for link in self.links.values():
            if link.held_frames:
                link.sealed += link.held_frames
                link.held_frames.clear()

    def _send_ready_messages(self) -> None:
        """Send the messages that are marked as ready, and report them to the checker."""
        world = self.world
        for link in self.links.values():
            if link.sealed:
                frames = link.sealed
                link.sealed = []
                for _, message in frames:
                    world.checker.check_sent_message(self.member_id, link.peer_node.id, message)
                link.sent_at = world.clock()
                world.network.send_frames(link, frames)

    def _sample_disk_latency_s(self) -> float:
        """Return a random duration for one disk sync."""
        return self.host.disk_s * (0.2 + 2.0 * self.world.rng.random())

    def _write_snapshot_in_background(self, work: Callable[[], bytes]) -> Future[bytes]:
        """Simulate writing a snapshot in the background while the engine keeps running."""
        self.world.tally["snapshots taken"] += 1
        writing = self._writing = PendingSnapshotWrite(work)
        self.call_later(10 * self._sample_disk_latency_s(), writing.finish)
        return writing

    def _report_applied_entry(self, index: int) -> None:
        """Report the entry that is being applied at `index` to the safety checker."""
        entry = self.journal[index - self.journal[0][1]]
        self.world.checker.check_apply(self.name, entry, self.node.raftCurrentTerm)

    def _report_changes(self) -> None:
        """Report the changes from this loop iteration to the safety checker."""
        node = self.node
        self.machine.catch_up(node.raftLastApplied)
        if self.journal.truncated:
            self.world.checker.check_truncation(self.name, self.journal.truncated, self.journal[:])
            self.journal.truncated.clear()
        term = node.raftCurrentTerm
        if term < self._term or node.raftLastApplied < self._applied_index:
            raise self.world.checker.record_violation(
                f"{self.name} goes back from term {self._term}, index {self._applied_index}"
            )
        self._term = term
        self._applied_index = node.raftLastApplied
        if self._led != term and node._isLeader():
            self._led = term
            self.world.checker.check_new_leader(self.member_id, term, self.journal[:])
            self._on_elected()

    def _on_elected(self) -> None:
        """Handle this server's election as leader. This is a hook for subclasses."""

    # Admission of peers, as in `PeerTransport`.

    @property
    def bootstrap_servers(self) -> tuple[str, ...]:
        """The servers with which this process would bootstrap a pool; empty if the pool exists."""
        return () if self._joins or self._address_book.index else tuple(sorted(self._file))

    def accepts_peer(self, other: SimulatedProcess) -> bool:
        """Return whether another process is in this pool, according to the latest member list."""
        strange = (
            self.bootstrap_servers
            and other.bootstrap_servers
            and self.bootstrap_servers != other.bootstrap_servers
        )
        return not strange and other.name in self._nodes

    def _on_members_changed(self, members: MemberList) -> None:
        """Update the peer connections to match the member list in the log."""
        self.store.members = tuple(members.addresses)
        if self._address_book.update_from_log(members):
            self._update_peer_connections()

    def _update_peer_connections(self) -> None:
        """Connect to newly added servers and disconnect from removed ones."""
        if not self._listens:
            return
        others = self._address_book.peer_names
        node_of = type(self.node.selfNode)
        for name in sorted(self._nodes.keys() - others):
            link = self.links.get(name)
            if link is not None:
                self.on_link_closed(link)
            del self._nodes[name]
        for name in sorted(others - self._nodes.keys()):
            node = self._nodes[name] = node_of(name)
            if name < self.name:
                self.world.network.dial(self, name, partial(self._is_current_member, node))
        for link in list(self.links.values()):
            self._schedule_send_members(link)

    def _is_current_member(self, node: Any) -> bool:
        """Return whether a PySyncObj `node` object still represents a member of the pool.

        Removing a server invalidates its `node` object for good, even if the server is later added
        again.
        """
        return self._nodes.get(node.id) is node

    def _schedule_send_members(self, link: SimulatedLink) -> None:
        """Schedule sending the member list to a peer, provided that the pool has been formed."""
        if self._address_book.index:
            told = partial(self._send_members, link)
            self.world.schedule.after(0.0, self.run_action, told)

    def _send_members(self, link: SimulatedLink) -> None:
        """Send the pool's member list to a peer immediately.

        Unlike Raft messages, it does not need to wait for a disk sync.
        """
        if not link.closed:
            book = self._address_book
            news = {"type": "members", "index": book.index, "entries": book.entries}
            self.world.network.send_frames(link, [(b"", news)])

    # Connections.

    def on_link_ready(self, link: SimulatedLink) -> None:
        """Start using a new connection, after closing the previous one to the same peer.

        The old connection could otherwise deliver stale messages (see S7 in
        docs/internals/engine.rst).
        """
        before = self.links.pop(link.peer, None)
        if before is not None:
            self._drop_link(before)
        assert link.other is not None
        link.peer_node = RaftNode(link.other.process.member_id)
        self.links[link.peer] = link
        self._schedule_send_members(link)
        self._transport._onNodeConnected(link.peer_node)
        self.wake()

    def on_link_closed(self, link: SimulatedLink) -> None:
        """Close the local end of a connection, and redial if this server is the dialing side."""
        if link.closed:
            return
        if self.links.get(link.peer) is link:
            del self.links[link.peer]
            self._drop_link(link)
        if link.wanted is not None:
            self.world.network.dial_later(self, link.peer, link.wanted)

    def _drop_link(self, link: SimulatedLink) -> None:
        """Close the local end of a connection and notify PySyncObj."""
        self.world.network.close_link(link)
        self._transport._onNodeDisconnected(link.peer_node)
        self.wake()

    def receive(self, link: SimulatedLink, frames: list[Frame]) -> None:
        """Handle incoming messages, then run a loop iteration."""
        on_message = self._transport._onMessageReceived
        stale = link.closed
        self._in_turn = True
        for body, message in frames:
            if link.peer not in self._nodes or (link.closed and not stale):
                break
            if body:
                on_message(link.peer_node, decode_message(body))
            elif message["type"] == "members" and self._address_book.update_from_peer(
                message["index"], message["entries"]
            ):
                self._update_peer_connections()
        self._in_turn = False
        if self._scheduled or self._resuming:
            self.wake()
        else:
            self._run_iteration()

    def _queue_message(self, peer: str, message: Message) -> bool:
        """Queue an outgoing Raft message until this loop iteration's disk writes are durable.

        Return whether the message was queued.
        """
        link = self.links.get(server_name_of(peer))
        if link is None or link.peer_node.id != peer:
            return False
        body = encode_message(message)
        link.held_frames.append((body, message))
        link.unread_bytes += len(body)
        if self._count_bytes_unread_by_peer(peer) > MAX_UNSENT_BYTES:
            self.on_link_closed(link)
            return False
        if not self._in_turn:
            self.wake()
        return True

    def _count_bytes_unread_by_peer(self, peer: str) -> int:
        """Return the number of bytes sent to a peer that it has not read yet.

        The simulation uses smaller snapshot chunks than production, so the count is scaled up to
        match.
        """
        link = self.links.get(server_name_of(peer))
        return link.unread_bytes * self.world.conditions.scale if link is not None else 0

    def _check_connections(self) -> None:
        """Ping idle connections and close unresponsive ones, as `PeerTransport` does."""
        now = self.clock()
        held_up_s = max(0.0, now - self._watched_at - 2 * PING_S)
        self._watched_at = now
        for link in list(self.links.values()):
            link.received_at += held_up_s
            if now - link.received_at > IDLE_TIMEOUT_S:
                self.on_link_closed(link)
            elif now - link.sent_at > PING_S:
                link.sent_at = now
                self.world.network.send_frames(link, [PING])
        self.call_later(PING_S, self._check_connections)

    def _query_leader_term(self, server: str, done: Callable[[int | None], None]) -> None:
        """Ask another server for the Raft term in which it is the leader.

        `done` is called with the term, or with None on a timeout.
        """
        answers: list[int | None] = []

        def answered(term: int | None) -> None:
            if not answers:
                answers.append(term)
                done(term)
                self.wake()

        self.world.network.query_leader_term(self, server_name_of(server), answered)
        self.call_later(LEADER_PROBE_TIMEOUT_S, partial(answered, None))
