"""Snapshots of the replicated state: the file format, and chunked transfer to followers.

A snapshot is verified completely before it is used. A corrupt snapshot is an error, never an empty
state, and an incoming snapshot replaces nothing until it is complete.

The file `snapshot` has this layout, with big-endian numbers:

    magic 8 | version 4 | header length 4 | state length 8 | header (msgpack) | state | SHA-256

For background, see PySyncObj defects L3 and S8 in `docs/internals/engine.rst`.
"""

import hashlib
import logging
import struct
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from pysyncobj.config import SERIALIZER_STATE

from licraft.errors import DataError
from licraft.replication.data_directory import (
    SYSTEM_DISK,
    Disk,
    data_error_from_os_error,
    read_file_or_none,
    replace_file,
)
from licraft.replication.journal import REPLACE_SERVER_ADVICE, DurableJournal
from licraft.replication.peer_messages import RaftEntry, SnapshotChunk, SnapshotHeader, SnapshotId
from licraft.replication.pysyncobj_adapter import RaftNode

log = logging.getLogger(__name__)

SNAPSHOT_NAME = "snapshot"
FORMAT_VERSION = 1
CHUNK_BYTES = 256 * 1024
MAX_SNAPSHOT_BYTES = 1024 * 1024 * 1024

_MAGIC = b"LICRSNAP"
_HEAD = struct.Struct(">8sIIQ")
_DIGEST_BYTES = 32
_SPARE_BYTES = 256 * 1024
_POSTPONE_S = 30.0
"""How long compaction waits if the disk has no room for a snapshot."""


class SnapshotError(Exception):
    """The bytes are not a complete, valid snapshot of this pool."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The replicated state as of the log entry `last`.

    A snapshot also contains its last two log entries, with which the compacted log begins.
    """

    pool: str
    cluster: tuple[str, ...]
    last: RaftEntry
    previous: RaftEntry
    state: bytes

    @property
    def id(self) -> SnapshotId:
        """The Raft log index and term of the last entry that the snapshot includes."""
        return self.last[1], self.last[2]


def encode_snapshot(snapshot: Snapshot) -> bytes:
    """Return the content of the snapshot file."""
    header = msgspec.msgpack.encode(
        SnapshotHeader(snapshot.pool, list(snapshot.cluster), snapshot.last, snapshot.previous)
    )
    head = _HEAD.pack(_MAGIC, FORMAT_VERSION, len(header), len(snapshot.state))
    body = b"".join((head, header, snapshot.state))
    return body + hashlib.sha256(body).digest()


def decode_snapshot(content: bytes, pool: str) -> Snapshot:
    """Parse and verify the content of a snapshot file. Raise SnapshotError if it is invalid."""
    if len(content) < _HEAD.size + _DIGEST_BYTES:
        raise SnapshotError(f"only {len(content)} bytes long")
    magic, version, header_size, state_size = _HEAD.unpack_from(content)
    if magic != _MAGIC:
        raise SnapshotError("not a licraft snapshot")
    if version != FORMAT_VERSION:
        raise SnapshotError(f"format {version}, this licraft reads {FORMAT_VERSION}")
    end = _HEAD.size + header_size + state_size
    if len(content) != end + _DIGEST_BYTES:
        raise SnapshotError(f"{len(content)} bytes long instead of {end + _DIGEST_BYTES}")
    view = memoryview(content)
    if hashlib.sha256(view[:end]).digest() != content[end:]:
        raise SnapshotError("checksum does not match")
    try:
        header = msgspec.msgpack.decode(
            view[_HEAD.size : _HEAD.size + header_size], type=SnapshotHeader
        )
    except msgspec.MsgspecError as error:
        raise SnapshotError(f"header: {error}") from error
    if header.pool != pool:
        raise SnapshotError(f"belongs to pool {header.pool}, not {pool}")
    if header.previous[1] != header.last[1] - 1 or header.previous[2] > header.last[2]:
        raise SnapshotError(f"entries {header.previous[1]} and {header.last[1]} do not follow")
    state = bytes(view[_HEAD.size + header_size : end])
    return Snapshot(header.pool, tuple(header.cluster), header.last, header.previous, state)


type BackgroundWriter = Callable[[Callable[[], bytes]], Future[bytes]]
"""Writes a snapshot in another thread, and returns a future for the file's content."""


