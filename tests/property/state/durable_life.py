"""A model of one server's data directory through starts, writes, crashes and power loss.

A `Life` uses a real journal and a real snapshot store as PySyncObj and the engine do. It tracks the
states that a restart may find: the last acknowledged state, and the state of the sync in progress.
"""

import json
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from copy import deepcopy
from pathlib import Path
from typing import NamedTuple

from pysyncobj.config import SERIALIZER_STATE
from pysyncobj.node import Node

from licraft.replication.journal import DurableJournal
from licraft.replication.peer_messages import RaftEntry, SnapshotChunk
from licraft.replication.snapshot import (
    Snapshot,
    SnapshotStore,
    align_journal_with_snapshot,
    encode_snapshot,
)
from licraft.testing.memory_disk import MemoryDisk

FOLDER = Path("/data")
POOL, SERVER, MEMBERS = "pool", "alpha", ("alpha", "beta", "gamma")
LEADER = Node("beta")

Op = tuple[str, int]
"""An operation, and a number from which its size is derived."""

OPS = ("add", "vote", "cut", "commit", "sync", "overlap", "compact", "later", "receive", "restart")


class State(NamedTuple):
    """The logical content of a data directory: the whole log from index 1, the term and the
    vote.
    """

    log: tuple[RaftEntry, ...]
    term: int
    vote: str | None


EMPTY = State((), 0, None)


