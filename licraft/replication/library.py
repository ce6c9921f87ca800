"""The interface to PySyncObj 0.3.17: its options, private names, and the objects that it calls.

The guards override and read private names of the library. So the version is pinned, each name is
checked when a server starts, and `tests/contract/` holds the behavior that they rely on.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
from collections.abc import Callable, Iterator
from operator import attrgetter
from pathlib import Path

import pysyncobj.node
import pysyncobj.syncobj
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, SyncObjConsumer, replicated
from pysyncobj.journal import Journal
from pysyncobj.poller import Poller
from pysyncobj.transport import Transport as Transport
from pysyncobj.version import VERSION

from licraft.errors import (
    InvariantBroken,
    NotExecuted,
    OutcomeUnknown,
    Overloaded,
    ProposalError,
    SettingsError,
)
from licraft.replication.engine import StateMachine

PINNED_VERSION = "0.3.17"
FOLLOWER, CANDIDATE, LEADER = 0, 1, 2

METHODS = (
    "_onTick",
    "_applyCommand",
    "_checkCommandsToApply",
    "_doDestroy",
    "_getLeader",
    "_isLeader",
    "_SyncObj__applyLogEntries",
    "_SyncObj__callErrCallback",
    "_SyncObj__changeCluster",
    "_SyncObj__connectedToAnyone",
    "_SyncObj__deleteEntriesFrom",
    "_SyncObj__doApplyCommand",
    "_SyncObj__doChangeCluster",
    "_SyncObj__generateRaftTimeout",
    "_SyncObj__loadDumpFile",
    "_SyncObj__onMessageReceived",
    "_SyncObj__onNodeConnected",
    "_SyncObj__onNodeDisconnected",
    "_SyncObj__parseChangeClusterRequest",
    "_SyncObj__sendAppendEntries",
    "_SyncObj__sendNextNodeIdx",
    "_SyncObj__setCurrentTerm",
    "_SyncObj__setState",
    "_SyncObj__tryLogCompaction",
    "_SyncObj__updateClusterConfiguration",
    "transferLeadership",
)
"""The methods of SyncObj that this package calls or overrides."""

ATTRIBUTES = (
    "_idToMethod",
    "_poller",
    "_SyncObj__commandsLocalCounter",
    "_SyncObj__commandsQueue",
    "_SyncObj__commandsQueue._FastQueue__queue",
    "_SyncObj__commandsWaitingCommit",
    "_SyncObj__commandsWaitingReply",
    "_SyncObj__connectedNodes",
    "_SyncObj__lastResponseTime",
    "_SyncObj__lastSerializedEntry",
    "_SyncObj__newAppendEntriesTime",
    "_SyncObj__noopIDx",
    "_SyncObj__otherNodes",
    "_SyncObj__raftCommitIndex",
    "_SyncObj__raftElectionDeadline",
    "_SyncObj__raftLastApplied",
    "_SyncObj__raftLeader",
    "_SyncObj__raftLog",
    "_SyncObj__raftMatchIndex",
    "_SyncObj__raftNextIndex",
    "_SyncObj__raftState",
    "_SyncObj__readonlyNodes",
    "_SyncObj__serializer",
    "_SyncObj__transferInProgress",
    "_SyncObj__transport",
)
"""The attributes of a SyncObj that this package reads or sets."""


class Guard(enum.StrEnum):
    """The guards that a test can leave out, to show the fault that each one prevents.

    `docs/engine.rst` has the faults S1 to L11, `membership` the rules M1 and M2.
    """

    COMMIT_INDEX = "S1"
    CONFLICT_ONLY = "S4"
    FRESH_RESET = "S5"
    TERM_OF_ACKNOWLEDGEMENT = "S6"
    SYNC_BEFORE_APPLY = "S9"
    RESET_TO_COMMIT = "L2"
    PRE_VOTE = "L4"
    ONE_CHANGE = "M1"
    APPLIED_BEFORE_STANDING = "M2"


ALL_GUARDS = frozenset(Guard)


class Node(str, pysyncobj.node.Node):  # type: ignore[misc]  # PySyncObj has no types
    """A server as PySyncObj knows it, hashed and compared as the string that its name is.

    PySyncObj's own Node hashes and compares in Python, and every tick looks servers up many times.
    """

    id = property(attrgetter("_id"))


class NoPoller(Poller):  # type: ignore[misc]  # PySyncObj has no types
    """Polls nothing: the event loop has the connections."""

    def poll(self, timeout: float) -> None:
        """Do nothing: PySyncObj polls in every tick."""


class ReplicatedMachine(SyncObjConsumer):  # type: ignore[misc]  # PySyncObj has no types
    """The state machine as PySyncObj calls it, by exactly one replicated method (S12).

    PySyncObj numbers replicated methods by their rank in a sorted list: a second one could change
    the meaning of the logs that exist. The command's own bytes name its kind.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        super().__init__()

    @replicated  # type: ignore[untyped-decorator]  # PySyncObj has no types
    def execute(self, command: bytes) -> object:
        """Apply a committed command at the next log index; returns the machine's result."""
        index: int = self._syncObj.raftLastApplied + 1
        return self._machine.apply(index, command)

    def _serialize(self) -> bytes:
        """Return the state after the last applied index, for a snapshot."""
        return self._machine.snapshot()

    def _deserialize(self, data: tuple[int, bytes]) -> None:
        """Replace the state by a snapshot's: `data` is its last index and its state."""
        index, state = data
        if not isinstance(state, bytes):
            raise InvariantBroken(f"snapshot at index {index} holds no bytes")
        self._machine.restore(index, state)