class SnapshotStore:
    """Stores the `current` snapshot on disk, serves chunks to followers and receives new ones.

    This class replaces PySyncObj's Serializer and uses its method names. Disk errors are raised as
    DataError and stop the engine. If `background` is set, this server's own snapshots are written
    in another thread. Snapshot headers list the `members` for information only; the state is
    authoritative.
    """

    def __init__(
        self, directory: Path, pool: str, members: Iterable[str], disk: Disk = SYSTEM_DISK
    ) -> None:
        """Read and verify the snapshot in `directory`, if there is one. May raise DataError."""
        self.path = directory / SNAPSHOT_NAME
        self._disk = disk
        self._pool = pool
        self.members = tuple(members)
        self._content = b""
        self.current: Snapshot | None = None
        self._stored: int | None = None
        self._postponed_until_s = 0.0
        self._pending_write: tuple[Future[bytes], Snapshot, int] | None = None
        self.background: BackgroundWriter | None = None
        self._sending: dict[RaftNode, int] = {}
        self._arriving: bytearray | None = None
        self._arriving_from: tuple[RaftNode, SnapshotId, int] | None = None
        try:
            content = read_file_or_none(disk, self.path)
        except OSError as error:
            raise data_error_from_os_error(self.path, error) from error
        if content is not None:
            try:
                self._set_current_snapshot(content, decode_snapshot(content, pool))
            except SnapshotError as error:
                raise DataError(f"{self.path}: {error}: {REPLACE_SERVER_ADVICE}") from error

    @property
    def is_writing(self) -> bool:
        """Whether a snapshot is being written."""
        return self._pending_write is not None

    def serialize(
        self, data: tuple[Any, RaftEntry, RaftEntry, Iterable[RaftNode]], entry_index: int
    ) -> None:
        """Write a snapshot. `data` contains the state, the last entry and the entry before it."""
        if self._stored is not None or self._pending_write is not None:
            return
        collected, last, previous, _ = data
        state: bytes = collected[1]
        if not self._has_room_for(state):
            self._postponed_until_s = time.monotonic() + _POSTPONE_S
            return
        snapshot = Snapshot(self._pool, self.members, last, previous, state)
        write = partial(self._encode_and_write, snapshot)
        if self.background is not None:
            self._pending_write = self.background(write), snapshot, entry_index
            return
        self._set_current_snapshot(write(), snapshot)
        self._stored = entry_index

    def _has_room_for(self, state: bytes) -> bool:
        """Return False if the disk is so full that only the journal's reserve can be written."""
        try:
            return self._disk.count_free_bytes(self.path.parent) > 2 * len(state) + _SPARE_BYTES
        except OSError:
            return True  # The write will report the cause.

    def checkSerializing(self) -> tuple[int, int | None]:
        """Tell PySyncObj whether a snapshot is being written or has just been written.

        SUCCESS is reported once per snapshot, and makes PySyncObj compact the log.
        """
        if self._pending_write is not None:
            if not self._pending_write[0].done():
                return SERIALIZER_STATE.SERIALIZING, None
            self.wait_for_write()
        if time.monotonic() < self._postponed_until_s:
            return SERIALIZER_STATE.SERIALIZING, None
        if self._stored is None:
            return SERIALIZER_STATE.NOT_SERIALIZING, None
        stored = self._stored
        self._stored = None
        return SERIALIZER_STATE.SUCCESS, stored

    def wait_for_write(self) -> None:
        """Wait for the snapshot that is being written. Raise DataError if the write fails."""
        if self._pending_write is not None:
            writing, snapshot, entry_index = self._pending_write
            self._pending_write = None
            self._set_current_snapshot(writing.result(), snapshot)
            self._stored = entry_index

    def deserialize(self) -> tuple[list[Any], RaftEntry, RaftEntry, list[RaftNode]]:
        """Return the current snapshot in the form that PySyncObj loads."""
        if self.current is None:
            raise DataError(f"{self.path}: there is no snapshot to load")
        current = self.current
        state = (current.last[1], current.state)
        return [{}, state], current.last, current.previous, [RaftNode(n) for n in current.cluster]

    def getTransmissionData(self, node: RaftNode) -> SnapshotChunk | None:
        """Return the next chunk for a follower, or None until the log has been compacted."""
        # After the last chunk, PySyncObj continues with the first entry of the log, which follows
        # the snapshot only once the log has been compacted.
        if self.current is None or self._stored is not None:
            return None
        offset = self._sending.get(node, 0)
        total = len(self._content)
        data = self._content[offset : offset + CHUNK_BYTES]
        last = offset + len(data) == total
        if last:
            self._sending.pop(node, None)
        else:
            self._sending[node] = offset + len(data)
        return SnapshotChunk(data, offset == 0, last, self.current.id, offset, total)

    def cancelTransmisstion(self, node: RaftNode) -> None:
        """Reset the transfer to a follower, so that it restarts from the first chunk."""
        self._sending.pop(node, None)

    def receive_chunk(self, node: RaftNode, chunk: SnapshotChunk) -> bool:
        """Store a chunk from `node`. Return True once the snapshot is complete and on disk."""
        if chunk.first and chunk.total <= MAX_SNAPSHOT_BYTES:
            self._arriving = bytearray()
            self._arriving_from = (node, chunk.id, chunk.total)
        if self._arriving is None or self._arriving_from != (node, chunk.id, chunk.total):
            return False
        if chunk.offset != len(self._arriving):
            self.discard_incoming()
            return False
        self._arriving += chunk.data
        if not chunk.last:
            return False
        content = bytes(self._arriving)
        self.discard_incoming()
        try:
            snapshot = decode_snapshot(content, self._pool)
        except SnapshotError as error:
            log.error("refused a snapshot from %s: %s", node.id, error)
            return False
        if snapshot.id != chunk.id:
            log.error("refused a snapshot from %s: it is %s, not %s", node, snapshot.id, chunk.id)
            return False
        self.wait_for_write()
        self._write_file(content)
        self._set_current_snapshot(content, snapshot)
        return True

    def setTransmissionData(self, complete: bool | None) -> bool:
        """Tell PySyncObj whether the snapshot is complete, as determined by `receive_chunk`."""
        return complete is True

    def discard_incoming(self) -> None:
        """Discard the chunks of a partially received snapshot."""
        self._arriving = None
        self._arriving_from = None

    def _set_current_snapshot(self, content: bytes, snapshot: Snapshot) -> None:
        """Make `snapshot` the current snapshot, and restart all transfers with it."""
        self._content = content
        self.current = snapshot
        self._sending.clear()

    def _encode_and_write(self, snapshot: Snapshot) -> bytes:
        """Write a snapshot from any thread, and return the file's content. May raise DataError."""
        content = encode_snapshot(snapshot)
        self._write_file(content)
        return content

    def _write_file(self, content: bytes) -> None:
        """Replace the snapshot file. Raise DataError on failure."""
        try:
            replace_file(self._disk, self.path, content)
        except OSError as error:
            raise data_error_from_os_error(self.path, error) from error


