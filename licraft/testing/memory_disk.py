"""An in-memory disk that simulates power loss, killed processes, full disks and I/O errors.

It replaces `replication.files.Disk`. All randomness comes from the given `random.Random`. It is not
thread-safe:

    disk = MemoryDisk(random.Random(seed))
    journal = DurableJournal(Path("/data"), "pool", "alpha", disk)
    store = SnapshotStore(Path("/data"), "pool", members, disk)
    ...
    disk.crash()         # `kill -9`: files are kept, and all open files are closed
    disk.lose_power()    # synced data survives, plus a random part of the rest
    journal = DurableJournal(...)   # restart from the same `disk`

A journal or store that was opened before the crash is unusable afterward, because its files are
closed. A fault can be injected at any step, that is, at any disk operation. `disk.steps` counts the
steps:

    disk.on_step = lambda step: DiskFault.CUT if step.number == 17 else None

`DiskFault.CUT` raises `PowerCut`, as does every later operation until `crash` or `lose_power` is
called. `PowerCut` is a BaseException, so ordinary error handlers do not catch it. The process
survives the other faults and can handle them. Set `capacity_bytes` to simulate a disk that fills
up.
"""

import enum
import errno
import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

_SECTOR_BYTES = (1, 8, 64, 512)


class PowerCut(BaseException):
    """The simulated machine or process died in the middle of a disk operation."""


class DiskFault(enum.Enum):
    """A fault that can be injected into one disk operation."""

    CUT = "cut"  # Raises PowerCut. No effect, except that a write may be partial.
    NO_SPACE = "no space"  # Raises ENOSPC, with no effect. A sync fails as for IO_ERROR.
    IO_ERROR = "i/o error"  # Raises EIO. A failed sync loses its data for good.
    SHORT = "short"  # A short write of at least one byte. Other operations are unaffected.
    LIE = "lie"  # A sync reports success but does nothing. Other operations are unaffected.


class DiskOperation(NamedTuple):
    """One disk operation: its number (starting at 1), method name, and file or directory."""

    number: int
    call: str
    path: Path


class _Inode:
    """A simulated file's content, both in the page cache and on the durable medium.

    `cached` is what processes see, and `synced_data` is what survives a power loss. Files only
    grow, so `synced_data` equals `cached` as of the last sync, unless that sync failed.
    `rewritten` has the ranges that were written again since then, which the next sync repairs.
    """

    def __init__(self) -> None:
        self.cached = bytearray()
        self.synced_data = bytearray()
        self.rewritten: list[slice] = []

    @property
    def unsynced(self) -> bytes:
        """The bytes written since the last sync."""
        return bytes(self.cached[len(self.synced_data) :])


