"""Decoded pool backups, and checks on whether a new backup may overwrite an old one."""

from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import ClassVar

from msgspec import Struct, json

from licraft.cli.backup.archive import BackupArchive, read_archive, read_usage_chunks
from licraft.cli.backup.directory import DirectoryBackup
from licraft.cli.common.terminal.errors import CommandError
from licraft.core.backup_parts import decode_backup
from licraft.core.pool.backup import extract_backup
from licraft.core.pool.state import PoolState
from licraft.core.rules.restore import is_restorable
from licraft.provisioning.pool_directory import POOL_SECRET_FILE
from licraft.reports.log.log_events import UsageLogReader
from licraft.schema.pool import SavedPool
from licraft.server.consensus.pool_key import PoolKey


class BackupManifest(Struct):
    """The contents of the file `saved/manifest.json` in a backup archive.

    Older backups, whose state format version is below 4, have no manifest.
    """

    directory: str = ""
    """The path of the pool directory when the backup was made."""
    named: dict[str, dict[str, str]] = {}
    """For each server, the file that each configuration key refers to."""
    administrators: list[str] | None = None
    """The administrators who have personal tokens (the tokens are not backed up); None if
    unknown.
    """


@dataclass(frozen=True, slots=True)
class Backup:
    """What a backup of either format contains, except for the usage log."""

    is_cold: ClassVar[bool] = False

    path: Path
    time: datetime
    directory: DirectoryBackup
    state: PoolState
    license: str

    @property
    def has_pool_key(self) -> bool:
        """Whether the backup contains the pool's secret key, to which license codes are bound."""
        return self.state.pool_key in public_pool_keys(self.directory)

    @property
    def is_site(self) -> bool:
        """Whether the pool is a site, which gets its license and policy from its parent."""
        return self.state.uplink is not None

    def was_used_to_restore(self, state: PoolState) -> bool:
        """Return whether the pool with this `state` was restored from this backup."""
        # Before state version 4, a pool records the backup's pool clock, not its wall-clock time.
        times = int(self.time.timestamp()), self.state.time_s
        return any(state.restored) and state.restored[0] in times


@dataclass(frozen=True, slots=True)
class ArchivedBackup(Backup):
    """A backup that `licraft pool save` has written."""

    manifest: BackupManifest
    saved: SavedPool
    policy: str


def decode_archive(archive: BackupArchive, path: Path) -> ArchivedBackup:
    """Decode the archive of the backup at `path`.

    Raise ValueError if it is malformed or its state cannot be restored.
    """
    try:
        saved = json.decode(archive.state["state.json"], type=SavedPool)
        license, policy = (archive.state[f"{name}.yaml"].decode() for name in ("license", "policy"))
    except KeyError as error:
        raise ValueError(f"{error} is missing") from None
    manifest = json.decode(archive.state.get("manifest.json", b"{}"), type=BackupManifest)
    state = decode_backup(saved.state)
    time = datetime.fromisoformat(saved.time)
    if not is_restorable(extract_backup(state)) or not time.tzinfo:
        raise ValueError("its state is inconsistent")
    directory = DirectoryBackup(archive.pool_files, manifest.named)
    return ArchivedBackup(path, time, directory, state, license, manifest, saved, policy)


def read_backup(file: Path) -> ArchivedBackup:
    """Read and verify a backup file; raise SettingsError or CommandError if it is unusable."""
    archive = read_archive(file)
    try:
        return decode_archive(archive, file)
    except ValueError as error:
        raise CommandError(f"{file} is damaged, or from a newer licraft: {error}") from None


def first_usage_time(file: Path) -> datetime | None:
    """Return the time of the first event in a backup's usage log, or None if it is empty."""
    with closing(read_usage_chunks(file)) as parts:
        return next((event.time for part in parts for event in UsageLogReader().decode(part)), None)


def public_pool_keys(directory: DirectoryBackup) -> set[str]:
    """Return the public keys derived from the pool secrets in a backed-up pool directory."""
    keys = set()
    for name in {
        POOL_SECRET_FILE,
        *(named.get("pool_secret", "") for named in directory.named.values()),
    }:
        with suppress(ValueError):
            if secret := directory.get_content(name).decode().strip():
                keys.add(PoolKey(secret).public)
    return keys


def reason_not_to_overwrite(old: Backup, new: Backup) -> str:
    """Return the reason why backup `new` must not overwrite backup `old`.

    Return "" if `new` is a later backup of the same pool.
    """
    before = old.state
    now = new.state
    if before.pool != now.pool:
        return f"it is a backup of the pool {before.pool}, not of {now.pool}"
    if old.license and not new.license:
        return "it has a license, and the running pool has none"
    if old.is_site and not new.is_site:
        return "it is a backup of a site, and the running pool has not joined a parent"
    if before.pool_key != now.pool_key:
        return f"it is a backup of another pool named {now.pool}, with a different key"
    if not _is_later_state_of_backup(now, old):
        return (
            "it is newer than the running pool, or the pool was set up again without restoring it"
        )
    if old.has_pool_key and not new.has_pool_key:
        return f"it has the pool's {POOL_SECRET_FILE}, which is missing now"
    for server, named in new.directory.named.items():
        for key, name in named.items():
            if not name and (had := old.directory.named.get(server, {}).get(key)):
                return f"it has {had}, which is missing now"
    is_same_ca = old.directory.get_content("ca.crt") == new.directory.get_content("ca.crt")
    if (
        is_same_ca
        and old.directory.get_content("ca.key")
        and not new.directory.get_content("ca.key")
    ):
        return "it has ca.key, which is missing now"
    return ""


def _is_later_state_of_backup(state: PoolState, old: Backup) -> bool:
    """Return whether a pool's `state` descends from the state saved in the backup `old`."""
    before = old.state
    if old.was_used_to_restore(state) or state.restored[0] > old.time.timestamp():
        return True  # It was restored from this backup, or from a later one.
    # Backups from before state version 4 do not record an earlier restore.
    if state.restored != before.restored and (
        any(before.restored) or state.restored[1] >= before.time_s
    ):
        return False
    if state.clock_s < before.clock_s or state.audit.count < before.audit.count:
        return False
    # Each audit record has the hash of the one before it, so two histories cannot share one.
    later = state.audit.records_after(before.audit.count)
    if later and later[0].number > before.audit.count + 1:
        return True  # The audit entries needed for the comparison are no longer retained.
    return (later[0].previous if later else state.audit.sha256) == before.audit.sha256