class Proposal:
    """The callback of one proposal: resolves a future, once, and never raises (S10)."""

    __slots__ = ("future",)

    def __init__(self, future: asyncio.Future[object]) -> None:
        self.future = future

    def __call__(self, result: object, reason: int) -> None:
        if self.future.done():
            return
        if reason == FAIL_REASON.SUCCESS:
            self.future.set_result(result)
        else:
            self.future.set_exception(error_of(reason))


_NOT_EXECUTED = {
    FAIL_REASON.MISSING_LEADER: "there was no leader to append it",
    FAIL_REASON.NOT_LEADER: "the server that it was sent to was not the leader",
    FAIL_REASON.REQUEST_DENIED: "the leader refused it",
    FAIL_REASON.DISCARDED: "another entry was committed at its log index",
}


def error_of(reason: int) -> ProposalError:
    """Return the error that a FAIL_REASON stands for; OutcomeUnknown unless it proves more.

    PySyncObj gives the reasons of `_NOT_EXECUTED` before it appends a command, or when another
    entry was committed in its place. After any other one, such as LEADER_CHANGED, the next leader
    may have the command in its log.
    """
    if reason == FAIL_REASON.QUEUE_FULL:
        return Overloaded("not committed: the queue of the leader or of this server is full")
    why = _NOT_EXECUTED.get(reason)
    if why is not None:
        return NotExecuted(f"not committed: {why}; propose it again")
    return OutcomeUnknown(
        f"the leader changed before this server saw the outcome (reason {reason}); "
        "propose it again with the same serial"
    )


def is_finished(callback: object) -> bool:
    """Return whether a callback is that of a proposal whose proposer has its answer."""
    return isinstance(callback, Proposal) and callback.future.done()


def check_library() -> None:
    """Raise InvariantBroken unless PySyncObj is the version that the guards were made for."""
    if VERSION != PINNED_VERSION:
        raise InvariantBroken(
            f"PySyncObj {VERSION} is installed, and licraft is only safe on {PINNED_VERSION}: "
            f"pip install pysyncobj=={PINNED_VERSION}"
        )
    for name in METHODS:
        if not callable(getattr(SyncObj, name, None)):
            raise InvariantBroken(f"PySyncObj {VERSION} has no method {name}: reinstall it")