def align_journal_with_snapshot(journal: DurableJournal, snapshot: Snapshot | None) -> None:
    """Make the journal start where the snapshot ends, preserving all later entries.

    After a crash between replacing the two files, the journal still has entries that the snapshot
    covers. Raise DataError if there is a gap between the snapshot and the journal.

    For background, see PySyncObj defect S2 in `docs/internals/engine.rst`.
    """
    first = journal[0][1] if len(journal) else None
    if snapshot is None:
        if first not in (None, 1):
            raise DataError(
                f"{journal.path}: starts at entry {first}, and the snapshot of what comes before "
                f"is missing: restore it, or {REPLACE_SERVER_ADVICE}"
            )
        return
    index, term = snapshot.id
    if first is None:
        # The log is never empty once there is a snapshot; term and vote are lost with it.
        raise DataError(
            f"{journal.path}: empty, and there is a snapshot that ends at {index}: restore it, "
            f"or {REPLACE_SERVER_ADVICE}"
        )
    if first > index:
        raise DataError(
            f"{journal.path}: starts at entry {first}, and the snapshot ends at {index}: "
            "one of the two files is from another time"
        )
    entries = journal[:]
    # Keep the later entries only if the log contains the snapshot's last entry.
    position = index - first
    agrees = position < len(entries) and entries[position][2] == term
    rest = entries[position + 1 :] if agrees else []
    wanted = [snapshot.previous, snapshot.last, *rest]
    if entries != wanted:
        journal.replace(wanted)
    if journal.getRaftCommitIndex() < index:
        journal.setRaftCommitIndex(index)
    if journal.getCurrentTerm() < term:
        # A snapshot from the leader reaches the disk before the term that came with it.
        journal.setCurrentTerm(term, None)
    journal.sync()
