"""A replacement for `SharedLog` that runs real Raft in virtual time.

Simulated engines commit the entries, using connections and disks that can fail.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from licraft.errors import DataError, NotExecuted, OutcomeUnknown, PeerUnreachable
from licraft.replication.engine import (
    EngineStatus,
    MemberList,
)
from licraft.replication.member_id import MemberId
from licraft.replication.peer_messages import MEMBERSHIP_CHANGE, REGULAR
from licraft.replication.pysyncobj_adapter import ProposalCallback
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.testing.loop import VirtualLoop
from licraft.testing.memory_disk import MemoryDisk
from licraft.testing.raft.engine_process import EngineProcess
from licraft.testing.raft.environment import (
    DISK_S,
    EngineClock,
    SimulatedHost,
    SimulationContext,
    SimulationSettings,
)
from licraft.testing.raft.network import SimulatedNetwork, SimulatedProcess
from licraft.testing.raft.safety_checker import (
    NO_COMMAND,
    LeadershipClaim,
    RaftSafetyChecker,
    extend_history_digest,
)
from licraft.testing.raft.virtual_scheduler import VirtualScheduler
from licraft.testing.stoppable_engine import StoppableEngine

LATENCY_S = 0.0005


class RetryTolerantChecker(RaftSafetyChecker):
    """A safety checker that allows a command to be proposed more than once.

    This is safe because the pool deduplicates commands.
    """

    def _check_committed_once(self, server: str, command: bytes, index: int) -> None:
        """Skip the check that a command is committed only once.

        A retried command has the same serial number, so the pool applies it only once anyway.
        """
        self.index_of[command] = index
        self.never_executed.discard(command)

    def check_proposal_failure(self, server: str, command: bytes, error: BaseException) -> None:
        """Count a failed proposal if its outcome is unknown, but check nothing.

        The base class checks that a command reported as not executed is never committed. That check
        does not apply here, because the command may be retried and then succeed.
        """
        self.unknown += not isinstance(error, NotExecuted)


class CheckedStateMachine:
    """A server's replicated state, with a digest of all applied commands for the safety checker."""

    def __init__(
        self,
        server: str,
        checker: RaftSafetyChecker,
        before: Callable[[int], None],
        replicated: ReplicatedState,
        after: Callable[[int], None],
    ) -> None:
        """`before` and `after` are called with each log index as it is applied."""
        self.index = 1
        self.digest = b""
        self.members_index = 0
        self.on_restored: Callable[[], None] = lambda: None
        self._server = server
        self._checker = checker
        self._before = before
        self._replicated = replicated
        self._after = after

    def apply(self, index: int, command: bytes) -> object:
        """Apply a Raft log command, and have the safety checker verify the command history.

        Log indexes that were skipped since the previous command are treated as no-op entries.
        """
        self.catch_up(index - 1)
        self.index = index
        self._before(index)
        self.digest = extend_history_digest(self.digest, index, command)
        if self.digest != self._checker.history[index].digest:
            raise self._checker.record_violation(f"{self._server} has another state at {index}")
        result = self._replicated.apply(index, command)
        self._report_members()
        self._after(index)
        return result

    def _report_members(self) -> None:
        """Report the member list to the safety checker if it has changed."""
        if self._replicated.members_index != self.members_index:
            members = self._replicated.members()
            if members is not None:
                self.members_index = members.index
                self._checker.check_member_list(self._server, members)

    def members(self) -> MemberList | None:
        """Return the members, or None before the pool is formed."""
        return self._replicated.members()

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        """Return the voters after applying `command`, or None if it is not a membership change."""
        return self._replicated.voters_after(command)

    def catch_up(self, index: int) -> None:
        """Tell the safety checker that the no-op log entries up to `index` were applied."""
        while self.index < index:
            self.index += 1
            self._before(self.index)
            self._after(self.index)

    def snapshot(self) -> bytes:
        """Serialize the digest and the replicated state."""
        return bytes([len(self.digest)]) + self.digest + self._replicated.snapshot()

    def restore(self, index: int, snapshot: bytes) -> None:
        """Restore a snapshot, which must not be older than the current state."""
        if index < self.index:
            raise self._checker.record_violation(
                f"{self._server} goes back from {self.index} to {index}"
            )
        end = 1 + snapshot[0]
        self.index = index
        self.digest = snapshot[1:end]
        self._checker.check_snapshot_restore(self._server, index, self.digest)
        self._replicated.restore(index, snapshot[end:])
        self._report_members()
        self._after(index)
        self.on_restored()


