"""The engine of a real pool: guarded PySyncObj, its files and its connections, on the event loop.

Everything happens in turns. The messages and proposals that arrive in one iteration of the event
loop are followed by one turn (`turns.Turns.take`): PySyncObj ticks, the journal is
synced, and then this turn's messages leave. The disk works in a thread of its own, so that a slow
one delays the log and not the server.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from licraft.errors import NotExecuted, OutcomeUnknown, Overloaded
from licraft.machine.waiting import when_there
from licraft.replication.engine import (
    MAX_COMMAND_BYTES,
    MAX_PROPOSALS,
    MAX_PROPOSED_BYTES,
    AskHandler,
    Engine,
    EngineStatus,
    MemberList,
    PoolData,
    StateMachine,
)
from licraft.replication.files import DirectoryLock
from licraft.replication.guards import GuardedSyncObj
from licraft.replication.journal import DurableJournal
from licraft.replication.library import (
    ALL_GUARDS,
    Guard,
    Proposal,
    ReplicatedMachine,
    check_library,
    configuration,
)
from licraft.replication.messages import BATCH_BYTES, CHANGE, REGULAR
from licraft.replication.peer_transport import PeerCredentials, PeerTransport
from licraft.replication.snapshot import SnapshotStore, reconcile
from licraft.replication.sync_times import SyncTimes
from licraft.replication.turns import Turns

__all__ = ["EngineConfig", "FatalHandler", "PeerCredentials", "PySyncObjEngine", "start_engine"]

log = logging.getLogger(__name__)

FatalHandler = Callable[[BaseException], None]
TICK_S = 0.02
REST_S = 1.0
"""The longest time between two checks for due work; new work wakes a server earlier."""
LEAST_S = 0.001
"""Timers are that coarse, and nothing is due before its time."""
TRANSFER_S = 1.0
CHECK_S = 0.3
EXIT_STATUS = 70


@dataclass(frozen=True, slots=True)
class EngineConfig:
    """The configuration of one server's engine; times in seconds, sizes in bytes.

    `members` maps every server's name, this one's too, to its peer address `host:port`, in order
    of leader priority. It counts until the log names the members. A server that is `joining` forms
    no pool, and is no voter before the log says so. `listen` defaults to this server's own peer
    address.
    """

    pool: str
    server: str
    members: Mapping[str, str]
    data_dir: Path
    tls: PeerCredentials | None = None
    listen: str | None = None
    joining: bool = False
    append_entries_period_s: float = 0.1
    election_timeout_s: tuple[float, float] = (0.5, 1.0)
    leader_fallback_s: float = 0.9
    max_proposals: int = MAX_PROPOSALS
    compaction_entries: int = 5000
    compaction_bytes: int = 32 * 1024 * 1024
    compaction_period_s: float = 300.0
    guards: frozenset[Guard] = field(default=ALL_GUARDS, repr=False)


def stop_process(fault: BaseException) -> None:
    """End the process at once: its state may be wrong, and so would be its answers (S11)."""
    log.critical("the server stops: %s", fault, exc_info=fault)
    logging.shutdown()
    os._exit(EXIT_STATUS)


async def start_engine(
    config: EngineConfig,
    machine: StateMachine,
    on_ask: AskHandler,
    on_change: Callable[[], None],
    *,
    on_fatal: FatalHandler = stop_process,
    membership: PoolData | None = None,
) -> PySyncObjEngine:
    """Restore the newest snapshot into `machine`, and take part in the pool.

    The log after the snapshot is applied as soon as it is known to be committed. `membership`
    reads the members, and whose data may take part, from the state of `machine`; without it the
    members are those of `config` for ever.

    `on_change` is called when leader, term or connections may have changed, never within a call
    of the engine. `on_fatal` is called once if the engine cannot go on, and has stopped.

    Raises DataError, SettingsError or InvariantBroken if the engine cannot start.
    """
    check_library()
    engine = PySyncObjEngine(config, machine, on_ask, on_change, on_fatal, membership)
    await engine.start()
    return engine


class PySyncObjEngine(Engine):
    """One server's part in the pool's log; `start_engine` builds and starts it."""

    def __init__(
        self,
        config: EngineConfig,
        machine: StateMachine,
        on_ask: AskHandler,
        on_change: Callable[[], None],
        on_fatal: FatalHandler,
        membership: PoolData | None,
    ) -> None:
        """Open the files, and build the parts; see `start_engine`."""
        self._config = config
        self._on_change = on_change
        self._on_fatal = on_fatal
        self._membership = membership
        self._loop = asyncio.get_running_loop()
        self._rng = random.Random()
        self._scheduled = False
        self._stopped: str | None = None  # why, as proposers are told
        self._proposals: dict[Proposal, None] = {}  # in the order in which they were made
        self._proposed_bytes = 0
        self._checks: set[asyncio.Task[int | None]] = set()
        self._seen: tuple[object, ...] = ()
        self._timer: asyncio.TimerHandle | None = None
        # One thread for the journal's syncs, and one for snapshots.
        self._disk = ThreadPoolExecutor(2, thread_name_prefix="disk")
        self._syncing: Future[None] | None = None
        self._syncs = SyncTimes(time.monotonic)
        self._peers = PeerTransport(
            config.pool,
            config.server,
            config.members,
            config.tls,
            on_ask,
            time.monotonic,
            self._rng,
            joining=config.joining,
        )
        with contextlib.ExitStack() as on_failure:
            self._lock = DirectoryLock(config.data_dir)
            on_failure.callback(self._lock.release)
            self._journal = DurableJournal(config.data_dir, config.pool, config.server)
            on_failure.callback(self._journal.abandon)
            self._snapshots = SnapshotStore(config.data_dir, config.pool, config.members)
            reconcile(self._journal, self._snapshots.current)
            self._snapshots.background = self._disk.submit
            self._node = self._build(machine)
            on_failure.pop_all()
        self._turns = Turns(
            self._node,
            self._journal,
            self._snapshots,
            config.compaction_bytes,
            tick=partial(self._node.doTick, 0.0),
            start_sync=self._start_sync,
            seal=self._peers.seal,
            release=self._peers.release,
            wake=self._wake,
        )
        log.info(
            "restored the log from %s",
            config.data_dir,
            extra={
                "end_index": self._node.end_index,
                "commit_index": self._journal.getRaftCommitIndex(),
            },
        )

    def _build(self, machine: StateMachine) -> GuardedSyncObj:
        """Return this server's SyncObj."""
        config = self._config
        voters = {
            name: address
            for name, address in config.members.items()
            if name != config.server or not config.joining
        }
        conf = configuration(
            self._snapshots.path,
            append_entries_period_s=config.append_entries_period_s,
            election_timeout_s=config.election_timeout_s,
            leader_fallback_s=config.leader_fallback_s,
            queue_size=2 * config.max_proposals,
            batch_bytes=BATCH_BYTES,
            compaction_entries=config.compaction_entries,
            compaction_period_s=config.compaction_period_s,
        )
        return GuardedSyncObj(
            config.server,
            voters,
            conf,
            ReplicatedMachine(machine),
            self._peers,
            self._journal,
            self._snapshots,
            clock=time.monotonic,
            rng=self._rng,
            pending_bytes=self._peers.pending_bytes,
            check_leader=self._check_leader,
            guards=config.guards,
            membership=self._membership,
            on_members=self._follow_members,
        )

    async def start(self) -> None:
        """Restore the snapshot, listen, dial, and begin to take turns."""
        config = self._config
        try:
            # The first tick loads the snapshot. Here it is an error of the start if that fails,
            # and no peer has been heard yet.
            self._node.doTick(0.0)
            while self._node.may_apply:
                await asyncio.sleep(0)
                self._node.doTick(0.0)
            self._journal.sync()
            self._peers.on_activity = self._hear
            self._peers.on_fault = self._halt
            self._peers.leading_term = self._node.leading_term
            if self._membership is not None:
                self._peers.pool_key = self._pool_key
                self._peers.dismissal = self._membership.dismissal
            listen = config.listen or config.members[config.server]
            await when_there(lambda: self._peers.start(listen))
        except BaseException:
            self._stopped = "the server did not start"
            self._close_files()
            raise
        self._beat()

    def _pool_key(self) -> str | None:
        """Return the key of the pool that this server's data belongs to, for its hello."""
        key = self._membership.pool_key if self._membership is not None else ""
        # PySyncObj begins each log with one entry of its own.
        is_new = self._node.end_index <= 1 and not self._config.joining
        return key or ("" if is_new else None)

    # Engine

    async def propose(self, command: bytes, timeout_s: float) -> object:
        """Commit a command (see `Engine`)."""
        return await self._commit(command, timeout_s, REGULAR)

    async def change_members(self, command: bytes, timeout_s: float) -> object:
        """Commit a change of members (see `Engine`)."""
        return await self._commit(command, timeout_s, CHANGE)

    async def _commit(self, command: bytes, timeout_s: float, kind: int) -> object:
        if len(command) > MAX_COMMAND_BYTES:
            raise ValueError(f"a command of {len(command)} bytes: at most {MAX_COMMAND_BYTES}")
        refusal = self._refusal()
        if refusal is not None:
            raise NotExecuted(f"not proposed: {refusal}")
        if len(self._proposals) >= self._config.max_proposals:
            raise Overloaded(f"not proposed: {len(self._proposals)} commands wait already")
        if self._proposed_bytes and self._proposed_bytes + len(command) > MAX_PROPOSED_BYTES:
            raise Overloaded(f"not proposed: {self._proposed_bytes} bytes wait already")
        proposal = Proposal(self._loop.create_future())
        self._proposals[proposal] = None
        self._proposed_bytes += len(command)
        self._node.submit(command, proposal, kind)
        self._wake()
        try:
            async with asyncio.timeout(timeout_s):
                return await proposal.future
        except TimeoutError:
            raise OutcomeUnknown(
                f"not seen committed within {timeout_s:g} s; propose it again with the same serial"
            ) from None
        finally:
            self._proposals.pop(proposal, None)
            self._proposed_bytes -= len(command)

    def _refusal(self) -> str | None:
        """Return why a command that is proposed now would certainly not be committed, or None."""
        if self._stopped is not None:
            return self._stopped
        leader = self._node._getLeader()
        if leader is None:
            return "there is no leader; try again after the election"
        if leader.id != self._config.server and leader.id not in self._peers.connected:
            return f"the leader {leader.id} is not connected; try again after the election"
        return None

    async def ask(self, server: str, body: bytes, timeout_s: float) -> bytes:
        """Ask one other server, outside the log; raises PeerUnreachable."""
        return await self._peers.ask(server, body, timeout_s)

    def status(self) -> EngineStatus:
        """Return the engine's present status."""
        node = self._node
        leader = node._getLeader()
        return EngineStatus(
            server=self._config.server,
            leader=leader.id if leader is not None else None,
            term=node.raftCurrentTerm,
            commit_index=node.raftCommitIndex,
            applied_index=node.raftLastApplied,
            leads=node.leads and self._stopped is None,
            connected=self._peers.connected,
            caught_up=node.caught_up_learners,
            turned_away=self._peers.turned_away,
            dismissed=self._peers.dismissed,
            certificate_ends_s=self._peers.certificate_ends_s,
            silent=self._peers.silent,
            syncs=self._syncs,
        )

    async def transfer(self, server: str) -> None:
        """Wait up to a second until another server has the whole log, and have it stand.

        Returns when that request is on its way; `status` tells the outcome. Raises NotExecuted if
        this server does not lead, or the other one has not caught up.
        """
        if server == self._config.server and self._node._isLeader():
            return
        if server not in self._node.voters:
            raise NotExecuted(f"{server} is no server of the pool that could lead")
        deadline = self._loop.time() + TRANSFER_S
        while self._stopped is None and self._node._isLeader():
            if server not in self._peers.connected:
                raise NotExecuted(f"{server} is not connected")
            if self._node.caught_up(server):
                self._node.hand_over(server)
                self._wake()
                return
            if self._loop.time() >= deadline:
                raise NotExecuted(f"{server} has not caught up with the log; try again")
            await asyncio.sleep(TICK_S)
        raise NotExecuted(f"{self._config.server} is not the leader")

    def step_down(self, for_s: float) -> None:
        """Stop leading (see `Engine`)."""
        if self._stopped is None:
            self._node.step_down(for_s)
            self._notice_changes()

    async def close(self) -> None:
        """Stop in an orderly way; the outcome of open proposals is unknown."""
        if self._stopped is None:
            self._stop("the server stops")
            self._close_files()

    @property
    def authority_ends_s(self) -> float | None:
        """When the pool's authority expires, in seconds since 1970; None without certificates."""
        return self._peers.authority_ends_s

    def read_certificates(self) -> None:
        """Read the certificates for connections to come again (see `PeerTransport`)."""
        self._peers.read_certificates()

    def abort(self) -> None:
        """Stop as if the process had been killed: nothing more is sent or synced."""
        self._vanish("the server was aborted")

    # Turns.

    def _hear(self) -> None:
        """Take a turn if a peer's message has made work; otherwise only send the answers.

        Work is rare: most messages are heartbeats and their answers.
        """
        if self._scheduled or self._stopped is not None:
            return
        if self._turns.has_work():
            self._wake()
            return
        self._peers.seal()
        self._peers.release()
        self._notice_changes()

    def _wake(self) -> None:
        """Take a turn in the next iteration of the loop, one for all that arrives in this one."""
        if not self._scheduled and self._stopped is None:
            self._scheduled = True
            self._loop.call_soon(self._turn)

    def _beat(self) -> None:
        """Take a turn if anything is due by the clock, such as a heartbeat or an election."""
        if self._turns.has_work():
            self._turn()
        self._rest()

    def _rest(self) -> None:
        """Look again when something is due."""
        if self._stopped is None:
            if self._timer is not None:
                self._timer.cancel()
            delay_s = min(max(TICK_S, self._node.rest_s + LEAST_S), REST_S)
            self._timer = self._loop.call_later(delay_s, self._beat)

    def _turn(self) -> None:
        """Take a turn; any exception stops the engine."""
        self._scheduled = False
        if self._stopped is not None:
            return
        try:
            self._turns.take()
        except Exception as fault:  # noqa: BLE001  # Going on would answer from a broken state.
            self._halt(fault)
            return
        self._peers.flush()
        self._notice_changes()

    def _start_sync(self, work: Callable[[], None]) -> None:
        """Have the disk's thread do a sync of the journal."""
        self._syncing = self._disk.submit(self._timed, work)
        self._syncing.add_done_callback(self._synced_elsewhere)

    def _timed(self, work: Callable[[], None]) -> None:
        """Do a sync, in the disk's thread: there a busy event loop adds nothing to its time."""
        self._syncs.begin()
        try:
            work()
        finally:
            self._syncs.end()

    def _synced_elsewhere(self, syncing: Future[None]) -> None:
        """Tell the event loop, from the disk's thread, that a sync is done."""
        with contextlib.suppress(RuntimeError):  # The loop may be closed already.
            self._loop.call_soon_threadsafe(self._synced, syncing)

    def _synced(self, syncing: Future[None]) -> None:
        """Let the messages leave that waited for a sync, and take the next turn."""
        if self._syncing is not syncing:
            return
        self._syncing = None
        try:
            self._turns.end_sync(_fault_of(syncing))
        except Exception as fault:  # noqa: BLE001  # As in a turn.
            self._halt(fault)
            return
        self._turn()

    def _notice_changes(self) -> None:
        """Call `on_change` if leader, term or connections have changed; an election may be due."""
        node = self._node
        seen = (node._getLeader(), node.raftCurrentTerm, node.leads, self._peers.connected)
        if seen != self._seen:
            self._seen = seen
            self._loop.call_soon(self._on_change)
            self._rest()

    # Callbacks of the SyncObj.

    def _follow_members(self, members: MemberList) -> None:
        """Connect to the members that the log names now."""
        log.info(
            "the pool's servers are %s",
            ", ".join(members.voters),
            extra={"since_index": members.index, "learners": ", ".join(members.learners)},
        )
        self._snapshots.members = tuple(members.addresses)
        self._peers.set_members(members)

    def _check_leader(self, server: str, done: Callable[[int | None], None]) -> None:
        """Ask a server which term it leads, over a connection of its own, and call `done`."""
        task = self._loop.create_task(self._peers.check(server, CHECK_S))
        self._checks.add(task)
        task.add_done_callback(lambda ended: self._end_check(ended, done))

    def _end_check(
        self, task: asyncio.Task[int | None], done: Callable[[int | None], None]
    ) -> None:
        """Pass on the outcome of a check."""
        self._checks.discard(task)
        if self._stopped is None and not task.cancelled():
            done(task.result())
            self._wake()

    # The end.

    def _halt(self, fault: BaseException) -> None:
        """Stop because of a fault; nothing of the present turn has left."""
        if self._stopped is None:
            self._vanish(f"the server stopped: {fault}")
            self._on_fatal(fault)

    def _vanish(self, reason: str) -> None:
        """Stop, and close everything without another message or sync."""
        self._stop(reason)
        self._peers.destroy()
        with contextlib.suppress(Exception):  # The first fault is the one to report.
            self._await_disk()
        self._journal.abandon()
        self._lock.release()

    def _stop(self, reason: str) -> None:
        """Take no more turns, and tell proposers that the outcome is unknown."""
        self._stopped = reason
        if self._timer is not None:
            self._timer.cancel()
        for task in self._checks:
            task.cancel()
        for proposal in self._proposals:
            if not proposal.future.done():
                proposal.future.set_exception(OutcomeUnknown(reason))

    def _close_files(self) -> None:
        """Sync and close the journal, close the connections, and unlock the directory."""
        try:
            self._await_disk()
            self._node._doDestroy()
        finally:
            self._lock.release()

    def _await_disk(self) -> None:
        """Wait until no thread writes any more; raises the fault of a sync or a snapshot."""
        syncing, self._syncing = self._syncing, None
        self._disk.shutdown()
        if syncing is not None:
            self._journal.end_sync(_fault_of(syncing))
        self._snapshots.finish()


def _fault_of(syncing: Future[None]) -> OSError | None:
    """Return the disk's error in a sync that is over, or None; raises any other exception."""
    fault = syncing.exception()
    if fault is not None and not isinstance(fault, OSError):
        raise fault
    return fault
