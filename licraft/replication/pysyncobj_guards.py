"""A subclass of SyncObj with a workaround (*guard*) for each known PySyncObj defect.

It is written for PySyncObj 0.3.17. Nearly every override only filters the input or output of the
inherited method, so the Raft implementation remains PySyncObj's. `docs/internals/engine.rst`
describes the defects, numbered S1 to L11. The guards for elections and membership are in
`election_guards` and `membership_guards`.

The filters rely on two properties of Raft: a leader's log contains every committed entry (leader
completeness), and two logs that share an entry also share all earlier entries (log matching).
"""

import math
import random
from collections.abc import Callable, Mapping
from typing import Any

from pysyncobj import FAIL_REASON, SyncObjConf
from pysyncobj.transport import Transport

from licraft.errors import InvariantBroken
from licraft.replication.election_guards import LeaderProbe
from licraft.replication.engine import MemberList, MembershipState
from licraft.replication.journal import DurableJournal
from licraft.replication.membership_guards import MembershipGuards
from licraft.replication.peer_messages import (
    MEMBERSHIP_CHANGE,
    NO_OP,
    REGULAR,
    Message,
    RaftEntry,
    SnapshotChunk,
)
from licraft.replication.pysyncobj_adapter import (
    ALL_GUARDS,
    FOLLOWER,
    LEADER,
    NullPoller,
    RaftNode,
    Workaround,
    check_pysyncobj_version,
    check_syncobj_attributes,
    inject_journal,
    is_finished_proposal,
    set_pysyncobj_clock,
)
from licraft.replication.replicated_objects import ReplicatedStateMachine
from licraft.replication.snapshot import SnapshotStore

WINDOW_BYTES = 4 * 1024 * 1024
"""The flow control window: the maximum log or snapshot bytes in flight to one follower."""
MAX_WAITING_BYTES = 64 * 1024 * 1024
"""The leader refuses new commands while this many bytes are uncommitted."""
APPLY_BUDGET_S = 0.05
"""How long one iteration may apply entries before it yields. It always applies at least one."""
SWEEP_S = 1.0
MAX_TICK_INTERVAL_S = 1.0
"""The longest time between ticks, which PySyncObj also needs for time-based snapshots."""