class SimulatedRaftLog:
    """A simulated Raft cluster: a pool's engines, their hosts and the network between them."""

    def __init__(
        self,
        servers: Sequence[str],
        random_source: random.Random,
        rates: Mapping[str, float],
    ) -> None:
        """Create a host for each server. `rates` gives the clock rates, where 1.0 is true time."""
        self.servers = tuple(servers)
        self.random = random_source
        self.engines: dict[str, SimulatedRaftEngine] = {}
        self.on_applied: Callable[[str, int], None] = lambda server, index: None
        self.on_proposed: Callable[[str, bytes], None] = lambda server, command: None
        self.ask_lost: Callable[[str, str], bool] = lambda requester, asked: False
        self.fate: Callable[[str, bytes], object] = lambda server, command: None
        # Called with the server's name and the error when a disk failure stops a server.
        self.on_ended: Callable[[str, str], None] | None = None
        self.checker = RetryTolerantChecker()
        self.tally: Counter[str] = Counter()
        self._crashed_engines: list[SimulatedRaftEngine] = []
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop), "engines are simulated in virtual time"
        scheduler = VirtualScheduler(loop)
        self.world = SimulationContext(
            conditions=SimulationSettings(),
            schedule=scheduler,
            clock=EngineClock(loop),
            network=SimulatedNetwork(scheduler, random_source, LATENCY_S),
            checker=self.checker,
            rng=random_source,
            ended=self._on_process_exit,
            tally=self.tally,
        )
        self.hosts = {
            name: SimulatedHost(
                name,
                MemoryDisk(random.Random(random_source.getrandbits(64))),
                rates.get(name, 1.0),
                file=self.servers,
            )
            for name in self.servers
        }

    def join(self, server: str, generation: int = 1) -> None:
        """Add a host with an empty disk for a server that is joining the pool."""
        self.servers = (*self.servers, server)
        disk = MemoryDisk(random.Random(self.random.getrandbits(64)))
        host = self.hosts[server] = SimulatedHost(server, disk, 1.0, file=self.servers, joins=True)
        if generation > 1:
            host.member = MemberId(server, generation, f"{self.random.getrandbits(64):x}")

    def forget(self, server: str) -> None:
        """Remove a server from the list of servers. It will not be started again."""
        self.servers = tuple(other for other in self.servers if other != server)

    # Queries for tests.

    @property
    def index(self) -> int:
        """The last log index that any server has applied."""
        return len(self.checker.history) - 1

    @property
    def leader(self) -> str | None:
        """The leader's name. If several servers claim to lead, the one with the highest term."""
        leading = [
            (found.term, name)
            for name, engine in self.engines.items()
            if (found := engine.process.leadership) is not None
        ]
        return max(leading)[1] if leading else None

    @property
    def view(self) -> LeadershipClaim:
        """The current leader, and the highest term in which a leader was elected."""
        return LeadershipClaim(self.leader or "", max(self.checker.leaders, default=0), frozenset())

    @property
    def base(self) -> tuple[int, bytes]:
        """Always index 0 and an empty snapshot, because the simulation keeps the whole log.

        In `SharedLog`, which this class replaces, `base` is the last compacted index and its
        snapshot.
        """
        return 0, b""

    @property
    def length(self) -> int:
        """Always 0, because the simulated servers compact their own logs.

        In `SharedLog`, which this class replaces, `length` counts the entries that a test may
        compact.
        """
        return 0

    def entry(self, index: int) -> bytes | None:
        """Return the command at a log index, or None for a new leader's no-op entry."""
        content = self.checker.history[index].content
        return None if content == NO_COMMAND or not content else content[1:]

    def linked(self, a: str, b: str) -> bool:
        """Return whether both servers are running and can reach each other."""
        blocked = self.world.network.blocked
        there = a in self.engines and b in self.engines
        return there and (a == b or ((a, b) not in blocked and (b, a) not in blocked))

    def commits(self, leader: str | None) -> bool:
        """Return whether a server could commit as leader: it is running and can reach a quorum."""
        if leader is None or leader not in self.engines or self.engines[leader].paused:
            return False
        votes = sum(self.linked(leader, n) and not self.engines[n].paused for n in self.engines)
        return 2 * votes > len(self.servers)

    # Actions for tests.

    def isolate(self, *group: str) -> None:
        """Partition the network between the servers in `group` and all other servers."""
        for inside in group:
            for outside in self.servers:
                if outside not in group:
                    self.world.network.block((inside, outside))
                    self.world.network.block((outside, inside))

    def heal(self) -> None:
        """Remove all network partitions and delays."""
        self.world.network.heal()

    def elect(self, server: str) -> None:
        """Ask the leader to transfer leadership to `server`, if possible."""
        leader = self.leader
        if leader is not None and leader != server:
            engine = self.engines[leader]
            engine.process.run_action(partial(engine.process.transfer, server))

    def compact(self) -> None:
        """Make every server take a snapshot."""
        for engine in self.engines.values():
            engine.process.run_action(engine.process.compact)

    def bury(self, engine: SimulatedRaftEngine) -> None:
        """Keep a reference to a crashed engine, so that asyncio does not warn about its tasks."""
        self._crashed_engines.append(engine)

    def _on_process_exit(self, process: SimulatedProcess, reason: str) -> None:
        if self.on_ended is None:
            raise self.checker.record_violation(f"{process.name} stopped: {reason}")
        process.end(power=False)
        self.on_ended(process.name, reason)


