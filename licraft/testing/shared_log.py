"""A scripted replicated log shared by all servers of an in-process pool, with fault injection.

It stands in for a correct Raft engine: there is a single log of committed entries, and a leader
commits only with a quorum. The test controls everything else: which server leads, which servers can
reach each other, which are paused or crashed, how far each lags, and the outcome of each proposal.
"""

import asyncio
import enum
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from licraft.errors import NotExecuted, OutcomeUnknown, PeerUnreachable
from licraft.replication.engine import EngineStatus, StateMachine
from licraft.testing.stoppable_engine import StoppableEngine

_LEADER_TIMEOUT_S = 1.5
_ELECTION_DELAY_S = 0.6


class Answer(enum.Enum):
    """The kind of response that the proposer of a command receives."""

    RESULT = "its result, or OutcomeUnknown if that takes too long"
    UNKNOWN = "OutcomeUnknown"
    REFUSED = "NotExecuted"


@dataclass(frozen=True, slots=True)
class Fate:
    """The scripted outcome of a command that is proposed to the replicated log.

    It specifies when the command is committed, if ever, and which response the proposer receives.
    """

    commits_after_s: tuple[float, ...] = (0.0,)
    answer: Answer = Answer.RESULT

    def __post_init__(self) -> None:
        """Reject an impossible outcome: a command reported as NotExecuted is never committed."""
        if self.answer is Answer.REFUSED and self.commits_after_s:
            raise ValueError("a command that is refused is never committed")


COMMITTED = Fate()
DROPPED = Fate((), Answer.REFUSED)
LOST = Fate((), Answer.UNKNOWN)
UNHEARD = Fate((0.0,), Answer.UNKNOWN)


def late(after_s: float) -> Fate:
    """Return a scripted outcome (`Fate`) in which a proposed command is committed late.

    The commit happens after `after_s` seconds, and the response to the proposer is lost.
    """
    return Fate((after_s,), Answer.UNKNOWN)


def twice(after_s: float) -> Fate:
    """Return a scripted outcome (`Fate`) in which a proposed command is committed twice.

    The first commit is immediate, and the second follows after `after_s` seconds.
    """
    return Fate((0.0, after_s))


@dataclass(frozen=True, slots=True)
class _LeaderView:
    """The leader's name, its term, and the log index at which its leadership began."""

    leader: str | None
    term: int
    start: int


