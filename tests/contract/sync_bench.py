"""A test bench for one SyncObj: the test supplies each message and inspects each response."""

import random
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Self

from pysyncobj import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from licraft.replication.engine import MembershipState
from licraft.replication.journal import DurableJournal
from licraft.replication.peer_messages import Message, SnapshotChunk
from licraft.replication.pysyncobj_adapter import ALL_GUARDS, Workaround, build_syncobj_conf
from licraft.replication.pysyncobj_guards import APPLY_BUDGET_S, GuardedSyncObj
from licraft.replication.replicated_objects import ReplicatedStateMachine
from licraft.replication.snapshot import (
    Snapshot,
    SnapshotStore,
    align_journal_with_snapshot,
    encode_snapshot,
)

ALPHA, BETA, GAMMA = Node("alpha"), Node("beta"), Node("gamma")
MEMBERS = {"alpha": "127.0.0.1:1", "beta": "127.0.0.1:2", "gamma": "127.0.0.1:3"}


class Recorder:
    """A state machine that remembers what was applied."""

    membership: MembershipState | None = None

    def __init__(self):
        self.applied: list[tuple[int, bytes]] = []
        self.state = b""

    def apply(self, index: int, command: bytes) -> object:
        if command == b"raise":
            raise ValueError("not total")
        self.applied.append((index, command))
        return index

    def snapshot(self) -> bytes:
        return b"state"

    def restore(self, index: int, snapshot: bytes):
        self.applied.clear()
        self.state = snapshot


class Wire(Transport):  # PySyncObj has no types
    """A transport that records outgoing messages."""

    def __init__(self):
        super().__init__(None, None, [])
        self.sent: list[tuple[str, Message]] = []

    def send(self, node: Node, message: Message) -> bool:
        self.sent.append((node.id, dict(message)))
        return True

    def take(self) -> list[tuple[str, Message]]:
        sent, self.sent = self.sent, []
        return sent


@dataclass
class Bench:
    """One server with a fake clock and transport, driven by messages that the test constructs."""

    directory: Path
    guards: frozenset[Workaround] = ALL_GUARDS
    server: str = "beta"
    batch_bytes: int = 10_000
    now: float = 100.0
    # How much time passes on each clock read.
    pace_s: float = 0.0
    # How long a tick goes on applying entries.
    apply_s: float = APPLY_BUDGET_S
    machine: Recorder = field(default_factory=Recorder)
    wire: Wire = field(default_factory=Wire)
    seq: int = 0

    def __post_init__(self):
        self.directory.mkdir(exist_ok=True)
        self.start()
        for name in MEMBERS:
            if name != self.server:
                self.node._SyncObj__onNodeConnected(Node(name))
        self.turn()

    def start(self):
        """Build the member from what its directory holds."""
        self.journal = DurableJournal(self.directory, "pool", self.server)
        self.store = SnapshotStore(self.directory, "pool", MEMBERS)
        align_journal_with_snapshot(self.journal, self.store.current)
        conf = self.configure(self.store.path, self.batch_bytes)
        self.node = GuardedSyncObj(
            self.server,
            MEMBERS,
            conf,
            ReplicatedStateMachine(self.machine),
            self.wire,
            self.journal,
            self.store,
            clock=self.look,
            rng=random.Random(1),
            guards=self.guards,
            membership=self.machine.membership,
            apply_s=self.apply_s,
        )

    def look(self) -> float:
        """Read the clock."""
        self.now += self.pace_s
        return self.now

    @staticmethod
    def configure(path: Path, batch_bytes: int = 10_000) -> SyncObjConf:
        """Small batches and compaction only when it is forced."""
        return build_syncobj_conf(
            path,
            append_entries_period_s=0.1,
            election_timeout_s=(0.5, 1.0),
            leader_fallback_s=1.0,
            queue_size=100,
            batch_bytes=batch_bytes,
            compaction_entries=1000,
            compaction_period_s=1e9,
        )

    def turn(self):
        """Sync and tick, as the engine does in each event-loop iteration."""
        self.journal.sync()
        self.node.doTick(0.0)

    def crash(self) -> Self:
        """Crash; returns the bench that starts again from the same directory."""
        self.abandon()
        return replace(self, machine=type(self.machine)(), wire=Wire())

    def abandon(self):
        """Close the files, as the system does for a process that has ended."""
        self.journal.close_without_sync()

    @staticmethod
    def command(text: bytes) -> bytes:
        """A log entry's bytes for a command of the state machine."""
        return b"\0" + text

    def hear(self, node: Node, kind: str, **fields: Any):
        self.node._SyncObj__onMessageReceived(node, {"type": kind, **fields})

    def append(
        self, previous: tuple[int, int], *terms: int, commit: int = 0, term: int = 9
    ) -> list[tuple[str, Message]]:
        """Deliver an append_entries from alpha with one entry per term. Return the responses."""
        self.seq += 1
        index, previous_term = previous
        entries = [
            (self.command(b"%d/%d" % (place, entry_term)), place, entry_term)
            for place, entry_term in enumerate(terms, index + 1)
        ]
        self.hear(
            ALPHA,
            "append_entries",
            term=term,
            seq=self.seq,
            commit_index=commit,
            prevLogIdx=index,
            prevLogTerm=previous_term,
            entries=entries,
        )
        return self.wire.take()

    def piece(
        self, piece: SnapshotChunk | tuple[bytes, bool, bool] | None, commit: int
    ) -> list[tuple[str, Message]]:
        """Deliver a snapshot chunk from alpha, in licraft's or in PySyncObj's format."""
        self.seq += 1
        self.hear(
            ALPHA,
            "append_entries",
            term=9,
            seq=self.seq,
            commit_index=commit,
            serialized=piece,
        )
        return self.wire.take()

    @property
    def terms(self) -> list[int]:
        """The terms of the log's entries, from index 1 on."""
        return [entry[2] for entry in self.journal[:]]

    def stand(self, voter: Node):
        """Start an election, and receive the vote of `voter`."""
        self.now += 2.0
        self.node.doTick(0.0)
        questions = [m for _, m in self.wire.take() if m["type"] == "pre_vote"]
        if questions:
            answer = {"term": self.node.raftCurrentTerm, "round": questions[0]["round"]}
            self.hear(voter, "pre_vote_answer", granted=True, **answer)
            self.node.doTick(0.0)
        self.hear(voter, "response_vote", term=self.node.raftCurrentTerm)

    def lead(self):
        """Become the leader by beta's or gamma's vote."""
        self.stand(GAMMA if self.server != "gamma" else BETA)
        assert self.node._isLeader()
        self.node.doTick(0.0)


def without(*guards: Workaround) -> frozenset[Workaround]:
    return ALL_GUARDS - set(guards)


def acknowledge(bench: Bench, node: Node, next_index: int, **changes: Any):
    """Deliver a follower's response to the last message that was sent to it."""
    fields = {
        "term": bench.node.raftCurrentTerm,
        "seq": getattr(bench.node, "_sent", {}).get(node, 0),
        "next_node_idx": next_index,
        "reset": False,
        "success": True,
    }
    bench.hear(node, "next_node_idx", **{**fields, **changes})


def snapshot(index: int, term: int = 9, state: bytes = b"") -> SnapshotChunk:
    """A snapshot of ours in one piece."""
    last, previous = (b"\0last", index, term), (b"\0previous", index - 1, term)
    content = encode_snapshot(
        Snapshot("pool", tuple(MEMBERS), last, previous, state or b"state of %d" % index)
    )
    return SnapshotChunk(content, True, True, (index, term), 0, len(content))