class CheckedProposal(ProposalCallback):
    """A proposal that reports its outcome to the safety checker."""

    __slots__ = ("_checker", "_command", "_server")

    def __init__(
        self,
        server: str,
        checker: RaftSafetyChecker,
        command: bytes,
        future: asyncio.Future[object],
    ) -> None:
        super().__init__(future)
        self._server = server
        self._checker = checker
        self._command = command

    def __call__(self, result: object, reason: int) -> None:
        """Receive the proposal's outcome from PySyncObj and check it."""
        if self.future.done():
            return
        super().__call__(result, reason)
        fault = self.future.exception()
        if fault is not None:
            self._checker.check_proposal_failure(self._server, self._command, fault)
        elif self._command not in self._checker.index_of:
            raise self._checker.record_violation(f"{self._server} reports done what is nowhere")


class SimulatedRaftEngine(StoppableEngine):
    """An implementation of `Engine` for one server, backed by a simulated Raft process."""

    def __init__(self, log: SimulatedRaftLog, server: str, machine: ReplicatedState) -> None:
        """Start a process on the server's host. Raise DataError if its disk is unreadable."""
        super().__init__()
        self.log = log
        self.server = server
        self.machine = machine
        self.on_change: Callable[[], None] = lambda: None
        self._asleep_at: float | None = None
        self._loop = asyncio.get_running_loop()
        self._seen: tuple[object, ...] = ()
        self.host = log.hosts[server]
        self.process = EngineProcess(
            log.world, self.host, self._create_state_machine, self._schedule_on_change
        )
        log.engines[server] = self
        self.process.run_action(self.process.start)
        if not self.process.alive:
            self._detach_from_cluster()
            raise DataError(f"{server} cannot read its data directory")

    def _create_state_machine(self, applied: Callable[[int], None]) -> CheckedStateMachine:
        return CheckedStateMachine(
            self.server,
            self.log.checker,
            applied,
            self.machine,
            lambda index: self.log.on_applied(self.server, index),
        )

    @property
    def lag_s(self) -> float:
        """The approximate extra delay, in seconds, with which this server applies entries."""
        return self.host.disk_s - DISK_S

    @lag_s.setter
    def lag_s(self, seconds: float) -> None:
        self.host.disk_s = DISK_S + seconds / 4

    @property
    def applied(self) -> int:
        """The last log index that this engine has applied."""
        index: int = self.process.node.raftLastApplied
        return index

    # Engine

    async def propose(self, command: bytes, timeout_s: float) -> object:
        """Propose a command to the Raft log, and return its result once it is applied."""
        with self._track_proposal(command):
            return await self._propose_and_wait(command, timeout_s, REGULAR)

    async def change_members(self, command: bytes, timeout_s: float) -> object:
        """Propose a change of the pool's members to the Raft log, and wait until it is applied."""
        with self._track_proposal(command):
            return await self._propose_and_wait(command, timeout_s, MEMBERSHIP_CHANGE)

    async def _propose_and_wait(self, command: bytes, timeout_s: float, kind: int) -> object:
        await self._wait_until_running()
        self.log.on_proposed(self.server, command)
        process = self.process
        leader = process.node.leader_name
        if self._closed or leader is None:
            raise NotExecuted("not proposed: the engine is closed, or knows no leader")
        if leader != self.server and leader not in process.links:
            raise NotExecuted(f"not proposed: the leader {leader} is not connected")
        future: asyncio.Future[object] = self._loop.create_future()
        proposal = CheckedProposal(self.server, self.log.checker, command, future)
        process.run_action(lambda: process.node.submit(command, proposal, kind))
        process.wake()
        try:
            async with asyncio.timeout(timeout_s):
                result = await future
        except TimeoutError:
            await self._wait_until_running()
            raise OutcomeUnknown(f"not applied within {timeout_s:g} s") from None
        await self._wait_until_running()
        return result

    async def _send_rpc(self, server: str, body: bytes) -> bytes:
        log = self.log
        peer = log.engines.get(server)
        if peer is None or peer.handler is None or server not in self.process.links:
            raise PeerUnreachable(f"{server} is not connected")
        await asyncio.sleep(log.world.network.latency_s((self.server, server)))
        if not log.linked(self.server, server) or log.ask_lost(self.server, server):
            await asyncio.get_running_loop().create_future()
        await peer.awake()
        if log.engines.get(server) is not peer:
            raise PeerUnreachable(f"{server} has gone")
        try:
            answer = await peer.handler(self.server, body)
        except Exception as error:  # As on a real network, any remote error looks like this one.
            raise PeerUnreachable(f"{server} could not answer: {error!r}") from error
        await asyncio.sleep(log.world.network.latency_s((server, self.server)))
        if not log.linked(self.server, server):
            await asyncio.get_running_loop().create_future()
        return answer

    def status(self) -> EngineStatus:
        """Return the engine's current status."""
        node = self.process.node
        return EngineStatus(
            server=self.server,
            leader=node.leader_name,
            term=node.raftCurrentTerm,
            commit_index=node.raftCommitIndex,
            applied_index=node.raftLastApplied,
            leads=node.is_established_leader and not self._is_terminated,
            connected=frozenset(self.process.links),
            caught_up=node.caught_up_learners,
            syncs=self.process.fsync_latency,
            member_ids={name: link.peer_node.id for name, link in self.process.links.items()},
        )

    async def transfer(self, server: str) -> None:
        """Start a leadership transfer to `server`. Raise NotExecuted if it cannot be attempted."""
        await self._wait_until_running()
        process = self.process
        if process.leadership is None or server not in process.links:
            raise NotExecuted(f"{self.server} cannot hand over to {server}")
        process.run_action(partial(process.transfer, server))

    def step_down(self, for_s: float) -> None:
        """Give up Raft leadership, so that another server can become the leader."""
        self.process.run_action(partial(self.process.node.step_down, for_s))
        self._schedule_on_change()

    async def close(self) -> None:
        """Shut down gracefully, completing any pending disk writes."""
        self._closed = True
        if self.process.alive:
            self.process.finish_disk_work()
        self._detach_from_cluster()

    # Actions for tests.

    def crash(self) -> None:
        """Simulate a kill. Callers that are waiting on this engine block forever."""
        self._crashed = True
        if self.process.alive:
            self.process.end(power=False)
            self.process.interrupt_disk_work()
        self._detach_from_cluster()
        self.log.bury(self)

    def pause(self) -> None:
        """Pause the engine while time keeps passing, as SIGSTOP does."""
        self.paused = self.process.paused = True
        self._awake.clear()

    def suspend(self) -> None:
        """Simulate a machine suspend: pause the engine and stop the clock that PySyncObj reads."""
        self.pause()
        if self._asleep_at is None:
            self._asleep_at = self._loop.time()

    def resume(self) -> None:
        """Resume the engine after `pause` or `suspend`."""
        if self.paused:
            self.paused = False
            self._awake.set()
            if self._asleep_at is not None and not self._is_terminated:
                host = self.process.host
                host.slept_s += (self._loop.time() - self._asleep_at) * host.clock_rate
            self._asleep_at = None
            self.process.resume()

    def poll(self) -> bool:
        """Return whether the leader, term or connections have changed since the last call."""
        node = self.process.node
        seen = (
            node._getLeader(),
            node.raftCurrentTerm,
            node.is_established_leader,
            tuple(self.process.links),
        )
        changed = seen != self._seen
        self._seen = seen
        return changed

    def apply_up_to(self, index: int) -> None:
        """Do nothing, because this engine replays the log from its disk when it starts."""

    def _schedule_on_change(self) -> None:
        """Schedule `on_change` if the leader, term or connections have changed."""
        if self.poll():
            self._loop.call_soon(self._invoke_on_change)

    def _invoke_on_change(self) -> None:
        if not self._is_terminated and not self.paused:
            self.on_change()

    def _detach_from_cluster(self) -> None:
        """End the process and remove this engine from the cluster. The disk's contents are kept."""
        if self.process.alive:
            self.process.end(power=False)
        self.host.disk.on_step = None
        self.host.disk.crash()
        self.host.process = None
        if self.log.engines.get(self.server) is self:
            del self.log.engines[self.server]
