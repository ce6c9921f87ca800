"""Where setup keeps its files, and the choices that it remembers."""

import os
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message
from licraft.cli.deploy import own_files
from licraft.provisioning import windows_layout
from licraft.provisioning.pool_directory import (
    INSTALL_DIR,
    POOL_SECRET_FILE,
    SETUP_RECORD_FILE,
    ConfiguredServer,
    list_configuration_files,
    read_servers,
)
from licraft.provisioning.pool_files import DEFAULT_SERVER_NAMES
from licraft.replication.data_directory import LOCK_NAME
from licraft.replication.directory_copy_detection import INODE_MARKER_NAME
from licraft.util.atomic_files import fsync_directory, write_atomically
from licraft.util.portable.accounts import change_owner
from licraft.util.portable.data_files import open_data_file, rename_data_file, try_lock_data_file
from licraft.util.portable.durability import sync_closed_file

_LOCK_POLL_S = 0.2
DEFAULT_KEEP_DAYS = 30
SINGLE_SERVER_TTL_S = 600.0
"""Long enough for applications to keep their seats while their only server reboots."""


class SetupRecord(msgspec.Struct):
    """The choices that the pool's own files do not show, and the steps that are unfinished."""

    server: str = DEFAULT_SERVER_NAMES[0]
    backup_dir: str = ""
    backup_mount: str = ""
    """Where the disk with `backup_dir` is mounted, unless it is the server's own."""
    keep_days: int = DEFAULT_KEEP_DAYS
    firewall: bool = True
    opened_port: int = 0
    """Setup opens a port only once, because the administrator may narrow the rule afterward."""
    firewall_zones: dict[str, bool] = {}
    """The zones in which that port is open, and whether setup has opened it. ufw's zone is ""."""
    archive_update_urls: list[str] = []
    """The addresses that archives' vendor keys have had. Each is applied only once, so that an old
    archive does not undo a later --vendor-key."""
    program: list[str] = []
    """The command that last started a server which is not a system service."""
    restoring: str = ""
    """The backup whose state has yet to be restored."""
    enabling: bool = False
    """Whether setup has yet to enable its units. If not, the administrator has disabled them."""
    renewing: bool = False
    """Whether some server may not have its renewed certificates yet."""
    connection_servers: list[str] = []
    """The servers in the last connection file that was written for the desktops."""
    shown: list[str] = []
    """A fingerprint of each part of the last summary, which a repeated run leaves out."""

    def save(self, directory: Path) -> None:
        """Write the record into a pool directory."""
        write_atomically(directory / SETUP_RECORD_FILE, msgspec.json.encode(self) + b"\n")


def read_record(directory: Path) -> SetupRecord:
    """Read the record in a pool directory, or return the defaults if it has none."""
    path = directory / SETUP_RECORD_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=SetupRecord)
    except FileNotFoundError:
        return SetupRecord()
    except msgspec.MsgspecError, ValueError:
        raise CommandError(f"{path} is damaged: delete it, and repeat setup") from None


def read_own_server(directory: Path) -> ConfiguredServer:
    """Return the server that setup has created on this machine."""
    name = read_record(directory).server
    for server in read_servers(directory):
        if server.name == name:
            return server
    raise CommandError(f"{name} is no longer in {directory}: manage the pool with `licraft deploy`")


