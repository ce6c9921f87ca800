"""A harness for Raft membership tests: real journals, with a clock and a network that the test
steps.

Members have one-letter names. The commands `join d`, `count d` (promote to voter), `leave d` and
`drop d` change the membership. Any other command is only recorded.
"""

import json
import random
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from licraft.replication.engine import MemberList
from licraft.replication.journal import DurableJournal
from licraft.replication.peer_messages import (
    MEMBERSHIP_CHANGE,
    REGULAR,
    Message,
    decode_message,
    encode_message,
)
from licraft.replication.pysyncobj_adapter import (
    ALL_GUARDS,
    Workaround,
    build_syncobj_conf,
    error_for_fail_reason,
)
from licraft.replication.pysyncobj_guards import GuardedSyncObj
from licraft.replication.replicated_objects import ReplicatedStateMachine
from licraft.replication.snapshot import SnapshotStore, align_journal_with_snapshot

STEP_S = 0.02
FOUNDERS = "abc"


class MembershipMachine:
    """A state machine that holds the member list and records the commands that it applies."""

    def __init__(self, founders: str):
        self.members_index = 0
        self.voters = list(founders)
        self.learners: list[str] = []
        self.applied: list[tuple[int, bytes]] = []

    def apply(self, index: int, command: bytes) -> object:
        self.applied.append((index, command))
        after = self._members_after(command)
        if after is not None:
            self.voters, self.learners = after
            self.members_index = index
        return index

    def members(self) -> MemberList | None:
        if not self.members_index:
            return None
        return MemberList(
            self.members_index,
            {v: f"{v}:1" for v in self.voters},
            {n: f"{n}:1" for n in self.learners},
        )

    def voters_after(self, command: bytes) -> frozenset[str] | None:
        after = self._members_after(command)
        return None if after is None else frozenset(after[0])

    def _members_after(self, command: bytes) -> tuple[list[str], list[str]] | None:
        verb, _, name = command.decode().partition(" ")
        voters = [v for v in self.voters if v != name]
        learners = [n for n in self.learners if n != name]
        match verb:
            case "join" | "leave":
                return voters, [*learners, name]
            case "count":
                return [*voters, name], learners
            case "drop":
                return voters, learners
            case _:
                return None

    def snapshot(self) -> bytes:
        applied = [(index, command.decode()) for index, command in self.applied]
        return json.dumps([self.members_index, self.voters, self.learners, applied]).encode()

    def restore(self, index: int, snapshot: bytes):
        self.members_index, self.voters, self.learners, applied = json.loads(snapshot)
        self.applied = [(index, command.encode()) for index, command in applied]


class RecordingTransport(Transport):  # PySyncObj has no types
    """A transport that records outgoing messages in their encoded form."""

    def __init__(self):
        super().__init__(None, None, [])
        self.sent: list[tuple[str, bytes]] = []

    def send(self, node: Node, message: Message) -> bool:
        self.sent.append((node.id, encode_message(message)))
        return True


class Member:
    """One Raft member, with its files, state machine and SyncObj."""

    def __init__(self, net: SteppedCluster, name: str, founders: str, *, membership: bool):
        self.name = name
        self.machine = MembershipMachine(founders)
        self.wire = RecordingTransport()
        directory = net.directory / name
        directory.mkdir(exist_ok=True)
        self.journal = DurableJournal(directory, "pool", name)
        self.store = SnapshotStore(directory, "pool", founders)
        align_journal_with_snapshot(self.journal, self.store.current)
        conf = build_syncobj_conf(
            self.store.path,
            append_entries_period_s=0.1,
            election_timeout_s=(0.5, 1.0),
            leader_fallback_s=1.0,
            queue_size=100,
            batch_bytes=10_000,
            compaction_entries=1000,
            compaction_period_s=1e9,
        )
        self.node = GuardedSyncObj(
            name,
            {v: f"{v}:1" for v in founders},
            conf,
            ReplicatedStateMachine(self.machine),
            self.wire,
            self.journal,
            self.store,
            clock=lambda: net.now,
            rng=random.Random(name),
            guards=net.guards,
            membership=self.machine if membership else None,
        )
        self.node.doTick(0.0)
        self.journal.sync()

    @property
    def leads(self) -> bool:
        return bool(self.node._isLeader())

    @property
    def commands(self) -> list[bytes]:
        return [command for _, command in self.machine.applied]

    def hear(self, sender: str, message: Message):
        self.node._SyncObj__onMessageReceived(Node(sender), message)

    def propose(self, command: bytes, *, change: bool = False) -> list[object]:
        """Propose a command. Return a list that later receives the result or the error."""
        results: list[object] = []

        def told(result: object, reason: int):
            results.append(error_for_fail_reason(reason) if reason else result)

        self.node.submit(command, told, MEMBERSHIP_CHANGE if change else REGULAR)
        return results


class SteppedCluster:
    """The members and the messages in flight between them. Each link can be cut in one
    direction.
    """

    def __init__(self, directory: Path, *guards_off: Workaround, names: Iterable[str] = FOUNDERS):
        self.directory = directory
        self.guards = ALL_GUARDS - set(guards_off)
        self.now = 100.0
        self.members: dict[str, Member] = {}
        self.cut: set[tuple[str, str]] = set()
        for name in names:
            self.start(name)

    def __getitem__(self, name: str) -> Member:
        return self.members[name]

    def start(self, name: str, founders: str = FOUNDERS, *, membership: bool = True) -> Member:
        """Start or restart a member, connected to all other members."""
        member = Member(self, name, founders, membership=membership)
        for other in self.members.values():
            member.node._SyncObj__onNodeConnected(Node(other.name))
            other.node._SyncObj__onNodeConnected(Node(name))
        self.members[name] = member
        return member

    def kill(self, name: str):
        """Stop a member abruptly, as `kill -9` would."""
        self.members.pop(name).journal.close_without_sync()
        for other in self.members.values():
            other.node._SyncObj__onNodeDisconnected(Node(name))

    def split(self, *groups: str):
        """Cut all links between the groups."""
        for group in groups:
            for name in group:
                for other in "".join(groups):
                    if other not in group:
                        self.cut.add((name, other))

    def turn(self, *names: str):
        """Run one iteration of the named members, or of all: tick, sync, and deliver their
        messages.
        """
        for name in names or tuple(self.members):
            member = self.members[name]
            member.node.doTick(0.0)
            member.journal.sync()
            sent, member.wire.sent = member.wire.sent, []
            for to, body in sent:
                if to in self.members and (name, to) not in self.cut:
                    self.members[to].hear(name, decode_message(body))

    def run(self, seconds: float, *names: str):
        """Advance the clock by `seconds`, and run the members."""
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            self.turn(*names)

    def until(self, condition: Callable[[], Any], seconds: float = 10.0):
        """Run the members until `condition` is true."""
        end = self.now + seconds
        while not condition():
            assert self.now < end, "the condition did not come true in time"
            self.run(STEP_S)

    def elect(self, name: str) -> Member:
        """Make a member the leader, and wait until all members have its committed entries."""
        self.until(lambda: any(m.leads for m in self.members.values()))
        self.run(0.3)
        leader = next(m for m in self.members.values() if m.leads)
        if leader.name != name:
            leader.node.send_timeout_now(name)
            self.until(lambda: self[name].leads)
            self.run(0.3)
        return self[name]

    def change(self, name: str, *commands: bytes):
        """Commit membership changes through the leader `name`, one at a time."""
        for command in commands:
            results = self[name].propose(command, change=True)
            self.until(partial(bool, results))
            assert isinstance(results[0], int), results
            self.run(0.3)