class SharedLog:
    """A test-controlled replicated log, with a leader and network links between servers."""

    def __init__(
        self,
        servers: Sequence[str],
        random_source: random.Random | None = None,
        latency_s: tuple[float, float] = (0.001, 0.01),
    ) -> None:
        """Create a log that has no leader and starts with a no-op entry, as a real log does."""
        self.servers = tuple(servers)
        self.random = random_source or random.Random(0)
        self.latency_s = latency_s
        self.engines: dict[str, ScriptedEngine] = {}
        # Tasks wait on crashed engines forever; asyncio warns if they are garbage-collected.
        self._crashed: list[ScriptedEngine] = []
        self.fate: Callable[[str, bytes], Fate] = lambda server, command: COMMITTED
        self.ask_lost: Callable[[str, str], bool] = lambda requester, asked: False
        self.on_applied: Callable[[str, int], None] = lambda server, index: None
        self.on_proposed: Callable[[str, bytes], None] = lambda server, command: None
        self.elections = True
        self._entries: list[bytes | None] = [None]
        self._base = 0
        self._snapshot = b""
        self._cut: set[frozenset[str]] = set()
        self._commits: dict[str, bool] = {}
        self._peers: dict[str, frozenset[str]] = {}
        self._unable_to_commit_since_s: float | None = None
        self.view = _LeaderView(None, 0, 0)

    @property
    def index(self) -> int:
        """The last committed log index."""
        return self._base + len(self._entries)

    @property
    def length(self) -> int:
        """The number of entries since the last compaction."""
        return len(self._entries)

    @property
    def leader(self) -> str | None:
        """The leader's name, or None if there is no leader."""
        return self.view.leader

    @property
    def base(self) -> tuple[int, bytes]:
        """The last compacted log index, and the snapshot of the state at that index."""
        return self._base, self._snapshot

    def bury(self, engine: ScriptedEngine) -> None:
        """Keep a reference to a crashed engine until the test run ends.

        Tasks that wait on the engine never finish, and asyncio would warn if they were garbage
        collected.
        """
        self._crashed.append(engine)

    def entry(self, index: int) -> bytes | None:
        """Return the command at a log index, or None for a new leader's no-op entry.

        The index must be after `base`, the last compacted index.
        """
        return self._entries[index - self._base - 1]

    def latency(self) -> float:
        """Return a random latency for one message, in seconds."""
        return self.random.uniform(*self.latency_s)

    def append(self, command: bytes | None) -> int:
        """Commit an entry and return its index. Every server that can reach the leader applies
        it.
        """
        self._entries.append(command)
        for engine in self.engines.values():
            engine.nudge()
        return self.index

    def compact(self) -> None:
        """Compact the log: replace the entries that any server has applied with a snapshot.

        Servers that lag behind then catch up from the snapshot.
        """
        foremost = max(self.engines.values(), key=lambda e: e.applied, default=None)
        if foremost is not None and foremost.applied > self._base:
            self._snapshot = foremost.machine.snapshot()
            del self._entries[: foremost.applied - self._base]
            self._base = foremost.applied

    def cut(self, a: str, b: str) -> None:
        """Cut the link between two servers."""
        self._cut.add(frozenset((a, b)))
        self.rewired()

    def isolate(self, *group: str) -> None:
        """Cut every link between the servers of `group` and the others."""
        for inside in group:
            for outside in self.servers:
                if outside not in group:
                    self.cut(inside, outside)

    def heal(self) -> None:
        """Restore all links that were cut."""
        self._cut.clear()
        self.rewired()
        for engine in self.engines.values():
            engine.nudge()

    def rewired(self) -> None:
        """Clear the caches of which servers are connected and which can commit.

        Call this after a link changes, or a server starts, stops, pauses or resumes.
        """
        self._commits.clear()
        self._peers.clear()

    def linked(self, a: str, b: str) -> bool:
        """Return whether both servers are running and can reach each other."""
        return (
            a in self.engines
            and b in self.engines
            and (a == b or not self._cut or frozenset((a, b)) not in self._cut)
        )

    def connected_peers(self, server: str) -> frozenset[str]:
        """Return the other servers that a server can reach."""
        peers = self._peers.get(server)
        if peers is None:
            others = (name for name in self.servers if name != server)
            peers = self._peers[server] = frozenset(n for n in others if self.linked(server, n))
        return peers

    def commits(self, leader: str | None) -> bool:
        """Return whether a server could commit as leader: it is running and can reach a quorum."""
        if leader is None or leader not in self.engines or self.engines[leader].paused:
            return False
        known = self._commits.get(leader)
        if known is None:
            votes = sum(self.linked(leader, n) and not self.engines[n].paused for n in self.engines)
            known = self._commits[leader] = 2 * votes > len(self.servers)
        return known

    def elect(self, leader: str) -> None:
        """Make a server the leader, in a new term."""
        if not self.commits(leader):
            raise NotExecuted(f"{leader} reaches no majority")
        self.view = _LeaderView(leader, self.view.term + 1, self.index + 1)
        self.append(None)

    def tend(self, now_s: float) -> None:
        """Elect a new leader if the current one has been unable to commit for too long.

        The limit is the log's election delay.
        """
        if self.commits(self.leader):
            self._unable_to_commit_since_s = None
        elif self._unable_to_commit_since_s is None:
            self._unable_to_commit_since_s = now_s
        elif self.elections and now_s - self._unable_to_commit_since_s >= _ELECTION_DELAY_S:
            able = [name for name in self.servers if self.commits(name)]
            if able:
                self._unable_to_commit_since_s = None
                self.elect(self.random.choice(able))


