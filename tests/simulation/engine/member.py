"""One server in the Raft engine simulation: its process, its machine and its state machine.

The state is a digest of all commands, plus the list of members. To show that a safeguard is needed,
a run can disable it here or in the network.
"""

import asyncio
import heapq
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, cast

from licraft.errors import OutcomeUnknown
from licraft.replication.engine import MemberList
from licraft.replication.peer_messages import REGULAR, SnapshotChunk
from licraft.replication.pysyncobj_adapter import ProposalCallback
from licraft.replication.snapshot import SnapshotStore
from licraft.testing.memory_disk import MemoryDisk
from licraft.testing.raft.engine_doubles import DIRECTORY, POOL
from licraft.testing.raft.engine_process import EngineProcess
from licraft.testing.raft.environment import (
    START_S,
    SimulatedHost,
    SimulationContext,
    SimulationSettings,
)
from licraft.testing.raft.safety_checker import RaftSafetyChecker, extend_history_digest
from simulation.engine.roster import NOBODY, Roster, decode, is_change

_DIGEST_BYTES = 32


class HeapSchedule:
    """Virtual time without an event loop: the next thing happens at once."""

    def __init__(self):
        self.now = 0.0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._events = 0

    def after(self, delay_s: float, action: Callable[..., None], *arguments: Any):
        """Call `action` in `delay_s` seconds; what is due at one time happens in order."""
        self.at(self.now + delay_s, action, *arguments)

    def at(self, time_s: float, action: Callable[..., None], *arguments: Any):
        """Call `action` when it is `time_s`."""
        self._events += 1
        heapq.heappush(self._heap, (time_s, self._events, action, arguments))

    def run(self, until_s: float, enough: Callable[[], bool] | None = None) -> bool:
        """Let time pass until `until_s`, or until `enough` says so: then True."""
        heap = self._heap
        while heap and heap[0][0] <= until_s:
            self.now, _, action, arguments = heapq.heappop(heap)
            action(*arguments)
            if enough is not None and enough():
                return True
        self.now = until_s
        return False


class HeapClock:
    """The clock that PySyncObj reads, which is that of the currently running server."""

    def __init__(self, schedule: HeapSchedule):
        self._schedule = schedule
        self.rate = 1.0
        self.passed_s = 0.0

    def __call__(self) -> float:
        return START_S + self._schedule.now * self.rate + self.passed_s


@dataclass(frozen=True, slots=True)
class Rules(SimulationSettings):
    """The settings of a run, including the safeguards that it disables.

    Without `members_of_the_log`, a restarted server takes its members from its configuration file.
    """

    careful_snapshots: bool = True
    members_of_the_log: bool = True
    state_bytes: int = 300


@dataclass(slots=True)
class Machine(SimulatedHost):
    """A server's machine; one that is `retired` is not started again."""

    retired: bool = False
    loses_power: bool = False  # and not only the process, when it is cut
    term: int = 0  # the last that it was seen in
    starts: int = 0
    knows_pool: bool = False  # Its log overrides the members in its configuration file.

    @property
    def newest_term(self) -> int:
        """The term that its server is in, or was when it ended."""
        return self.term if self.process is None else self.process.node.raftCurrentTerm


class Run(Protocol):
    """The callbacks through which servers report to the simulation."""

    world: SimulationContext

    def elected(self, member: Member):
        """A server leads a new term."""

    def adopted(self, member: Member):
        """A server has switched to a new list of members."""

    def succeeded(self, server: str, command: bytes):
        """A server's proposal was committed."""


class Member(EngineProcess):
    """A simulated server process that proposes commands."""

    def __init__(self, run: Run, host: Machine):
        rules, checker = run.world.conditions, run.world.checker
        self._run = run
        self.proposals: dict[WatchedProposal, None] = {}
        super().__init__(
            run.world,
            host,
            lambda applied: DigestState(host.name, checker, applied, rules.state_bytes),
            lambda: None,
        )

    def _restore_from_disk(self):
        super()._restore_from_disk()
        self.host.starts += 1
        self.host.knows_pool |= self.machine.roll.index > 0

    def end(self, *, power: bool):
        """Kill the process, leaving the outcome of its proposals unknown."""
        self.host.term = max(self.host.term, self._term)
        super().end(power=power)
        for proposal in list(self.proposals):
            proposal.give_up()

    def propose(self, command: bytes, timeout_s: float, kind=REGULAR) -> WatchedProposal | None:
        """Propose a command, unless it is known at once that it could not be committed."""
        leader = self.node._getLeader()
        if leader is None or (leader.id != self.name and leader.id not in self.links):
            return None
        proposal = WatchedProposal(self.name, self.world.checker, command, self._run.succeeded)
        self.proposals[proposal] = None
        self.node.submit(command, proposal, kind)
        self.wake()
        self.call_later(timeout_s, partial(self._give_up, proposal))
        return proposal

    def _give_up(self, proposal: WatchedProposal):
        """Stop waiting for a proposal at its deadline."""
        self.proposals.pop(proposal, None)
        proposal.give_up()

    @property
    def leads(self) -> bool:
        """Whether it believes that it leads."""
        return self.alive and self.leadership is not None

    def reaches(self, servers: Iterable[str]) -> bool:
        """Whether it knows a majority of these servers, itself perhaps among them."""
        wanted = set(servers)
        return 2 * len(wanted & {self.name, *self._address_book.peer_names}) > len(wanted)

    # Safeguards that a run can disable, and callbacks.

    def _open_snapshots(self) -> SnapshotStore:
        kind = SnapshotStore if self.world.conditions.careful_snapshots else CarelessStore
        return kind(DIRECTORY, POOL, self._file, self.host.disk)

    def _get_membership_state(self):
        counts = self.world.conditions.members_of_the_log or not self.host.starts
        return self.machine if counts else None

    def _on_elected(self):
        self._run.elected(self)

    def _on_members_changed(self, members: MemberList):
        formed_at = self.world.checker.member_lists[1].index
        if members.index > formed_at:
            # It heard with the later change that the first one is committed (M1).
            self.host.knows_pool = True
        super()._on_members_changed(members)
        self._run.adopted(self)


