"""The file in a data directory that says that it comes from a cold backup.

An ordinary restore records the same two times in `PoolState.restored`.
"""

from pathlib import Path

from licraft.util.portable.durability import sync_closed_file

_NAME = "restored"


def write_restore_mark(directory: Path, saved_s: float, restored_s: float) -> None:
    """Record the Unix times of the backup and of the restore."""
    (directory / _NAME).write_text(f"{saved_s:.0f} {restored_s:.0f}\n", "ascii")
    sync_closed_file(directory / _NAME)


def read_restore_mark(directory: Path) -> tuple[int, int]:
    """Return the times of the backup and of the restore, or zeros."""
    try:
        saved_s, restored_s = map(int, (directory / _NAME).read_bytes().split())
    except OSError, ValueError:
        return 0, 0
    return saved_s, restored_s
