"""The production Raft engine: PySyncObj with its files and connections, on asyncio.

The engine works in iterations. All messages and proposals that arrive during one pass of the event
loop are handled by one call of `driver.RaftDriver.run_iteration`: PySyncObj ticks, the journal is
synced, and then the resulting messages are sent. Disk I/O runs in a separate thread, so a slow disk
delays the log but does not block the server.
"""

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

from licraft.core import state_version
from licraft.errors import DataError, NotExecuted, OutcomeUnknown, Overloaded
from licraft.replication.data_directory import DirectoryLock
from licraft.replication.driver import RaftDriver
from licraft.replication.engine import (
    MAX_COMMAND_BYTES,
    MAX_PROPOSALS,
    MAX_PROPOSED_BYTES,
    Engine,
    EngineStatus,
    MemberList,
    PoolIdentityState,
    RpcHandler,
    StateMachine,
)
from licraft.replication.fsync_latency import FsyncLatencyTracker
from licraft.replication.journal import DurableJournal, read_stored_member
from licraft.replication.journal_damage import inspect_journal, record_clean_shutdown
from licraft.replication.member_id import MemberId, server_name_of
from licraft.replication.peer_credentials import LoadedPeerCredentials, PeerCredentials
from licraft.replication.peer_messages import BATCH_BYTES, MEMBERSHIP_CHANGE, REGULAR
from licraft.replication.peer_transport import PeerTransport
from licraft.replication.pysyncobj_adapter import (
    ALL_GUARDS,
    ProposalCallback,
    Workaround,
    build_syncobj_conf,
    check_pysyncobj_version,
)
from licraft.replication.pysyncobj_guards import GuardedSyncObj
from licraft.replication.replicated_objects import ReplicatedStateMachine
from licraft.replication.snapshot import SnapshotStore, align_journal_with_snapshot
from licraft.system.startup_retry import retry_until_available

__all__ = ["EngineConfig", "FatalHandler", "PeerCredentials", "PySyncObjEngine", "start_engine"]

log = logging.getLogger(__name__)

type FatalHandler = Callable[[BaseException], None]
TICK_S = 0.02
MAX_IDLE_S = 1.0
"""The longest time between two checks for due work. New work wakes the engine earlier."""
TIMER_RESOLUTION_S = 0.001
"""Added to each delay so that a coarse timer does not fire before the deadline."""
TRANSFER_S = 1.0
LEADER_PROBE_TIMEOUT_S = 0.3
EXIT_STATUS = 70


@dataclass(frozen=True, slots=True)
class EngineConfig:
    """The configuration of one server's engine. Times are in seconds and sizes in bytes.

    `members` maps the name of every server, including this one, to its `host:port` peer address, in
    order of leader priority. It applies until the log defines the members. A server that is
    `joining` never forms a pool, and does not vote until the log promotes it. `listen` defaults to
    this server's own peer address.

    `generation` (see `member_id`) is required only while `data_dir` is empty, and only if it is not
    the first. The journal then stores it. Every later generation is joining.
    """

    pool: str
    server: str
    members: Mapping[str, str]
    data_dir: Path
    tls: PeerCredentials | None = None
    listen: str | None = None
    joining: bool = False
    generation: int | None = None
    append_entries_period_s: float = 0.1
    election_timeout_s: tuple[float, float] = (0.5, 1.0)
    leader_fallback_s: float = 0.9
    max_proposals: int = MAX_PROPOSALS
    compaction_entries: int = 5000
    compaction_bytes: int = 32 * 1024 * 1024
    compaction_period_s: float = 300.0
    guards: frozenset[Workaround] = field(default=ALL_GUARDS, repr=False)


def exit_on_fatal_error(error: BaseException) -> None:
    """Exit the process immediately after a fatal error in the Raft engine.

    The server's state and responses may be wrong from then on (PySyncObj defect S11 in
    `docs/internals/engine.rst`).
    """
    log.critical("the server stops: %s", error, exc_info=error)
    logging.shutdown()
    os._exit(EXIT_STATUS)


def _resolve_member_id(config: EngineConfig) -> MemberId:
    """Return the identity that the data directory has, or a new one if the directory is empty.

    Raise DataError if the directory belongs to another generation than the configured one.
    """
    stored = read_stored_member(config.data_dir)
    if stored is None or stored.name != config.server:  # The journal rejects another name.
        return MemberId.for_new_directory(config.server, config.generation or 1)
    if config.generation not in (None, stored.generation):
        raise DataError(
            f"{config.data_dir} has the data of generation {stored.generation} of {stored.name}, "
            f"but the configuration says `generation: {config.generation}`: if the server was "
            "removed and added again, move the old data away; otherwise correct the configuration"
        )
    return stored


