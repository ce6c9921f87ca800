"""Which of setup's daily backups are deleted: the outdated ones, and those that do not fit."""

import shutil
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import click
import msgspec

from licraft.cli.backup.contents import Backup, read_backup, reason_not_to_overwrite
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.messages import print_message
from licraft.cli.deploy.own_files import delete_files
from licraft.errors import SettingsError
from licraft.server.health.disk_space import CRITICAL_BYTES, SHORTAGE_FILE, BackupShortage
from licraft.server.usage.log_files import RESERVE_BYTES, list_usage_files
from licraft.server.usage.site_log_files import SITE_RESERVE_BYTES, SITES
from licraft.util.atomic_files import atomic_write
from licraft.util.portable.files import copy_permissions

TIME_FORMAT = "%Y-%m-%d-%H%M%S"
HEADROOM_BYTES = 64 * 1024 * 1024
"""Left free for what is written until the next backup. A separate disk keeps at most 5% free."""
NEGLIGIBLE_BYTES = 16 * 1024 * 1024
"""Backups may always take this much. Deleting them would not help a disk that others fill."""
_COMPRESSION_RATIO = 4
_FORECAST_DAYS = 30
_ALERT_MARGIN, _ALL_CLEAR_MARGIN = 1.25, 1.5
"""The room for growth below which the alert begins, and above which it ends."""
_DAY = timedelta(days=1)


def list_backups(directory: Path, pool: str) -> dict[Path, datetime]:
    """Return the files that are named like setup's backups of a pool, with their times."""
    times = {}
    for path in directory.glob(f"{pool}-*.tgz"):
        with suppress(ValueError):
            times[path] = datetime.strptime(f"{path.stem}Z", f"{pool}-{TIME_FORMAT}%z")
    return times


def _is_superseded(path: Path, newest: Backup) -> bool:
    """Return whether a file is an earlier backup that has nothing which `newest` is missing."""
    with suppress(SettingsError, CommandError):
        return not path.is_symlink() and not reason_not_to_overwrite(read_backup(path), newest)
    return False


