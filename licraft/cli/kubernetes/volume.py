"""What a pod's data directory says about the pod's place in the pool."""

import shutil
from pathlib import Path

import msgspec

from licraft.cli.kubernetes.pods import VolumeState
from licraft.errors import DataError
from licraft.replication.data_directory import (
    JOURNAL_NAME,
    SYSTEM_DISK,
    make_directory_durably,
    replace_file,
)


class FirstStart(msgspec.Struct, frozen=True):
    """How a server first started. Its configuration stays the same for the life of its data."""

    ordinals: list[int]
    """The pods in `servers`."""
    join: bool


class PodVolume:
    """A server's data directory, with the files that the pod adds to it.

    Methods raise OSError or DataError.
    """

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self._founding = data_dir / "founding.json"
        self._first_start = data_dir / "first-start.json"
        self._instance = data_dir / "pool-instance"
        self._erased = data_dir.with_name(f"{data_dir.name}.removed")

    @property
    def state(self) -> VolumeState:
        """Whether a server has run on this volume, or has agreed to create a pool with it."""
        if (self.data_dir / JOURNAL_NAME).exists():
            return "has_data"
        return "founding" if self._founding.exists() else "empty"

    def record_founding(self, start: FirstStart) -> None:
        """Record that this pod has agreed to create a pool."""
        self._write(self._founding, start)

    def read_founding(self) -> FirstStart:
        """Return what `record_founding` stored."""
        return self._read(self._founding)

    def record_first_start(self, start: FirstStart) -> None:
        """Record that the server is about to start. This uses up the agreement to be a founder."""
        self._founding.unlink(missing_ok=True)
        self._instance.unlink(missing_ok=True)
        self._write(self._first_start, start)

    def read_first_start(self) -> FirstStart | None:
        """Return what `record_first_start` stored, or None if the data came from elsewhere."""
        return self._read(self._first_start) if self._first_start.exists() else None

    def record_membership(self, instance: str) -> None:
        """Record the pool instance that the server is a member of, and delete any erased data."""
        if instance != self.read_instance():
            replace_file(SYSTEM_DISK, self._instance, instance.encode())
        shutil.rmtree(self._erased, ignore_errors=True)

    def read_instance(self) -> str | None:
        """Return what `record_membership` stored, if anything."""
        return self._instance.read_text("ascii", "replace") if self._instance.exists() else None

    def erase(self) -> None:
        """Make the volume empty, atomically. Its data is kept aside until `record_membership`."""
        if self.state == "has_data":
            shutil.rmtree(self._erased, ignore_errors=True)
            self.data_dir.rename(self._erased)
            SYSTEM_DISK.sync_directory(self.data_dir.parent)
        else:
            self._founding.unlink()
            SYSTEM_DISK.sync_directory(self.data_dir)

    def _write(self, path: Path, start: FirstStart) -> None:
        make_directory_durably(self.data_dir)
        replace_file(SYSTEM_DISK, path, msgspec.json.encode(start))

    def _read(self, path: Path) -> FirstStart:
        try:
            return msgspec.json.decode(path.read_bytes(), type=FirstStart)
        except msgspec.DecodeError as error:
            raise DataError(f"{path} is corrupt: {error}") from None
