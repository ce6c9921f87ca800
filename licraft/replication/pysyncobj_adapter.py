"""The adapter for PySyncObj 0.3.17's options, private names and callback objects.

licraft's workarounds for PySyncObj defects (the `*_guards` modules) override and read private names
of the library. The version is therefore pinned, every name is checked at startup, and
`tests/contract/` verifies the behavior that the workarounds rely on.
"""

import asyncio
import contextlib
import enum
from collections.abc import Callable, Iterator
from operator import attrgetter
from pathlib import Path

import pysyncobj.node
import pysyncobj.syncobj
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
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
from licraft.replication.replicated_objects import ReplicatedStateMachine as ReplicatedStateMachine

PINNED_VERSION = "0.3.17"
FOLLOWER = 0
CANDIDATE = 1
LEADER = 2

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


class Workaround(enum.StrEnum):
    """The workarounds for PySyncObj defects that a test can disable.

    Disabling one demonstrates the defect behind it. `docs/internals/engine.rst` describes the
    defects S1 to L11, and `membership_guards` the rules M1 and M2.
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


ALL_GUARDS = frozenset(Workaround)


class RaftNode(str, pysyncobj.node.Node):  # type: ignore[misc]  # PySyncObj has no types
    """A PySyncObj node that hashes and compares as a plain string, the server's name.

    PySyncObj's own Node class implements hashing and comparison in Python, which is too slow for
    the many lookups in every tick.
    """

    id = property(attrgetter("_id"))


class NullPoller(Poller):  # type: ignore[misc]  # PySyncObj has no types
    """A poller that does nothing, because the asyncio event loop handles all connections."""

    def poll(self, timeout: float) -> None:
        """Do nothing. PySyncObj calls this on every tick."""


class ProposalCallback:
    """PySyncObj's callback for one proposal. It resolves a future once and never raises.

    For background, see PySyncObj defect S10 in `docs/internals/engine.rst`.
    """

    __slots__ = ("future",)

    def __init__(self, future: asyncio.Future[object]) -> None:
        self.future = future

    def __call__(self, result: object, reason: int) -> None:
        if self.future.done():
            return
        if reason == FAIL_REASON.SUCCESS:
            self.future.set_result(result)
        else:
            self.future.set_exception(error_for_fail_reason(reason))


_NOT_EXECUTED = {
    FAIL_REASON.MISSING_LEADER: "there was no leader to append it",
    FAIL_REASON.NOT_LEADER: "the server that it was sent to was not the leader",
    FAIL_REASON.REQUEST_DENIED: "the leader refused it",
    FAIL_REASON.DISCARDED: "another entry was committed at its log index",
}


def error_for_fail_reason(reason: int) -> ProposalError:
    """Return the exception for a proposal that failed with a PySyncObj FAIL_REASON.

    The default is OutcomeUnknown, because after a failure such as LEADER_CHANGED the next leader
    may still commit the command. The reasons in `_NOT_EXECUTED` give NotExecuted: they mean that
    the command was never appended to the log, or that another entry was committed in its place. A
    full queue gives Overloaded.
    """
    if reason == FAIL_REASON.QUEUE_FULL:
        return Overloaded("not committed: the queue of the leader or of this server is full")
    explanation = _NOT_EXECUTED.get(reason)
    if explanation is not None:
        return NotExecuted(f"not committed: {explanation}; propose it again")
    return OutcomeUnknown(
        f"the leader changed before this server saw the outcome (reason {reason}); "
        "propose it again with the same serial"
    )


def is_finished_proposal(callback: object) -> bool:
    """Return whether `callback` belongs to a proposal whose future is already done."""
    return isinstance(callback, ProposalCallback) and callback.future.done()


def check_pysyncobj_version() -> None:
    """Raise InvariantBroken unless PySyncObj has the exact version that licraft supports."""
    if VERSION != PINNED_VERSION:
        raise InvariantBroken(
            f"PySyncObj {VERSION} is installed, and licraft is only safe on {PINNED_VERSION}: "
            f"pip install pysyncobj=={PINNED_VERSION}"
        )
    for name in METHODS:
        if not callable(getattr(SyncObj, name, None)):
            raise InvariantBroken(f"PySyncObj {VERSION} has no method {name}: reinstall it")


def check_syncobj_attributes(node: SyncObj) -> None:
    """Raise InvariantBroken if a SyncObj is missing a private attribute that licraft uses."""
    for name in ATTRIBUTES:
        try:
            attrgetter(name)(node)
        except AttributeError:
            raise InvariantBroken(
                f"PySyncObj {VERSION} has no attribute {name}: reinstall it"
            ) from None


def set_pysyncobj_clock(clock: Callable[[], float]) -> None:
    """Make PySyncObj use `clock`, which returns seconds, throughout the process.

    PySyncObj's own clock is CLOCK_MONOTONIC_RAW, which drifts from the event loop's clock. If it
    finds no C library, it falls back to the wall clock, which can jump.
    """
    pysyncobj.syncobj.monotonicTime = clock


@contextlib.contextmanager
def inject_journal(journal: Journal) -> Iterator[None]:
    """Make the SyncObj that is created in this context use `journal`.

    SyncObj has no parameter for its journal.
    """
    factory = pysyncobj.syncobj.createJournal
    pysyncobj.syncobj.createJournal = lambda path=None: journal
    try:
        yield
    finally:
        pysyncobj.syncobj.createJournal = factory


def build_syncobj_conf(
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
    """Build a SyncObjConf, setting every option explicitly.

    PySyncObj silently ignores misspelled options. Raise SettingsError for inconsistent values,
    which PySyncObj checks only with assertions.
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
        # Makes PySyncObj consult `MembershipGuards` before it appends a membership change.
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
