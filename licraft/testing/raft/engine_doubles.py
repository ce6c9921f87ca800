"""Test doubles for the Raft simulation: the journal, snapshot writes and the transport."""

from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from licraft.errors import DataError
from licraft.replication.engine import MembershipState, StateMachine
from licraft.replication.journal import DurableJournal
from licraft.replication.peer_messages import Message, RaftEntry
from licraft.replication.pysyncobj_adapter import Transport
from licraft.testing.memory_disk import MemoryDisk
from licraft.testing.raft.safety_checker import RaftSafetyChecker

POOL = "simulated"
DIRECTORY = Path("/simulated")


class ObservedStateMachine(StateMachine, MembershipState, Protocol):
    """A state machine that reports each applied entry to the safety checker."""

    on_restored: Callable[[], None]

    def catch_up(self, index: int) -> None:
        """Tell the safety checker that the no-op log entries up to `index` were applied."""
        ...


class ObservedJournal(DurableJournal):
    """A journal that reports appended entries to the safety checker and records truncated ones."""

    def __init__(self, server: str, checker: RaftSafetyChecker, disk: MemoryDisk) -> None:
        self._appended = partial(checker.check_append, server)
        self.truncated: list[RaftEntry] = []
        super().__init__(DIRECTORY, POOL, server, disk)

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry."""
        previous = self[-1] if len(self) else None
        super().add(command, idx, term)
        self._appended((command, idx, term), previous)

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Truncate the log."""
        self.truncated += self[entryFrom:]
        super().deleteEntriesFrom(entryFrom)


class PendingSnapshotWrite(Future[bytes]):
    """A simulated background snapshot write, which completes when scheduled or when waited for."""

    def __init__(self, work: Callable[[], bytes]) -> None:
        super().__init__()
        self.work = work

    def finish(self) -> None:
        """Perform the write, unless it has already completed."""
        if not self.done():
            try:
                self.set_result(self.work())
            except DataError as error:
                self.set_exception(error)

    def result(self, timeout: float | None = None) -> bytes:
        """Complete the write and return the content written. Raise DataError if it failed."""
        self.finish()
        return super().result(timeout)


class SimulatedTransport(Transport):  # type: ignore[misc]  # PySyncObj has no types
    """A PySyncObj transport that sends messages through the simulated network."""

    def __init__(self, send: Callable[[str, Message], bool]) -> None:
        """Store `send`, which sends a message and returns whether the recipient is connected."""
        super().__init__(None, None, [])
        self._send = send

    def send(self, node: Any, message: Message) -> bool:
        """Send a message, and return whether the recipient is connected."""
        return self._send(node.id, message)