class Life:
    """A data directory and its model. `do` runs one operation, and `start` checks the recovered
    state.
    """

    def __init__(self, disk: MemoryDisk):
        self.disk = disk
        self.possible = [EMPTY]  # What the next start may find.
        self.said = EMPTY  # What was written to the journal, synced or not.
        self.committed = 0
        self.snapshot_index = 0
        self.lives = 0

    # Stopping and starting.

    def start(self):
        """Open everything as the engine does; AssertionError if something is lost or invented."""
        self.journal = DurableJournal(FOLDER, POOL, SERVER, self.disk)
        self.store = SnapshotStore(FOLDER, POOL, MEMBERS, self.disk)
        self.store.background = self._write_later
        self._later: list[Callable[[], None]] = []
        align_journal_with_snapshot(self.journal, self.store.current)
        found = self._found()
        assert found in self.possible, f"found {found}, possible: {self.possible}"
        snapshot = self.store.current
        self.snapshot_index = snapshot.last[1] if snapshot else 0
        self.committed = max(self.committed, self.snapshot_index)
        known = self.journal.getRaftCommitIndex()
        assert self.snapshot_index <= known <= max(1, self.committed)
        assert self.journal.last_durable_index == len(found.log)
        self.said, self.possible = found, [found]
        self.lives += 1
        if not found.log:
            self._append(b"\1", 0)
            self._sync()

    def crash(self):
        """Simulate a process crash."""
        self.disk.crash()

    def lose_power(self):
        """Simulate a power loss."""
        self.disk.lose_power()

    def copy(self) -> Life:
        """Copy the stopped server, so that several different runs can continue from it."""
        other = Life(deepcopy(self.disk))
        other.possible, other.committed = list(self.possible), self.committed
        return other

    def _found(self) -> State:
        """Return the recovered state: the snapshot's entries, followed by those in the journal."""
        snapshot, journal = self.store.current, self.journal
        if snapshot is None:
            log = tuple(journal[:])
        else:
            assert journal[:2] == [snapshot.previous, snapshot.last]
            log = (*decode_state(snapshot.state), *journal[2:])
        assert [entry[1] for entry in log] == list(range(1, len(log) + 1))
        return State(log, journal.getCurrentTerm(), journal.getVotedForNodeId())

    # Operations.

    def do(self, op: Op):
        """Run one operation, or skip it if it does not apply to the current state."""
        name, number = op
        getattr(self, f"_op_{name}")(number)

    def live(self, ops: Iterable[Op]):
        """Start, and run all of these operations."""
        self.start()
        for op in ops:
            self.do(op)

    def _op_add(self, number: int):
        """Append some entries, short and long."""
        for turn in range(number % 3 + 1):
            self._append(b"\0%d." % number * (1 + (number + turn) % 5 * 40), self.said.term)

    def _op_vote(self, number: int):
        """Enter a new term, and vote in it."""
        self._set_term(self.said.term + 1, (None, "alpha", "beta")[number % 3])

    def _op_cut(self, number: int):
        """Truncate entries that are not committed."""
        length = len(self.said.log)
        index = length - number % 4
        if index > max(self.committed, 1):
            self._truncate(index)
            self._append(b"\0instead", self.said.term)

    def _op_commit(self, number: int):
        """Mark some entries as committed, such as those that are durable on this server."""
        self.committed = max(self.committed, self.journal.last_durable_index - number % 3)
        self.journal.setRaftCommitIndex(max(1, self.committed))

    def _op_sync(self, number: int):
        self._sync()

    def _op_overlap(self, number: int):
        """Keep writing during a sync, which acknowledges only the earlier writes."""
        work = self.journal.begin_sync()
        if work is None:
            return
        syncing = self.said
        self.possible.append(syncing)
        self._op_cut(number)
        self._op_add(number)
        try:
            work()
        except OSError as fault:
            self.journal.end_sync(fault)
        self.journal.end_sync(None)
        self.possible = [syncing]

    def _op_compact(self, number: int):
        """Write a snapshot of what is committed, and shorten the log to what follows it."""
        self._op_later(number)
        self._finish_snapshot()
        self._sync()

    def _op_later(self, number: int):
        """Begin a snapshot that a background thread writes later."""
        index = min(self.committed, self.journal.last_durable_index) - number % 2
        if index <= max(1, self.snapshot_index) or self.store.is_writing:
            return
        log = self.said.log
        data = ([{}, encode_state(log[:index])], log[index - 1], log[index - 2], [LEADER])
        self.store.serialize(data, index - 1)

    def _op_receive(self, number: int):
        """Receive a snapshot from a new leader that has all committed entries and more."""
        agreed = self.committed + number % (len(self.said.log) - self.committed + 1)
        term = self.said.term + 1
        log = self.said.log[:agreed]
        for index in range(agreed + 1, agreed + 3 + number % 2):
            log = (*log, (b"\0leader's", index, term))
        snapshot = Snapshot(POOL, MEMBERS, log[-1], log[-2], encode_state(log))
        self._set_term(term, None)
        after = State(log, term, None)
        self.possible.append(after)
        content = encode_snapshot(snapshot)
        self._run_later()
        assert self.store.receive_chunk(
            LEADER, SnapshotChunk(content, True, True, snapshot.id, 0, len(content))
        )
        self.possible = [after]
        self.snapshot_index = self.committed = len(log)
        self.journal.replace(log[-2:])
        self.journal.setRaftCommitIndex(self.committed)
        self.said = after
        if number % 3:
            self._sync()

    def _op_restart(self, number: int):
        """Shut down cleanly or get killed, and start again."""
        if number % 2:
            self.possible.append(self.said)
            self.journal._destroy()
            self.possible = [self.said]
        self.crash()
        self.start()

    # Helpers for the operations.

    def _append(self, command: bytes, term: int):
        entry = command, len(self.said.log) + 1, term
        self.journal.add(*entry)
        self.said = self.said._replace(log=(*self.said.log, entry))

    def _truncate(self, index: int):
        self.journal.deleteEntriesFrom(index - self.journal[0][1])
        self.said = self.said._replace(log=self.said.log[: index - 1])

    def _set_term(self, term: int, vote: str | None):
        self.journal.setCurrentTerm(term, vote)
        self.said = self.said._replace(term=term, vote=vote)

    def _sync(self):
        """Make all writes durable. They are acknowledged when this returns."""
        self.possible.append(self.said)
        self.journal.sync()
        self.possible = [self.said]
        assert self.journal.last_durable_index == len(self.said.log)

    def _write_later(self, write: Callable[[], bytes]) -> Future[bytes]:
        """Run the background thread's work between two operations."""
        future: Future[bytes] = Future()
        self._later.append(lambda: future.set_result(write()))
        return future

    def _run_later(self):
        while self._later:
            self._later.pop()()

    def _finish_snapshot(self):
        """Let the other thread finish, then compact as PySyncObj does."""
        self._run_later()
        state, index = self.store.checkSerializing()
        if state == SERIALIZER_STATE.SUCCESS:
            assert index is not None
            self.snapshot_index = max(self.snapshot_index, index + 1)
            position = index - self.journal[0][1]
            if position >= 0:  # Not if a snapshot was received meanwhile that goes further.
                self.journal.deleteEntriesTo(position)


def encode_state(log: Iterable[RaftEntry]) -> bytes:
    """Encode a state from which all of its entries can be recovered."""
    return json.dumps([(c.hex(), index, term) for c, index, term in log]).encode()


def decode_state(state: bytes) -> list[RaftEntry]:
    """The entries that made a state."""
    return [(bytes.fromhex(c), index, term) for c, index, term in json.loads(state)]