class MemoryDisk:
    """An in-memory implementation of `replication.files.Disk` with fault injection."""

    def __init__(self, rng: random.Random, *, capacity_bytes: int | None = None) -> None:
        self.steps = 0
        self.on_step: Callable[[DiskOperation], DiskFault | None] | None = None
        self.capacity_bytes = capacity_bytes
        self._rng = rng
        self._names: dict[Path, _Inode] = {}
        # For each path changed since its directory was last synced: the files it used to refer to.
        self._unsynced_names: dict[Path, list[_Inode | None]] = {}
        self._open: dict[int, tuple[Path, _Inode]] = {}
        self._overwrite_offsets: dict[int, int] = {}
        self._last_descriptor = 0
        self._down = False

    # Test controls.

    def crash(self) -> None:
        """Simulate a process crash: close all open files and keep their contents."""
        self._open.clear()
        self._down = False

    def lose_power(self) -> None:
        """Simulate a power failure: keep all synced data and a random part of the unsynced data.

        Creating, renaming or deleting a file may be undone unless its directory was synced
        afterward. A random prefix of each file's unsynced bytes survives, and any sector of that
        prefix may be zeroed.
        """
        for path, before in self._unsynced_names.items():
            file = self._rng.choice([*before, self._names.get(path)])
            if file is None:
                self._names.pop(path, None)
            else:
                self._names[path] = file
        self._unsynced_names.clear()
        for file in dict.fromkeys(self._names.values()):
            file.synced_data += self._simulate_torn_write(file.unsynced)
            file.cached = bytearray(file.synced_data)
            file.rewritten.clear()
        self.crash()

    @property
    def files(self) -> dict[Path, bytes]:
        """The current content of every file, as processes see it."""
        return {path: bytes(file.cached) for path, file in self._names.items()}

    @property
    def used_bytes(self) -> int:
        """The total size of all files."""
        return sum(len(file.cached) for file in dict.fromkeys(self._names.values()))

    def damage(self, path: Path, content: bytes) -> None:
        """Overwrite a file's durable content, to simulate corruption of the disk itself.

        A power loss cannot cause this kind of damage.
        """
        file = self._names[path]
        file.cached = bytearray(content)
        file.synced_data = bytearray(content)

    # The Disk interface.

    def read(self, path: Path) -> bytes:
        """Return a file's whole content."""
        self._begin_operation("read", path)
        return bytes(self._look_up_path(path).cached)

    def create(self, path: Path) -> int:
        """Create an empty file at `path` and return its descriptor."""
        self._begin_operation("create", path)
        file = _Inode()
        self._set_directory_entry(path, file)
        return self._allocate_descriptor(path, file)

    def append_to(self, path: Path) -> int:
        """Open an existing file for appending and return its descriptor."""
        self._begin_operation("append_to", path)
        return self._allocate_descriptor(path, self._look_up_path(path))

    def open_at(self, path: Path, offset: int) -> int:
        """Open an existing file for writing the same bytes again, and return its descriptor."""
        self._begin_operation("open_at", path)
        file = self._allocate_descriptor(path, self._look_up_path(path))
        self._overwrite_offsets[file] = offset
        return file

    def write(self, file: int, content: bytes | memoryview) -> int:
        """Write as many bytes as fit on the disk, and return the number written."""
        path, written = self._look_up_descriptor(file)
        data = bytes(content)
        if (offset := self._overwrite_offsets.get(file)) is not None:
            self._begin_operation("write", path)
            if not written.cached.startswith(data, offset):
                raise NotImplementedError("changing a file's bytes is not simulated")
            written.rewritten.append(slice(offset, offset + len(data)))
            self._overwrite_offsets[file] += len(data)
            return len(data)
        try:
            fault = self._begin_operation("write", path)
        except PowerCut:
            written.cached += data[: self._rng.randint(0, len(data))]
            raise
        if fault is DiskFault.SHORT:
            data = data[: self._rng.randint(1, len(data))]
        if self.capacity_bytes is not None:
            room = self.capacity_bytes - self.used_bytes
            if room <= 0:
                raise _make_os_error(errno.ENOSPC, path)
            data = data[:room]
        written.cached += data
        return len(data)

    def sync(self, file: int) -> None:
        """Make a file's content durable, like fsync."""
        self._sync_file("sync", file)

    def sync_data(self, file: int) -> None:
        """Make a file's content durable, like fdatasync."""
        self._sync_file("sync_data", file)

    def close(self, file: int) -> None:
        """Close a simulated file.

        No fault can be injected into this operation, because it affects no file's content.
        """
        self._open.pop(file, None)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file."""
        self._begin_operation("rename", target)
        self._set_directory_entry(target, self._look_up_path(source))
        self._set_directory_entry(source, None)

    def remove(self, path: Path) -> None:
        """Delete a file if it exists."""
        self._begin_operation("remove", path)
        if path in self._names:
            self._set_directory_entry(path, None)

    def preallocate(self, file: int, offset: int, size: int) -> None:
        """Do nothing, like a file system that cannot preallocate."""

    def count_free_bytes(self, directory: Path) -> int:
        """Report plenty of space, so that an injected fault always comes as a surprise."""
        return 2**40

    def sync_directory(self, directory: Path) -> None:
        """Make a directory's entries durable."""
        if self._begin_operation("sync_directory", directory) is DiskFault.LIE:
            return
        for path in [path for path in self._unsynced_names if path.parent == directory]:
            del self._unsynced_names[path]

    def _begin_operation(self, call: str, path: Path) -> DiskFault | None:
        """Count a disk operation, and raise or return the fault injected into it, if any."""
        if self._down:
            raise PowerCut(f"{call} {path}: after the end")
        self.steps += 1
        step = DiskOperation(self.steps, call, path)
        fault = self.on_step(step) if self.on_step is not None else None
        if fault is DiskFault.CUT:
            self._down = True
            raise PowerCut(f"at step {step.number}: {call} {path}")
        if fault is DiskFault.NO_SPACE:
            raise _make_os_error(errno.ENOSPC, path)
        if fault is DiskFault.IO_ERROR:
            raise _make_os_error(errno.EIO, path)
        return fault

    def _sync_file(self, call: str, number: int) -> None:
        """Simulate fsync of a file. If it fails, the unsynced data is never written.

        A retry does not help. Linux behaves the same way: it marks pages that it failed to write as
        clean, and serves them from memory as if they were on the disk.
        """
        path, file = self._look_up_descriptor(number)
        try:
            lied = self._begin_operation(call, path) is DiskFault.LIE
        except OSError:
            missing = file.unsynced
            file.synced_data += self._simulate_torn_write(missing).ljust(len(missing), b"\0")
            file.rewritten.clear()
            raise
        if not lied:
            file.synced_data += file.unsynced
            while file.rewritten:
                part = file.rewritten.pop()
                file.synced_data[part] = file.cached[part]

    def _simulate_torn_write(self, unsynced: bytes) -> bytes:
        """Return a random remnant of unsynced bytes, as a power failure might leave them."""
        kind = self._rng.randrange(4)
        if kind == 0:
            return b""
        if kind == 1:
            return unsynced
        length = self._rng.randint(0, len(unsynced))
        if kind == 2:
            return unsynced[:length]
        # The file size may reach the disk before the content does, which leaves zeros.
        kept = bytearray(unsynced if self._rng.random() < 0.5 else unsynced[:length])
        sector = self._rng.choice(_SECTOR_BYTES)
        for start in range(0, len(kept), sector):
            if self._rng.random() < 0.5:
                kept[start : start + sector] = bytes(len(kept[start : start + sector]))
        return bytes(kept)

    def _set_directory_entry(self, path: Path, file: _Inode | None) -> None:
        """Make `path` refer to `file`, or remove the entry if `file` is None."""
        self._unsynced_names.setdefault(path, []).append(self._names.get(path))
        if file is None:
            self._names.pop(path, None)
        else:
            self._names[path] = file

    def _look_up_path(self, path: Path) -> _Inode:
        """Return the file at `path`, or raise FileNotFoundError."""
        if path not in self._names:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return self._names[path]

    def _allocate_descriptor(self, path: Path, file: _Inode) -> int:
        """Register an open file and return a descriptor that has never been used before."""
        self._last_descriptor += 1
        self._open[self._last_descriptor] = path, file
        return self._last_descriptor

    def _look_up_descriptor(self, number: int) -> tuple[Path, _Inode]:
        """Return the path and the file for an open descriptor."""
        if self._down:
            raise PowerCut("after the end")
        if number not in self._open:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return self._open[number]


def _make_os_error(code: int, path: Path) -> OSError:
    """Return the OSError for an errno value."""
    return OSError(code, os.strerror(code), str(path))