async def start_engine(
    config: EngineConfig,
    state_machine: StateMachine,
    on_ask: RpcHandler,
    on_change: Callable[[], None],
    *,
    on_fatal: FatalHandler = exit_on_fatal_error,
    membership: PoolIdentityState | None = None,
) -> PySyncObjEngine:
    """Restore the newest snapshot into `state_machine`, and start participating in the pool.

    Log entries after the snapshot are applied as soon as they are known to be committed.
    `membership` reads the members and the pool's identity from the state of `state_machine`;
    without it, the members in `config` never change.

    `on_change` is called when the leader, the term or the connections may have changed, and never
    from inside an engine call. `on_fatal` is called once if the engine has stopped because of a
    fatal error.

    Raise DataError, SettingsError or InvariantBroken if the engine cannot start.
    """
    check_pysyncobj_version()
    engine = PySyncObjEngine(config, state_machine, on_ask, on_change, on_fatal, membership)
    await engine.start()
    return engine


class PySyncObjEngine(Engine):
    """One server's Raft engine, built on PySyncObj. Create it with `start_engine`."""

    def __init__(
        self,
        config: EngineConfig,
        state_machine: StateMachine,
        on_ask: RpcHandler,
        on_change: Callable[[], None],
        on_fatal: FatalHandler,
        membership: PoolIdentityState | None,
    ) -> None:
        """Open the files and create the components. See `start_engine` for the parameters."""
        self._config = config
        self._on_change = on_change
        self._on_fatal = on_fatal
        self._membership = membership
        self._loop = asyncio.get_running_loop()
        self._rng = random.Random()
        self._scheduled = False
        self._stopped: str | None = None  # the reason, as reported to proposers
        self._proposals: dict[ProposalCallback, None] = {}  # in order of submission
        self._proposed_bytes = 0
        self._leader_probes: set[asyncio.Task[int | None]] = set()
        self._last_status: tuple[object, ...] = ()
        self._timer: asyncio.TimerHandle | None = None
        # One thread for the journal's syncs, and one for snapshots.
        self._disk = ThreadPoolExecutor(2, thread_name_prefix="disk")
        self._syncing: Future[None] | None = None
        self._fsync_latency = FsyncLatencyTracker(time.monotonic)
        self.member = _resolve_member_id(config)
        self._joining = config.joining or self.member.generation > 1
        self._peers = PeerTransport(
            config.pool,
            str(self.member),
            config.members,
            config.tls,
            on_ask,
            time.monotonic,
            self._rng,
            joining=self._joining,
            data_dir=config.data_dir,
        )
        with contextlib.ExitStack() as on_failure:
            self._lock = DirectoryLock(config.data_dir)
            on_failure.callback(self._lock.release)
            self.damaged_journal = inspect_journal(config.data_dir)
            """A copy of the journal, if this start has discarded its end."""
            self._journal = DurableJournal(config.data_dir, config.pool, str(self.member))
            on_failure.callback(self._journal.close_without_sync)
            self._snapshots = SnapshotStore(config.data_dir, config.pool, config.members)
            align_journal_with_snapshot(self._journal, self._snapshots.current)
            self._snapshots.background = self._disk.submit
            self._node = self._build_syncobj(state_machine)
            on_failure.pop_all()
        self._driver = RaftDriver(
            self._node,
            self._journal,
            self._snapshots,
            config.compaction_bytes,
            tick=partial(self._node.doTick, 0.0),
            start_sync=self._start_journal_sync,
            seal=self._peers.hold_messages_until_fsync,
            release=self._peers.release_synced_messages,
            wake=self._schedule_iteration,
        )
        log.info(
            "restored the log from %s",
            config.data_dir,
            extra={
                "end_index": self._node.last_log_index,
                "commit_index": self._journal.getRaftCommitIndex(),
            },
        )

    def _build_syncobj(self, state_machine: StateMachine) -> GuardedSyncObj:
        """Create this server's `GuardedSyncObj`."""
        config = self._config
        voters = {
            name: address
            for name, address in config.members.items()
            if name != config.server or not self._joining
        }
        conf = build_syncobj_conf(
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
            str(self.member),
            voters,
            conf,
            ReplicatedStateMachine(state_machine),
            self._peers,
            self._journal,
            self._snapshots,
            clock=time.monotonic,
            rng=self._rng,
            pending_bytes=self._peers.pending_bytes,
            check_leader=self._start_leader_probe,
            guards=config.guards,
            membership=self._membership,
            on_members=self._on_members_changed,
        )

    async def start(self) -> None:
        """Restore the snapshot, start listening and dialing, and start the engine's timer."""
        config = self._config
        try:
            # The first tick loads the snapshot. Doing that here makes a failure a startup error,
            # before any peer message is processed.
            self._node.doTick(0.0)
            while self._node.has_entries_to_apply:
                await asyncio.sleep(0)
                self._node.doTick(0.0)
            self._journal.sync()
            self._peers.on_activity = self._on_peer_activity
            self._peers.on_fault = self._halt_on_error
            self._peers.leading_term = self._node.leading_term
            self._peers.live_leader = self._node.find_live_leader
            if self._membership is not None:
                self._peers.pool_key = self._pool_key
                self._peers.exclusion_reason = self._membership.exclusion_reason
                self._peers.state_version = state_version.LATEST_STATE_VERSION
                self._peers.explain_old_release = self._membership.explain_old_release
            listen = config.listen or config.members[config.server]
            await retry_until_available(lambda: self._peers.start(listen))
        except BaseException:
            self._stopped = "the server did not start"
            self._close_files()
            raise
        self._on_timer()

    def _pool_key(self) -> str | None:
        """Return the key that identifies the pool to which this server's stored data belongs.

        The server sends it to peers in the connection handshake.
        """
        key = self._membership.pool_key if self._membership is not None else ""
        # PySyncObj begins each log with one entry of its own.
        is_new = self._node.last_log_index <= 1 and not self._joining
        return key or ("" if is_new else None)

    # Engine

    async def propose(self, command: bytes, timeout_s: float) -> object:
        """Commit a command (see `Engine`)."""
        return await self._submit_proposal_and_wait(command, timeout_s, REGULAR)

    async def change_members(self, command: bytes, timeout_s: float) -> object:
        """Commit a membership change (see `Engine`)."""
        return await self._submit_proposal_and_wait(command, timeout_s, MEMBERSHIP_CHANGE)

    async def _submit_proposal_and_wait(
        self, command: bytes, timeout_s: float, kind: int
    ) -> object:
        if len(command) > MAX_COMMAND_BYTES:
            raise ValueError(f"a command of {len(command)} bytes: at most {MAX_COMMAND_BYTES}")
        refusal = self._proposal_refusal_reason()
        if refusal is not None:
            raise NotExecuted(f"not proposed: {refusal}")
        if len(self._proposals) >= self._config.max_proposals:
            raise Overloaded(f"not proposed: {len(self._proposals)} commands wait already")
        if self._proposed_bytes and self._proposed_bytes + len(command) > MAX_PROPOSED_BYTES:
            raise Overloaded(f"not proposed: {self._proposed_bytes} bytes wait already")
        proposal = ProposalCallback(self._loop.create_future())
        self._proposals[proposal] = None
        self._proposed_bytes += len(command)
        self._node.submit(command, proposal, kind)
        self._schedule_iteration()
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

    def _proposal_refusal_reason(self) -> str | None:
        """Return why a command proposed now would certainly not be committed, or None."""
        if self._stopped is not None:
            return self._stopped
        leader = self._node.leader_name
        if leader is None:
            return "there is no leader; try again after the election"
        if leader != self._config.server and leader not in self._peers.connected:
            return f"the leader {leader} is not connected; try again after the election"
        return None

    async def ask(self, server: str, body: bytes, timeout_s: float) -> bytes:
        """Send an RPC to a peer, bypassing the log. Raise PeerUnreachable on failure."""
        return await self._peers.call_peer(server, body, timeout_s)

    def status(self) -> EngineStatus:
        """Return the engine's current status."""
        node = self._node
        return EngineStatus(
            server=self._config.server,
            leader=node.leader_name,
            term=node.raftCurrentTerm,
            commit_index=node.raftCommitIndex,
            applied_index=node.raftLastApplied,
            leads=node.is_established_leader and self._stopped is None,
            connected=self._peers.connected,
            caught_up=node.caught_up_learners,
            turned_away=self._peers.rejection_reason,
            dismissed=self._peers.own_exclusion_reason,
            certificate_ends_s=self._peers.certificate_expiry_times_s,
            silent=self._peers.silent,
            syncs=self._fsync_latency,
            member_ids=self._peers.member_ids,
            state_versions=self._peers.state_versions,
        )

    async def transfer(self, server: str) -> None:
        """Wait up to a second for `server` to catch up, then tell it to start an election.

        Return once that message is queued; `status` shows the result. Raise NotExecuted if this
        server is not the leader or `server` has not caught up.
        """
        if server == self._config.server and self._node._isLeader():
            return
        member = self._node.find_voter(server)
        if member is None:
            raise NotExecuted(f"{server} is not a voting member of the pool")
        deadline = self._loop.time() + TRANSFER_S
        while self._stopped is None and self._node._isLeader():
            if server not in self._peers.connected:
                raise NotExecuted(f"{server} is not connected")
            if self._node.is_caught_up(member):
                self._node.send_timeout_now(member)
                self._schedule_iteration()
                return
            if self._loop.time() >= deadline:
                raise NotExecuted(f"{server} has not caught up with the log; try again")
            await asyncio.sleep(TICK_S)
        raise NotExecuted(f"{self._config.server} is not the leader")

    def step_down(self, for_s: float) -> None:
        """Give up leadership (see `Engine`)."""
        if self._stopped is None:
            self._node.step_down(for_s)
            self._report_status_changes()

    async def close(self) -> None:
        """Shut down cleanly. Pending proposals fail with OutcomeUnknown."""
        if self._stopped is None:
            self._stop_processing("the server stops")
            self._close_files()

    @property
    def ca_expires_s(self) -> float | None:
        """When the pool's CA certificate expires, in seconds since 1970, or None without TLS."""
        return self._peers.ca_expires_s

    def use_certificates(self, loaded: LoadedPeerCredentials) -> None:
        """Replace the peer TLS certificates (see `PeerTransport.use_certificates`)."""
        self._peers.use_certificates(loaded)

    def abort(self) -> None:
        """Stop as if the process had been killed: nothing more is sent or synced."""
        self._stop_abruptly("the server was aborted")

    # Engine iterations.

    def _on_peer_activity(self) -> None:
        """Schedule a Raft cycle if a peer's message created work. Otherwise just send replies.

        Most messages are heartbeats and their acknowledgments, which create no work.
        """
        if self._scheduled or self._stopped is not None:
            return
        if self._driver.has_work():
            self._schedule_iteration()
            return
        self._peers.hold_messages_until_fsync()
        self._peers.release_synced_messages()
        self._report_status_changes()

    def _schedule_iteration(self) -> None:
        """Schedule one engine iteration for all input from this pass of the event loop."""
        if not self._scheduled and self._stopped is None:
            self._scheduled = True
            self._loop.call_soon(self._run_iteration)

    def _on_timer(self) -> None:
        """Run an engine iteration if any work is due, and rearm the timer.

        Such work includes heartbeats and elections.
        """
        if self._driver.has_work():
            self._run_iteration()
        self._arm_raft_timer()

    def _arm_raft_timer(self) -> None:
        """Set the timer for the next Raft deadline."""
        if self._stopped is None:
            if self._timer is not None:
                self._timer.cancel()
            delay_s = min(
                max(TICK_S, self._node.time_to_next_deadline_s + TIMER_RESOLUTION_S), MAX_IDLE_S
            )
            self._timer = self._loop.call_later(delay_s, self._on_timer)

    def _run_iteration(self) -> None:
        """Run one engine iteration (tick, sync, send). Any exception stops the engine."""
        self._scheduled = False
        if self._stopped is not None:
            return
        try:
            self._driver.run_iteration()
        except Exception as error:  # noqa: BLE001  # The state may be corrupt.
            self._halt_on_error(error)
            return
        self._peers.flush()
        self._report_status_changes()

    def _start_journal_sync(self, work: Callable[[], None]) -> None:
        """Start a journal sync in the disk thread."""
        self._syncing = self._disk.submit(self._run_timed_journal_fsync, work)
        self._syncing.add_done_callback(self._notify_event_loop_of_fsync)

    def _run_timed_journal_fsync(self, work: Callable[[], None]) -> None:
        """Run a journal sync in the disk thread, and measure how long it takes.

        Measuring in that thread keeps a busy event loop from skewing the result.
        """
        self._fsync_latency.begin()
        try:
            work()
        finally:
            self._fsync_latency.end()

    def _notify_event_loop_of_fsync(self, syncing: Future[None]) -> None:
        """Notify the event loop, from the disk thread, that a journal sync has finished."""
        with contextlib.suppress(RuntimeError):  # The loop may be closed already.
            self._loop.call_soon_threadsafe(self._on_journal_fsync_done, syncing)

    def _on_journal_fsync_done(self, syncing: Future[None]) -> None:
        """Send the messages that were waiting for a journal sync, and run the next iteration."""
        if self._syncing is not syncing:
            return
        self._syncing = None
        try:
            self._driver.end_sync(_os_error_of_finished_fsync(syncing))
        except Exception as error:  # noqa: BLE001  # The state may be corrupt.
            self._halt_on_error(error)
            return
        self._run_iteration()

    def _report_status_changes(self) -> None:
        """Call `on_change` and rearm the timer if the leader, term or connections have changed."""
        node = self._node
        seen = (
            node._getLeader(),
            node.raftCurrentTerm,
            node.is_established_leader,
            self._peers.connected,
        )
        if seen != self._last_status:
            self._last_status = seen
            self._loop.call_soon(self._on_change)
            self._arm_raft_timer()

    # Callbacks of the SyncObj.

    def _on_members_changed(self, members: MemberList) -> None:
        """Update the peer connections and snapshot headers to match the new member list."""
        log.info(
            "the pool's servers are %s",
            ", ".join(members.voters),
            extra={"since_index": members.index, "learners": ", ".join(members.learners)},
        )
        self._snapshots.members = tuple(members.addresses)
        self._peers.set_members(members)

    def _start_leader_probe(self, member_id: str, done: Callable[[int | None], None]) -> None:
        """Ask a peer over a separate connection whether it leads, and pass its term to `done`."""
        server = server_name_of(member_id)
        task = self._loop.create_task(self._peers.probe_leader_term(server, LEADER_PROBE_TIMEOUT_S))
        self._leader_probes.add(task)
        task.add_done_callback(lambda ended: self._finish_leader_probe(ended, done))

    def _finish_leader_probe(
        self, task: asyncio.Task[int | None], done: Callable[[int | None], None]
    ) -> None:
        """Pass a peer's reply to "are you the leader?" to the callback that awaits it.

        Do nothing if the engine has stopped.
        """
        self._leader_probes.discard(task)
        if self._stopped is None and not task.cancelled():
            done(task.result())
            self._schedule_iteration()

    # Shutdown.

    def _halt_on_error(self, error: BaseException) -> None:
        """Stop the engine after a fatal error, without sending the current iteration's messages."""
        if self._stopped is None:
            self._stop_abruptly(f"the server stopped: {error}")
            self._on_fatal(error)

    def _stop_abruptly(self, reason: str) -> None:
        """Stop and close everything without sending another message or starting another sync."""
        self._stop_processing(reason)
        self._peers.destroy()
        with contextlib.suppress(Exception):  # Report only the original error.
            self._wait_for_disk_writes()
        self._journal.close_without_sync()
        self._lock.release()

    def _stop_processing(self, reason: str) -> None:
        """Stop running iterations, and fail pending proposals with OutcomeUnknown."""
        self._stopped = reason
        if self._timer is not None:
            self._timer.cancel()
        for task in self._leader_probes:
            task.cancel()
        for proposal in self._proposals:
            if not proposal.future.done():
                proposal.future.set_exception(OutcomeUnknown(reason))

    def _close_files(self) -> None:
        """Sync and close the journal, close the connections, and unlock the directory."""
        try:
            self._wait_for_disk_writes()
            self._node._doDestroy()
            if self._journal.is_closed_cleanly:
                record_clean_shutdown(self._config.data_dir)
        finally:
            self._lock.release()

    def _wait_for_disk_writes(self) -> None:
        """Wait for the disk threads to finish, and raise any error from a sync or a snapshot."""
        syncing = self._syncing
        self._syncing = None
        self._disk.shutdown()
        if syncing is not None:
            self._journal.end_sync(_os_error_of_finished_fsync(syncing))
        self._snapshots.wait_for_write()


def _os_error_of_finished_fsync(syncing: Future[None]) -> OSError | None:
    """Return the OSError with which a journal fsync failed, or None. Raise other errors."""
    fault = syncing.exception()
    if fault is not None and not isinstance(fault, OSError):
        raise fault
    return fault