class BackupSpace:
    """The room that one run of the daily job has in the backup directory.

    `data` is the server's data directory, and `keys` are the pool's public keys.
    """

    def __init__(
        self, directory: Path, data: Path, pool: str, keys: set[str], keep_days: int
    ) -> None:
        self._directory = directory
        self._data = data
        self._pool = pool
        self._keys = keys
        self._keep_days = keep_days

    def make_room(self, *, may_refuse: bool) -> None:
        """Thin out the backups so that another one fits, or else raise CommandError if allowed."""
        with suppress(OSError):  # The backup itself reports a directory that is unusable.
            self._delete_unfinished()
            needed = self._estimate_backup_bytes()
            if not self._shares_disk() and shutil.disk_usage(self._directory).free > 2 * needed:
                return  # If the backup then fails, no older one has been given up for it.
            self.thin_out(needed)
            # A backup that replaces another needs the server's reserve only while it is written.
            floor = CRITICAL_BYTES if self._list_sizes() else RESERVE_BYTES
            size = self._estimate_log_bytes()
            is_harmful = size > max(NEGLIGIBLE_BYTES, shutil.disk_usage(self._data).free - floor)
            if may_refuse and is_harmful and self._shares_disk():
                raise CommandError(
                    f"no backup was made, because another {size >> 20} MB in {self._directory} "
                    "would fill the server's disk: free some space, or choose another disk with "
                    "`licraft setup --backup-dir`"
                )

    def delete_outdated(self, newest: Path) -> None:
        """Keep the last `keep_days` days that have a backup, so that a long outage deletes nothing.

        A backup also stays if it has something that the newest is missing, such as the license.
        """
        times = list_backups(self._directory, self._pool)
        days = {path: time.date() for path, time in times.items()}
        kept = sorted({day for day in days.values() if day <= days[newest]})[-self._keep_days :]
        current = read_backup(newest)
        for path in sorted(path for path, day in days.items() if day < kept[0]):
            if _is_superseded(path, current):
                delete_files([path])
                click.echo(f"deleted the old backup {path}")

    def thin_out(self, extra_bytes: int = 0) -> None:
        """Delete older backups until the rest and `extra_bytes` fit, or only the newest is left."""
        sizes = self._list_sizes()
        excess = sum(sizes.values()) + extra_bytes - self._measure_capacity()
        paths = list(sizes)
        newest = None
        while excess > 0 and paths and not (newest := self._read_own(paths[0])):
            del paths[0]
        now = datetime.now(UTC)
        times = list_backups(self._directory, self._pool)
        verified = set(paths[:1])
        while excess > 0 and newest and len(paths) > 1:
            index = _choose_expendable([(now - times[p]) / _DAY for p in paths], self._keep_days)
            # Reading takes long, so only this backup and those that stand in for it are verified.
            if path := next((p for p in paths[index - 1 : index + 2] if p not in verified), None):
                if _is_superseded(path, newest):
                    verified.add(path)
                else:
                    paths.remove(path)
                continue
            path = paths.pop(index)
            if delete_files([path], ignore_errors=True):
                excess -= sizes[path]
                click.echo(f"deleted the backup {path}, because its disk is short of space")

    def update_alert(self) -> None:
        """Leave a note for the server if the backups will soon not fit, or else remove it."""
        note = self._data / SHORTAGE_FILE
        with suppress(OSError):
            count = len(self._list_sizes())
            count = max(count, min(self._keep_days, count + _FORECAST_DAYS)) + 1
            needed = count * self._estimate_backup_bytes()
            capacity = self._measure_capacity()
            if needed * (_ALL_CLEAR_MARGIN if note.exists() else _ALERT_MARGIN) <= capacity:
                delete_files([note])
                return
            shortage = BackupShortage(str(self._directory), needed >> 20, int(capacity) >> 20)
            print_message(shortage.describe())
            with atomic_write(note, 0o644) as file:
                copy_permissions(self._data.stat(), file.fileno(), 0o644)
                file.write(msgspec.json.encode(shortage))

    def _list_sizes(self) -> dict[Path, int]:
        """Return the backups whose deletion would free space, newest first."""
        now = datetime.now(UTC)
        times = list_backups(self._directory, self._pool)
        return {
            path: status.st_size
            for path in sorted(times, key=times.__getitem__, reverse=True)
            if times[path] <= now and not path.is_symlink() and (status := path.stat()).st_nlink < 2
        }

    def _read_own(self, path: Path) -> Backup | None:
        with suppress(SettingsError, CommandError):
            backup = read_backup(path)
            return backup if backup.state.pool_key in self._keys else None
        return None

    def _measure_capacity(self) -> float:
        """Return how many bytes all backups together may take."""
        usage = shutil.disk_usage(self._directory)
        if not usage.total:  # Some network file systems report no sizes.
            return float("inf")
        reserve = min(HEADROOM_BYTES, usage.total // 20)
        if self._shares_disk():
            is_parent = (self._data / "usage" / SITES).exists()
            reserve = HEADROOM_BYTES + (SITE_RESERVE_BYTES if is_parent else RESERVE_BYTES)
        return max(NEGLIGIBLE_BYTES, usage.free + sum(self._list_sizes().values()) - reserve)

    def _shares_disk(self) -> bool:
        if not self._data.exists():
            return False
        # The volumes of btrfs and ZFS are different devices with the same free space.
        one, two = (shutil.disk_usage(each).free for each in (self._directory, self._data))
        is_same_device = self._directory.stat().st_dev == self._data.stat().st_dev
        return is_same_device or abs(one - two) < NEGLIGIBLE_BYTES

    def _estimate_backup_bytes(self) -> int:
        return max(self._estimate_log_bytes(), next(iter(self._list_sizes().values()), 0))

    def _estimate_log_bytes(self) -> int:
        total = 0
        with suppress(OSError):  # The server may be rotating a file.
            for path in list_usage_files(self._data / "usage"):
                total += path.stat().st_size // (1 if path.suffix == ".gz" else _COMPRESSION_RATIO)
        return total

    def _delete_unfinished(self) -> None:
        """Delete what a power failure has left of a backup."""
        yesterday_s = (datetime.now(UTC) - _DAY).timestamp()
        pattern = f"{self._pool}-????-??-??-??????.tgz.{'[0-9a-f]' * 8}.new"
        for path in self._directory.glob(pattern):
            if not path.is_symlink() and path.stat().st_mtime < yesterday_s:
                delete_files([path], ignore_errors=True)


def _choose_expendable(ages_days: Sequence[float], keep_days: int) -> int:
    """Return the index of the backup to delete. The ages ascend, and the first is never chosen.

    It is the one that leaves the smallest gap for its age, so the gaps widen with age.
    """
    oldest = len(ages_days) - 1
    if ages_days[oldest] > keep_days:
        return oldest
    return min(
        range(1, oldest),
        key=lambda index: (ages_days[index + 1] + 1) / (ages_days[index - 1] + 1),
        default=oldest,
    )
