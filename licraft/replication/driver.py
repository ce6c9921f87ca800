"""The Raft engine's main cycle: tick PySyncObj, sync the journal, then send messages.

This order keeps the log safe across a power failure: every change is synced before any message that
depends on it is sent. `PySyncObjEngine` runs iterations on the event loop, and the simulated engine
in `licraft.testing` runs the same code in virtual time.

For background, see PySyncObj defect S9 in `docs/internals/engine.rst`.
"""

from collections.abc import Callable

from licraft.replication.journal import DurableJournal
from licraft.replication.pysyncobj_guards import GuardedSyncObj
from licraft.replication.snapshot import SnapshotStore


class RaftDriver:
    """Runs one server's Raft cycle: tick PySyncObj, sync the journal, send messages.

    `syncing` is true while the journal is being synced to disk.
    """

    def __init__(
        self,
        node: GuardedSyncObj,
        journal: DurableJournal,
        snapshots: SnapshotStore,
        compaction_bytes: int,
        *,
        tick: Callable[[], None],
        start_sync: Callable[[Callable[[], None]], None],
        seal: Callable[[], None],
        release: Callable[[], None],
        wake: Callable[[], None],
    ) -> None:
        """Create a driver that compacts the log when its commands exceed `compaction_bytes`.

        `tick` runs one PySyncObj tick. `start_sync` starts a sync in the background, after which
        the caller must call `end_sync`. `seal` marks the Raft messages queued so far, `release`
        sends the marked messages, and `wake` schedules another iteration.
        """
        self.syncing = False
        self._node = node
        self._journal = journal
        self._snapshots = snapshots
        self._compaction_bytes = compaction_bytes
        self._tick = tick
        self._start_sync = start_sync
        self._seal = seal
        self._release = release
        self._wake = wake
        self._progress = (0, 0, 0)

    def has_work(self) -> bool:
        """Return whether the next Raft cycle has anything to do besides sending queued messages."""
        return self.syncing or self._journal.is_dirty or self._node.has_work()

    def run_iteration(self) -> bool:
        """Run one Raft cycle: tick PySyncObj, sync the journal to disk, and send messages.

        Return whether there was anything to do besides sending queued messages. The tick is
        postponed while a disk sync is in progress, but a leader that has lost its quorum still
        steps down.
        """
        node = self._node
        journal = self._journal
        if self.syncing:
            node.step_down_if_quorum_lost()
            return False
        ticks = node.has_work()
        if ticks:
            self._tick()
        work = journal.begin_sync()
        self._seal()
        if work is not None:
            self.syncing = True
            self._start_sync(work)
        else:
            self._release()
            if not ticks:
                return False
        if journal.log_bytes > self._compaction_bytes and not self._snapshots.is_writing:
            node.forceLogCompaction()
        progress = (node.last_log_index, node.raftCommitIndex, node.raftLastApplied)
        if progress != self._progress:
            self._progress = progress
            if node.has_work():
                self._wake()
        return True

    def end_sync(self, error: OSError | None) -> None:
        """Send the Raft messages that were waiting for the journal to be synced to disk.

        Raise DataError if the sync failed.
        """
        self.syncing = False
        self._journal.end_sync(error)
        self._release()