class DigestState:
    """A state machine whose state is a digest of all that was applied, and the members."""

    def __init__(
        self,
        server: str,
        checker: RaftSafetyChecker,
        applied: Callable[[int], None],
        state_bytes: int,
    ):
        """`applied` is called with each applied index, including those of empty entries."""
        self.index = 1
        self.digest = b""
        self.roll = NOBODY
        self.on_restored: Callable[[], None] = lambda: None
        self._server = server
        self._checker = checker
        self._applied = applied
        self._padding = bytes(state_bytes)

    def apply(self, index: int, command: bytes) -> int:
        """Apply a command; the entries before it are empty."""
        if index <= self.index:
            raise self._checker.record_violation(
                f"{self._server} applies {index} after {self.index}"
            )
        self.catch_up(index)
        self.digest = extend_history_digest(self.digest, index, command)
        if self.digest != self._checker.history[index].digest:
            raise self._checker.record_violation(f"{self._server} has another state at {index}")
        self._follow(self.roll.after(index, command))
        return index

    def _follow(self, roll: Roster):
        """Take note of the members."""
        if roll is not self.roll:
            self.roll = roll
            self._checker.check_member_list(self._server, roll)

    @property
    def members_index(self) -> int:
        """Log index of the last change of members."""
        return self.roll.index

    def members(self) -> MemberList | None:
        """The members; None before the pool is formed."""
        return self.roll.members

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        """The voters if `command` were applied now; None if it changes no members."""
        if not is_change(command):
            return None
        return frozenset(self.roll.after(self.index + 1, command).voters)

    def catch_up(self, index: int):
        """Mark all entries up to `index` as applied."""
        while self.index < index:
            self.index += 1
            self._applied(self.index)

    def snapshot(self) -> bytes:
        """Return the digest and the members, padded to span several chunks."""
        return self.digest + self.roll.encode() + self._padding

    def restore(self, index: int, snapshot: bytes):
        """Take over a state; it may not be older than the present one."""
        if index < self.index:
            raise self._checker.record_violation(
                f"{self._server} goes back from {self.index} to {index}"
            )
        content = snapshot[: -len(self._padding)]
        self.index, self.digest = index, content[:_DIGEST_BYTES]
        self._checker.check_snapshot_restore(self._server, index, self.digest)
        self._follow(decode(content[_DIGEST_BYTES:]))
        self.on_restored()


class CarelessStore(SnapshotStore):
    """Snapshots as PySyncObj takes them: pieces without identity, failures swallowed (S8)."""

    _taken = b""

    def receive_chunk(self, node: Any, chunk: SnapshotChunk) -> bool:
        """Append whatever comes; the last piece counts as a snapshot taken."""
        self._taken = chunk.data if chunk.first else self._taken + chunk.data
        if not chunk.last:
            return False
        content, self._taken = self._taken, b""
        super().receive_chunk(
            node, SnapshotChunk(content, True, True, chunk.id, offset=0, total=len(content))
        )
        return True


class LyingDisk(MemoryDisk):
    """A disk that syncs files that are replaced, and never what is appended to a journal (S9)."""

    def sync_data(self, file: int):
        """Forget it."""


class WatchedProposal(ProposalCallback):
    """A proposal whose outcome is reported to the checker."""

    __slots__ = ("_checker", "_on_success", "_server", "command")

    def __init__(
        self,
        server: str,
        checker: RaftSafetyChecker,
        command: bytes,
        on_success: Callable[[str, bytes], None],
    ):
        # A future without a loop will do: nobody awaits it.
        super().__init__(cast("asyncio.Future[object]", Future()))
        self.command = command
        self._server = server
        self._checker = checker
        self._on_success = on_success

    def __call__(self, result: object, reason: int):
        """Take the outcome from PySyncObj."""
        if self.future.done():
            return
        super().__call__(result, reason)
        fault = self.future.exception()
        if fault is None:
            self._checker.check_proposal_success(self._server, self.command, result)
            self._on_success(self._server, self.command)
        else:
            self._checker.check_proposal_failure(self._server, self.command, fault)

    def give_up(self):
        """Report an unknown outcome, after a timeout or the death of the server."""
        if self.future.cancel():
            unknown = OutcomeUnknown("no outcome in time")
            self._checker.check_proposal_failure(self._server, self.command, unknown)