def check_syncobj(node: SyncObj) -> None:
    """Raise InvariantBroken unless a built SyncObj has every attribute that is used."""
    for name in ATTRIBUTES:
        try:
            attrgetter(name)(node)
        except AttributeError:
            raise InvariantBroken(
                f"PySyncObj {VERSION} has no attribute {name}: reinstall it"
            ) from None


def use_clock(clock: Callable[[], float]) -> None:
    """Have PySyncObj read `clock` (seconds), in the whole process.

    Its own clock is CLOCK_MONOTONIC_RAW, which drifts from that of the event loop, or, where it
    finds no C library, the wall clock, which can jump.
    """
    pysyncobj.syncobj.monotonicTime = clock


@contextlib.contextmanager
def using_journal(journal: Journal) -> Iterator[None]:
    """Give `journal` to the SyncObj that is built inside: it takes none as an argument."""
    factory = pysyncobj.syncobj.createJournal
    pysyncobj.syncobj.createJournal = lambda path=None: journal
    try:
        yield
    finally:
        pysyncobj.syncobj.createJournal = factory


def configuration(
    snapshot_path: Path,
    *,
    append_entries_period_s: float,
    election_timeout_s: tuple[float, float],
    leader_fallback_s: float,
    queue_size: int,
    batch_bytes: int,
    compaction_entries: int,
    compaction_period_s: float,
) -> SyncObjConf:
    """Return PySyncObj's options, each of them set: it ignores misspelt ones.

    Raises SettingsError if they contradict each other, which PySyncObj checks by assertions.
    """
    shortest_s, longest_s = election_timeout_s
    faults = [
        fault
        for holds, fault in (
            (append_entries_period_s > 0, "append_entries_period_s has to be positive"),
            (
                3 * append_entries_period_s < shortest_s < longest_s,
                "election_timeout_s has to be a range above three append_entries_period_s",
            ),
            (
                leader_fallback_s > append_entries_period_s,
                "leader_fallback_s has to be above append_entries_period_s",
            ),
            (min(queue_size, batch_bytes, compaction_period_s) > 0, "sizes have to be positive"),
            (compaction_entries >= 2, "compaction_entries has to be 2 or more"),
        )
        if not holds
    ]
    if faults:
        raise SettingsError("engine", faults)
    return SyncObjConf(
        appendEntriesBatchSizeBytes=batch_bytes,
        appendEntriesPeriod=append_entries_period_s,
        appendEntriesUseBatch=True,
        autoTick=False,
        autoTickPeriod=0.05,
        bindAddress=None,
        bindRetryTime=1.0,
        commandsQueueSize=queue_size,
        commandsWaitLeader=False,
        connectionRetryTime=1.0,
        connectionTimeout=max(3.5, election_timeout_s[1]),
        deserializer=None,
        dnsCacheTime=0.0,
        dnsFailCacheTime=0.0,
        # So that it asks `MembershipGuards` before it appends a change of members.
        dynamicMembershipChange=True,
        fullDumpFile=str(snapshot_path),
        journalFile=None,
        leaderFallbackTimeout=leader_fallback_s,
        logCompactionBatchSize=2**16,
        logCompactionMinEntries=compaction_entries,
        logCompactionMinTime=compaction_period_s,
        logCompactionSplit=False,
        maxBindRetries=0,
        onCodeVersionChanged=None,
        onReady=None,
        onStateChanged=None,
        password=None,
        pollerType="auto",
        preferredAddrType=None,
        raftMaxTimeout=election_timeout_s[1],
        raftMinTimeout=election_timeout_s[0],
        recvBufferSize=2**16,
        sendBufferSize=2**16,
        serializeChecker=None,
        serializer=None,
        tcp_keepalive=None,
        useFork=False,
    )