class ScriptedEngine(StoppableEngine):
    """An implementation of `Engine` for one server, backed by a `SharedLog` instead of Raft."""

    def __init__(self, log: SharedLog, server: str, machine: StateMachine) -> None:
        """Attach to the shared log, and restore the state machine from its snapshot, if any."""
        super().__init__()
        self.log = log
        self.server = server
        self.machine = machine
        self.applied = 0
        self.lag_s = 0.0
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, asyncio.Future[object]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._view = _LeaderView(None, 0, 0)
        self._seen_s = float("-inf")
        self._status: EngineStatus | None = None
        self._status_inputs: object = None
        if log.base[0]:
            self.applied, snapshot = log.base
            machine.restore(self.applied, snapshot)
        log.engines[server] = self
        log.rewired()
        self.nudge()

    # Engine

    async def propose(self, command: bytes, timeout_s: float) -> object:
        """Propose a command to the shared log, and return its result once it is applied."""
        with self._track_proposal(command):
            try:
                async with asyncio.timeout(timeout_s):
                    return await self._propose(command, timeout_s)
            except TimeoutError:
                await self._wait_until_running()
                raise OutcomeUnknown(f"not applied within {timeout_s:g} s") from None

    def status(self) -> EngineStatus:
        """Return the current status. An isolated server reports its last known leader for a
        while.
        """
        self.poll()
        view = self._view
        connected = self.log.connected_peers(self.server)
        commit_index = self.log.index if self._can_reach_leader() else self.applied
        # Servers read the status far more often than it changes.
        inputs = view, connected, commit_index, self.applied
        if self._status is None or inputs != self._status_inputs:
            self._status_inputs = inputs
            self._status = EngineStatus(
                server=self.server,
                leader=view.leader,
                term=view.term,
                commit_index=commit_index,
                applied_index=self.applied,
                leads=view.leader == self.server and self.applied >= view.start,
                connected=connected,
            )
        return self._status

    async def transfer(self, server: str) -> None:
        """Make `server` the leader. Raise NotExecuted if that is not possible."""
        if self.log.leader != self.server or not self.log.linked(self.server, server):
            raise NotExecuted(f"{self.server} cannot hand over to {server}")
        self.log.elect(server)

    def step_down(self, for_s: float) -> None:
        """Transfer leadership to another server that can reach a quorum, if there is one."""
        able = [name for name in self.log.servers if name != self.server and self.log.commits(name)]
        if able and self.log.leader == self.server:
            self.log.elect(able[0])

    async def close(self) -> None:
        """Shut down gracefully, failing pending proposals with OutcomeUnknown."""
        self._closed = True
        self._detach_from_log()
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(OutcomeUnknown("the engine was closed"))

    # Actions for tests.

    def crash(self) -> None:
        """Simulate a kill. Callers that are waiting on this engine block forever."""
        self._crashed = True
        self._detach_from_log()
        self.log.bury(self)

    def pause(self) -> None:
        """Pause the engine while time keeps passing, as SIGSTOP does."""
        self.paused = True
        self.log.rewired()
        self._awake.clear()

    def resume(self) -> None:
        """Resume the engine after `pause`."""
        self.paused = False
        self.log.rewired()
        self._awake.set()
        self.nudge()

    def poll(self) -> bool:
        """Refresh this server's view of the leader, and return whether the view has changed."""
        now = self._loop.time()
        view = self._view
        if self._can_reach_leader():
            self._seen_s = now
            view = self.log.view
        elif now - self._seen_s > _LEADER_TIMEOUT_S:
            view = _LeaderView(None, view.term, 0)
        changed = view is not self._view and view != self._view
        self._view = view
        return changed

    def nudge(self) -> None:
        """Schedule newly committed entries to be applied after the simulated latency."""
        if self._timer is None and not self._is_terminated:
            self._timer = self._loop.call_later(self.log.latency() + self.lag_s, self._catch_up)

    def _can_reach_leader(self) -> bool:
        """Return whether this server can reach a leader that has a quorum."""
        leader = self.log.view.leader
        return (
            leader is not None and self.log.linked(self.server, leader) and self.log.commits(leader)
        )

    def _detach_from_log(self) -> None:
        if self.log.engines.get(self.server) is self:
            del self.log.engines[self.server]
            self.log.rewired()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def _propose(self, command: bytes, timeout_s: float) -> object:
        await self._wait_until_running()
        self.log.on_proposed(self.server, command)
        fate = self.log.fate(self.server, command)
        if self._closed or fate.answer is Answer.REFUSED or self.status().leader is None:
            raise NotExecuted("not proposed: the engine is closed, refuses, or knows no leader")
        await asyncio.sleep(self.log.latency())
        heard: asyncio.Future[object] = self._loop.create_future()
        for after_s in fate.commits_after_s:
            if after_s:
                self._loop.call_later(after_s, self._commit_delayed_proposal, command)
            elif self._can_reach_leader():
                self._waiting[self.log.append(command)] = heard
        if fate.answer is Answer.UNKNOWN:
            await asyncio.sleep(self.log.random.uniform(0.0, timeout_s))
            await self._wait_until_running()
            raise OutcomeUnknown("the answer was lost")
        try:
            result = await heard
        finally:
            self._waiting = {i: f for i, f in self._waiting.items() if f is not heard}
        await self._wait_until_running()
        return result

    def _commit_delayed_proposal(self, command: bytes) -> None:
        """Commit a delayed proposal, provided that the current leader has a quorum."""
        if self.log.commits(self.log.leader):
            self.log.append(command)

    async def _send_rpc(self, server: str, body: bytes) -> bytes:
        peer = self.log.engines.get(server)
        if peer is None or peer.handler is None or not self.log.linked(self.server, server):
            raise PeerUnreachable(f"{server} is not connected")
        await asyncio.sleep(self.log.latency())
        await peer.awake()
        if self.log.engines.get(server) is not peer:
            raise PeerUnreachable(f"{server} has gone")
        lost = self.log.ask_lost(self.server, server)
        try:
            answer = await peer.handler(self.server, body)
        except Exception as error:  # As on a real network, any remote error looks like this one.
            raise PeerUnreachable(f"{server} could not answer: {error!r}") from error
        await asyncio.sleep(self.log.latency())
        if lost or not self.log.linked(self.server, server):
            raise PeerUnreachable(f"the answer of {server} was lost")
        return answer

    def _catch_up(self) -> None:
        """Apply the committed entries if this server can reach the leader."""
        self._timer = None
        if self._is_terminated or self.paused or not self._can_reach_leader():
            return
        self.apply_up_to(self.log.index)
        self.poll()

    def apply_up_to(self, index: int) -> None:
        """Apply committed entries up to `index`, first restoring the snapshot if necessary."""
        base, snapshot = self.log.base
        if self.applied < base:
            self.machine.restore(base, snapshot)
            self.applied = base
            self.log.on_applied(self.server, base)
        while self.applied < index:
            command = self.log.entry(self.applied + 1)
            result = None if command is None else self.machine.apply(self.applied + 1, command)
            self.applied += 1
            self.log.on_applied(self.server, self.applied)
            waiting = self._waiting.pop(self.applied, None)
            if waiting is not None and not waiting.done():
                waiting.set_result(result)