@dataclass(frozen=True, slots=True)
class Layout:
    """The pool directory and the default backup directory of the machine or of one user."""

    pool: Path
    backups: Path

    @classmethod
    def in_home(cls, home: Path) -> Layout:
        """Return a user's layout. It ignores XDG_DATA_HOME, which sudo and cron do not pass on."""
        base = home / ".local/share/licraft"
        return cls(base / "pool", base / "backups")

    @property
    def is_system(self) -> bool:
        """Whether this is the machine's layout, which needs root."""
        return self == SYSTEM_LAYOUT

    @property
    def has_pool(self) -> bool:
        """Whether there is a pool, and not only the administrator's files from an earlier one."""
        if not os.access(self.pool, os.R_OK):  # It may be root's.
            return all(map(os.path.exists, (self.pool, self._lock_path)))
        return (self.pool / POOL_SECRET_FILE).exists() or bool(list_configuration_files(self.pool))

    @property
    def _lock_path(self) -> Path:
        return self.pool.with_suffix(".lock")

    @property
    def setup_arguments(self) -> list[str]:
        """The arguments of `licraft` that run setup with this layout."""
        return ["setup"] if self.is_system else ["setup", "--user"]

    @contextmanager
    def lock(self, *, removes_file: bool = False) -> Iterator[None]:
        """Keep a second setup or the daily job from running at the same time.

        With `removes_file`, the lock file is deleted at the end if there is no pool.
        """
        self.pool.parent.mkdir(parents=True, exist_ok=True)
        descriptor = open_data_file(self._lock_path, os.O_WRONLY | os.O_CREAT)
        try:
            if not try_lock_data_file(descriptor):
                print_message("waiting for another `licraft setup` to finish")
                while not try_lock_data_file(descriptor):
                    time.sleep(_LOCK_POLL_S)  # A blocking lock on Windows gives up after 10 s.
            yield
        finally:
            os.close(descriptor)
            if removes_file and not self.has_pool:
                with suppress(OSError):
                    own_files.delete_files([self._lock_path])


if sys.platform == "win32":
    SYSTEM_LAYOUT = Layout(windows_layout.POOL_DIR, windows_layout.BACKUP_DIR)
    SYSTEM_CONFIG_DIR = windows_layout.CONFIG_DIR
    SYSTEM_DATA_DIR = windows_layout.DATA_DIR
    SYSTEM_MARKER_DIR = windows_layout.MARKER_DIR
else:
    SYSTEM_LAYOUT = Layout(Path("/var/lib/licraft-pool"), Path("/var/backups/licraft"))
    SYSTEM_CONFIG_DIR = INSTALL_DIR
    SYSTEM_DATA_DIR = Path("/var/lib/licraft")
    SYSTEM_MARKER_DIR = Path("/var/lib/licraft-marker")


def is_locked(path: Path) -> bool:
    """Return whether another process holds a lock file."""
    if not path.exists():
        return False
    descriptor = open_data_file(path, os.O_WRONLY)
    try:
        return not try_lock_data_file(descriptor)
    finally:
        os.close(descriptor)


def find_layout(directory: Path) -> Layout | None:
    """Return the layout in which setup has created this pool directory, if it has."""
    layouts = SYSTEM_LAYOUT, Layout.in_home(Path.home())
    return next((each for each in layouts if each.pool.resolve() == directory.resolve()), None)


@contextmanager
def stage_directory(target: Path) -> Iterator[Path]:
    """Yield an empty directory, which becomes `target` if the block succeeds.

    An earlier `target` is then set aside.
    """
    staged = own_files.name_temporary(target)
    own_files.delete_temporary(target)
    staged.mkdir(0o700)
    try:
        yield staged
        sync_tree(staged)
        if target.exists():
            aside = target.rename(own_files.name_aside(target))
            print_message(f"moved the old pool directory to {aside}")
        rename_data_file(staged, target)
        fsync_directory(target.parent)
    finally:
        own_files.delete_temporary(target)


def sync_tree(directory: Path) -> None:
    """Make everything in a directory survive a power failure."""
    for path in (*directory.rglob("*"), directory):
        if path.is_dir():
            fsync_directory(path)
        elif path.is_file():
            sync_closed_file(path)


def copy_data(source: Path, target: Path) -> None:
    """Copy a stopped server's data durably. The server does not warn about such a copy."""
    target.mkdir(0o700, parents=True, exist_ok=True)
    for file in reversed(own_files.list_data_files(source)):
        if file.is_file() and file.name not in (INODE_MARKER_NAME, LOCK_NAME):
            copy = target / file.relative_to(source)
            # On Windows, the mode 0o700 would shut the service's account out.
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)  # There, the copy inherits its access list.
            shutil.copystat(file, copy)
    if target == SYSTEM_DATA_DIR:
        change_owner(target, 0, 0)  # systemd then gives all of it to the service's user.
    sync_tree(target)
    fsync_directory(target.parent)