class GuardedSyncObj(MembershipGuards):
    """One server's Raft node: PySyncObj's SyncObj with workarounds for its defects.

    Node IDs are member IDs (see `member_id`).
    """

    def __init__(
        self,
        server: str,
        members: Mapping[str, str],
        conf: SyncObjConf,
        machine: ReplicatedStateMachine,
        transport: Transport,
        journal: DurableJournal,
        snapshots: SnapshotStore,
        *,
        clock: Callable[[], float],
        rng: random.Random,
        pending_bytes: Callable[[str], int] = lambda server: 0,
        check_leader: LeaderProbe | None = None,
        guards: frozenset[Workaround] = ALL_GUARDS,
        membership: MembershipState | None = None,
        on_members: Callable[[MemberList], None] = lambda members: None,
        apply_s: float = APPLY_BUDGET_S,
    ) -> None:
        """Create the Raft node for `server`, with `members` as the initial voters.

        `members` is in order of leader priority. If `server` is not among them, it waits to join.
        When the `membership` callback later reports different members, the node switches to those
        and passes them to `on_members`. `pending_bytes` returns the number of bytes in flight to a
        peer.
        """
        check_pysyncobj_version()
        set_pysyncobj_clock(clock)
        self._journal = journal
        self._snapshots = snapshots
        self._clock = clock
        self._rng = rng
        self._pending_bytes = pending_bytes
        self._guards = guards
        self._server = server
        self._membership = membership
        self._on_members = on_members
        self._apply_s = apply_s
        self._fallback_s: float = conf.leaderFallbackTimeout
        self._set_member_list(MemberList(0, dict(members), {}))
        self._min_timeout_s: float = conf.raftMinTimeout
        self._max_timeout_s: float = conf.raftMaxTimeout
        # Sequence numbers of `append_entries`: the message being answered now, the last one sent to
        # each follower, and the last one sent to each follower before its latest reset.
        self._answering = 0
        self._sent: dict[RaftNode, int] = {}
        self._reset_floor: dict[RaftNode, int] = {}
        self._conflict: int | None = None  # the first index that conflicts with the leader's log
        self._paused: set[RaftNode] = set()
        self._announced = (0, 0)  # the last log index and commit index sent to followers
        self._counted_votes: tuple[int, set[RaftNode]] = (0, set())
        self._waiting_bytes = 0
        self._ticked_at = self._swept_at = clock()
        self._leader_heard_at = self._ticked_at - conf.raftMaxTimeout
        self._round = rng.getrandbits(32)
        self._pre_votes: set[RaftNode] = set()
        self._pre_vote_won = False
        self._leader_silent = False
        self._check_leader = check_leader
        others = [RaftNode(name) for name in members if name != server]
        with inject_journal(journal):
            super().__init__(
                RaftNode(server),
                others,
                conf,
                consumers=[machine],
                nodeClass=RaftNode,
                transport=transport,
            )
        check_syncobj_attributes(self)
        self._poller = NullPoller()
        self._SyncObj__serializer = snapshots
        self._SyncObj__transport = _SequencingTransport(transport, self._add_term_and_sequence)
        # PySyncObj numbers its requests from 1, so after a restart a response to the previous
        # process could be mistaken for a response to a new request.
        self._SyncObj__commandsLocalCounter = rng.getrandbits(48)

    # Methods called by the engine.

    @property
    def is_established_leader(self) -> bool:
        """Whether this server is the leader and has applied an entry of its own term."""
        noop = self._SyncObj__noopIDx
        return bool(self._isLeader() and noop is not None and self.raftLastApplied >= noop)

    def leading_term(self) -> int | None:
        """Return the current term if this server is the leader, or else None."""
        return int(self.raftCurrentTerm) if self._isLeader() else None

    @property
    def time_to_next_deadline_s(self) -> float:
        """The seconds until the next heartbeat, leader step-down or election is due."""
        due = self._SyncObj__raftElectionDeadline
        if self._isLeader():
            due = min(self._SyncObj__newAppendEntriesTime, self._quorum_loss_deadline())
        return float(due - self._clock())

    def has_work(self) -> bool:
        """Return whether a timer has expired, or a tick would send, commit or apply anything."""
        leads = self._SyncObj__raftState == LEADER
        now = self._clock()
        due = self._SyncObj__newAppendEntriesTime if leads else self._SyncObj__raftElectionDeadline
        if due < now or self._ticked_at + MAX_TICK_INTERVAL_S < now:
            return True
        if self.has_entries_to_apply:
            return True
        if self._SyncObj__commandsQueue._FastQueue__queue:
            return True
        if not leads:
            return False
        end = self.last_log_index
        commit = self._SyncObj__raftCommitIndex
        if (end, commit) != self._announced:
            return True
        return commit < end and self._is_replicated_on_quorum(commit + 1)

    @property
    def has_entries_to_apply(self) -> bool:
        """Whether there are entries that the next tick would apply."""
        applied = self._SyncObj__raftLastApplied
        return bool(
            applied < self._SyncObj__raftCommitIndex and applied < self._journal.last_durable_index
        )

    def _is_replicated_on_quorum(self, index: int) -> bool:
        """Return whether a majority of the voters is known to have the entry at `index`.

        This leader counts toward the majority.
        """
        matched = self._SyncObj__raftMatchIndex
        others = self._SyncObj__otherNodes
        count = 1 + sum([matched[node] >= index for node in others])
        return bool(2 * count > len(others) + 1)

    def is_caught_up(self, server: str) -> bool:
        """Return whether a follower is known to have the whole log."""
        matched: int = self._SyncObj__raftMatchIndex.get(RaftNode(server), 0)
        return matched == self.last_log_index

    def send_timeout_now(self, server: str) -> None:
        """Transfer leadership by telling a caught-up follower to start an election (TimeoutNow)."""
        self.transferLeadership(RaftNode(server))

    def submit(
        self, command: bytes, callback: Callable[[object, int], None], kind: int = REGULAR
    ) -> None:
        """Propose a command as raw bytes, bypassing PySyncObj's pickling."""
        self._applyCommand(command, callback, kind)

    def drop_finished_callbacks(
        self, finished: Callable[[Any], bool] = is_finished_proposal
    ) -> None:
        """Drop the callbacks of finished proposals. PySyncObj would otherwise leak some of them."""
        replies = self._SyncObj__commandsWaitingReply
        for number in [n for n, callback in replies.items() if finished(callback)]:
            del replies[number]
        commits = self._SyncObj__commandsWaitingCommit
        for index in list(commits):
            commits[index] = [waiting for waiting in commits[index] if not finished(waiting[1])]
            if not commits[index]:
                del commits[index]

    def step_down_if_quorum_lost(self) -> None:
        """Step down as leader if no majority has responded for too long.

        Every tick makes the same check, but no tick runs while the journal is being synced to disk.
        This method is safe to call during a sync, because it changes no durable state.
        """
        if self._isLeader() and self._quorum_loss_deadline() <= self._clock():
            self._SyncObj__setState(FOLLOWER)
            self._SyncObj__raftLeader = None

    def _quorum_loss_deadline(self) -> float:
        """Return the time at which this leader must step down unless more peers respond."""
        last = self._SyncObj__lastResponseTime
        answers = sorted((last[node] for node in self._SyncObj__otherNodes), reverse=True)
        others_needed = (len(answers) + 1) // 2
        return answers[others_needed - 1] + self._fallback_s if others_needed else math.inf

    # Ticks.

    def _onTick(self, timeToWait: float = 0.0) -> None:
        """Run a PySyncObj tick, and send new log entries immediately.

        Unlike PySyncObj, hold a pre-vote before any election (defect L4 in
        `docs/internals/engine.rst`).
        """
        self._ticked_at = self._clock()
        if self._ticked_at - self._swept_at > SWEEP_S:
            self._swept_at = self._ticked_at
            self.drop_finished_callbacks()
        if self._is_pre_vote_due():
            self._start_pre_vote()
        super()._onTick(timeToWait)
        self._pre_vote_won = False
        self._waiting_bytes = 0
        if self._isLeader():
            end = self.last_log_index
            # All queued commands are in the log by now, or were refused.
            if unapplied := end - self.raftLastApplied:
                self._waiting_bytes = sum(len(entry[0]) for entry in self._journal[-unapplied:])
            # On its own, PySyncObj sends only once per period or once per command.
            progress = (end, self.raftCommitIndex)
            if progress != self._announced:
                self._announced = progress
                self._SyncObj__sendAppendEntries()

    def _applyCommand(
        self, command: bytes, callback: object, commandType: int | None = None
    ) -> None:
        """Queue a command, unless this leader already has too many uncommitted bytes."""
        if self._isLeader():
            waiting = self._waiting_bytes + len(command)
            if self._waiting_bytes and waiting > MAX_WAITING_BYTES:
                self._SyncObj__callErrCallback(FAIL_REASON.QUEUE_FULL, callback)
                return
            self._waiting_bytes = waiting  # The next tick recomputes this.
        super()._applyCommand(command, callback, commandType)

    def _checkCommandsToApply(self) -> None:
        """Process the command queue unless it is empty.

        PySyncObj detects an empty queue by catching an exception, which is slow.
        """
        if self._SyncObj__commandsQueue._FastQueue__queue:
            super()._checkCommandsToApply()

    def _SyncObj__applyLogEntries(self) -> bool:
        """Apply the committed entries that are durable in this server's own log.

        After `apply_s` seconds, the rest is left to the next iteration, which starts immediately.
        This works around defects S9 and L11 in `docs/internals/engine.rst`.
        """
        commit = end = self.raftCommitIndex
        if Workaround.SYNC_BEFORE_APPLY in self._guards:
            end = min(commit, self._journal.last_durable_index)
        if self.raftLastApplied >= end:
            return False
        until_s = self._clock() + self._apply_s
        try:
            while self.raftLastApplied < end:
                # PySyncObj applies all entries up to its commit index.
                self._SyncObj__raftCommitIndex = self.raftLastApplied + 1
                super()._SyncObj__applyLogEntries()
                if self._clock() >= until_s:
                    break
        finally:
            self._SyncObj__raftCommitIndex = commit
        return False  # Applying never requires sending entries.

    def _SyncObj__doApplyCommand(self, command: bytes) -> object:
        """Pass a command's bytes to the single replicated method, without unpickling them.

        For background, see PySyncObj defect S12 in `docs/internals/engine.rst`.
        """
        kind = command[0]
        if kind in (REGULAR, MEMBERSHIP_CHANGE):
            result: object = self._idToMethod[0](command[1:], _doApply=True)
            # Also for regular entries, because the command that forms the pool sets the members.
            self._sync_members_from_state()
            return result
        if kind != NO_OP:
            # PySyncObj's own entry types are pickled, and no server accepts them.
            raise InvariantBroken(f"log entry {self.raftLastApplied + 1} has type {kind}")
        return None

    def _SyncObj__sendAppendEntries(self) -> None:
        """Send each follower the log entries or snapshot chunks that it is missing."""
        super()._SyncObj__sendAppendEntries()
        # Restore the followers that `_pause_sending` removed to stop the inherited send loop.
        self._SyncObj__connectedNodes |= self._paused
        self._paused.clear()

    def _add_term_and_sequence(self, node: RaftNode, message: Message) -> Message:
        """Add the term and a sequence number to an outgoing message.

        They make it possible to detect stale replies (defects S5 and S6 in
        `docs/internals/engine.rst`).
        """
        kind = message["type"]
        if kind == "append_entries":
            message["seq"] = self._sent[node] = self._sent.get(node, 0) + 1
            if "serialized" in message:
                self._throttle_snapshot(node, message["serialized"])
            elif message["entries"]:
                self._throttle_entries(node, message)
        elif kind == "next_node_idx":
            message["term"] = self.raftCurrentTerm
            message["seq"] = self._answering
        return message

    def _throttle_snapshot(self, node: RaftNode, chunk: SnapshotChunk | None) -> None:
        """Pause a snapshot transfer while the follower's flow control window is full."""
        if chunk is not None and chunk.last:
            return  # Let the inherited loop continue and set the follower's next index.
        if chunk is None or self._pending_bytes(node.id) > WINDOW_BYTES:
            self._pause_sending(node)

    def _throttle_entries(self, node: RaftNode, message: Message) -> None:
        """Send a heartbeat instead of entries while the follower's flow control window is full.

        Without this limit, PySyncObj sends all of a follower's missing entries at once. A large
        backlog would overflow the send buffer and close the connection after every reconnect, so
        the follower would never catch up.
        """
        if self._pending_bytes(node.id) > WINDOW_BYTES:
            message["entries"] = []
            self._SyncObj__raftNextIndex[node] = message["prevLogIdx"] + 1
            self._pause_sending(node)

    def _pause_sending(self, node: RaftNode) -> None:
        """Stop PySyncObj's loop that sends log entries or snapshot chunks to this follower."""
        self._SyncObj__connectedNodes.discard(node)
        self._paused.add(node)

    # Messages.

    def _SyncObj__onMessageReceived(self, node: RaftNode, message: Message) -> None:
        """Route a Raft message to this class's handler for its type, or else to PySyncObj."""
        kind = message["type"]
        if kind == "append_entries":
            self._receive_append_entries(node, message)
        elif kind == "next_node_idx":
            self._receive_acknowledgement(node, message)
        elif kind == "pre_vote":
            self._handle_pre_vote_request(node, message)
        elif kind == "pre_vote_answer":
            self._handle_pre_vote_response(node, message)
        elif kind == "timeout_now" and not self._is_voter:
            pass  # A non-voter would wait forever for its own election.
        elif kind != "response_vote" or self._is_first_vote_from_peer(node, message["term"]):
            super()._SyncObj__onMessageReceived(node, message)

    def _receive_append_entries(self, node: RaftNode, message: Message) -> None:
        """Handle `append_entries`. A leader from an earlier term is sent the current term.

        For background, see PySyncObj defect L4 in `docs/internals/engine.rst`.
        """
        self._answering = message["seq"]
        if message["term"] < self.raftCurrentTerm:
            if Workaround.PRE_VOTE in self._guards:
                self._SyncObj__sendNextNodeIdx(node)
            return
        self._leader_heard_at = self._clock()
        self._pre_vote_won = False
        self._round += 1
        if "prevLogIdx" not in message:
            self._receive_snapshot(node, message)
            return
        message, self._conflict = self._strip_known_entries(message)
        super()._SyncObj__onMessageReceived(node, message)
        self._conflict = None

    def _strip_known_entries(self, message: Message) -> tuple[Message, int | None]:
        """Remove the entries that are already in the local log from a leader's message.

        Return the shortened message and the index of the first conflicting entry.

        The message's commit index is also capped at the last entry known to match the leader's log.
        Without this cap, PySyncObj could commit local entries that the leader does not have.
        """
        if Workaround.CONFLICT_ONLY not in self._guards:
            return message, None
        entries: list[RaftEntry] = message["entries"]
        previous = message["prevLogIdx"]
        previous_term = message["prevLogTerm"]
        first = self._journal[0][1]
        end = self.last_log_index
        applied = self.raftLastApplied
        matched_end = previous + len(entries)
        if (
            previous == end
            and self._journal[-1][2] == previous_term
            and message["commit_index"] <= matched_end
        ):
            return message, None  # The usual case: new entries at the end, or none.
        conflict = None
        if first <= previous <= end and self._journal[previous - first][2] != previous_term:
            if previous <= max(applied, self.raftCommitIndex):
                raise InvariantBroken(f"the leader contradicts the committed entry {previous}")
            return message, None  # PySyncObj answers with a reset, and appends nothing.
        if previous > end:
            return message, None
        seen = 0
        for _, index, term in entries:
            if index > end:
                break
            if index >= first and self._journal[index - first][2] != term:
                conflict = index
                break
            seen += 1
        if conflict is not None and conflict <= max(applied, self.raftCommitIndex):
            raise InvariantBroken(f"the leader contradicts the committed entry {conflict}")
        # Every applied entry is committed, so the leader has it too.
        agreed = max(previous + seen, applied)
        return {
            **message,
            "entries": entries[agreed - previous :],
            "prevLogIdx": agreed,
            "prevLogTerm": self._journal[agreed - first][2],
            "commit_index": min(message["commit_index"], max(matched_end, applied)),
        }, conflict

    def _receive_snapshot(self, node: RaftNode, message: Message) -> None:
        """Handle and acknowledge a snapshot chunk from the leader.

        This also handles the heartbeat that the leader sends while no chunk is ready.
        """
        chunk: SnapshotChunk | None = message["serialized"]
        # The leader's commit index does not apply to a log that it has not compared (S1).
        commit_index = 0 if Workaround.COMMIT_INDEX in self._guards else message["commit_index"]
        refused = Workaround.FRESH_RESET in self._guards and self._already_covers_snapshot(chunk)
        complete = not refused and chunk is not None and self._snapshots.receive_chunk(node, chunk)
        super()._SyncObj__onMessageReceived(
            node, {**message, "serialized": complete, "commit_index": commit_index}
        )
        if not complete:
            # PySyncObj acknowledges only the last chunk. Without responses to the others, the
            # leader would consider this server dead and step down.
            self._SyncObj__sendNextNodeIdx(node, reset=refused)

    def _already_covers_snapshot(self, chunk: SnapshotChunk | None) -> bool:
        """Return whether this server already has every entry that the snapshot covers.

        If the entries are in its log but not yet applied, mark them as committed.

        For background, see PySyncObj defect S5 in `docs/internals/engine.rst`.
        """
        if chunk is None:
            return False
        index, term = chunk.id
        first = self._journal[0][1]
        if index <= self.raftLastApplied:
            return True
        if index > self.last_log_index or self._journal[index - first][2] != term:
            return False
        # The log has the snapshot's last entry and therefore all earlier ones. They are committed,
        # and the entries after them must be preserved.
        self._SyncObj__raftCommitIndex = max(self.raftCommitIndex, index)
        return True

    def _receive_acknowledgement(self, node: RaftNode, message: Message) -> None:
        """Handle a follower's acknowledgment, unless it is from another term or stale.

        For background, see PySyncObj defects S6 and S5 in `docs/internals/engine.rst`.
        """
        if message["term"] > self.raftCurrentTerm:
            self._adopt_term(message["term"])
            return
        stale = message["term"] < self.raftCurrentTerm
        if stale and Workaround.TERM_OF_ACKNOWLEDGEMENT in self._guards:
            return
        if not self._isLeader() or message["next_node_idx"] > self.last_log_index + 1:
            return
        if node not in self._SyncObj__raftNextIndex:
            return  # It is no longer a member.
        reset = message["reset"]
        if reset and Workaround.FRESH_RESET in self._guards:
            # Messages that were in flight when a reset arrived are also answered with resets.
            # Ignore those, because they describe the state before the first reset.
            reset = message["seq"] > self._reset_floor.get(node, 0)
            if reset:
                self._reset_floor[node] = self._sent.get(node, 0)
        next_index = self._SyncObj__raftNextIndex
        before = next_index[node]
        super()._SyncObj__onMessageReceived(node, {**message, "reset": reset})
        if not reset and next_index[node] < before:
            # PySyncObj rewinds to the acknowledged index, and would resend all entries in flight.
            next_index[node] = before

    def _SyncObj__sendNextNodeIdx(
        self,
        node: RaftNode,
        reset: bool = False,
        nextNodeIdx: int | None = None,
        success: bool = False,
    ) -> None:
        """Tell the leader which log index to send next.

        If `reset` is true, the reply gives the first index at which the two logs may differ (defect
        L2 in `docs/internals/engine.rst`).
        """
        if reset and Workaround.RESET_TO_COMMIT in self._guards:
            # Every leader has the committed entries.
            nextNodeIdx = max(self.raftCommitIndex, self.raftLastApplied) + 1
        super()._SyncObj__sendNextNodeIdx(
            node, reset=reset, nextNodeIdx=nextNodeIdx, success=success
        )

    def _SyncObj__deleteEntriesFrom(self, fromIDx: int) -> None:
        """Truncate the log, but only at an entry that conflicts with the leader's log.

        For background, see PySyncObj defect S4 in `docs/internals/engine.rst`.
        """
        if Workaround.CONFLICT_ONLY in self._guards:
            if self._conflict is None:
                return
            if fromIDx != self._conflict:
                raise InvariantBroken(f"truncation at {fromIDx}, conflict at {self._conflict}")
        super()._SyncObj__deleteEntriesFrom(fromIDx)

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:
        """Load the snapshot. Raise InvariantBroken on failure, which PySyncObj only logs.

        For background, see PySyncObj defect S8 in `docs/internals/engine.rst`.
        """
        super()._SyncObj__loadDumpFile(clearJournal)
        current = self._snapshots.current
        if current is None or self.raftLastApplied != current.last[1]:
            raise InvariantBroken("a snapshot could not be restored: see the error logged before")
        # Every entry that a snapshot covers is committed.
        commit = max(self.raftCommitIndex, current.last[1])
        self._SyncObj__raftCommitIndex = commit
        self._journal.setRaftCommitIndex(commit)
        self._SyncObj__lastSerializedEntry = current.previous[1]
        self._sync_members_from_state()

    # Connections and members.

    def _forget_node(self, node: RaftNode) -> None:
        """Discard the replication progress and sequence numbers of a removed server."""
        super()._forget_node(node)
        self._sent.pop(node, None)
        self._reset_floor.pop(node, None)
        self._paused.discard(node)
        self._snapshots.cancelTransmisstion(node)

    def _SyncObj__onNodeConnected(self, node: RaftNode) -> None:
        """Restart any snapshot transfer from its first chunk when a peer reconnects.

        For background, see PySyncObj defect S8 in `docs/internals/engine.rst`.
        """
        self._snapshots.cancelTransmisstion(node)
        super()._SyncObj__onNodeConnected(node)

    def _SyncObj__onNodeDisconnected(self, node: RaftNode) -> None:
        """Cancel snapshot transfers with a disconnected peer.

        If the peer was the leader, hold an election soon.
        """
        self._snapshots.cancelTransmisstion(node)
        self._paused.discard(node)
        super()._SyncObj__onNodeDisconnected(node)
        if node == self._SyncObj__raftLeader:
            self._snapshots.discard_incoming()
            soon = self._clock() + self._election_timeout_s() - self._min_timeout_s
            self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, soon)


class _SequencingTransport:
    """A transport wrapper that adds a term and sequence number to outgoing Raft messages."""

    ready = True

    def __init__(self, transport: Transport, stamp: Callable[[RaftNode, Message], Message]) -> None:
        self._transport = transport
        self._stamp = stamp

    def send(self, node: RaftNode, message: Message) -> bool:
        """Add the extra fields to a message and send it. Return whether the peer is connected."""
        return bool(self._transport.send(node, self._stamp(node, message)))

    def destroy(self) -> None:
        """Close every connection."""
        self._transport.destroy()
