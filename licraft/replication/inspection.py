"""Reads a stopped server's state as its next start would, without changing any file."""

from pathlib import Path

from licraft.replication.data_directory import SystemDisk
from licraft.replication.engine import StateMachine
from licraft.replication.journal import DurableJournal, read_stored_member
from licraft.replication.journal_damage import check_journal
from licraft.replication.member_id import MemberId
from licraft.replication.peer_messages import NO_OP
from licraft.replication.snapshot import SnapshotStore, align_journal_with_snapshot


class _ReadOnlyDisk(SystemDisk):
    """Discards all changes, because opening a journal rewrites it."""

    def _ignore(self, *_: object, **__: object) -> None:
        pass

    def _open_nothing(self, *_: object, **__: object) -> int:
        return -1

    def write(self, file: int, content: bytes | memoryview) -> int:
        return len(content)

    create = append_to = open_at = _open_nothing
    sync = sync_data = close = rename = remove = sync_directory = preallocate = _ignore


def replay_data(directory: Path, pool: str, server: str, machine: StateMachine) -> bool:
    """Load the data of a pool's only server into `machine`. Return whether the journal is whole.

    Raise DataError or InvariantBroken if the server would not start.
    """
    disk = _ReadOnlyDisk()
    is_whole = check_journal(directory)
    member = read_stored_member(directory)
    if member is None or member.name != server:
        member = MemberId.for_new_directory(server, 1)  # The journal rejects another name.
    journal = DurableJournal(directory, pool, str(member), disk)
    snapshot = SnapshotStore(directory, pool, (), disk).current
    align_journal_with_snapshot(journal, snapshot)
    applied = snapshot.id[0] if snapshot else 1
    if snapshot:
        machine.restore(applied, snapshot.state)
    for command, index, _ in journal[:]:  # A single server commits all of its entries.
        if index > applied and command[0] != NO_OP:
            machine.apply(index, command[1:])
    return is_whole
